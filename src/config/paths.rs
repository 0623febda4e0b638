//! Refuses a URL or a remote path in place of a local path. The file system takes
//! `s3://bucket/backups` for a local folder named `s3:`, so the files would never reach the bucket.

use std::net::IpAddr;
use std::path::Path;

use super::Fault;

const LOCAL_PATH: &str = "a path on this machine, not a URL or a path on another host. Mount a \
                          remote directory first. Only the archive uses a bucket: see \
                          RAFT_ARCHIVE_URL in docs/archive.md";

/// Fails if `path` begins like a URL or a remote path. The error says what was expected.
pub(crate) fn refuse_url(path: &Path) -> Result<(), String> {
    let text = path.to_string_lossy();
    if !is_url(&text) && !is_remote(&text) {
        return Ok(());
    }
    let local_files = path.canonicalize().map(|local| {
        format!(
            ". This machine has files under that name, in {}: move them to the path that you set",
            local.to_string_lossy().escape_debug()
        )
    });
    Err(format!("{LOCAL_PATH}{}", local_files.unwrap_or_default()))
}

/// Whether `text` begins with a URL scheme. One slash after the scheme is enough, because tools
/// that join paths drop the second. A single letter (`C:/`) is a Windows drive, not a scheme.
fn is_url(text: &str) -> bool {
    let is_in_scheme = |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter);
    text.split_once(":/").is_some_and(|(scheme, _)| {
        scheme.len() > 1
            && scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(is_in_scheme)
    })
}

/// Whether `text` names a path on another host, as `scp` and `mount` spell it: `user@host:path`, or
/// an IP address followed by `:/`.
fn is_remote(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or_default();
    let has_user = first.split_once('@').is_some_and(|(_, rest)| rest.contains(':'));
    let host = text.split_once(":/").map(|(host, _)| host.trim_matches(['[', ']']));
    has_user || host.is_some_and(|host| host.parse::<IpAddr>().is_ok())
}

/// Builds the configuration error for `url`. The error omits the URL's user, password and query,
/// which may be secrets.
pub(super) fn url_fault(variable: &str, url: &str, expected: String) -> Fault {
    let (url, query) = url.split_once('?').map_or((url, ""), |(url, _)| (url, "?…"));
    let shown = url.rsplit_once('@').map_or(url.to_owned(), |(_, rest)| format!("…@{rest}"));
    Fault::new(variable, &(shown + query), expected)
}

#[cfg(test)]
mod tests {
    use super::super::variables::Kind;
    use super::super::{Config, VARIABLES};
    use super::*;

    #[test]
    fn path_check_distinguishes_a_url_from_a_path_that_contains_a_colon() {
        for url in
            ["s3://b/p", "S3://b", "s3:/b/p", "gs://b", "https://h/p", "file:///a", "s3a://b"]
        {
            assert!(refuse_url(url.as_ref()).is_err_and(|why| why.contains("archive")), "{url}");
        }
        for path in ["/a/s3://b", "./s3://b", "a/b:/c", "node1:2379", "14:02/a", "C:/data", "s3"] {
            assert_eq!(refuse_url(path.as_ref()), Ok(()), "{path}");
        }
    }

    #[test]
    fn path_on_another_host_is_refused_but_a_local_name_with_an_at_sign_is_not() {
        for remote in ["ann@host:/b", "ann@10.0.0.5:b/c", "nas:/b", "10.0.0.5:/b", "[::1]:/b"] {
            assert!(
                refuse_url(remote.as_ref()).is_err_and(|why| why.contains("Mount")),
                "{remote}"
            );
        }
        for local in ["/home/ann@host:/b", "./ann@host:/b", "ann@host/b", "a@b/14:02", "10.0.0.5/b"]
        {
            assert_eq!(refuse_url(local.as_ref()), Ok(()), "{local}");
        }
    }

    #[test]
    fn url_as_backup_directory_causes_exactly_one_error() {
        let pairs = [("RAFT_BACKUP_DIR", "s3://bucket"), ("RAFT_BACKUP_KEEP", "3")];
        assert_eq!(Config::from_pairs(pairs).expect_err("a URL").iter().count(), 1);
    }

    #[test]
    fn every_path_variable_refuses_a_url_without_showing_its_password() {
        const URL: &str = "s3://id:hunter2@bucket/folder";
        let is_named_as_path =
            |name: &str| ["_DIR", "_FILE", "_VOLUME"].iter().any(|end| name.ends_with(end));
        let paths = VARIABLES.iter().filter(|variable| {
            matches!(variable.kind, Kind::Path) || is_named_as_path(variable.name)
        });
        let mut settings: Vec<_> =
            paths.map(|variable| (variable.name, format!("\"{URL}\"\r"))).collect();
        assert!(settings.len() > 15, "{settings:?}");
        settings.extend([
            ("RAFT_LOG_OUTPUTS", "stderr,s3:/bucket/log".to_owned()),
            ("RAFT_AUTH_TOKEN", "jwt,sign-method=HS256,priv-key=s3://bucket/key".to_owned()),
        ]);
        for (name, value) in settings {
            let faults = Config::from_pairs([(name, value.as_str())]).expect_err(name);
            let fault = faults.iter().find(|fault| fault.variable == name).expect(name);
            assert!(fault.expected.contains("RAFT_ARCHIVE_URL"), "{fault}");
            assert!(!faults.to_string().contains("hunter2"), "{faults}");
        }
    }
}
