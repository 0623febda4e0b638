//! Tests that members withstand a hostile host that reaches their peer ports and knows the cluster
//! id.

use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::{Cluster, Options};
use raft_node::proto::raft as wire;
use raft_node::proto::raft::append_request::Body;
use raft_node::proto::raft::membership_client::MembershipClient;
use raft_node::proto::raft::raft_client::RaftClient;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// The highest valid term.
const TERM_MAX: u64 = 1 << 62;

/// An id that no member ever had.
const NON_MEMBER: u64 = 77;

/// Two directory ids that no member has. The second appears newer than any real id.
const DIRECTORIES: [&str; 2] = ["00000000000000ff", "ffff0000000000ff"];

/// Opens an `AppendEntries` stream with the directory id `directory`, and sends `frames`. The
/// timeout is short, because the member need not respond.
async fn stream(
    port: &mut RaftClient<Channel>,
    directory: &'static str,
    frames: Vec<wire::AppendRequest>,
) {
    let (sender, receiver) = tokio::sync::mpsc::channel(16);
    for frame in frames {
        sender.send(frame).await.expect("there is room");
    }
    let call = async {
        let mut request = tonic::Request::new(ReceiverStream::new(receiver));
        request.metadata_mut().insert("raft-instance", directory.parse().expect("ASCII"));
        let mut replies = port.append_entries(request).await?.into_inner();
        while replies.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    let _ = tokio::time::timeout(Duration::from_millis(200), call).await;
}

/// Sends all the messages that would break a cluster that trusted them.
async fn harass(port: &mut RaftClient<Channel>, cluster: u64, to: u64) {
    let route = Some(wire::Route { cluster, from: NON_MEMBER, to });
    let frame = |term, body| wire::AppendRequest { route, term, body };
    let lane = wire::Lane::Control.into();
    let beat = |term| frame(term, Some(Body::Heartbeat(wire::Heartbeat::default())));
    let config = wire::Configuration { voters: vec![NON_MEMBER], ..Default::default() };
    let payload = Some(wire::entry::Payload::Config(config));
    let entry = wire::Entry { term: TERM_MAX, index: 1, payload };
    let prev = Some(wire::EntryId::default());
    let append = wire::Append { prev, commit: 1, entries: vec![entry] };
    let hello = Body::Hello(wire::Hello { lane, ..Default::default() });
    let frames = vec![
        frame(0, Some(hello)),
        beat(TERM_MAX),
        beat(1),
        beat(2),
        frame(TERM_MAX, Some(Body::Append(append))),
    ];
    stream(port, DIRECTORIES[0], frames).await;
    for term in [1, 2, 3, TERM_MAX] {
        transfer(port, route, term).await;
    }
    // Send vote requests from made-up members, with a `raft-instance` header.
    for made_up in 100..140 {
        let route = Some(wire::Route { cluster, from: made_up, to });
        let last = Some(wire::EntryId::default());
        let vote = wire::VoteRequest { route, term: 1, last, ..Default::default() };
        let mut call = tonic::Request::new(vote);
        call.metadata_mut().insert("raft-instance", "00000000000000ff".parse().expect("ASCII"));
        let _ = tokio::time::timeout(Duration::from_millis(20), port.request_vote(call)).await;
    }
}

/// Sends the messages of a leadership transfer: the successor's vote request and `TimeoutNow`.
async fn transfer(port: &mut RaftClient<Channel>, route: Option<wire::Route>, term: u64) {
    let last = Some(wire::EntryId { term, index: 1 << 40 });
    let vote = wire::VoteRequest { route, term, last, pre_vote: false, transfer: true };
    let _ = tokio::time::timeout(Duration::from_millis(100), port.request_vote(vote)).await;
    let _ = port.timeout_now(wire::TimeoutNowRequest { route, term }).await;
}

/// Reads all `instances` files below `folder`, in which members record their known peers.
fn instance_files(folder: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("readable").flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(instance_files(&path));
        } else if path.file_name().is_some_and(|name| name == "instances") {
            let text = std::fs::read_to_string(&path).expect("readable");
            found.push((path, text));
        }
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_messages_from_a_non_member_do_not_change_the_cluster_state() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    for id in cluster.ids() {
        cluster.client(id).surely_put("before", "it").await;
    }
    let header = cluster.client(1).status().await.expect("it serves").header.expect("a header");
    let before = instance_files(cluster.root());
    for id in cluster.ids() {
        let mut port = RaftClient::new(cluster.client(id).peer_channel());
        harass(&mut port, header.cluster_id, id).await;
    }
    cluster.client(lead.id).surely_put("after", "it").await;
    assert_eq!(cluster.settled().await, lead, "the same leader, in the same term");
    assert_eq!(instance_files(cluster.root()), before, "a non-member must not be recorded");
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in cluster.ids() {
        cluster.restart(id);
    }
    let again = cluster.settled().await;
    assert!(again.term < 1000, "{again:?}");
    for id in cluster.ids() {
        cluster.client(id).surely_put("again", "it").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_member_cannot_transfer_leadership() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let header = cluster.client(1).status().await.expect("it serves").header.expect("a header");
    for to in cluster.ids() {
        let mut port = RaftClient::new(cluster.client(to).peer_channel());
        let route = Some(wire::Route { cluster: header.cluster_id, from: NON_MEMBER, to });
        for term in [lead.term, lead.term + 1] {
            transfer(&mut port, route, term).await;
        }
    }
    cluster.client(lead.id).surely_put("after", "it").await;
    assert_eq!(cluster.settled().await, lead, "the same leader, in the same term");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_that_impersonates_a_member_cannot_change_the_cluster_state() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let header = cluster.client(1).status().await.expect("it serves").header.expect("a header");
    let [to, from] = cluster.others(lead.id)[..] else { panic!("three members") };
    let mut port = RaftClient::new(cluster.client(to).peer_channel());
    let route = Some(wire::Route { cluster: header.cluster_id, from, to });
    let lane = wire::Lane::Control.into();
    let hello = Body::Hello(wire::Hello { lane, ..Default::default() });
    let frame = |term, body| wire::AppendRequest { route, term, body: Some(body) };
    let beat = Body::Heartbeat(wire::Heartbeat::default());
    for directory in DIRECTORIES {
        let frames = vec![frame(0, hello.clone()), frame(TERM_MAX, beat.clone())];
        stream(&mut port, directory, frames).await;
    }
    for id in cluster.ids() {
        cluster.client(id).surely_put("after", "it").await;
    }
    assert_eq!(cluster.settled().await, lead, "the same leader, in the same term");
}

/// Any host can learn the id and the address of a member that is down, and claim that this member
/// has lost its disk. If the claim were accepted once, the real member would be locked out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impostor_cannot_replace_member_that_is_down() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let down = cluster.others(lead.id)[0];
    cluster.kill(down);
    let address = cluster.member(down).peer_addr.clone();
    let mut membership = MembershipClient::new(cluster.client(lead.id).peer_channel());
    let request = wire::JoinRequest { id: down, address, directory_id: 77, ..Default::default() };
    let refused = membership.join(request).await.expect_err("the id belongs to another host");
    assert!(refused.metadata().contains_key("raft-not-at-address"), "{refused}");
    cluster.restart(down);
    assert_eq!(cluster.settled().await, lead, "the real member must rejoin without an election");
}
