//! Allocates loopback ports for test processes. No two tests get the same port.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

/// Test processes claim ports in blocks. All are below the ephemeral range, so that no outgoing
/// connection takes the port of a member that is down.
const BLOCK_PORTS: u16 = 1000;
const FIRST_PORT: u16 = 10_000;
const BLOCKS: u16 = 22;
const BLOCKED_BY_BROWSERS: u16 = 10_080;

/// The ports that this process has not handed out yet, and the lock files of its blocks.
static CLAIMED: Mutex<(Range<u16>, Vec<File>)> = Mutex::new((0..0, Vec::new()));

/// A loopback port that is free now, and that this process never hands out again.
pub fn free_port() -> u16 {
    let (unused, locks) = &mut *CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(port) = unused.find(|port| *port != BLOCKED_BY_BROWSERS && is_free(*port)) {
            return port;
        }
        // Raise the limit of open files: parallel tests may need more than the usual 1,024.
        super::silent::take_descriptors();
        let (first, lock) = claim_block();
        *unused = first..first + BLOCK_PORTS;
        locks.push(lock);
    }
}

/// Whether `port` can be bound. The socket does not listen: a child that another test is spawning
/// briefly inherits it, and a listening socket would then make the member's own bind fail.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("set SO_REUSEADDR");
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).is_ok()
}

/// The first port of a block that no process has claimed, and its lock file.
fn claim_block() -> (u16, File) {
    for block in 0..BLOCKS {
        let path = std::env::temp_dir().join(format!("raft-node-tests-ports-{block}.lock"));
        let lock = File::options().create(true).append(true).open(path);
        if let Ok(lock) = lock.and_then(|lock| Ok(lock.try_lock().map(|()| lock)?)) {
            return (FIRST_PORT + block * BLOCK_PORTS, lock);
        }
    }
    panic!("other test processes have claimed all {BLOCKS} blocks of ports");
}
