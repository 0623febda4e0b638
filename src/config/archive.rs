//! Variables for the archive, and for a restore from it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::paths::url_fault;
use super::{Reader, value};

const URL: &str = "RAFT_ARCHIVE_URL";
const INTERVAL: &str = "RAFT_ARCHIVE_INTERVAL_MS";
const RETENTION: &str = "RAFT_ARCHIVE_RETENTION";
const VERIFY_INTERVAL: &str = "RAFT_ARCHIVE_VERIFY_INTERVAL_MS";
const RESTORE: &str = "RAFT_RESTORE";

const HOUR_MS: u64 = 60 * 60 * 1000;
const RETENTION_MAX: Duration = Duration::from_hours(100 * 366 * 24);

/// The settings for uploads to the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Archiving {
    pub(crate) url: ArchiveUrl,
    pub(crate) interval: Duration,
    pub(crate) retention: Duration,
    pub(crate) verify_interval: Duration,
}

/// The settings for access to the archive, shared by uploads and restores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ArchiveAccess {
    pub(crate) key_file: Option<PathBuf>,
    /// Whether credentials may come from the cloud's metadata address.
    pub(crate) uses_metadata: bool,
    /// The environment from which the cloud provider's variables are read. `None` means this
    /// process's environment.
    pub(crate) environment: Option<ForeignVariables>,
}

/// The environment variables of another process. If a name occurs twice, the later value wins.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ForeignVariables(pub(crate) Vec<(std::ffi::OsString, std::ffi::OsString)>);

/// Omits the variables, because their values may be secrets.
impl std::fmt::Debug for ForeignVariables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ForeignVariables").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cloud {
    S3,
    Google,
    Azure,
}

impl Cloud {
    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveUrl {
    Directory(PathBuf),
    Bucket { provider: Cloud, bucket: String, prefix: String },
}

impl ArchiveUrl {
    fn parse(raw: &str) -> Result<Self, String> {
        const FORMS: &str = "a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
            az://CONTAINER/PREFIX. The endpoint and the credentials have their own variables, \
            such as AWS_ENDPOINT_URL";
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        // A mistyped URL such as `s3:/bucket` must not become a directory on the member's disk.
        let url = match raw.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
            _ if raw.is_empty() || raw.contains('?') => None,
            None => Some(Self::Directory(raw.into())),
            Some(("file", path)) => {
                path.starts_with("///").then(|| Self::Directory(path[2..].into()))
            }
            Some((scheme, rest)) => rest.strip_prefix("//").and_then(|rest| {
                let mut providers = [Cloud::S3, Cloud::Google, Cloud::Azure].into_iter();
                let provider =
                    providers.find(|cloud| cloud.scheme().eq_ignore_ascii_case(scheme))?;
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let (bucket, prefix) = (bucket.to_owned(), prefix.trim_matches('/').to_owned());
                let is_valid = !bucket.is_empty() && bucket.bytes().all(is_name);
                is_valid.then_some(Self::Bucket { provider, bucket, prefix })
            }),
        };
        url.ok_or_else(|| FORMS.to_owned())
    }

    /// Makes a relative directory absolute, for use by a process with another working directory.
    pub(crate) fn absolute(&self) -> Self {
        match self {
            Self::Directory(path) => {
                Self::Directory(std::path::absolute(path).unwrap_or_else(|_| path.clone()))
            }
            Self::Bucket { .. } => self.clone(),
        }
    }
}

impl fmt::Display for ArchiveUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Bucket { provider, bucket, prefix } => {
                write!(f, "{}://{bucket}/{prefix}", provider.scheme())
            }
        }
    }
}

/// A state in an archive, as `RAFT_RESTORE` names it: `URL?revision=N&history=NAME&index=N`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ArchivedState {
    pub(crate) url: ArchiveUrl,
    pub(crate) revision: i64,
    pub(crate) history: Option<String>,
    /// The log index, to choose between several states that have the same revision.
    pub(crate) index: Option<u64>,
}

impl ArchivedState {
    /// Parses the value of `RAFT_RESTORE`. Returns `None` if it names a file instead of an archive.
    pub(crate) fn parse(restore: &Path) -> Option<Result<Self, String>> {
        let raw = restore.to_str().filter(|_| !restore.is_file())?;
        let (url, query) = raw.split_once('?').unwrap_or((raw, ""));
        (url.contains("://") || query.contains('=')).then(|| Self::parse_url(url, query))
    }

    fn parse_url(url: &str, query: &str) -> Result<Self, String> {
        const FORM: &str = "a file, or an archive as URL?revision=NUMBER, optionally with \
                            &history=NAME. The revision is required so that all members restore \
                            the same state; `raft-node archive list` shows the revisions";
        let (url, mut revision, mut history) = (ArchiveUrl::parse(url)?, None, None);
        let mut index = None;
        for pair in query.split('&') {
            match pair.split_once('=') {
                Some(("revision", number)) => revision = number.parse().ok(),
                Some(("history", name)) => history = Some(name.to_owned()),
                Some(("index", number)) => {
                    index = Some(number.parse().map_err(|_| "a number after &index=")?);
                }
                _ => return Err(FORM.to_owned()),
            }
        }
        Ok(Self {
            url,
            revision: revision.filter(|number| *number > 0).ok_or(FORM)?,
            history,
            index,
        })
    }
}

