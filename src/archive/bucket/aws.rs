//! Finds the credentials, the region and the endpoint for S3 in the order of AWS's SDKs: variables
//! first, and then the selected profile. `object_store` reads only variables, so the profile's
//! entries become variables here.
//!
//! A profile that gets its credentials in an unsupported way is refused, because falling back to
//! the next source would use the keys of another identity.

use std::io::{self, ErrorKind};

use super::Variables;
use super::aws_file::{self, MalformedLine, Section, Sections};

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
/// Other variable names for the session token: AWS's older name, and the name that `object_store`
/// uses.
const TOKEN_ALIASES: [&str; 2] = ["AWS_SECURITY_TOKEN", "AWS_TOKEN"];
const TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const ROLE: &str = "AWS_ROLE_ARN";
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT"];
const STS_ENDPOINT: &str = "AWS_ENDPOINT_URL_STS";
const DEFAULT_PROFILE: &str = "default";

/// Completes the AWS variables in `set` from the files that `read` returns. Returns whether there
/// are credentials.
pub(super) fn complete(
    set: &mut Variables,
    home: &str,
    read: &impl Fn(&str) -> io::Result<String>,
) -> Result<bool, String> {
    let has_own_credentials = credentials_of_variables(set)?;
    let profile = Profile::select(set, home, read, has_own_credentials)?;
    let has_credentials = has_own_credentials || profile.add_credentials(set)?;
    profile.add_default(set, &REGIONS, "region");
    profile.add_default(set, &["AWS_CA_BUNDLE"], "ca_bundle");
    profile.add_endpoints(set)?;
    Ok(has_credentials)
}

fn has_any(set: &Variables, names: &[&str]) -> bool {
    names.iter().any(|name| set.contains_key(*name))
}

/// Whether the AWS variables contain access keys or a web identity. If there are no access keys,
/// removes any session token: a token is valid only with the keys that it was issued for.
fn credentials_of_variables(set: &mut Variables) -> Result<bool, String> {
    let aliased = TOKEN_ALIASES.map(|alias| set.remove(alias)).into_iter().flatten().next();
    let token = set.remove(SESSION_TOKEN).or(aliased);
    let lacks = |present, missing| Err(format!("{present} is set without {missing}: set both"));
    match [KEY_ID, SECRET_KEY, TOKEN_FILE, ROLE].map(|name| set.contains_key(name)) {
        [true, true, ..] => {
            set.extend(token.map(|token| (SESSION_TOKEN.to_owned(), token)));
            Ok(true)
        }
        [true, false, ..] => lacks(KEY_ID, SECRET_KEY),
        [false, true, ..] => lacks(SECRET_KEY, KEY_ID),
        [false, false, true, false] => lacks(TOKEN_FILE, ROLE),
        [false, false, has_token_file, _] => Ok(has_token_file),
    }
}

/// AWS's shared `credentials` or `config` file.
struct SharedFile {
    path: String,
    sections: Sections,
}

impl SharedFile {
    /// Reads the file at the path `named`, or else `~/.aws/{default}`. A missing file counts as
    /// empty, as in the SDKs. An unreadable default file counts as empty too, because systemd hides
    /// home directories.
    fn read(
        named: Option<&String>,
        default: &str,
        home: &str,
        read: &impl Fn(&str) -> io::Result<String>,
    ) -> Result<Self, String> {
        let path = named.map_or(format!("~/.aws/{default}"), String::clone);
        let path = path.strip_prefix("~/").map_or(path.clone(), |rest| format!("{home}/{rest}"));
        crate::config::refuse_url(path.as_ref())
            .map_err(|expected| format!("AWS's {default} file: expected {expected}"))?;
        let text = match read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound || named.is_none() => String::new(),
            Err(error) => return Err(format!("AWS's {default} file {path:?}: {error}")),
        };
        let sections = aws_file::parse(&text).map_err(|MalformedLine(number)| {
            format!(
                "line {number} of {path:?} is neither `[SECTION]` nor `NAME = VALUE` within a \
                 section"
            )
        })?;
        Ok(Self { path, sections })
    }
}

struct Profile {
    name: String,
    in_credentials: Section,
    in_config: Section,
    /// The section `[services NAME]` that the profile names.
    services: Section,
}

