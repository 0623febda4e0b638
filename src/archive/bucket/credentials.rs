//! The settings of a cloud provider, from its usual variables and files.
//!
//! Without credentials, `object_store` asks the cloud's metadata address. So this decides first
//! whether there are any. It also checks the values: that crate panics on an invalid header or URL.

use std::collections::BTreeMap;

use crate::config::Cloud;

const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
const AWS_KEYS: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// The variables that name a file which a client reads when it is built.
pub(super) const FILES: [&str; 4] = [
    "AWS_CA_BUNDLE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
];

/// Variables by name. `object_store` takes the same names in lower case.
pub(super) type Variables = BTreeMap<String, String>;

/// The provider's variables in `environment`, completed from its files, which `read` returns.
pub(super) fn settings(
    provider: Cloud,
    environment: &Variables,
    read: impl Fn(&str) -> Option<String>,
    uses_metadata: bool,
) -> Result<Variables, String> {
    let (prefix, needed) = match provider {
        Cloud::S3 => {
            ("AWS_", "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE")
        }
        Cloud::Google => ("GOOGLE_", "GOOGLE_APPLICATION_CREDENTIALS"),
        Cloud::Azure => ("AZURE_", "AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN"),
    };
    let mut set: Variables = environment
        .iter()
        .map(|(name, value)| (name.clone(), value.trim().trim_matches(['"', '\'']).to_owned()))
        .filter(|(name, value)| name.starts_with(prefix) && !value.is_empty())
        .collect();
    let home = environment.get("HOME").map_or("", String::as_str);
    let has_credentials = match provider {
        Cloud::S3 => aws(&mut set, home, read)?,
        Cloud::Google => google(&mut set, home, read),
        Cloud::Azure => azure(&mut set, uses_metadata),
    };
    if !has_credentials && !uses_metadata {
        return Err(format!(
            "no credentials: set {needed}. To use the role of this machine or container, set \
             RAFT_ARCHIVE_METADATA_CREDENTIALS=true"
        ));
    }
    set.iter().try_for_each(|(name, value)| check(name, value))?;
    Ok(set)
}

fn aws(
    set: &mut Variables,
    home: &str,
    read: impl Fn(&str) -> Option<String>,
) -> Result<bool, String> {
    let has_keys = |set: &Variables| AWS_KEYS[..2].iter().any(|name| set.contains_key(*name));
    let has_role =
        set.contains_key("AWS_WEB_IDENTITY_TOKEN_FILE") && set.contains_key("AWS_ROLE_ARN");
    let needs_keys = !has_keys(set) && !has_role;
    if !needs_keys && !set.contains_key("AWS_PROFILE") {
        return Ok(true);
    }
    let file = |variable: &str, default: &str| match set.get(variable) {
        Some(path) => read(path).ok_or_else(|| format!("{variable}={path:?} cannot be read")),
        None => Ok(read(&format!("{home}/.aws/{default}")).unwrap_or_default()),
    };
    let credentials = file("AWS_SHARED_CREDENTIALS_FILE", "credentials");
    let credentials = if needs_keys { credentials? } else { credentials.unwrap_or_default() };
    let config = file("AWS_CONFIG_FILE", "config").unwrap_or_default();
    let profile = set.get("AWS_PROFILE").map_or("default", String::as_str);
    let mut found = section(&config, profile);
    found.extend(section(&config, &format!("profile {profile}")));
    found.extend(section(&credentials, profile));
    for (entry, variables) in [
        ("REGION", &["AWS_REGION", "AWS_DEFAULT_REGION"][..]),
        ("ENDPOINT_URL", &["AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AWS_ENDPOINT_URL_S3"]),
    ] {
        if !variables.iter().any(|name| set.contains_key(*name)) {
            set.extend(found.remove(entry).map(|value| (variables[0].to_owned(), value)));
        }
    }
    set.extend(found.into_iter().filter(|(name, _)| needs_keys && AWS_KEYS.contains(&&**name)));
    Ok(has_keys(set) || has_role)
}

