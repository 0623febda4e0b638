//! Forwards client and peer connections, and applies the active faults to them.

pub mod balancer;
pub mod owner;
pub mod tls;

use super::passage::Hop;
use super::wire::Tap;
use crate::lab::faults::Kind;
use crate::lab::history::Fault;
use crate::lab::run::Stage;
use crate::shared::cluster::port::Port;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_rustls::TlsAcceptor;

const READ_BYTES: usize = 32 << 10;
/// The proxy stops reading from a sender once this many bytes are queued in its direction.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// The pause after `listen` or `accept` fails, for example because file descriptors ran out.
const BACKOFF: Duration = Duration::from_millis(10);
/// The pause before the proxy resets a connection, so that the client can read the bytes already
/// sent. Without it, the client would fail on its next write before reading them.
const DRAIN: Duration = Duration::from_millis(20);

const HANDSHAKE: &str = "a client's TLS handshake failed: connect with TLS, trust the CA in \
                         ETCDCTL_CACERT, and take any client certificate from ETCDCTL_CERT";

/// Who dials a port.
#[derive(Clone)]
pub enum Caller {
    Client(Option<TlsAcceptor>),
    /// A `--ready` or `--leads` probe. The proxy applies no faults to it, because a failed probe
    /// would be blamed on the application.
    Probe(Option<TlsAcceptor>),
    Member(usize),
    /// An unidentified etcd member. The value lists all members' advertised peer ports.
    Etcd(Arc<[u16]>),
}

/// The index of the etcd member that sent `request`, from the `X-PeerURLs` header. Every request
/// with Raft messages has this header.
fn sender(request: &[u8], ports: &[u16]) -> Option<usize> {
    const HEADER: &[u8] = b"\r\nx-peerurls: http://127.0.0.1:";
    let head = &request[..request.len().min(1024)];
    let at = head.windows(HEADER.len()).position(|text| text.eq_ignore_ascii_case(HEADER))?;
    let digits = head[at + HEADER.len()..].split(|byte| !byte.is_ascii_digit()).next()?;
    let port: u16 = str::from_utf8(digits).ok()?.parse().ok()?;
    ports.iter().position(|peer_port| *peer_port == port)
}

/// Who connects to a proxy port, and the member address to which the proxy forwards.
#[derive(Clone)]
pub struct Route {
    pub from: Caller,
    pub to: usize,
    pub target: SocketAddr,
}

/// Accepts and forwards connections on `port`. Closes the port while the member is down.
pub async fn serve(port: Port, route: Route, stage: Arc<Stage>) {
    loop {
        until_listening(&stage, route.to, true).await;
        let accept = async {
            let Ok(listener) = port.listen() else { return sleep(BACKOFF).await };
            loop {
                match listener.accept().await {
                    Ok((caller, _)) => {
                        let never = std::future::pending();
                        drop(tokio::spawn(relay(caller, route.clone(), stage.clone(), never)));
                    }
                    Err(_) => sleep(BACKOFF).await,
                }
            }
        };
        tokio::select! {
            () = accept => {}
            () = until_listening(&stage, route.to, false) => {}
        }
    }
}

async fn until_listening(stage: &Stage, member: usize, wanted: bool) {
    drop(stage.listening.subscribe().wait_for(|listening| listening[member] == wanted).await);
}

/// Forwards one connection. Resets it on an error, or when `eviction` completes.
async fn relay(
    mut caller: TcpStream,
    route: Route,
    stage: Arc<Stage>,
    eviction: impl Future<Output = ()>,
) {
    let is_reset = tokio::select! {
        end = connect(&mut caller, route, &stage) => end.is_err(),
        () = eviction => true,
    };
    if is_reset {
        rustix::net::sockopt::set_socket_linger(&caller, Some(Duration::ZERO)).ok();
    }
}

async fn connect(caller: &mut TcpStream, route: Route, stage: &Arc<Stage>) -> io::Result<()> {
    let (accepted, earlier_faults) = (stage.now(), stage.history().faults.len());
    caller.set_nodelay(true)?;
    if let Caller::Probe(tls) = &route.from {
        let mut member = TcpStream::connect(route.target).await?;
        member.set_nodelay(true)?;
        return match tls {
            Some(tls) => copy_bidirectional(&mut tls.accept(caller).await?, &mut member).await,
            None => copy_bidirectional(caller, &mut member).await,
        }
        .map(drop);
    }
    let (process, tls) = match &route.from {
        Caller::Client(tls) => {
            let process = owner::process(stage, caller.peer_addr()?, caller.local_addr()?).await;
            stage.history().add_hold(accepted..stage.now());
            (process, tls.clone())
        }
        _ => (None, None),
    };
    let member = TcpStream::connect(route.target).await.inspect_err(|_| {
        let mut history = stage.history();
        if let Some(process) = process.filter(|_| history.admits(4 * size_of::<usize>())) {
            history.etcd.turned_away.push((process, accepted..stage.now()));
        }
    })?;
    member.set_nodelay(true)?;
    let tap = Mutex::new(Tap::new(stage.clone(), process, route.to));
    let Some(tls) = tls else {
        return carry(caller, member, route, stage, &tap, earlier_faults).await;
    };
    let passes = |all: &Vec<Fault>| stage.passage(all, Hop::Request(route.to), process).is_some();
    drop(stage.active.subscribe().wait_for(passes).await);
    let mut secured = tls.accept(caller).await.inspect_err(|why| {
        // Only `InvalidData` indicates wrong TLS settings. Other errors mean that the client gave
        // up.
        if why.kind() == io::ErrorKind::InvalidData && process.is_some() {
            stage.history().note_mismatch(HANDSHAKE);
        }
    })?;
    carry(&mut secured, member, route, stage, &tap, earlier_faults).await?;
    secured.shutdown().await
}

