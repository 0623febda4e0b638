//! Tests that a member refuses invalid frames, using a client that sends raw protocol frames.

use tonic::transport::Channel;
use tonic::{Code, Response, Streaming};

use super::*;
use crate::proto::raft::raft_client::RaftClient;
use crate::transport::decode::Lane;
use crate::transport::encode::{append_hello, route, snapshot_header};

/// A client of the raw protocol, with the identity in `config`.
pub(super) struct Bare {
    pub(super) client: RaftClient<Channel>,
    config: Config,
}

/// An open bulk stream. The test keeps its side open, so only the member can end the stream.
pub(super) struct BareStream {
    _frames: mpsc::Sender<wire::AppendRequest>,
    pub(super) replies: Response<Streaming<wire::AppendReply>>,
}

impl Bare {
    pub(super) async fn to(member: &Member, config: Config) -> Self {
        let client = RaftClient::connect(format!("http://{}", member.addr)).await.unwrap();
        Self { client, config }
    }

    /// Opens a bulk stream with these frames.
    pub(super) async fn open(
        &mut self,
        frames: Vec<wire::AppendRequest>,
    ) -> Result<BareStream, Status> {
        let (sender, receiver) = mpsc::channel(8);
        for frame in frames {
            sender.send(frame).await.unwrap();
        }
        let request = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let replies = self.client.append_entries(metadata::signed(request, &self.config)).await?;
        Ok(BareStream { _frames: sender, replies })
    }

    /// Opens a bulk stream with these frames. Returns its final status.
    pub(super) async fn stream(&mut self, frames: Vec<wire::AppendRequest>) -> Result<(), Status> {
        self.open(frames).await?.end().await
    }
}

impl BareStream {
    /// Waits until the member ends the stream. Returns its status.
    pub(super) async fn end(mut self) -> Result<(), Status> {
        timeout(TIMEOUT, self.replies.get_mut().message()).await.expect("ends in time").map(drop)
    }
}

pub(super) fn hello(cluster: u64, from: u64, to: u64) -> wire::AppendRequest {
    append_hello(route(cluster, node(from), node(to)), Lane::Bulk)
}

/// Starts member 1, and a client that it hears as member 2, at whose address nothing listens.
fn dialled_by_bare_client(store: Store) -> (Member, Bare) {
    let both = listeners(2);
    let (peers, listener) = (table(&both), both.into_iter().next().unwrap());
    let node1 = Member::start_with(trusting(1), listener, &peers, store);
    let mut bare = node1.runtime.block_on(Bare::to(&node1, config(2)));
    until("the client is heard", || {
        node1.runtime.block_on(bare.open(vec![hello(CLUSTER, 2, 1)])).is_ok()
    });
    (node1, bare)
}

#[test]
fn frames_of_other_clusters_and_of_removed_members_are_refused() {
    let (mut node1, mut bare) = dialled_by_bare_client(Store::default());
    let handle = node1.runtime.handle().clone();
    let mut refusal = |frames| handle.block_on(bare.stream(frames)).expect_err("it is refused");

    let refused = refusal(vec![hello(0xBAD, 2, 1)]);
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(refused.message().contains("cluster 0000000000000bad"), "{refused:?}");
    node1.transport.set_removed([node(7)].into());
    let removed = refusal(vec![hello(CLUSTER, 7, 1)]);
    assert_eq!(removed.code(), Code::PermissionDenied);
    assert_eq!(removed.message(), "node 7 was removed from the cluster");
    let misaddressed = refusal(vec![hello(CLUSTER, 2, 3)]);
    assert_eq!(misaddressed.code(), Code::FailedPrecondition);
    assert_eq!(misaddressed.message(), "the frame is addressed to node 3, but this is node 1");

    let mut without_body = hello(CLUSTER, 2, 1);
    without_body.body = None;
    assert_eq!(refusal(vec![without_body]).code(), Code::InvalidArgument);
    let changed_cluster = refusal(vec![hello(CLUSTER, 2, 1), hello(0xBAD, 2, 1)]);
    assert_eq!(
        changed_cluster.code(),
        Code::PermissionDenied,
        "frames after a valid hello are checked too"
    );
    let twice = refusal(vec![hello(CLUSTER, 2, 1), hello(CLUSTER, 2, 1)]);
    assert_eq!(twice.code(), Code::InvalidArgument);

    let vote = wire::VoteRequest { route: None, term: 1, ..wire::VoteRequest::default() };
    let refused = handle.block_on(bare.client.request_vote(vote)).expect_err("it is refused");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert_eq!(node1.next_within(Duration::from_millis(50)), None);
    assert_eq!(node1.transport.counters().refused, 7);
}

#[test]
fn peer_is_reported_lost_when_the_stream_for_log_entries_breaks() {
    let (mut node1, node2) = pair([Store::default(), Store::default()]);
    // Open a second bulk stream as node 1, which replaces node 1's real bulk stream.
    let handle = node2.runtime.handle().clone();
    let mut bare = handle.block_on(Bare::to(&node2, node1.transport.peers.config.clone()));
    let replacement = handle.spawn(async move { bare.stream(vec![hello(CLUSTER, 1, 2)]).await });
    assert_eq!(node1.next(), Delivery::PeerLost(node(2)));
    assert!(node1.transport.connected(node(2)), "the control connection stays open");
    replacement.abort();
}

#[test]
fn a_snapshot_cut_short_or_damaged_is_not_installed() {
    let store = Store::default();
    let (mut node1, mut bare) = dialled_by_bare_client(store.clone());
    let handle = node1.runtime.handle().clone();
    let frame = |body| wire::SnapshotFrame {
        route: Some(route(CLUSTER, node(2), node(1))),
        body: Some(body),
    };
    let header = || frame(wire::snapshot_frame::Body::Header(snapshot_header(Term(9), &meta())));
    let piece = |offset, crc| {
        let data = Bytes::from_static(b"\0\x01\x02");
        frame(wire::snapshot_frame::Body::Chunk(wire::SnapshotChunk { offset, crc, data }))
    };
    let good = crc32fast::hash(b"\0\x01\x02");
    let end = |bytes| frame(wire::snapshot_frame::Body::End(wire::SnapshotEnd { bytes }));
    for (frames, code) in [
        (vec![piece(0, good)], Code::InvalidArgument),
        (vec![header(), piece(0, good)], Code::DataLoss),
        (vec![header(), piece(0, good ^ 1), end(3)], Code::DataLoss),
        (vec![header(), piece(1, good), end(3)], Code::InvalidArgument),
        (vec![header(), piece(0, good), end(4)], Code::DataLoss),
        (vec![header(), header()], Code::InvalidArgument),
    ] {
        store.written.store(0, Ordering::SeqCst);
        let request = metadata::signed(tokio_stream::iter(frames), &bare.config);
        let sent = bare.client.install_snapshot(request);
        let refused = handle.block_on(sent).expect_err("it is refused");
        assert_eq!(refused.code(), code, "{refused:?}");
    }
    assert_eq!(node1.next_within(Duration::from_millis(50)), None);
    assert!(!store.finished.load(Ordering::SeqCst));
}
