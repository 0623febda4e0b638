//! Tests that two members still exchange messages when only one of them can dial the other.

use tokio::net::TcpStream;

use super::*;
use crate::raft::Change;

/// A TCP relay to `target`. Dropping it breaks all its connections.
struct Relay {
    runtime: Runtime,
    addr: SocketAddr,
}

impl Relay {
    fn to(target: SocketAddr) -> Self {
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let addr = listener.local_addr().unwrap();
        runtime.spawn(async move {
            while let Ok((mut caller, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut dialled = TcpStream::connect(target).await?;
                    tokio::io::copy_bidirectional(&mut caller, &mut dialled).await
                });
            }
        });
        Self { runtime, addr }
    }

    fn cut(self) {
        self.runtime.shutdown_background();
    }
}

/// Starts two members. Member 2 dials member 1 through a relay.
fn relayed_pair() -> (Member, Member, Relay) {
    let [node1, node2] = <[_; 2]>::try_from(listeners(2)).unwrap();
    let relay = Relay::to(node1.local_addr().unwrap());
    let peers = table(&[node1.try_clone().unwrap(), node2.try_clone().unwrap()]);
    let mut node1 = Member::start(1, node1, &peers, Store::default());
    let around = [(node(1), relay.addr.to_string()), peers[1].clone()];
    let mut node2 = Member::start(2, node2, &around, Store::default());
    // A first call may be dialled again before the relay has closed it, which reports a loss.
    until("both have dialled", || {
        node1.transport.connected(node(2)) && node2.transport.connected(node(1))
    });
    for member in [&mut node1, &mut node2] {
        while member.next_within(Duration::from_millis(100)).is_some() {}
    }
    connect_lanes(&mut node1, &mut node2);
    (node1, node2, relay)
}

fn all_kinds(from: u64) -> Vec<Body> {
    let id = RequestId { origin: node(from), sequence: 1 };
    let last = EntryId { term: Term(1), index: Index(1) };
    vec![
        Body::RequestVote { last, pre_vote: true, transfer: false },
        Body::Vote { granted: true, pre_vote: false },
        Body::TimeoutNow,
        beat(3),
        Body::HeartbeatReply { round: 3 },
        entries(1, 2, 100),
        Body::Appended { last: Index(1) },
        Body::Rejected { prev: Index(1), hint: EntryId::default() },
        Body::Propose { proposals: vec![Proposal { id, data: Bytes::from_static(b"data") }] },
        Body::ReadIndex { id },
        Body::Change { id, changes: vec![Change::Remove(node(9))] },
    ]
}

fn all_answers(to: u64) -> Vec<Body> {
    let id = RequestId { origin: node(to), sequence: 1 };
    vec![
        Body::ReadIndexReply { id, index: Index(1) },
        Body::Refused { ids: vec![id], why: Refusal::NotLeader },
    ]
}

#[test]
fn member_that_cannot_dial_uses_inbound_connections() {
    let (mut node1, mut node2, relay) = relayed_pair();
    relay.cut();
    until("the breakage is noticed", || !node2.transport.connected(node(1)));
    for body in all_kinds(2).into_iter().chain(all_answers(1)) {
        node2.send_until_received(&mut node1, &body);
    }
    for body in all_kinds(1).into_iter().chain(all_answers(2)) {
        node1.send_until_received(&mut node2, &body);
    }
}

/// Builds a fake reply to a lease request. Each lease's remaining TTL, in seconds, equals its id.
pub(super) fn lease_times(questions: &[wire::LeaseQuestion]) -> Vec<wire::LeaseTime> {
    let time = |question: &wire::LeaseQuestion| wire::LeaseTime {
        found: true,
        granted_ttl_s: question.lease,
        remaining_s: question.lease,
    };
    questions.iter().map(time).collect()
}

#[test]
fn undiallable_leader_still_serves_lease_requests() {
    let (_node1, node2, relay) = relayed_pair();
    let questions: Vec<_> =
        [3, 5].map(|lease| wire::LeaseQuestion { lease, renews: true }).to_vec();
    let ask = || {
        let (calls, questions) = (node2.transport.calls(), questions.clone());
        let asked =
            async move { timeout(TIMEOUT, calls.lease_times(Term(0), node(1), questions)).await };
        node2.runtime.block_on(asked).expect("an answer in time").map_err(|status| status.code())
    };
    assert_eq!(ask(), Ok(lease_times(&questions)));
    relay.cut();
    until("the breakage is noticed", || !node2.transport.connected(node(1)));
    assert_eq!(ask(), Ok(lease_times(&questions)));
}

#[test]
fn peer_is_reported_lost_only_when_its_last_connection_breaks() {
    let (node1, mut node2, relay) = relayed_pair();
    let earlier = node2.transport.counters().peers_lost;
    relay.cut();
    until("the breakage is noticed", || !node2.transport.connected(node(1)));
    assert_eq!(
        node2.next_within(Duration::from_millis(200)),
        None,
        "member 1's connection is still open"
    );
    node1.kill();
    assert_eq!(node2.next(), Delivery::PeerLost(node(1)));
    assert_eq!(node2.transport.counters().peers_lost, earlier + 1);
}
