//! How many connections each port may have, by the limit of file descriptors.
//!
//! Only connections from outside can use any number of descriptors, so their number is limited. The
//! descriptors that are left are enough for the disk, the connections to peers and the runtimes.

use std::io::stderr;

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::telemetry::log_detail::detail;

/// Descriptors that are not for clients, as in etcd.
const RESERVE: u64 = 150;
/// The part of the reserve for incoming connections of peers.
const PEERS: u64 = 64;
/// From this limit on, the reserve is [`AMPLE_FACTOR`] times as large. Every member opens four
/// connections to every other, and a cluster with all its replicas has more than twenty.
const AMPLE_LIMIT: u64 = 4096;
const AMPLE_FACTOR: u64 = 3;

/// The highest descriptor up to which the table is grown in advance.
const PREPARED_MAX: i32 = 65_535;

/// How many connections each port may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The client port.
    pub clients: usize,
    /// The peer port.
    pub peers: usize,
}

impl ConnectionLimits {
    /// The limits that follow from this process's file descriptor limit.
    pub fn of_process() -> Self {
        Self::of(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    /// Caps the connections to the client port.
    #[must_use]
    pub fn with_clients_max(self, max: u32) -> Self {
        Self { clients: self.clients.min(max as usize), ..self }
    }

    /// The limits for a given limit of file descriptors. If it is low, clients get half of it.
    fn of(limit: u64) -> Self {
        let reserve =
            if limit >= AMPLE_LIMIT { AMPLE_FACTOR * RESERVE } else { RESERVE.min(limit / 2) };
        let peers = (reserve * PEERS / RESERVE).max(1);
        let clients = (limit - reserve).max(1);
        Self { clients: clients as usize, peers: peers as usize }
    }
}

/// Raises the soft limit of file descriptors to the hard limit; it is lower only for old programs
/// that cannot use more than 1024. Logs the resulting connection limits, with the client port
/// capped at `clients_max`.
pub fn raise_descriptor_limit(clients_max: u32) {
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
        // Not logged if there is no limit.
        limit,
        clients_max = limits.clients,
        peers_max = limits.peers,
        "open files"
    );
}

/// Grows the table of file descriptors now, at 8 bytes each. Linux doubles the table of a process
/// when it is full, and the thread that accepts the connection then waits for 10 to 30 ms (a grace
/// period of RCU), with all its clients.
fn grow_descriptor_table(descriptors: usize) {
    let highest = i32::try_from(descriptors).unwrap_or(i32::MAX).min(PREPARED_MAX);
    // If this fails, the table grows when it is needed.
    drop(fcntl_dupfd_cloexec(stderr(), highest));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_table_is_grown_in_advance() {
        grow_descriptor_table(1000);
        let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).expect("a line");
        assert!(size.trim().parse::<u32>().expect("a number") > 1000);
    }

    #[test]
    fn client_port_gets_the_remaining_descriptors() {
        assert_eq!(ConnectionLimits::of(4096), ConnectionLimits { clients: 3646, peers: 192 });
        assert_eq!(ConnectionLimits::of(1024), ConnectionLimits { clients: 874, peers: 64 });
        assert_eq!(ConnectionLimits::of(256), ConnectionLimits { clients: 128, peers: 54 });
        assert_eq!(ConnectionLimits::of(0), ConnectionLimits { clients: 1, peers: 1 });
    }

    #[test]
    fn clients_get_no_more_than_the_operator_allows() {
        let clients = |limit, max| ConnectionLimits::of(limit).with_clients_max(max).clients;
        assert_eq!((clients(u64::MAX, 65_536), clients(1024, 500)), (65_536, 500));
        assert_eq!(clients(1024, 65_536), 874, "more would find no descriptor");
    }
}
