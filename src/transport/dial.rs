//! Connects to a peer, describes a failure in one line, and determines the delay before the next
//! attempt.

use std::time::Duration;

use tonic::Status;
use tonic::transport::Endpoint;

use crate::net::address::HostPort;
use crate::net::dial::describe;
use crate::proto::raft::raft_client::RaftClient;
use crate::raft::types::NodeId;

use super::Config;
use super::large_messages::{self, PeerChannel};

/// After a connection that lasted so long, the waits between dials begin again with the shortest.
const GOOD_CONNECTION: Duration = Duration::from_secs(1);

/// Connects to the member `id` at `addr`, within the configured time.
pub async fn connect(
    config: &Config,
    id: NodeId,
    addr: Option<&str>,
) -> Result<RaftClient<PeerChannel>, String> {
    let endpoint = endpoint(config, addr.ok_or("no address is known")?)?;
    let dialer = config.dialer.to_member(id.get());
    let connected = dialer.connect(&endpoint, config.dial_timeout).await;
    let channel = connected.map_err(|error| error.to_string())?;
    Ok(RaftClient::new(large_messages::from_channel(channel))
        .max_decoding_message_size(config.frame_bytes_max)
        .max_encoding_message_size(config.frame_bytes_max))
}

/// The settings of a connection to `addr`, an address as the log has it.
pub fn endpoint(config: &Config, addr: &str) -> Result<Endpoint, String> {
    let parsed = addr.parse::<HostPort>().map_err(|why| format!("the address {addr:?} {why}"))?;
    let endpoint = config.dialer.endpoint(&parsed, config.dial_timeout);
    Ok(endpoint
        .http2_keep_alive_interval(config.keepalive_interval)
        .keep_alive_timeout(config.keepalive_timeout)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(super::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(super::CONNECTION_WINDOW_BYTES)
        .max_frame_size(super::HTTP2_FRAME_BYTES)
        .http2_max_header_list_size(super::HEADERS_BYTES_MAX)
        .http2_max_local_error_reset_streams(super::ERROR_RESETS_MAX))
}

/// Describes a status in one line, with the cause that its message does not name.
pub fn explain(status: &Status) -> String {
    let (code, message) = (status.code(), status.message());
    match std::error::Error::source(status) {
        None => format!("{code:?}: {message}"),
        Some(source) => format!("{code:?}: {message}: {}", describe(source)),
    }
}

/// The waits between dials. They double up to a maximum, and vary randomly so that members do not
/// dial at the same time.
#[derive(Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub fn new(config: &Config) -> Self {
        Self { min: config.redial_min, max: config.redial_max, next: config.redial_min }
    }

    /// Begins again with the shortest wait if the last connection `lived` long enough.
    pub fn after(&mut self, lived: Duration) {
        if lived >= GOOD_CONNECTION {
            self.reset();
        }
    }

    /// Begins again with the shortest wait.
    pub fn reset(&mut self) {
        self.next = self.min;
    }

    /// The next wait: a random time around the present step.
    pub fn wait(&mut self) -> Duration {
        let step = self.next;
        self.next = (step * 2).min(self.max);
        step.mul_f64(rand::random_range(0.5..1.5))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_to_the_bound_and_start_over_after_a_good_connection() {
        let config = Config::new(1, NodeId::new(1).unwrap());
        let mut backoff = Backoff::new(&config);
        for step_ms in [10, 20, 40, 80, 160, 320, 500, 500] {
            let step = Duration::from_millis(step_ms);
            let wait = backoff.wait();
            assert!(wait >= step / 2 && wait <= step * 3 / 2, "{wait:?} for a step of {step:?}");
        }
        backoff.after(Duration::from_millis(999));
        assert!(backoff.wait() >= config.redial_max / 2);
        backoff.after(GOOD_CONNECTION);
        assert!(backoff.wait() <= config.redial_min * 3 / 2);
    }
}