impl Profile {
    fn select(
        set: &Variables,
        home: &str,
        read: &impl Fn(&str) -> io::Result<String>,
        has_own_credentials: bool,
    ) -> Result<Self, String> {
        let named_file = set.get("AWS_SHARED_CREDENTIALS_FILE");
        let mut credentials = SharedFile::read(named_file, "credentials", home, read)?;
        let mut config = SharedFile::read(set.get("AWS_CONFIG_FILE"), "config", home, read)?;
        if named_file.is_some() && credentials.sections.is_empty() && !has_own_credentials {
            let path = credentials.path;
            return Err(format!("AWS_SHARED_CREDENTIALS_FILE={path:?} is missing or empty"));
        }
        let named = set.get("AWS_PROFILE").or(set.get("AWS_DEFAULT_PROFILE"));
        let name = named.map_or(DEFAULT_PROFILE, String::as_str).to_owned();
        // Tolerate a missing profile if there are no files and the variables are sufficient. A
        // container may inherit `AWS_PROFILE` without the files.
        let is_needless = credentials.sections.is_empty()
            && config.sections.is_empty()
            && has_own_credentials
            && (has_any(set, &REGIONS) || has_any(set, &ENDPOINTS));
        let in_credentials = credentials.sections.remove(&name);
        let in_config = (config.sections.remove(&format!("profile {name}")))
            .or_else(|| config.sections.remove(&name));
        if in_credentials.is_none()
            && in_config.is_none()
            && name != DEFAULT_PROFILE
            && !is_needless
        {
            return Err(format!(
                "the AWS profile {name:?} is neither in {:?} nor in {:?}: correct AWS_PROFILE or \
                 AWS_DEFAULT_PROFILE, or make these files readable",
                credentials.path, config.path
            ));
        }
        let mut profile = Self {
            name,
            in_credentials: in_credentials.unwrap_or_default(),
            in_config: in_config.unwrap_or_default(),
            services: Section::new(),
        };
        if let Some(services) = profile.get("services") {
            let heading = format!("services {services}");
            let missing =
                || format!("{:?} lacks [{heading}], which the AWS profile refers to", config.path);
            profile.services = config.sections.get(&heading).cloned().ok_or_else(missing)?;
        }
        Ok(profile)
    }

    /// Looks up an entry of the profile. The credentials file takes precedence over the config
    /// file.
    fn get(&self, entry: &str) -> Option<&String> {
        value(&self.in_credentials, entry).or_else(|| value(&self.in_config, entry))
    }

    /// If none of `variables` is set, sets the first of them to the value of the profile's `entry`.
    fn add_default(&self, set: &mut Variables, variables: &[&str], entry: &str) {
        add_unless_set(set, variables, self.get(entry));
    }

    /// Adds the profile's credentials to `set`, trying their sources in the same order as the AWS
    /// CLI. Returns whether any were found.
    fn add_credentials(&self, set: &mut Variables) -> Result<bool, String> {
        if let (Some(role), Some(file)) =
            (self.get("role_arn"), self.get("web_identity_token_file"))
        {
            set.extend([(ROLE.to_owned(), role.clone()), (TOKEN_FILE.to_owned(), file.clone())]);
            self.add_default(set, &["AWS_ROLE_SESSION_NAME"], "role_session_name");
            return Ok(true);
        }
        self.refuse(&[
            "source_profile",
            "credential_source",
            "role_arn",
            "web_identity_token_file",
        ])?;
        self.refuse(&["sso_account_id", "sso_role_name"])?;
        if self.add_keys(set, &self.in_credentials)? {
            return Ok(true);
        }
        self.refuse(&["login_session", "credential_process"])?;
        if self.add_keys(set, &self.in_config)? {
            return Ok(true);
        }
        self.refuse(&["sso_session", "sso_start_url"]).map(|()| false)
    }

    /// Adds the key id, the secret key and the session token from `section`. All must come from the
    /// same file, because values from different files do not belong together.
    fn add_keys(&self, set: &mut Variables, section: &Section) -> Result<bool, String> {
        let of = |variable: &str| value(section, &variable.to_ascii_lowercase()).cloned();
        let (id, secret) = match (of(KEY_ID), of(SECRET_KEY)) {
            (Some(id), Some(secret)) => (id, secret),
            (None, None) => return Ok(false),
            _ => {
                return Err(format!(
                    "the AWS profile {:?} needs aws_access_key_id and aws_secret_access_key in \
                     the same file",
                    self.name
                ));
            }
        };
        set.extend([(KEY_ID.to_owned(), id), (SECRET_KEY.to_owned(), secret)]);
        let token = of(SESSION_TOKEN).or_else(|| of(TOKEN_ALIASES[0]));
        set.extend(token.map(|token| (SESSION_TOKEN.to_owned(), token)));
        Ok(true)
    }

