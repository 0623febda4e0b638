//! The settings of a cloud provider, from its usual variables and files.
//!
//! This module checks first that there are credentials, because `object_store` would otherwise
//! query the cloud's metadata service. It also validates the values, because `object_store` panics
//! on an invalid header or URL.

use std::io;

use crate::config::Cloud;

use super::{Variables, aws};

const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";

/// The variables that hold file paths. The bucket client reads these files when it is created.
pub(super) const FILES: [&str; 4] = [
    "AWS_CA_BUNDLE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
];

/// Collects the provider's variables from `environment`, and adds missing values from the
/// provider's files. `read` returns the content of a file.
pub(super) fn settings(
    provider: Cloud,
    environment: &Variables,
    read: impl Fn(&str) -> io::Result<String>,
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
        Cloud::S3 => aws::complete(&mut set, home, &read)?,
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

fn google(set: &mut Variables, home: &str, read: impl Fn(&str) -> io::Result<String>) -> bool {
    const FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
    let default = format!("{home}/.config/gcloud/application_default_credentials.json");
    if !set.contains_key(FILE) && read(&default).is_ok() {
        set.insert(FILE.to_owned(), default);
    }
    let sources = [FILE, GOOGLE_KEY, "GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_PATH"];
    sources.iter().any(|name| set.contains_key(*name))
}

fn azure(set: &mut Variables, uses_metadata: bool) -> bool {
    // Also accept the variable names that the Azure CLI uses.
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
        // Set the credential type explicitly, so that incomplete credentials do not fall back to
        // the metadata service.
        set.insert("AZURE_CREDENTIAL_TYPE".to_owned(), (*kind).to_owned());
    }
    true
}

/// Whether the variable `name` holds the URL of a server.
pub(super) fn is_endpoint(name: &str) -> bool {
    let ends = ["_ENDPOINT", "_ENDPOINT_URL", "_ENDPOINT_URL_S3", "_ENDPOINT_URL_STS", "_BASE_URL"];
    // Exclude boolean switches with the same suffix, such as AWS_USE_FIPS_ENDPOINT.
    ends.iter().any(|end| name.ends_with(end)) && !name.contains("_USE_")
}

/// Validates the value of a variable. The error never quotes the value, which may be a secret.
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

    fn of(provider: Cloud, pairs: &str, uses_metadata: bool) -> Result<Variables, String> {
        let pairs = pairs.split(',').filter_map(|pair| pair.split_once('='));
        let environment = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        let read = |_: &str| Err(io::ErrorKind::NotFound.into());
        settings(provider, &environment, read, uses_metadata)
    }

    #[test]
    fn credentials_are_required_unless_the_metadata_service_is_enabled() {
        for (provider, pairs, has_credentials) in [
            (Cloud::S3, "", false),
            (Cloud::S3, "AWS_ACCESS_KEY_ID=,AWS_SECRET_ACCESS_KEY= ", false),
            (Cloud::S3, "AWS_ROLE_ARN=r", false),
            (Cloud::S3, "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/a", false),
            (Cloud::S3, "AWS_PROFILE=default", false),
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
    fn bucket_settings_with_an_invalid_endpoint_region_or_token_are_refused() {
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
