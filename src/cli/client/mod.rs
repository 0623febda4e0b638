//! The client of etcd's API that all commands share, with etcdctl's flags and variables.

mod access;
mod endpoints;
mod flags;

use std::error::Error as _;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::net::address::HostPort;
use crate::net::dial::{ConnectionFailure, FailureKind};
use crate::net::tls::{Dialling, HandshakeError};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::proto::etcdserverpb::cluster_client::ClusterClient;

use access::{Keepalive, Security};

pub(crate) use access::Access;
pub use endpoints::{parse_endpoint, parse_endpoints};
pub(crate) use flags::Connection;
pub use flags::{TlsFlags, variable};

/// The delay before the next endpoint is tried in parallel with the earlier ones.
const HEAD_START: Duration = Duration::from_millis(250);
/// How long to retry a refused connection, because the member may be starting.
const START_TIMEOUT: Duration = Duration::from_secs(2);
const REDIAL_PAUSE: Duration = Duration::from_millis(50);

pub(crate) const NO_PASSWORD: &str =
    "the user needs a password: set ETCDCTL_PASSWORD, or give NAME:PASSWORD";

/// Why a step has failed, with the remedy if one is known.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct StepFailure {
    pub(crate) why: String,
    /// Whether another attempt would fail in the same way.
    pub(crate) is_lasting: bool,
}

impl StepFailure {
    pub(crate) fn lasting(why: String) -> Self {
        Self { why, is_lasting: true }
    }
}

impl Access {
    /// Connects to the first member that serves, and logs in.
    pub(crate) async fn connect(&self) -> Result<Client<'_>, StepFailure> {
        self.first(|address| self.connect_to(address)).await
    }

    /// Runs `attempt` at each endpoint, and returns the first success or permanent failure. The
    /// attempts overlap, as in Happy Eyeballs, so a frozen member does not block the others.
    pub(crate) async fn first<'a, T, F>(
        &'a self,
        attempt: impl Fn(&'a HostPort) -> F,
    ) -> Result<T, StepFailure>
    where
        F: Future<Output = Result<T, StepFailure>>,
    {
        let attempt = &attempt;
        let attempts = (0..).zip(&self.addresses).map(|(place, address)| async move {
            sleep(HEAD_START * place).await;
            attempt(address).await
        });
        let mut outcomes = stream::iter(attempts).buffer_unordered(self.addresses.len());
        let mut failures = Vec::new();
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Err(failure) if !failure.is_lasting => failures.push(failure.why),
                outcome => return outcome,
            }
        }
        Err(StepFailure { why: failures.join("\n"), is_lasting: false })
    }

    async fn connect_to<'a>(&'a self, address: &'a HostPort) -> Result<Client<'a>, StepFailure> {
        let endpoint = self.dialer.endpoint(address, self.dial_timeout);
        let mut endpoint = endpoint.timeout(self.command_timeout);
        if let Some(Keepalive { interval, timeout }) = self.keepalive {
            endpoint = endpoint.http2_keep_alive_interval(interval).keep_alive_timeout(timeout);
        }
        let began = Instant::now();
        let channel = loop {
            let failure = match self.dialer.connect(&endpoint, self.dial_timeout).await {
                Ok(channel) => break channel,
                Err(error) => ConnectionFailure::from(error),
            };
            if failure.kind != FailureKind::Refused || began.elapsed() >= START_TIMEOUT {
                return Err(self.unanswered(address, &failure).await);
            }
            sleep(REDIAL_PAUSE).await;
        };
        let mut client = Client {
            access: self,
            address,
            channel,
            token: self.token.clone(),
            has_answered: false,
        };
        client.log_in().await?;
        // With several endpoints, test this member with a linearizable read. It may accept
        // connections while frozen or partitioned from the quorum.
        if self.addresses.len() > 1
            && let Err(status) = client.members().await
            && is_outage(&status)
        {
            return Err(client.failure("reach the quorum", &status).await);
        }
        Ok(client)
    }

    /// Builds the error for a failed connection to `address`, with advice that fits the `cause`.
    pub(crate) async fn unanswered(
        &self,
        address: &HostPort,
        cause: &ConnectionFailure,
    ) -> StepFailure {
        let remedy = match (cause.kind, &self.security) {
            (FailureKind::Refused, _) => "Start the member, or name another with --endpoints",
            (FailureKind::Timeout, _) => "The member may be frozen or overloaded",
            (_, Security::Plain) if self.speaks_tls(address).await => {
                "The member uses TLS: name its CA with --cacert, and begin any URL with https://"
            }
            (_, Security::Plain) => "Check --endpoints",
            (FailureKind::NoTls, _) => "Begin the endpoint with http://",
            (FailureKind::WrongName, _) => "Or give --endpoints a name that the certificate has",
            (FailureKind::UnknownCa, _) => {
                "Check --cacert. Without that flag, only the system's CAs are trusted"
            }
            (_, Security::Tls) => {
                "If the member demands a client certificate, add --cert and --key"
            }
            (_, Security::MutualTls) => "Check --endpoints, and that the member trusts --cert",
        };
        StepFailure {
            why: format!("{address} does not answer: {cause}. {remedy}"),
            is_lasting: false,
        }
    }

    async fn speaks_tls(&self, address: &HostPort) -> bool {
        let handshake = async {
            let stream = TcpStream::connect(address.as_str()).await?;
            Dialling::unverified().secure(address.host(), None, stream).await
        };
        match timeout(self.dial_timeout, handshake).await {
            Ok(Err(error)) => {
                error.downcast::<HandshakeError>().is_ok_and(|error| error.is_rejection())
            }
            outcome => outcome.is_ok(),
        }
    }
}

