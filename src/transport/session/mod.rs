//! Keeps the connections to one peer open: dials it, opens the streams, and dials again when they
//! break.
//!
//! A session is one connection, from the opening of its streams to its end. Messages leave through
//! the slots of [`Peer`], not through the task of a session. That task only reads replies, makes
//! the calls, and notices the end.

mod redial;

use std::future::{Future, pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status, Streaming};
use tracing::{debug, info, warn};

use crate::os::sync::MutexExt;
use crate::os::timer::sleep_aligned;
use crate::proto::raft as wire;
use crate::proto::raft::raft_client::RaftClient;
use crate::raft::message::Message;
use crate::raft::peer_claim::Claim;
use crate::raft::types::DirectoryId;
use crate::telemetry::log_detail::detail;

use super::decode::{Decoder, Error, Lane};
use super::detour::Streamed;
use super::dial::{self, explain};
use super::encode::{self, Call};
use super::large_messages::PeerChannel;
use super::log::{CLUSTER_HINT, Line};
use super::occupancy::Answer;
use super::peer::{Inputs, Peer};
use super::peers::Peers;
use super::route::Dialled;
use super::{Delivery, Inbox, Snapshots, TokenHash, Work, metadata, snapshot};

use redial::{Disconnect, End, Redial};

/// Maximum number of calls in flight. A further call cancels the oldest.
const CALLS_IN_FLIGHT_MAX: usize = 16;
/// How long the bulk lane waits after its connection broke, to see whether the control connection
/// breaks too.
const BULK_GRACE: Duration = Duration::from_millis(50);

