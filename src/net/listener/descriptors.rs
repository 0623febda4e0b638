//! Derives each port's connection limit from the file descriptor limit.
//!
//! Only incoming connections could use an unbounded number of descriptors, so only they are
//! limited. The remaining descriptors suffice for files, outgoing peer connections and the
//! runtimes.

use std::io::stderr;

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::telemetry::log_detail::detail;

/// The number of descriptors that client connections may not use. etcd reserves the same number.
const RESERVE: u64 = 150;
/// How many of the reserved file descriptors (`RESERVE`) are for incoming peer connections.
const PEERS: u64 = 64;
/// From this file descriptor limit upwards, the reserve is multiplied by [`AMPLE_FACTOR`], which
/// suffices for the largest cluster. Each member keeps four connections to every other member, and
/// opens two more for a snapshot and for forwarded calls.
const AMPLE_LIMIT: u64 = 4096;
const AMPLE_FACTOR: u64 = 6;

/// The maximum size to which the kernel's file descriptor table is grown in advance.
const PREPARED_MAX: i32 = 65_535;

/// How many connections each port may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    /// The client port.
    pub(crate) clients: usize,
    /// The peer port.
    pub(crate) peers: usize,
}

impl ConnectionLimits {
    /// The limits that follow from this process's file descriptor limit.
    pub(crate) fn of_process() -> Self {
        Self::of(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    /// Caps the connections to the client port.
    #[must_use]
    pub(crate) fn with_clients_max(self, max: u32) -> Self {
        Self { clients: self.clients.min(max as usize), ..self }
    }

    /// Computes the connection limits for `limit` file descriptors. Clients get at least half of
    /// the descriptors.
    fn of(limit: u64) -> Self {
        let reserve =
            if limit >= AMPLE_LIMIT { AMPLE_FACTOR * RESERVE } else { RESERVE.min(limit / 2) };
        let peers = (reserve * PEERS / RESERVE).max(1);
        let clients = (limit - reserve).max(1);
        Self { clients: clients as usize, peers: peers as usize }
    }
}

/// Raises the soft file descriptor limit to the hard limit. The soft limit is lower only for the
/// sake of old programs that cannot use more than 1024. Logs the resulting connection limits, with
/// the client port capped at `clients_max`.
pub(crate) fn raise_descriptor_limit(clients_max: u32) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        warn!(%error, "cannot raise the limit of open files");
    }
    let limit = getrlimit(Resource::Nofile).current;
    let limits = ConnectionLimits::of_process().with_clients_max(clients_max);
    grow_descriptor_table(limits.clients + limits.peers);
    detail!(
        // This field is omitted if there is no limit.
        limit,
        clients_max = limits.clients,
        peers_max = limits.peers,
        "open files"
    );
}

/// Grows the file descriptor table in advance, at a cost of 8 bytes per descriptor. Otherwise Linux
/// doubles the table when it is full, which blocks the accepting thread and all its clients for 10
/// to 30 ms (an RCU grace period).
fn grow_descriptor_table(descriptors: usize) {
    let highest = i32::try_from(descriptors).unwrap_or(i32::MAX).min(PREPARED_MAX);
    // If this fails, the table grows when it is needed.
    drop(fcntl_dupfd_cloexec(stderr(), highest));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MEMBERS_MAX;

    #[test]
    fn descriptor_table_is_grown_in_advance() {
        grow_descriptor_table(1000);
        let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).expect("a line");
        assert!(size.trim().parse::<u32>().expect("a number") > 1000);
    }

    #[test]
    fn client_connection_limit_is_the_file_descriptor_limit_minus_a_reserve() {
        assert_eq!(ConnectionLimits::of(4096), ConnectionLimits { clients: 3196, peers: 384 });
        assert_eq!(ConnectionLimits::of(1024), ConnectionLimits { clients: 874, peers: 64 });
        assert_eq!(ConnectionLimits::of(256), ConnectionLimits { clients: 128, peers: 54 });
        assert_eq!(ConnectionLimits::of(0), ConnectionLimits { clients: 1, peers: 1 });
    }

    #[test]
    fn ample_reserve_holds_all_connections_of_the_largest_cluster() {
        let (limits, each_way) = (ConnectionLimits::of(AMPLE_LIMIT), 6 * (MEMBERS_MAX - 1));
        let for_files = AMPLE_LIMIT as usize - limits.clients - limits.peers - each_way;
        assert!(limits.peers >= each_way && for_files >= (RESERVE - PEERS) as usize, "{limits:?}");
    }

    #[test]
    fn client_connections_are_capped_by_the_configured_maximum() {
        let clients = |limit, max| ConnectionLimits::of(limit).with_clients_max(max).clients;
        assert_eq!((clients(u64::MAX, 65_536), clients(1024, 500)), (65_536, 500));
        assert_eq!(clients(1024, 65_536), 874, "the descriptor limit still applies");
    }
}
