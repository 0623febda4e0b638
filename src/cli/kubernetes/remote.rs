//! A client of the cluster's Service, for commands that run in a pod of their own.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::net::address::HostPort;
use crate::net::dial::{Dialer, describe};
use crate::net::tls::{Dialling, client_config};
use crate::proto::etcdserverpb::AuthenticateRequest;
use crate::proto::etcdserverpb::auth_client::AuthClient;

pub(super) const OPTIONS: &str = "\
  --password-file FILE   logs in as root, if FILE exists
  --tls-dir DIRECTORY    has ca.crt, tls.crt and tls.key, for a URL with https://";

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

impl<'a> Remote<'a> {
    /// Reads the URL, which comes first, and the [`OPTIONS`]. Returns the other arguments.
    pub(super) fn parse(arguments: &[&'a str]) -> Option<(Self, Vec<&'a str>)> {
        let mut arguments = arguments.iter().copied();
        let (scheme, address) = arguments.next()?.split_once("://")?;
        let (mut tls_dir, mut password_file, mut others) = (None, None, Vec::new());
        while let Some(argument) = arguments.next() {
            match argument {
                "--tls-dir" => tls_dir = Some(Path::new(arguments.next()?)),
                "--password-file" => password_file = Some(Path::new(arguments.next()?)),
                other => others.push(other),
            }
        }
        let remote = Self { address: address.parse().ok()?, tls_dir, password_file };
        (scheme == if tls_dir.is_some() { "https" } else { "http" }).then_some((remote, others))
    }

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
        for (line, others) in [
            ("http://a:1 last --password-file p --check", Some(&["last", "--check"][..])),
            ("https://a:1 --tls-dir d", Some(&[])),
            ("https://a:1", None),
            ("http://a:1 --tls-dir d", None),
            ("http://a:1 --password-file", None),
            ("a:1", None),
        ] {
            let parsed = Remote::parse(&line.split(' ').collect::<Vec<_>>());
            assert_eq!(parsed.as_ref().map(|(_, others)| &others[..]), others, "{line}");
        }
    }
}