/// Copies both directions until the connection ends or a fault resets it. `earlier_faults` is the
/// number of faults that began before the connection.
async fn carry(
    caller: impl AsyncRead + AsyncWrite,
    mut member: TcpStream,
    Route { from, to, .. }: Route,
    stage: &Stage,
    tap: &Mutex<Tap>,
    earlier_faults: usize,
) -> io::Result<()> {
    // Until a request identifies the sending etcd member, apply only the faults of the destination.
    let peer = AtomicUsize::new(if let Caller::Member(from) = from { from } else { to });
    let is_client = matches!(from, Caller::Client(_));
    let out = |fresh: &[u8]| {
        if let Caller::Etcd(ports) = &from
            && let Some(sender) = sender(fresh, ports)
        {
            peer.store(sender, Relaxed);
        }
        if is_client { Hop::Request(to) } else { Hop::Peers { from: peer.load(Relaxed), to } }
    };
    let back = |_: &[u8]| {
        if is_client { Hop::Response(to) } else { Hop::Peers { from: to, to: peer.load(Relaxed) } }
    };
    let (from_caller, mut to_caller) = tokio::io::split(caller);
    let (from_member, mut to_member) = member.split();
    let requests = async {
        let end = pump(from_caller, &mut to_member, out, stage, tap).await;
        if lock(tap).has_lost_request() {
            return end;
        }
        // Close only the request direction, because the member may still send responses.
        to_member.shutdown().await.ok();
        std::future::pending().await
    };
    let resets = |fault: &Fault| {
        let is_hit = match fault.kind {
            Kind::Reset | Kind::ForgetTokens => fault.concerns(to),
            Kind::Compact => lock(tap).has_watches(),
            _ => false,
        };
        // Reset only connections that predate the fault. Otherwise no client could reconnect.
        is_hit && is_client && fault.id >= earlier_faults
    };
    let reset = async {
        drop(stage.active.subscribe().wait_for(|active| active.iter().any(resets)).await);
        Err(io::ErrorKind::ConnectionReset.into())
    };
    tokio::select! {
        biased;
        end = requests => end,
        end = pump(from_member, &mut to_caller, back, stage, tap) => end,
        end = reset => end,
    }
}

fn lock(tap: &Mutex<Tap>) -> MutexGuard<'_, Tap> {
    tap.lock().expect("nothing panics with this lock")
}

async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

/// Copies one direction of a connection until it closes. A fault that holds bytes back also delays
/// the close. `hop` determines the direction from the bytes just read.
///
/// `tap` records a request when the client sends it, and a response when the client receives it.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
    hop: impl Fn(&[u8]) -> Hop,
    stage: &Stage,
    tap: &Mutex<Tap>,
) -> io::Result<()> {
    let (mut active, process) = (stage.active.subscribe(), lock(tap).process());
    let mut queue: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let (mut buffer, mut read, mut queued, mut end) = (vec![0; READ_BYTES], 0, 0, None);
    loop {
        let fresh = &buffer[..std::mem::take(&mut read)];
        let hop = hop(fresh);
        let is_request = matches!(hop, Hop::Request(_));
        active.mark_unchanged();
        // Let `tap` parse the request before looking up the faults. A client's first request
        // assigns the client to an application instance, which a fault may target.
        let fresh = if is_request { lock(tap).request(fresh) } else { fresh.to_vec() };
        if is_request && lock(tap).has_lost_request() {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let delay = stage.passage(&active.borrow(), hop, process);
        if !fresh.is_empty() {
            queued += fresh.len();
            queue.push_back((Instant::now(), fresh));
        }
        if let Some(delay) = delay {
            while let Some((_, bytes)) = queue.pop_front_if(|(at, _)| at.elapsed() >= delay) {
                queued -= bytes.len();
                let is_response = matches!(hop, Hop::Response(_));
                let cut = if is_response { lock(tap).response(&bytes) } else { None };
                let written = send(to, &bytes[..cut.unwrap_or(bytes.len())]).await;
                if written.is_err() && !is_request {
                    lock(tap).hang_up();
                }
                written?;
                if let Some(delivered) = cut {
                    sleep(if delivered > 0 { DRAIN } else { Duration::ZERO }).await;
                    return Err(io::ErrorKind::ConnectionReset.into());
                }
            }
            if let Some(end) = end.take_if(|_| queue.is_empty()) {
                return end;
            }
        }
        let due = delay.zip(queue.front()).map(|(delay, (at, _))| *at + delay);
        tokio::select! {
            result = from.read(&mut buffer), if end.is_none() && queued < QUEUED_BYTES_MAX => {
                if let Ok(count @ 1..) = result {
                    read = count;
                    continue;
                }
                end = Some(result.map(drop));
                if is_request {
                    lock(tap).hang_up();
                }
                // Discard held-back bytes when their sender closes, so that they do not arrive
                // after the fault.
                if delay.is_none() {
                    queue.clear();
                }
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            _ = active.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_identifies_the_sending_etcd_member_by_its_peer_url_header() {
        let of = |header: &str| {
            sender(format!("POST /raft HTTP/1.1\r\n{header}\r\n\r\n").as_bytes(), &[238, 2380])
        };
        assert_eq!(of("X-Peerurls: http://127.0.0.1:2380"), Some(1));
        assert_eq!(of("X-Peerurls: http://127.0.0.1:23800"), None);
        assert_eq!(of("Host: 127.0.0.1:2380"), None);
    }
}
