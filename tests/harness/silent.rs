//! Opens TCP connections that send nothing, and raises this process's limit of open files so that
//! it can hold them.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpStream;

/// The connect timeout. It is long, because a member may be slow to accept.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Raises this process's limit of open files to the hard limit.
pub fn take_descriptors() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("raise the limit");
}

/// Opens `count` connections to `addr`.
pub async fn connections(addr: &str, count: usize) -> Vec<TcpStream> {
    let mut held = Vec::new();
    for _ in 0..count {
        let dial = tokio::time::timeout(TIMEOUT, TcpStream::connect(addr));
        held.push(dial.await.expect("connect in time").expect("connect"));
    }
    held
}
