//! The connection of an undo: an ordinary client of etcd's API, with the caller's own rights.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::cli::archive::command::Connection;
use crate::cli::archive::text::{Refusal, escaped};
use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::net::dial::Dialer;
use crate::net::tls::{Dialling, client_config};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::auth_client::AuthClient;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Where to connect, and as whom.
pub(super) struct Access {
    dialer: Dialer,
    addresses: Vec<HostPort>,
    login: Option<pb::AuthenticateRequest>,
}

impl Access {
    /// A flag wins over etcdctl's variable, which wins over the member's settings. The member's own
    /// certificate is never used as the client's.
    pub(super) fn new(flags: &Connection, config: &NodeConfig) -> Result<Self, String> {
        let setting = |flag: &Option<String>, name: &str| {
            let variable = || std::env::var(format!("ETCDCTL_{name}")).ok();
            flag.clone().or_else(variable).filter(|value| !value.is_empty())
        };
        let [cacert, cert, key] =
            [(&flags.cacert, "CACERT"), (&flags.cert, "CERT"), (&flags.key, "KEY")]
                .map(|(flag, name)| setting(flag, name).map(PathBuf::from));
        let endpoints = setting(&flags.endpoints, "ENDPOINTS");
        let (addresses, scheme_has_tls) = match &endpoints {
            Some(list) => parse_endpoints(list)?,
            None => (vec![config.client_loopback()], None),
        };
        let member_tls = config.client_tls.as_ref();
        let has_tls = cacert.is_some() || cert.is_some() || member_tls.is_some();
        let dialer = if scheme_has_tls.unwrap_or(has_tls) {
            let cacert = cacert.or_else(|| member_tls?.ca_file.clone());
            secured(cacert.as_deref(), cert.as_deref(), key.as_deref())?
        } else {
            Dialer::plain()
        };
        let password = setting(&flags.password, "PASSWORD");
        let login = setting(&flags.user, "USER").map(|user| {
            let split = || user.split_once(':').map(|(name, password)| (name, password.to_owned()));
            let (name, password) = password
                .map(|password| (user.as_str(), password))
                .or_else(split)
                .ok_or("the user needs a password: set ETCDCTL_PASSWORD, or give NAME:PASSWORD")?;
            Ok::<_, String>(pb::AuthenticateRequest { name: name.to_owned(), password })
        });
        Ok(Self { dialer, addresses, login: login.transpose()? })
    }

    /// Connects to the first member that answers, and logs in.
    pub(super) async fn connect(&self) -> Result<Client<'_>, Refusal> {
        let mut failures = Vec::new();
        for address in &self.addresses {
            let endpoint = self.dialer.endpoint(address, CONNECT_TIMEOUT).timeout(CALL_TIMEOUT);
            match self.dialer.connect(&endpoint, CONNECT_TIMEOUT).await {
                Ok(channel) => {
                    let mut client = Client { access: self, address, channel, token: None };
                    client.log_in().await.map_err(|status| client.refusal("log in", &status))?;
                    return Ok(client);
                }
                Err(error) => failures.push(format!("{address} does not answer: {error}")),
            }
        }
        Err(Refusal::needs_attention(format!(
            "{}. An undo writes to the running cluster: name a member with --endpoints, by a name \
             that its certificate has if it uses TLS",
            failures.join("; ")
        )))
    }
}

/// The addresses, and whether their schemes ask for TLS.
fn parse_endpoints(list: &str) -> Result<(Vec<HostPort>, Option<bool>), String> {
    let wrong = || "--endpoints: expected HOST:PORT or URLs, separated by commas".to_owned();
    let (mut addresses, mut has_tls) = (Vec::new(), None);
    for endpoint in list.split(',').map(str::trim) {
        let (scheme, address) = endpoint.split_once("://").unwrap_or(("", endpoint));
        match scheme {
            "" => {}
            "http" | "https" => has_tls = has_tls.max(Some(scheme == "https")),
            _ => return Err(wrong()),
        }
        addresses.push(address.trim_end_matches('/').parse().map_err(|_| wrong())?);
    }
    Ok((addresses, has_tls))
}

fn secured(
    cacert: Option<&Path>,
    cert: Option<&Path>,
    key: Option<&Path>,
) -> Result<Dialer, String> {
    let cacert = cacert.ok_or("the cluster uses TLS: name its CA with --cacert")?;
    if cert.is_some() != key.is_some() {
        return Err("--cert and --key belong together".to_owned());
    }
    Ok(Dialer::secured(Dialling::Fixed(client_config(cacert, cert.zip(key))?)))
}

pub(super) struct Client<'a> {
    access: &'a Access,
    pub(super) address: &'a HostPort,
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
}

impl Client<'_> {
    async fn log_in(&mut self) -> Result<(), Status> {
        let Some(login) = self.access.login.clone() else { return Ok(()) };
        match AuthClient::new(self.channel.clone()).authenticate(login).await {
            Ok(response) => self.token = response.into_inner().token.parse().ok(),
            // Authentication is off. etcdctl goes on too.
            Err(status) if status.code() == Code::FailedPrecondition => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    pub(super) fn request<T>(&self, message: T) -> (Channel, Request<T>) {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        (self.channel.clone(), request)
    }

    /// Makes a call, and repeats it with a new token if the token has expired.
    pub(super) async fn call<T: Clone, R>(
        &mut self,
        message: T,
        call: impl AsyncFn(Channel, Request<T>) -> Result<Response<R>, Status>,
    ) -> Result<R, Status> {
        let (channel, request) = self.request(message.clone());
        let outcome = match call(channel, request).await {
            Err(status) if status.code() == Code::Unauthenticated && self.token.is_some() => {
                self.log_in().await?;
                let (channel, request) = self.request(message);
                call(channel, request).await
            }
            outcome => outcome,
        };
        outcome.map(Response::into_inner)
    }

    pub(super) fn refusal(&self, verb: &str, status: &Status) -> Refusal {
        let lacks_rights = status.code() == Code::PermissionDenied
            || (status.code() == Code::InvalidArgument && self.token.is_none());
        let remedy = if lacks_rights {
            ". Give a user who may read and write the prefix, in --user or ETCDCTL_USER"
        } else {
            ""
        };
        let why = escaped(status.message().as_bytes());
        Refusal::needs_attention(format!("cannot {verb} at {}: {why}{remedy}", self.address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_https_endpoint_turns_tls_on() {
        for (list, expected) in [
            ("a:1", Some((1, None))),
            ("http://a:1/, b:2", Some((2, Some(false)))),
            ("https://a:1,http://b:2", Some((2, Some(true)))),
            ("unix://a:1", None),
            ("a", None),
        ] {
            let parsed = parse_endpoints(list).ok();
            assert_eq!(parsed.map(|(all, has_tls)| (all.len(), has_tls)), expected, "{list}");
        }
    }
}