    /// Fails if the profile has one of these `entries`.
    fn refuse(&self, entries: &[&str]) -> Result<(), String> {
        let found = entries.iter().filter(|entry| self.get(entry).is_some());
        let found: Vec<&str> = found.copied().collect();
        if found.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the AWS profile {:?} gets its credentials by {}, which raft-node does not support. \
             For a cluster member, configure access keys or a web identity. Before a one-off \
             command, run: eval \"$(aws configure export-credentials --format env)\"",
            self.name,
            found.join(" and ")
        ))
    }

    fn add_endpoints(&self, set: &mut Variables) -> Result<(), String> {
        let is_on = |set: &Variables, variable: &str, entry: &str| {
            set.get(variable).or(self.get(entry)).is_some_and(|on| on.eq_ignore_ascii_case("true"))
        };
        if is_on(set, "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "ignore_configured_endpoint_urls") {
            set.retain(|name, _| !name.starts_with(ENDPOINTS[0]));
        } else {
            // Also accept `s3.endpoint_url` in the profile itself, as some S3 providers recommend.
            let endpoint = (value(&self.services, "s3.endpoint_url"))
                .or(self.get("endpoint_url"))
                .or(self.get("s3.endpoint_url"));
            add_unless_set(set, &ENDPOINTS, endpoint);
            add_unless_set(set, &[STS_ENDPOINT], value(&self.services, "sts.endpoint_url"));
        }
        if is_on(set, "AWS_USE_FIPS_ENDPOINT", "use_fips_endpoint") && !has_any(set, &ENDPOINTS) {
            return Err("AWS_USE_FIPS_ENDPOINT and use_fips_endpoint are not supported: name the \
                        FIPS endpoint in AWS_ENDPOINT_URL_S3"
                .to_owned());
        }
        Ok(())
    }
}

/// The value of `entry` in `section`. An empty value counts as absent.
fn value<'a>(section: &'a Section, entry: &str) -> Option<&'a String> {
    section.get(entry).filter(|value| !value.is_empty())
}

