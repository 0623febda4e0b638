//! A TCP proxy from each member to every other member. The proxies can isolate a member without any
//! fault injection in the member's own code.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener as StdListener};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::sync::watch;

use crate::os::threads::{runtime, start_thread};

/// The pause after `accept` fails, as it does when the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(10);

/// The indexes of the member that dials, and of the one that accepts.
type Ends = (usize, usize);

/// The indexes of the members that are cut off.
type Isolated = BTreeSet<usize>;

#[derive(Debug)]
pub(super) struct Links {
    addresses: BTreeMap<Ends, SocketAddr>,
    /// The isolated members. Dropping this sender stops the proxy thread, so this field must come
    /// before `_thread`, which joins the thread.
    isolated: watch::Sender<Isolated>,
    _thread: Joined,
}

#[derive(Debug)]
struct Joined(Option<JoinHandle<()>>);

impl Drop for Joined {
    fn drop(&mut self) {
        drop(self.0.take().map(JoinHandle::join));
    }
}

impl Links {
    /// Starts the proxies between the members that listen at `peers`.
    pub(super) fn start(peers: &[SocketAddr]) -> io::Result<Self> {
        let (isolated, mut seen) = watch::channel(Isolated::new());
        let (mut addresses, mut listeners) = (BTreeMap::new(), Vec::new());
        for from in 0..peers.len() {
            for (to, target) in peers.iter().enumerate().filter(|(to, _)| *to != from) {
                let listener = StdListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                listener.set_nonblocking(true)?;
                addresses.insert((from, to), listener.local_addr()?);
                listeners.push((listener, (from, to), *target));
            }
        }
        let runtime = runtime(Builder::new_current_thread()).map_err(io::Error::other)?;
        let thread = start_thread("links", move || {
            for (listener, ends, target) in listeners {
                runtime.spawn(accept(listener, ends, target, seen.clone()));
            }
            drop(runtime.block_on(seen.wait_for(|_| false)));
        });
        let thread = Joined(Some(thread.map_err(io::Error::other)?));
        Ok(Self { addresses, isolated, _thread: thread })
    }

    /// The `RAFT_PEER_OVERRIDES` that route the member at `index` through its proxies. `None` if it
    /// has no peers.
    pub(super) fn overrides(&self, index: usize) -> Option<String> {
        let outbound = self.addresses.range((index, 0)..(index + 1, 0));
        let outbound = outbound.map(|((_, to), address)| format!("{}={address}", to + 1));
        outbound.reduce(|all, next| format!("{all},{next}"))
    }

    pub(super) fn isolate(&self, index: usize) {
        self.isolated.send_if_modified(|isolated| isolated.insert(index));
    }

    pub(super) fn heal(&self, index: usize) {
        self.isolated.send_if_modified(|isolated| isolated.remove(&index));
    }

    pub(super) fn is_isolated(&self, index: usize) -> bool {
        self.isolated.borrow().contains(&index)
    }
}

async fn accept(
    listener: StdListener,
    (from, to): Ends,
    target: SocketAddr,
    isolated: watch::Receiver<Isolated>,
) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let Ok((caller, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let mut isolated = isolated.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = isolated.wait_for(|cut| cut.contains(&from) || cut.contains(&to)) => {}
                _ = forward(caller, target) => {}
            }
        });
    }
}

async fn forward(mut caller: TcpStream, target: SocketAddr) -> io::Result<()> {
    let mut upstream = TcpStream::connect(target).await?;
    caller.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    copy_bidirectional(&mut caller, &mut upstream).await.map(drop)
}