/// Returns the task name and the future for each of the three lanes to `peer`.
pub(crate) fn lanes<I: Inbox, S: Snapshots>(
    peers: &Arc<Peers>,
    peer: &Arc<Peer>,
    inputs: Inputs,
    inbox: &I,
    snapshots: &S,
) -> [(&'static str, Work); 3] {
    let session = || Outbound {
        peers: Arc::clone(peers),
        peer: Arc::clone(peer),
        inbox: inbox.clone(),
        decoder: Decoder { cluster: peers.config.cluster, me: peers.config.me, peer: peer.id },
        frames: AtomicU64::new(0),
    };
    let (control, bulk) = (session(), session());
    let (peers, peer, inbox) = (Arc::clone(peers), Arc::clone(peer), inbox.clone());
    let snapshot = snapshot::lane(peers, peer, inbox, snapshots.clone(), inputs.snapshots);
    [
        ("control", Box::pin(async move { control.control(inputs.calls).await })),
        ("bulk", Box::pin(async move { bulk.bulk().await })),
        ("snapshot", Box::pin(snapshot)),
    ]
}

/// The state of the control lane or the bulk lane to one peer.
struct Outbound<I> {
    peers: Arc<Peers>,
    peer: Arc<Peer>,
    inbox: I,
    decoder: Decoder,
    /// Counts the frames on this lane's connection.
    frames: AtomicU64,
}

/// An open control connection.
struct Control {
    client: RaftClient<PeerChannel>,
    /// Who has accepted the connection.
    answer: Answer<TokenHash>,
    beat_replies: Streaming<wire::AppendReply>,
    forward_replies: Streaming<wire::ForwardReply>,
}

/// A vote request or `TimeoutNow` that waits for a connection to the peer, with the time when it
/// was queued.
type Waiting = Option<(Instant, Call)>;

impl<I: Inbox> Outbound<I> {
    /// Runs the control lane until its task is aborted.
    async fn control(&self, mut calls: mpsc::Receiver<Call>) {
        let talk = async {
            let mut redial = Redial::new(&self.peers, &self.peer, Lane::Control);
            let mut waiting = None;
            loop {
                let end = self.control_session(&mut calls, &mut waiting).await;
                redial.pause(end).await;
            }
        };
        tokio::select! {
            biased;
            () = self.report_losses() => {}
            () = talk => {}
        }
    }

    async fn report_losses(&self) {
        loop {
            self.peer.lost.notified().await;
            self.peers.counters.peers_lost.add();
            self.inbox.deliver(Delivery::PeerLost(self.peer.id)).await;
        }
    }

    async fn control_session(
        &self,
        calls: &mut mpsc::Receiver<Call>,
        waiting: &mut Waiting,
    ) -> End {
        let asked_us = self.peers.now_us();
        let opened = tokio::select! {
            biased;
            opened = self.open_control() => opened,
            never = keep_latest(calls, waiting) => match never {},
        };
        let answer = opened.as_ref().map_or_else(End::answer, |control| control.answer);
        self.peer.occupancy.locked().on_answer(answer, asked_us);
        let end = match opened {
            Ok(control) => {
                let began = Instant::now();
                self.peer.contact.set_stopped(false);
                self.peer.set_connected(true);
                let (id, log) = (self.peer.id, &self.peers.log);
                if log.admits(id, Line::Connected) {
                    detail!(peer = id.get(), addr = self.peer.addr(), "peer connected");
                    if self.peer.epoch.load(Ordering::Relaxed) > 1 {
                        info!("{} is connected again", self.peer.contact.name(id));
                    }
                }
                if let Some(address) = self.peer.addr().map(ToOwned::to_owned) {
                    let peer = self.peer.id;
                    self.inbox.deliver(Delivery::PeerReached { peer, address }).await;
                }
                let silence_max = self.peers.config.silence_max();
                let why = tokio::select! {
                    biased;
                    why = self.read(control.beat_replies, Some(answer)) => why,
                    why = self.read(control.forward_replies, None) => why,
                    why = self.peer.contact.silence_of(&self.frames, silence_max) => {
                        Disconnect::Failed(why)
                    }
                    never = self.measure() => match never {},
                    never = self.make_calls(&control.client, calls, waiting) => match never {},
                };
                self.peer.contact.set_stopped(why == Disconnect::Closed);
                self.peer.set_connected(false);
                // If the peer has gone silent, report it as lost now. Do not wait for its incoming
                // connection to close, because that connection has a longer timeout.
                let age = self.peer.contact.age(self.peers.now_us());
                if age.is_some_and(|age| age >= self.peers.config.keepalive_timeout) {
                    self.peer.report_loss();
                }
                let name = self.peer.contact.name(id);
                match log.admits(id, Line::Broke) {
                    true if why == Disconnect::Closed => {
                        detail!(peer = id.get(), "peer disconnected");
                        info!("{name} has disconnected");
                    }
                    true => {
                        let why = why.to_string();
                        warn!(peer = id.get(), %name, why, "peer connection broke");
                    }
                    false => {}
                }
                End::Broke { why, lived: began.elapsed() }
            }
            Err(end) => end,
        };
        self.peer.beats.close_any();
        self.peer.forwards.close_any();
        if matches!(end, End::Broke { .. }) {
            self.inbox.disconnected(self.peer.id).await;
        }
        end
    }

    /// Connects and opens both streams. The peer sends their response headers when it has accepted
    /// us.
    async fn open_control(&self) -> Result<Control, End> {
        let (config, peer) = (&self.peers.config, &self.peer);
        self.peers.counters.dials.add();
        let mut client =
            dial::connect(config, peer.id, peer.addr(), &peer.contact.gauges.control).await?;
        let mut second = client.clone();
        let route = self.peers.route(peer.id);
        let hello = encode::append_hello(route, Lane::Control);
        let hello = encode::introduced(hello, &config.introduction);
        let beats = peer.beats.open_with(config.control, hello);
        let forwards = peer.forwards.open_with(config.bulk, encode::forward_hello(route));
        let known = self.inbox.known_directory(peer.id);
        let beats = self.opening(beats, known);
        let forwards = self.opening(forwards, known);
        let streams =
            async { tokio::try_join!(client.append_entries(beats), second.forward(forwards)) };
        let (beat_replies, forward_replies) = self.await_headers(streams).await?;
        self.check_directory(beat_replies.metadata())?;
        Ok(Control {
            client,
            answer: metadata::answer(beat_replies.metadata()),
            beat_replies: beat_replies.into_inner(),
            forward_replies: forward_replies.into_inner(),
        })
    }

    /// Builds the request that opens a stream. `known` is the peer's recorded directory id. The
    /// peer may be new or rebuilt, and not know this member, so the request also shows the
    /// directory ids of other members.
    fn opening<T>(&self, stream: T, known: Option<DirectoryId>) -> Request<T> {
        let mut request = self.peers.signed_to(stream, known);
        let others = self.peers.ids().into_iter().filter(|id| *id != self.peer.id);
        let met = others.filter_map(|id| Some((id, self.inbox.known_directory(id)?)));
        metadata::add_met_directories(request.metadata_mut(), met);
        request
    }

    /// Waits for the response headers of streams.
    async fn await_headers<T>(
        &self,
        heads: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, End> {
        let timeout = self.peers.config.dial_timeout;
        match tokio::time::timeout(timeout, heads).await {
            Ok(Ok(opened)) => Ok(opened),
            Ok(Err(status)) => {
                let answer = metadata::answer(status.metadata());
                if let Answer::Member(process) = answer {
                    return Err(End::NotMet { process, why: explain(&status) });
                }
                if let Some(why) = metadata::rejected(&status) {
                    self.inbox.deliver(Delivery::Rejected { by: self.peer.id, why }).await;
                } else if status.code() == Code::PermissionDenied
                    && status.message().contains("cluster")
                {
                    let why = format!("{}; {CLUSTER_HINT}", explain(&status));
                    return Err(End::Refused { answer, why });
                }
                // A status with a source was made here, from an error of the connection.
                let is_answer = std::error::Error::source(&status).is_none();
                Err(if is_answer {
                    End::Refused { answer, why: explain(&status) }
                } else {
                    explain(&status).into()
                })
            }
            Err(_) => Err(format!("no response headers within {timeout:?}").into()),
        }
    }

    /// Reads the metadata of a response, and checks that the peer has the data directory recorded
    /// for its id.
    fn check_directory(&self, metadata: &MetadataMap) -> Result<(), End> {
        let (from, me) = (self.peer.id, self.peers.config.me);
        let directory = metadata::directory_id(metadata);
        // The peer's identity counts as proven, because this member dialled the peer's address.
        let claim = Claim { id: from, directory, is_member: true, is_proven: true };
        let check = self.inbox.verify_claim(&claim);
        Error::of_check(check, from, me).map_err(|error| {
            self.peers.counters.refused.add();
            End::Refused { answer: metadata::answer(metadata), why: error.to_string() }
        })
    }

    /// Passes the replies on a stream to the inbox until the stream ends. Returns the reason.
    /// On the stream that carries pongs, `pongs_from` says who sends them.
    async fn read<F: Streamed>(
        &self,
        mut stream: Streaming<F>,
        pongs_from: Option<Answer<TokenHash>>,
    ) -> Disconnect {
        loop {
            let frame = match stream.message().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return Disconnect::Closed,
                Err(status) => return Disconnect::Failed(root_cause(&status)),
            };
            self.frames.fetch_add(1, Ordering::Relaxed);
            let now_us = self.peers.now_us();
            if let Some((asked_us, answer)) = frame.pong().zip(pongs_from) {
                self.peer.contact.ping_came(now_us);
                self.peer.occupancy.locked().on_answer(answer, asked_us);
                let took = now_us.saturating_sub(asked_us);
                self.inbox.round_trip(self.peer.id, Duration::from_micros(took));
                continue;
            }
            match frame.read(&self.decoder) {
                Ok(received) => {
                    self.peers.counters.received.add();
                    self.peer.contact.message_came(now_us);
                    self.peer.set_heard_on(Dialled::Here);
                    received.deliver(&self.peers, &self.peer, &self.inbox).await;
                }
                Err(error) => {
                    self.peers.counters.refused.add();
                    return Disconnect::Failed(format!("invalid frame from the peer: {error}"));
                }
            }
        }
    }

    /// Measures the round-trip time regularly. In between, it pings a peer that sends no messages,
    /// so that a dead peer is detected early (see `contact`).
    async fn measure(&self) -> ! {
        let half = self.peers.config.ping_interval / 2;
        loop {
            self.ping();
            sleep_aligned(half).await;
            if !self.peer.contact.has_recent_message(self.peers.now_us()) {
                self.ping();
            }
            sleep_aligned(half).await;
        }
    }

    fn ping(&self) {
        // The ping is dropped if the queue is full; the next ping measures again.
        let _ = self.peer.beats.push(encode::ping(self.peers.now_us()), 0);
    }

    async fn make_calls(
        &self,
        client: &RaftClient<PeerChannel>,
        calls: &mut mpsc::Receiver<Call>,
        waiting: &mut Waiting,
    ) -> ! {
        let timeout = self.peers.config.vote_timeout;
        let mut in_flight: Vec<CallInFlight> = Vec::new();
        let fresh = waiting.take().filter(|(since, _)| since.elapsed() < timeout);
        if let Some((_, call)) = fresh {
            in_flight.push(self.call(client, call));
        }
        loop {
            tokio::select! {
                biased;
                vote = first_done(&mut in_flight), if !in_flight.is_empty() => {
                    if let Some((message, metadata)) = vote
                        && self.check_directory(&metadata).is_ok()
                    {
                        self.peers.counters.received.add();
                        self.inbox.deliver(Delivery::Message(message)).await;
                    }
                }
                Some(call) = calls.recv() => {
                    if in_flight.len() == CALLS_IN_FLIGHT_MAX {
                        drop(in_flight.remove(0));
                    }
                    in_flight.push(self.call(client, call));
                }
                else => pending::<()>().await,
            }
        }
    }

    fn call(&self, client: &RaftClient<PeerChannel>, call: Call) -> CallInFlight {
        let known = self.inbox.known_directory(self.peer.id);
        Box::pin(make_call(client.clone(), self.decoder, call, known, Arc::clone(&self.peers)))
    }

    /// Runs the bulk lane until its task is aborted.
    async fn bulk(&self) {
        let mut redial = Redial::new(&self.peers, &self.peer, Lane::Bulk);
        loop {
            let end = match self.open_bulk().await {
                Ok(replies) => {
                    let began = Instant::now();
                    self.peer.set_bulk_connected(true);
                    let why = tokio::select! {
                        biased;
                        why = self.read(replies, None) => why,
                        why = self.peer.contact.silence(self.peers.config.silence_max()) => {
                            Disconnect::Failed(why)
                        }
                    };
                    self.peer.set_bulk_connected(false);
                    let pushed = self.peer.appends.close_any();
                    self.bulk_broke(pushed > 1).await;
                    End::Broke { why, lived: began.elapsed() }
                }
                Err(end) => {
                    self.peer.appends.close_any();
                    end
                }
            };
            redial.pause(end).await;
        }
    }

    async fn open_bulk(&self) -> Result<Streaming<wire::AppendReply>, End> {
        let (config, peer) = (&self.peers.config, &self.peer);
        self.peers.counters.dials.add();
        let mut client =
            dial::connect(config, peer.id, peer.addr(), &peer.contact.gauges.bulk).await?;
        let hello = encode::append_hello(self.peers.route(peer.id), Lane::Bulk);
        let appends = peer.appends.open_with(config.bulk, hello);
        let known = self.inbox.known_directory(peer.id);
        let appends = self.opening(appends, known);
        let replies = self.await_headers(client.append_entries(appends)).await?;
        self.check_directory(replies.metadata())?;
        Ok(replies.into_inner())
    }

    /// Handles the failure of the bulk connection. If log entries were sent on it (`carried`),
    /// reports the peer as lost, so that the Raft core knows that in-flight entries are gone. If
    /// the peer has crashed, the control connection's task reports the loss instead.
    async fn bulk_broke(&self, carried: bool) {
        if !carried {
            return;
        }
        // Wait for `BULK_GRACE` to see whether the control connection breaks too. If it does, its
        // own task reports the peer as lost. If it stays open, report the peer as lost here.
        let epoch = self.peer.epoch.load(Ordering::Relaxed);
        tokio::time::sleep(BULK_GRACE).await;
        if self.peer.is_connected() && self.peer.epoch.load(Ordering::Relaxed) == epoch {
            self.peer.lost.notify_one();
        }
    }
}

/// Returns the innermost cause of a stream's error.
fn root_cause(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    let cause = causes.last().map_or_else(|| explain(status), ToString::to_string);
    // Cut off the link to rustls's manual, which is of no use to operators.
    cause.split(": https://docs.rs/").next().unwrap_or_default().to_owned()
}

/// While the peer is not connected, keeps only the latest vote request or `TimeoutNow` in
/// `waiting`. Older ones are dropped, because they belong to earlier elections.
async fn keep_latest(calls: &mut mpsc::Receiver<Call>, waiting: &mut Waiting) -> ! {
    loop {
        match calls.recv().await {
            Some(call) => *waiting = Some((Instant::now(), call)),
            None => pending().await,
        }
    }
}

/// The result of a vote call: the peer's reply, and the response metadata. `None` if the call
/// failed or has no reply for the Raft core.
type Reply = Option<(Message, MetadataMap)>;
type CallInFlight = Pin<Box<dyn Future<Output = Reply> + Send>>;

/// Sends one vote request or `TimeoutNow` to the peer, and returns any reply for the Raft core.
async fn make_call(
    mut client: RaftClient<PeerChannel>,
    decoder: Decoder,
    call: Call,
    known: Option<DirectoryId>,
    peers: Arc<Peers>,
) -> Reply {
    let timeout = peers.config.vote_timeout;
    let answer = async {
        match call {
            Call::Vote(frame) => {
                let mut request = peers.signed_to(frame, known);
                request.set_timeout(timeout);
                let (metadata, reply, _) = client.request_vote(request).await?.into_parts();
                Ok(Some((decoder.vote_reply(&reply)?, metadata)))
            }
            Call::TimeoutNow(frame) => {
                client.timeout_now(peers.signed(frame)).await?;
                Ok::<_, Status>(None)
            }
        }
    };
    match tokio::time::timeout(timeout, answer).await {
        Ok(Ok(message)) => message,
        Ok(Err(status)) => {
            debug!(peer = decoder.peer.get(), why = explain(&status), "call failed");
            None
        }
        Err(_) => None,
    }
}

/// Waits until one of `calls` ends, removes it, and returns its reply.
async fn first_done(calls: &mut Vec<CallInFlight>) -> Reply {
    poll_fn(|cx| {
        for at in 0..calls.len() {
            if let Poll::Ready(answer) = calls[at].as_mut().poll(cx) {
                drop(calls.remove(at));
                return Poll::Ready(answer);
            }
        }
        Poll::Pending
    })
    .await
}