fn add_unless_set(set: &mut Variables, variables: &[&str], value: Option<&String>) {
    if !has_any(set, variables) {
        set.extend(value.map(|value| (variables[0].to_owned(), value.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "ACCESS_KEY_ID=own SECRET_ACCESS_KEY=s";
    const NO_FILES: &str = "PROFILE=typo CONFIG_FILE=/no SHARED_CREDENTIALS_FILE=/no";
    const CREDENTIALS: &str = "
[default]
aws_access_key_id = one
aws_secret_access_key = s
[temporary]
aws_access_key_id = two
aws_secret_access_key = s
aws_session_token = t2
[both]
aws_access_key_id = three
aws_secret_access_key = s
region = of-credentials
[role]
aws_access_key_id = base
aws_secret_access_key = s
[half]
aws_access_key_id = four
";
    const CONFIG: &str = "
[default]
region = r1
[profile temporary] # staging
region = r2
endpoint_url = http://profile
[profile both]
aws_access_key_id = old
aws_secret_access_key = s
aws_session_token = old
credential_process = fetch
region = of-config
[profile services]
aws_access_key_id = five
aws_secret_access_key = s
endpoint_url = http://profile
services = local
[services local]
s3 =
  endpoint_url = http://s3
dynamodb =
  endpoint_url = http://dynamodb
[profile nested]
sts =
  endpoint_url = http://sts
s3 =
  endpoint_url = http://s3
[profile web]
role_arn = arn
web_identity_token_file = /token
[profile role]
role_arn = arn
source_profile = role
region = r3
[profile half]
aws_secret_access_key = s
[profile sso]
sso_session = corp
sso_account_id = 1
[profile process]
aws_access_key_id = old
aws_secret_access_key = s
credential_process = fetch
";

    /// Resolves the settings, and formats them as: key id or role, session token, region, endpoint.
    /// A missing value is `-`.
    fn resolved(variables: &str) -> Result<String, String> {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let mut set = pairs.map(|(name, value)| (format!("AWS_{name}"), value.into())).collect();
        let read = |path: &str| match path {
            "/h/.aws/credentials" => Ok(CREDENTIALS.to_owned()),
            "/h/.aws/config" => Ok(CONFIG.to_owned()),
            "/h/other" => Ok("[default]\nregion = other".to_owned()),
            "/broken" => Ok("[default]\nhunter2".to_owned()),
            "/private" => Err(ErrorKind::PermissionDenied.into()),
            _ => Err(ErrorKind::NotFound.into()),
        };
        complete(&mut set, "/h", &read)?;
        let first = |names: &[&str]| names.iter().find_map(|name| set.get(*name).cloned());
        let found = [&[KEY_ID, ROLE][..], &[SESSION_TOKEN], &REGIONS, &ENDPOINTS].map(first);
        Ok(found.map(|value| value.unwrap_or("-".to_owned())).join(" "))
    }

    #[test]
    fn s3_settings_have_the_same_precedence_as_in_the_aws_sdks() {
        for (variables, expected) in [
            ("", "one - r1 -"),
            (KEYS, "own - r1 -"),
            (&format!("{KEYS} SESSION_TOKEN=t PROFILE=temporary"), "own t r2 http://profile"),
            (&format!("{KEYS} SECURITY_TOKEN=t"), "own t r1 -"),
            ("SESSION_TOKEN=leftover", "one - r1 -"),
            ("PROFILE=temporary SESSION_TOKEN=leftover", "two t2 r2 http://profile"),
            ("DEFAULT_PROFILE=temporary", "two t2 r2 http://profile"),
            ("DEFAULT_PROFILE=temporary PROFILE=default", "one - r1 -"),
            ("PROFILE=temporary DEFAULT_REGION=own ENDPOINT=http://own", "two t2 own http://own"),
            ("PROFILE=temporary IGNORE_CONFIGURED_ENDPOINT_URLS=true", "two t2 r2 -"),
            ("PROFILE=both", "three - of-credentials -"),
            ("PROFILE=services", "five - - http://s3"),
            ("PROFILE=services ENDPOINT_URL=http://own", "five - - http://own"),
            ("PROFILE=nested", "- - - http://s3"),
            ("PROFILE=web", "arn - - -"),
            ("ROLE_ARN=own WEB_IDENTITY_TOKEN_FILE=/t", "own - r1 -"),
            ("CONFIG_FILE=~/other", "one - other -"),
        ] {
            assert_eq!(resolved(variables).as_deref(), Ok(expected), "{variables}");
        }
    }

    #[test]
    fn aws_configuration_error_names_the_unsupported_or_incomplete_setting() {
        let keys_and = |more: &str| format!("{KEYS} {more}");
        for (variables, named, nearest_valid) in [
            ("PROFILE=role", "source_profile and role_arn", keys_and("PROFILE=role")),
            ("PROFILE=sso", "sso_account_id", keys_and("PROFILE=sso")),
            ("PROFILE=process", "credential_process", "PROFILE=both".to_owned()),
            ("PROFILE=half", "aws_secret_access_key", keys_and("PROFILE=half")),
            ("PROFILE=typo", "\"typo\"", "PROFILE=default".to_owned()),
            (
                &keys_and("PROFILE=typo REGION=r"),
                "\"typo\"",
                keys_and(&format!("{NO_FILES} REGION=r")),
            ),
            (&keys_and(NO_FILES), "\"typo\"", keys_and(&format!("{NO_FILES} ENDPOINT_URL=u"))),
            ("ACCESS_KEY_ID=own", SECRET_KEY, KEYS.to_owned()),
            ("WEB_IDENTITY_TOKEN_FILE=/t", ROLE, "ROLE_ARN=arn".to_owned()),
            ("SHARED_CREDENTIALS_FILE=/no", "/no", keys_and("SHARED_CREDENTIALS_FILE=/no")),
            ("CONFIG_FILE=/private", "permission denied", "CONFIG_FILE=/no".to_owned()),
            ("CONFIG_FILE=/broken", "line 2", "CONFIG_FILE=/h/other".to_owned()),
            ("CONFIG_FILE=s3://b/config", "not a URL", "CONFIG_FILE=./s3:/b".to_owned()),
            ("USE_FIPS_ENDPOINT=true", "FIPS", "USE_FIPS_ENDPOINT=true ENDPOINT_URL=u".to_owned()),
        ] {
            let why = resolved(variables).expect_err(variables);
            assert!(why.contains(named) && !why.contains("hunter2"), "{variables}: {why}");
            resolved(&nearest_valid).expect(&nearest_valid);
        }
    }
}