/// The entries of one profile in a file of AWS, by their names in upper case.
fn section(text: &str, name: &str) -> Variables {
    let heading = format!("[{name}]");
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let lines = lines.skip_while(|line| *line != heading).skip(1);
    let entries =
        lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    entries
        .map(|(name, value)| (name.trim().to_ascii_uppercase(), value.trim().to_owned()))
        .collect()
}

fn google(set: &mut Variables, home: &str, read: impl Fn(&str) -> Option<String>) -> bool {
    const FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
    let default = format!("{home}/.config/gcloud/application_default_credentials.json");
    if !set.contains_key(FILE) && read(&default).is_some() {
        set.insert(FILE.to_owned(), default);
    }
    let sources = [FILE, GOOGLE_KEY, "GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_PATH"];
    sources.iter().any(|name| set.contains_key(*name))
}

fn azure(set: &mut Variables, uses_metadata: bool) -> bool {
    // The names of Azure's own command line.
    for (alias, name) in [
        ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
        ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
    ] {
        if let Some(value) = set.remove(alias) {
            set.entry(name.to_owned()).or_insert(value);
        }
    }
    let kinds = [
        ("AZURE_STORAGE_ACCOUNT_KEY", "access_key"),
        ("AZURE_STORAGE_ACCESS_KEY", "access_key"),
        ("AZURE_STORAGE_SAS_TOKEN", "sas_token"),
        ("AZURE_FEDERATED_TOKEN_FILE", "workload_identity"),
        ("AZURE_CLIENT_SECRET", "client_secret"),
    ];
    let Some((_, kind)) = kinds.iter().find(|(name, _)| set.contains_key(*name)) else {
        return false;
    };
    if !uses_metadata {
        // Otherwise incomplete credentials would fall back to the metadata address.
        set.insert("AZURE_CREDENTIAL_TYPE".to_owned(), (*kind).to_owned());
    }
    true
}

/// Whether the variable names a server.
pub(super) fn is_endpoint(name: &str) -> bool {
    let ends = ["_ENDPOINT", "_ENDPOINT_URL", "_ENDPOINT_URL_S3", "_ENDPOINT_URL_STS", "_BASE_URL"];
    // The SDKs' switches, such as AWS_USE_FIPS_ENDPOINT, end alike.
    ends.iter().any(|end| name.ends_with(end)) && !name.contains("_USE_")
}