/// Whether the member is unreachable or unavailable, so that a retry at another member may succeed.
fn is_outage(status: &Status) -> bool {
    status.source().is_some()
        || matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
}

/// A connection to one member.
pub(crate) struct Client<'a> {
    pub(crate) access: &'a Access,
    pub(crate) address: &'a HostPort,
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
    /// Whether a call has succeeded, which shows that the flags for TLS are right.
    has_answered: bool,
}

impl Client<'_> {
    async fn log_in(&mut self) -> Result<(), StepFailure> {
        let Some((name, password)) = self.access.login.clone() else { return Ok(()) };
        let password = password.ok_or_else(|| StepFailure::lasting(NO_PASSWORD.to_owned()))?;
        let request = pb::AuthenticateRequest { name, password };
        match AuthClient::new(self.channel.clone()).authenticate(request).await {
            Ok(response) => self.token = response.into_inner().token.parse().ok(),
            // Continue without a token if authentication is off, as etcdctl does.
            Err(status) if status.message().ends_with("authentication is not enabled") => {}
            Err(status) => return Err(self.failure("log in", &status).await),
        }
        Ok(())
    }

    pub(crate) fn is_logged_in(&self) -> bool {
        self.token.is_some()
    }

    pub(crate) fn request<T>(&self, message: T) -> (Channel, Request<T>) {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        (self.channel.clone(), request)
    }

    /// Makes a call, and repeats it with a new token if the token has expired.
    pub(crate) async fn call<T: Clone, R>(
        &mut self,
        message: T,
        call: impl AsyncFn(Channel, Request<T>) -> Result<Response<R>, Status>,
    ) -> Result<R, Status> {
        let (channel, request) = self.request(message.clone());
        let outcome = match call(channel, request).await {
            Err(status) if status.code() == Code::Unauthenticated && self.is_logged_in() => {
                self.log_in().await.map_err(|_| status)?;
                let (channel, request) = self.request(message);
                call(channel, request).await
            }
            outcome => outcome,
        };
        self.has_answered |= outcome.is_ok();
        outcome.map(Response::into_inner)
    }

    /// Makes a read-only call. If the member is unavailable and there are other endpoints,
    /// reconnects and retries once.
    pub(crate) async fn read<T: Clone, R>(
        &mut self,
        message: T,
        call: impl AsyncFn(Channel, Request<T>) -> Result<Response<R>, Status>,
    ) -> Result<R, Status> {
        match self.call(message.clone(), &call).await {
            Err(status) if is_outage(&status) && self.access.addresses.len() > 1 => {
                *self = self.access.connect().await.map_err(|_| status)?;
                self.call(message, call).await
            }
            outcome => outcome,
        }
    }

    /// Lists the members. The read is linearizable, so it waits for an election to finish.
    pub(crate) async fn members(&mut self) -> Result<pb::MemberListResponse, Status> {
        let call = async |channel, request| ClusterClient::new(channel).member_list(request).await;
        self.call(pb::MemberListRequest { linearizable: true }, call).await
    }

    /// Converts a failed call into an error with advice. `verb` names the action, as in "cannot
    /// read the key".
    pub(crate) async fn check<R>(
        &self,
        verb: &str,
        outcome: Result<R, Status>,
    ) -> Result<R, StepFailure> {
        match outcome {
            Ok(response) => Ok(response),
            Err(status) => Err(self.failure(verb, &status).await),
        }
    }

    async fn failure(&self, verb: &str, status: &Status) -> StepFailure {
        // A status with a source is a transport error, not a response of the member.
        if let Some(cause) = status.source().map(ConnectionFailure::new) {
            if cause.kind == FailureKind::Timeout {
                let waited = humantime::format_duration(self.access.command_timeout);
                let why = format!("cannot {verb} at {}: no answer in {waited}", self.address);
                return StepFailure { why, is_lasting: false };
            }
            if self.has_answered {
                let why = format!("cannot {verb}: the connection to {} broke", self.address);
                return StepFailure { why, is_lasting: false };
            }
            return self.access.unanswered(self.address, &cause).await;
        }
        let remedy = match status.code() {
            Code::PermissionDenied => ". Give a user who may do that, in --user or ETCDCTL_USER",
            _ if status.message().ends_with("user name is empty") => {
                ". Log in with --user or ETCDCTL_USER"
            }
            _ if status.message().contains("authentication failed") => {
                ". Check --user and --password"
            }
            _ => "",
        };
        let cause = status.message().replace(char::is_control, " ");
        StepFailure {
            why: format!("cannot {verb} at {}: {cause}{remedy}", self.address),
            is_lasting: matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied),
        }
    }
}
