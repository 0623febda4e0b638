//! Variables that limit what clients may use of a member: connections, requests, memory and time.

use std::ops::RangeInclusive;

use super::{MemoryLimit, Reader, value};

const CONNECTIONS: RangeInclusive<u64> = 1..=1_000_000;
const CONNECTIONS_PER_S: RangeInclusive<u64> = 1..=100_000;
const REQUESTS: RangeInclusive<u64> = 100..=1_000_000;
const CONNECTIONS_LEAST: u64 = 256;
const MEMORY_BYTES_MAX: u64 = 64 << 30;
const TIMEOUT_MS: RangeInclusive<u64> = 1000..=60 * 60 * 1000;

/// The limits of the client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientLimits {
    /// Maximum number of connections (`RAFT_CLIENT_CONNECTIONS_MAX`).
    pub(crate) connections: u32,
    /// Maximum number of connections from one address (`RAFT_CLIENT_CONNECTIONS_PER_ADDRESS`).
    pub(crate) connections_per_address: u32,
    /// Maximum number of connections accepted per second (`RAFT_CLIENT_CONNECTIONS_PER_S`).
    pub(crate) connections_per_s: u32,
    /// Requests in progress on one connection (`RAFT_CLIENT_REQUESTS_PER_CONNECTION`).
    pub(crate) requests_per_connection: u32,
    /// Memory in bytes for the calls in progress, and the same amount for streams
    /// (`RAFT_REQUEST_MEMORY_BYTES`).
    pub(crate) request_memory_bytes: u64,
    /// Memory in bytes for all watches (`RAFT_WATCH_MEMORY_BYTES`).
    pub(crate) watch_memory_bytes: usize,
    /// The time limit for the first bytes of a connection, in milliseconds
    /// (`RAFT_CLIENT_OPENING_TIMEOUT_MS`).
    pub(crate) opening_timeout_ms: u64,
    /// The timeout for a client that has stopped reading, in milliseconds
    /// (`RAFT_CLIENT_UNREAD_TIMEOUT_MS`).
    pub(crate) unread_timeout_ms: u64,
}

/// Reads the limits of the client port. `largest_bytes` is the maximum size of a request.
pub(super) fn read(
    reader: &mut Reader,
    limit: MemoryLimit,
    largest_bytes: u64,
) -> Option<ClientLimits> {
    let connections =
        limit.budget(reader, "RAFT_CLIENT_CONNECTIONS_MAX", CONNECTIONS_LEAST, |raw| {
            value::integer(CONNECTIONS, "connections", raw)
        });
    let connections = connections.map(|count| u32::try_from(count).expect("bounded by a million"));
    let mut count = |name, range: RangeInclusive<u64>, unit: &str| {
        let count = reader.get(name, |raw| value::integer(range, unit, raw));
        count.map(|count| u32::try_from(count).expect("bounded by a million"))
    };
    let connections_per_address =
        count("RAFT_CLIENT_CONNECTIONS_PER_ADDRESS", CONNECTIONS, "connections");
    let connections_per_s =
        count("RAFT_CLIENT_CONNECTIONS_PER_S", CONNECTIONS_PER_S, "connections");
    let requests_per_connection =
        count("RAFT_CLIENT_REQUESTS_PER_CONNECTION", REQUESTS, "requests");
    let least = (4 * largest_bytes).max(4 << 20);
    let mut memory =
        |name| limit.budget(reader, name, least, |raw| value::size(least..=MEMORY_BYTES_MAX, raw));
    let request_memory_bytes = memory("RAFT_REQUEST_MEMORY_BYTES");
    let watch_memory_bytes = memory("RAFT_WATCH_MEMORY_BYTES");
    let mut timeout = |name| reader.get(name, |raw| value::milliseconds(TIMEOUT_MS, raw));
    let opening_timeout_ms = timeout("RAFT_CLIENT_OPENING_TIMEOUT_MS");
    let unread_timeout_ms = timeout("RAFT_CLIENT_UNREAD_TIMEOUT_MS");
    Some(ClientLimits {
        connections: connections?,
        connections_per_address: connections_per_address?,
        connections_per_s: connections_per_s?,
        requests_per_connection: requests_per_connection?,
        request_memory_bytes: request_memory_bytes?,
        watch_memory_bytes: usize::try_from(watch_memory_bytes?).expect("bounded by 64 GiB"),
        opening_timeout_ms: opening_timeout_ms?,
        unread_timeout_ms: unread_timeout_ms?,
    })
}
