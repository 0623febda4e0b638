//! Outgoing connections: this process opens all of them here.
//!
//! The `names` module looks up the host name at each dial, since a restarted container can have
//! another address. The caller sets the protocol options (windows, keepalives, timeouts) on the
//! [`Endpoint`].

mod error;
mod gauge;
mod http1;
mod names;

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::ConnectError;
use tonic::transport::{Channel, Endpoint};
use tower::Service;
use tower::util::BoxService;

use crate::net::address::HostPort;
use crate::net::tls::Dialling;

use names::{Addresses, Names};

pub use crate::telemetry::causes::describe;
pub(crate) use error::DialError;
pub(crate) use error::{ConnectionFailure, FailureKind};
pub(crate) use gauge::Gauge;

/// Opens outgoing connections. Clones share the DNS cache, so a process creates one dialer and
/// clones it.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    tls: Option<Dialling>,
    member: Option<u64>,
    gauge: Option<Gauge>,
    names: Names,
}

impl Dialer {
    /// Creates a dialer that connects without TLS.
    pub fn plain() -> Self {
        Self::default()
    }

    /// Replaces the system's DNS resolver.
    #[cfg(test)]
    pub(crate) fn with_lookup<F>(lookup: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Addresses>> + Send + 'static,
    {
        Self { names: Names::new(lookup), ..Self::plain() }
    }

    /// Creates a dialer that connects over TLS.
    pub fn secured(tls: Dialling) -> Self {
        Self { tls: Some(tls), ..Self::default() }
    }

    /// Returns a dialer for the member `id`. With TLS, the server's certificate must be valid for
    /// that member.
    #[must_use]
    pub(crate) fn to_member(&self, id: u64) -> Self {
        Self { member: Some(id), ..self.clone() }
    }

    /// Attaches `gauge` to new connections. Use it where liveness is judged by transferred bytes
    /// instead of pings.
    pub(crate) fn with_gauge(self, gauge: Gauge) -> Self {
        Self { gauge: Some(gauge), ..self }
    }

    /// The endpoint for `addr`, with `timeout` as its connect timeout.
    pub fn endpoint(&self, addr: &HostPort, timeout: Duration) -> Endpoint {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{addr}"));
        endpoint.expect("a host and a port make a URI").connect_timeout(timeout)
    }

    /// Connects within `timeout`. The preceding DNS lookup has a separate timeout of the same
    /// length. A lookup that times out keeps running, and the next dial waits for its result.
    ///
    /// # Errors
    ///
    /// [`DialError`] if the lookup or the connection fails or times out.
    pub async fn connect(
        &self,
        endpoint: &Endpoint,
        timeout: Duration,
    ) -> Result<Channel, DialError> {
        // Avoid `Endpoint::connect_with_connector`, which would count the DNS lookup against the
        // connect timeout.
        let connected = match &self.tls {
            None => Channel::connect(self.in_plain(timeout), endpoint.clone()).await,
            Some(tls) => Channel::connect(self.over_tls(tls, timeout), endpoint.clone()).await,
        };
        connected.map_err(DialError)
    }

    /// A channel that connects on first use and reconnects after a failure, each time like
    /// [`connect`](Self::connect), with the timeout of `endpoint`.
    pub fn connect_lazily(&self, endpoint: &Endpoint) -> Channel {
        let timeout = endpoint.get_connect_timeout().unwrap_or(Duration::MAX);
        match &self.tls {
            None => Channel::new(self.in_plain(timeout), endpoint.clone()),
            Some(tls) => Channel::new(self.over_tls(tls, timeout), endpoint.clone()),
        }
    }

    /// Resolves the name in `addr` without a timeout, so that the next dial has the result. Use
    /// this if a slow name server must not be mistaken for an absent host.
    pub(crate) async fn look_up(&self, addr: &HostPort) {
        self.names.settle(addr.host()).await;
    }

    /// The current addresses of the host in `addr`. A lookup that exceeds `timeout` continues, and
    /// the next caller or dial waits for it. So any number of cancelled callers leave at most one
    /// blocked thread per name.
    ///
    /// # Errors
    ///
    /// No address is found in time.
    pub async fn resolve(&self, addr: &HostPort, timeout: Duration) -> io::Result<Vec<IpAddr>> {
        let found = self.names.resolve(addr.host(), timeout).await?;
        Ok(found.into_iter().map(|found| found.ip()).collect())
    }

    fn in_plain(&self, timeout: Duration) -> Connector<TcpStream> {
        let gauge = self.gauge.clone();
        connector(self.names.clone(), timeout, move |uri, found| {
            tcp(uri, found, timeout, gauge.clone())
        })
    }

    fn over_tls(&self, tls: &Dialling, timeout: Duration) -> Connector<TlsStream<TcpStream>> {
        let (tls, member, gauge) = (tls.clone(), self.member, self.gauge.clone());
        connector(self.names.clone(), timeout, move |uri, found| {
            let (tls, gauge) = (tls.clone(), gauge.clone());
            async move {
                let stream = tcp(uri.clone(), found, timeout, gauge).await?;
                tls.secure(uri.host().unwrap_or_default(), member, stream).await
            }
        })
    }
}

/// The connector of a [`Channel`], which maps a [`ConnectError`] to `UNAVAILABLE`.
type Connector<S> = BoxService<Uri, TokioIo<S>, ConnectError>;

/// Builds a connector from `connect`, which receives the addresses of the host.
fn connector<S, F>(
    names: Names,
    timeout: Duration,
    connect: impl Fn(Uri, Addresses) -> F + Clone + Send + Sync + 'static,
) -> Connector<S>
where
    S: Send + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
{
    BoxService::new(tower::service_fn(move |uri: Uri| {
        let (names, connect) = (names.clone(), connect.clone());
        async move {
            let host = uri.host().unwrap_or_default().to_owned();
            let reached = names.reach(&host, timeout, move |found| connect(uri.clone(), found));
            reached.await.map(TokioIo::new).map_err(|error| ConnectError(error.into()))
        }
    }))
}

/// Connects to the port of `uri` at one of the addresses `found`, racing IPv4 and IPv6.
async fn tcp(
    uri: Uri,
    found: Addresses,
    timeout: Duration,
    gauge: Option<Gauge>,
) -> io::Result<TcpStream> {
    let resolver =
        tower::service_fn(move |_: Name| ready(Ok::<_, Infallible>(found.clone().into_iter())));
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.enforce_http(false);
    connector.set_nodelay(true);
    #[cfg(target_os = "linux")]
    connector.set_tcp_user_timeout(gauge.is_some().then_some(gauge::UNACKNOWLEDGED_MAX));
    connector.set_keepalive(gauge.is_some().then_some(gauge::PROBE_AFTER));
    connector.set_keepalive_interval(gauge.is_some().then_some(gauge::PROBE_INTERVAL));
    // hyper divides this timeout among the addresses, so an unreachable address leaves time for the
    // others.
    connector.set_connect_timeout(Some(timeout));
    let stream = connector.call(uri).await.map_err(io::Error::other)?.into_inner();
    if let Some(gauge) = gauge {
        gauge.follow(&stream);
    }
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn dns_lookup_continues_after_its_dial_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("an address");
        let (answer, answered) = watch::channel(false);
        let dialer = Dialer::with_lookup(move |_| {
            let mut answered = answered.clone();
            async move {
                drop(answered.wait_for(|answered| *answered).await);
                Ok(vec![addr])
            }
        });
        let short = Duration::from_millis(1);
        let peer = format!("peer:{}", addr.port()).parse().expect("a name and a port");
        let endpoint = dialer.endpoint(&peer, short);
        let early =
            dialer.connect(&endpoint, short).await.expect_err("the lookup is still pending");
        assert!(early.to_string().contains("the DNS lookup timed out"), "{early}");
        answer.send_replace(true);
        let timeout = Duration::from_mins(1);
        dialer.connect(&endpoint, timeout).await.expect("a connection");
    }

    #[tokio::test]
    async fn a_failed_dial_names_its_cause() {
        let nowhere = "127.0.0.1:9".parse().expect("an address");
        let timeout = Duration::from_mins(1);
        let dialer = Dialer::plain();
        let endpoint = dialer.endpoint(&nowhere, timeout);
        let failure = dialer.connect(&endpoint, timeout).await.expect_err("nobody listens there");
        assert!(failure.to_string().contains("Connection refused"), "{failure}");
    }
}