/// An error never quotes a value, which may be a secret.
fn check(name: &str, value: &str) -> Result<(), String> {
    let is_url = || {
        let is_http = |uri: http::Uri| matches!(uri.scheme_str(), Some("http" | "https"));
        value.parse().is_ok_and(is_http) && reqwest::Url::parse(value).is_ok()
    };
    let is_label = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let is_header = ["_KEY", "_KEY_ID", "_TOKEN"].iter().any(|end| name.ends_with(end));
    if is_endpoint(name) && !is_url() {
        Err(format!("{name} must be a URL such as https://host:9000"))
    } else if (name.ends_with("_REGION") || name.ends_with("_ACCOUNT_NAME")) && !is_label {
        Err(format!("{name} must consist of letters, digits and dashes"))
    } else if is_header && name != GOOGLE_KEY && value.contains(char::is_control) {
        Err(format!("{name} must be one line of text"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "AWS_ACCESS_KEY_ID=a,AWS_SECRET_ACCESS_KEY=b";
    const FILE: &str = "[default]\r\naws_access_key_id = one\r\naws_secret_access_key=s=\r\n\
                        [other]\naws_access_key_id = two\naws_secret_access_key = t\n";
    const CONFIG: &str = "[default]\nregion = r1\n[profile other]\nregion=r2\n\
                          endpoint_url = http://minio:9000\n";

    fn of(provider: Cloud, pairs: &str, uses_metadata: bool) -> Result<Variables, String> {
        let pairs = pairs.split(',').filter_map(|pair| pair.split_once('='));
        let environment = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        let read = |path: &str| match path {
            "/h/.aws/credentials" => Some(FILE.to_owned()),
            "/h/.aws/config" => Some(CONFIG.to_owned()),
            _ => None,
        };
        settings(provider, &environment, read, uses_metadata)
    }

    #[test]
    fn metadata_address_needs_the_setting() {
        for (provider, pairs, has_credentials) in [
            (Cloud::S3, "", false),
            (Cloud::S3, "AWS_ACCESS_KEY_ID=,AWS_SECRET_ACCESS_KEY= ", false),
            (Cloud::S3, "AWS_ROLE_ARN=r", false),
            (Cloud::S3, "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/a", false),
            (Cloud::S3, "HOME=/h,AWS_PROFILE=absent", false),
            (Cloud::S3, KEYS, true),
            (Cloud::S3, "AWS_ROLE_ARN=r,AWS_WEB_IDENTITY_TOKEN_FILE=/t", true),
            (Cloud::Google, KEYS, false),
            (Cloud::Google, "GOOGLE_APPLICATION_CREDENTIALS=/g", true),
            (Cloud::Azure, "AZURE_STORAGE_ACCOUNT=a,AZURE_CLIENT_ID=c", false),
            (Cloud::Azure, "AZURE_STORAGE_ACCOUNT=a,AZURE_STORAGE_KEY=k", true),
        ] {
            assert_eq!(of(provider, pairs, false).is_ok(), has_credentials, "{pairs}");
            assert!(of(provider, pairs, true).is_ok(), "{pairs}");
        }
        let incomplete = of(Cloud::Azure, "AZURE_CLIENT_SECRET=s", false).expect("settings");
        assert_eq!(incomplete["AZURE_CREDENTIAL_TYPE"], "client_secret");
    }

    #[test]
    fn variables_win_over_the_profile() {
        for (pairs, expected) in [
            ("HOME=/h", ["one", "s="]),
            ("AWS_SHARED_CREDENTIALS_FILE=/h/.aws/credentials,AWS_PROFILE=other", ["two", "t"]),
            (&format!("HOME=/h,{KEYS}\n"), ["a", "b"]),
        ] {
            let set = of(Cloud::S3, pairs, false).expect(pairs);
            assert_eq!([&set[AWS_KEYS[0]], &set[AWS_KEYS[1]]], expected);
        }
    }

    #[test]
    fn profile_gives_its_region_and_endpoint() {
        let minio = Some("http://minio:9000");
        for (pairs, expected) in [
            ("HOME=/h", [Some("r1"), None]),
            ("HOME=/h,AWS_PROFILE=other", [Some("r2"), minio]),
            ("HOME=/h,AWS_PROFILE=other,AWS_REGION=own", [Some("own"), minio]),
            ("HOME=/h,AWS_PROFILE=other,AWS_DEFAULT_REGION=own,AWS_ENDPOINT=http://a", [None; 2]),
            (&format!("HOME=/h,AWS_PROFILE=other,{KEYS}"), [Some("r2"), minio]),
            (&format!("HOME=/h,{KEYS}"), [None; 2]),
        ] {
            let set = of(Cloud::S3, pairs, false).expect(pairs);
            let found =
                ["AWS_REGION", "AWS_ENDPOINT_URL"].map(|name| Some(set.get(name)?.as_str()));
            assert_eq!(found, expected, "{pairs}");
        }
    }

    #[test]
    fn values_that_cannot_be_sent_are_refused() {
        for (pair, is_valid) in [
            ("AWS_ENDPOINT_URL=minio:9000", false),
            ("AWS_ENDPOINT_URL=http://minio:99999", false),
            ("AWS_ENDPOINT_URL=\"http://minio:9000/\"\r", true),
            ("AWS_USE_FIPS_ENDPOINT=false", true),
            ("AWS_REGION=eu west", false),
            ("AWS_REGION=eu-west-1", true),
            ("AWS_SESSION_TOKEN=a\nb", false),
        ] {
            let checked = of(Cloud::S3, &format!("{KEYS},{pair}"), false);
            assert_eq!(checked.is_ok(), is_valid, "{pair}");
        }
    }
}
