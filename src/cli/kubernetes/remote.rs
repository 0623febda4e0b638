//! Connection flags for a command that runs in its own pod and reaches the cluster through its
//! Service.

use std::io::ErrorKind;
use std::path::PathBuf;

use crate::cli::client::{Access, StepFailure, TlsFlags};
use crate::cli::local_path;
use crate::net::address::HostPort;

#[derive(Debug, clap::Args)]
pub(super) struct Remote {
    /// The cluster's Service, such as `http://store:2379`
    url: String,
    /// Log in as root, if FILE exists
    #[arg(long, value_name = "FILE", value_parser = local_path())]
    pub(super) password_file: Option<PathBuf>,
    /// The directory with ca.crt, tls.crt and tls.key, for a URL with https://
    #[arg(long, value_name = "DIRECTORY", value_parser = local_path())]
    tls_dir: Option<PathBuf>,
}

impl Remote {
    pub(super) fn address(&self) -> Result<HostPort, &'static str> {
        let scheme = if self.tls_dir.is_some() { "https://" } else { "http://" };
        let expected = "expected the URL http://HOST:PORT, or https://HOST:PORT with --tls-dir";
        self.url.strip_prefix(scheme).and_then(|address| address.parse().ok()).ok_or(expected)
    }

    pub(super) fn access(&self) -> Result<Access, StepFailure> {
        let address = self.address().map_err(|why| StepFailure::lasting(why.to_owned()))?;
        let [cacert, cert, key] =
            ["ca.crt", "tls.crt", "tls.key"].map(|name| Some(self.tls_dir.as_ref()?.join(name)));
        let tls = TlsFlags { cacert, cert, key, ..<_>::default() };
        let mut access = Access::new(vec![address], &tls, None).map_err(StepFailure::lasting)?;
        access.login = self.password()?.map(|password| ("root".to_owned(), Some(password)));
        Ok(access)
    }

    /// Reads root's password. A missing file means no login, because a Secret that an upgrade
    /// creates does not exist before that upgrade.
    fn password(&self) -> Result<Option<String>, StepFailure> {
        let Some(path) = &self.password_file else { return Ok(None) };
        match std::fs::read_to_string(path) {
            Ok(text) => Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StepFailure::lasting(format!("{}: {error}", path.display()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_url_must_use_https_exactly_when_a_tls_directory_is_given() {
        for (url, tls_dir, is_valid) in [
            ("http://a:1", None, true),
            ("https://a:1", Some("d"), true),
            ("https://a:1", None, false),
            ("http://a:1", Some("d"), false),
            ("a:1", None, false),
        ] {
            let (url, tls_dir) = (url.to_owned(), tls_dir.map(PathBuf::from));
            let remote = Remote { url, password_file: None, tls_dir };
            assert_eq!(remote.address().is_ok(), is_valid, "{remote:?}");
        }
    }
}
