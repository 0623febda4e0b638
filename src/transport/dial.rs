//! Connects to a peer, and describes a failure in one line.

use std::time::Duration;

use tonic::Status;
use tonic::transport::Endpoint;

use crate::net::address::HostPort;
use crate::net::dial::{ConnectionFailure, Gauge, describe};
use crate::proto::raft::raft_client::RaftClient;
use crate::raft::types::NodeId;

use super::Config;
use super::large_messages::{self, PeerChannel};

/// The idle time before an HTTP/2 ping is sent, as the last resort for detecting a dead connection.
/// The ping's timeout is [`super::WINDOW_TIMEOUT`].
const LAST_RESORT_AFTER: Duration = Duration::from_mins(1);

/// Connects to the member `id` at `addr`, within the dial timeout. The caller uses `gauge` to check
/// that the connection is alive.
pub(super) async fn connect(
    config: &Config,
    id: NodeId,
    addr: Option<&str>,
    gauge: &Gauge,
) -> Result<RaftClient<PeerChannel>, ConnectionFailure> {
    let endpoint =
        for_streams(config, addr.ok_or_else(|| "no address is known for the peer".to_owned())?)?;
    let dialer = config.dialer.to_member(id.get()).with_gauge(gauge.clone());
    let channel = dialer.connect(&endpoint, config.dial_timeout).await?;
    Ok(RaftClient::new(large_messages::from_channel(channel))
        .max_decoding_message_size(config.frame_bytes_max)
        .max_encoding_message_size(config.frame_bytes_max))
}

/// The endpoint for long-lived streams. Its HTTP/2 keepalive is only a slow fallback, because
/// silence on the control connection already reveals a dead peer.
pub(super) fn for_streams(config: &Config, addr: &str) -> Result<Endpoint, String> {
    Ok(endpoint(config, addr)?
        .http2_keep_alive_interval(LAST_RESORT_AFTER)
        .keep_alive_timeout(super::WINDOW_TIMEOUT))
}

/// The endpoint for short calls. Keepalive pings are sent only while a call is in flight.
pub(super) fn for_calls(config: &Config, addr: &str) -> Result<Endpoint, String> {
    Ok(endpoint(config, addr)?
        .http2_keep_alive_interval(config.keepalive_interval)
        .keep_alive_timeout(config.keepalive_timeout))
}

/// The endpoint settings that all peer connections share. `addr` is an unparsed address from the
/// Raft log.
fn endpoint(config: &Config, addr: &str) -> Result<Endpoint, String> {
    let parsed = addr.parse::<HostPort>().map_err(|why| format!("the address {addr:?} {why}"))?;
    let endpoint = config.dialer.endpoint(&parsed, config.dial_timeout);
    Ok(endpoint
        .initial_stream_window_size(super::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(super::CONNECTION_WINDOW_BYTES)
        .max_frame_size(super::HTTP2_FRAME_BYTES)
        .http2_max_header_list_size(super::HEADERS_BYTES_MAX)
        .http2_max_local_error_reset_streams(super::ERROR_RESETS_MAX))
}

/// Describes a status in one line, including the underlying cause.
pub(crate) fn explain(status: &Status) -> String {
    let (code, message) = (status.code(), status.message());
    match std::error::Error::source(status) {
        None => format!("{code:?}: {message}"),
        Some(source) => format!("{code:?}: {message}: {}", describe(source)),
    }
}
