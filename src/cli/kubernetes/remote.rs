//! A client of the cluster's Service, for commands that run in a pod of their own.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::net::address::HostPort;
use crate::net::dial::{Dialer, describe};
use crate::net::tls::{Dialling, client_config};
use crate::proto::etcdserverpb::AuthenticateRequest;
use crate::proto::etcdserverpb::auth_client::AuthClient;

#[derive(Debug, clap::Args)]
pub(super) struct RemoteArguments {
    /// The cluster's Service, such as `http://store:2379`
    url: String,
    /// Log in as root, if FILE exists
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The directory with ca.crt, tls.crt and tls.key, for a URL with https://
    #[arg(long, value_name = "DIRECTORY")]
    tls_dir: Option<PathBuf>,
}

impl RemoteArguments {
    pub(super) fn remote(&self) -> Result<Remote<'_>, &'static str> {
        let (tls_dir, password_file) = (self.tls_dir.as_deref(), self.password_file.as_deref());
        let address = self.url.strip_prefix(if tls_dir.is_some() { "https://" } else { "http://" });
        let expected = "expected the URL http://HOST:PORT, or https://HOST:PORT with --tls-dir";
        let address = address.and_then(|address| address.parse().ok()).ok_or(expected)?;
        Ok(Remote { address, tls_dir, password_file })
    }
}

/// Of a connection, and of each call. A login hashes a password, which is slow on a busy node.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Why a step has failed.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) why: String,
    /// Whether another attempt would fail in the same way.
    pub(super) is_lasting: bool,
}

impl Failure {
    pub(super) fn lasting(why: String) -> Self {
        Self { why, is_lasting: true }
    }

    /// The failure of a call to do `what`.
    pub(super) fn of(what: &str) -> impl FnOnce(Status) -> Self {
        move |status| Self {
            why: format!("cannot {what}: {}", status.message()),
            is_lasting: matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied),
        }
    }
}

/// The cluster at a URL.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Remote<'a> {
    pub(super) address: HostPort,
    tls_dir: Option<&'a Path>,
    pub(super) password_file: Option<&'a Path>,
}

/// A connection, with root's token if authentication is on.
pub(super) struct Session {
    pub(super) channel: Channel,
    token: Option<MetadataValue<Ascii>>,
}

impl Remote<'_> {
    pub(super) fn dialer(&self) -> Result<Dialer, Failure> {
        let Some(directory) = self.tls_dir else { return Ok(Dialer::plain()) };
        let [ca, cert, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| directory.join(name));
        let config = client_config(&ca, Some((&cert, &key))).map_err(Failure::lasting)?;
        Ok(Dialer::secured(Dialling::Fixed(config)))
    }

    pub(super) async fn connect(&self) -> Result<Session, Failure> {
        let dialer = self.dialer()?;
        let endpoint = dialer.endpoint(&self.address, TIMEOUT).timeout(TIMEOUT);
        let channel = dialer.connect(&endpoint, TIMEOUT).await.map_err(|error| Failure {
            why: format!("no member answers at {}: {}", self.address, describe(&error)),
            is_lasting: false,
        })?;
        let Some(password) = self.password()? else { return Ok(Session { channel, token: None }) };
        let request = AuthenticateRequest { name: "root".to_owned(), password };
        let token = match AuthClient::new(channel.clone()).authenticate(request).await {
            Ok(response) => response.into_inner().token.parse().ok(),
            Err(status) if status.message().ends_with("authentication is not enabled") => None,
            Err(status) => return Err(Failure::of("log in as root")(status)),
        };
        Ok(Session { channel, token })
    }

    /// Before an upgrade, the Secret that the upgrade creates does not exist yet.
    fn password(&self) -> Result<Option<String>, Failure> {
        let Some(path) = self.password_file else { return Ok(None) };
        match std::fs::read_to_string(path) {
            Ok(text) => Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Failure::lasting(format!("{}: {error}", path.display()))),
        }
    }
}

impl Session {
    pub(super) fn is_logged_in(&self) -> bool {
        self.token.is_some()
    }

    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_must_agree_with_the_tls_option() {
        for (url, tls_dir, is_valid) in [
            ("http://a:1", None, true),
            ("https://a:1", Some("d"), true),
            ("https://a:1", None, false),
            ("http://a:1", Some("d"), false),
            ("a:1", None, false),
        ] {
            let (url, tls_dir) = (url.to_owned(), tls_dir.map(PathBuf::from));
            let arguments = RemoteArguments { url, password_file: None, tls_dir };
            assert_eq!(arguments.remote().is_ok(), is_valid, "{arguments:?}");
        }
    }
}