pub(super) fn access(reader: &mut Reader) -> ArchiveAccess {
    if let Some(raw) = reader.raw(RESTORE) {
        let is_archive = reader.raw(URL).is_some_and(|url| Path::new(&url) == Path::new(&raw));
        let state = ArchivedState::parse(raw.as_ref());
        let state = state.or_else(|| is_archive.then(|| ArchivedState::parse_url(&raw, "")));
        if let Some(Err(expected)) = state {
            reader.faults.push(url_fault(RESTORE, &raw, expected));
        }
    }
    let uses_metadata = reader.get("RAFT_ARCHIVE_METADATA_CREDENTIALS", value::switch);
    ArchiveAccess {
        key_file: reader.raw("RAFT_ARCHIVE_KEY_FILE").map(PathBuf::from),
        uses_metadata: uses_metadata.unwrap_or(false),
        environment: None,
    }
}

/// Reads the upload settings. Returns `None` if `RAFT_ARCHIVE_URL` is unset or a value is invalid.
pub(super) fn read(reader: &mut Reader) -> Option<Archiving> {
    let interval = reader.get(INTERVAL, |raw| value::milliseconds(100..=HOUR_MS, raw));
    let verify_interval =
        reader.get(VERIFY_INTERVAL, |raw| value::milliseconds(1000..=720 * HOUR_MS, raw));
    let retention = reader.get(RETENTION, |raw| {
        // Require a unit. A plain number could mean days, hours or milliseconds, and a wrong guess
        // would delete archived data too early.
        let period = value::period(raw).filter(|_| raw.contains(char::is_alphabetic));
        let period = period.filter(|time| (Duration::from_secs(1)..=RETENTION_MAX).contains(time));
        period.ok_or_else(|| "a time with a unit, from 1s to 100y, such as 7d or 36h".to_owned())
    });
    let Some(raw) = reader.raw(URL) else {
        for name in [INTERVAL, RETENTION, VERIFY_INTERVAL] {
            if reader.is_set(name) {
                reader.warnings.push(format!("{name} has no effect without {URL}"));
            }
        }
        return None;
    };
    let url = ArchiveUrl::parse(&raw)
        .map_err(|expected| reader.faults.push(url_fault(URL, &raw, expected)));
    Some(Archiving {
        url: url.ok()?,
        interval: Duration::from_millis(interval?),
        retention: retention?,
        // Verify at least twice per retention period, because expired objects are deleted only
        // after a verification.
        verify_interval: Duration::from_millis(verify_interval?).min(retention? / 2),
    })
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::super::tests::fault;
    use super::*;

    #[test]
    fn archive_url_variable_accepts_bucket_urls_and_local_directories() {
        for (raw, shown) in [
            ("s3://my.bucket/a/b/", "s3://my.bucket/a/b"),
            ("\"GS://bucket\"\r", "gs://bucket/"),
            ("az://container/a", "az://container/a"),
            ("file:///var/archive", "/var/archive"),
            ("../a:b", "../a:b"),
        ] {
            let config = Config::from_pairs([(URL, raw)]).expect(raw);
            let archiving = config.archiving.expect("on");
            assert_eq!(archiving.url.to_string(), shown);
            assert_eq!((archiving.interval.as_secs(), archiving.retention.as_secs()), (5, 604_800));
        }
    }

    #[test]
    fn invalid_archive_settings_are_rejected_without_printing_secrets() {
        for raw in ["s3:/b", "s3://", "s3://host:9000/b", "https://host/b", "file://a", "/a?b=c"] {
            fault(&[(URL, raw)], URL);
        }
        for raw in ["7", "0s", "1M", "for ever"] {
            fault(&[(URL, "/a"), (RETENTION, raw)], RETENTION);
        }
        for raw in ["s3://id:hunter2@bucket", "az://container?sig=hunter2"] {
            let faults = Config::from_pairs([(URL, raw)]).expect_err(raw);
            assert!(!faults.to_string().contains("hunter2"), "{faults}");
        }
    }

    #[test]
    fn restore_from_an_archive_needs_a_revision() {
        for raw in ["s3://b/p", "s3://b?revision=latest", "/a?revision=0", "/a?rev=5", "/a/"] {
            fault(&[(URL, "/a"), (RESTORE, raw)], RESTORE);
        }
        let url = ArchiveUrl::Directory("/a".into());
        let state = ArchivedState { url, revision: 5, history: Some("2".to_owned()), index: None };
        assert_eq!(ArchivedState::parse("/a?history=2&revision=5".as_ref()), Some(Ok(state)));
        assert_eq!(ArchivedState::parse("/a/which?.db".as_ref()), None);
    }
}
