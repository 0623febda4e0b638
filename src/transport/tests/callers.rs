//! Which callers are accepted: members that prove their identity, and inbound-only peers, but no
//! member that lost its data directory.

use tonic::Code;

use super::bare::{Bare, hello};
use super::*;
use crate::transport::encode::route;

/// Two members that do not run yet, and the addresses of both.
fn two_listeners() -> ([TcpListener; 2], Vec<(NodeId, String)>) {
    let both = <[_; 2]>::try_from(listeners(2)).unwrap();
    let peers = table(&both);
    (both, peers)
}

/// A member that has met member 2, which was then killed, and the address of member 2.
fn survivor() -> (Member, SocketAddr) {
    let (mut one, two) = pair([Store::default(), Store::default()]);
    let addr = two.kill();
    assert_eq!(one.next(), Delivery::PeerLost(node(2)));
    (one, addr)
}

/// Neither can verify the other until it has dialled it.
#[test]
fn two_members_that_never_met_accept_each_other() {
    let ([one, two], peers) = two_listeners();
    // A busy machine must not count as a failed dial.
    let patient = |id| Config { dial_timeout: TIMEOUT, ..config(id) };
    let one = Member::start_with(patient(1), one, &peers, Store::default());
    let two = Member::start_with(patient(2), two, &peers, Store::default());
    until("both are connected", || {
        one.transport.connected(node(2)) && two.transport.connected(node(1))
    });
    for member in [&one, &two] {
        let Counts { refused, dials_failed, .. } = member.transport.counters();
        assert_eq!((refused, dials_failed), (0, 0), "the first contact is no failure");
    }
}

/// The refusal that `member` gives a host that claims to be member 2, with this data directory.
fn refusal(member: &Member, directory_id: u64) -> Status {
    member.runtime.block_on(async {
        let mut bare = Bare::to(member, Config { directory_id, ..config(2) }).await;
        bare.stream(vec![hello(CLUSTER, 2, 1)]).await.expect_err("nothing shows who it is")
    })
}

#[test]
fn impostor_of_an_unknown_member_is_refused_and_blocks_no_one() {
    let ([one, two], peers) = two_listeners();
    let mut one = Member::start(1, one, &peers, Store::default());
    let later = DirectoryId::new(u16::MAX, 99).0;
    for directory_id in [0, 99, later] {
        let status = refusal(&one, directory_id);
        assert_eq!(status.code(), Code::Unavailable, "{status}");
        assert_eq!(metadata::directory_id(status.metadata()), None, "it learns no directory id");
        assert_eq!(metadata::rejected(&status), None, "a member may try again");
    }
    assert_eq!(one.next_within(Duration::from_millis(50)), None, "nothing of it is heard");
    let mut two = Member::start(2, two, &peers, Store::default());
    acquaint(&mut one, &mut two);
    for (directory_id, code) in [(99, Code::PermissionDenied), (later, Code::Unavailable)] {
        let status = refusal(&one, directory_id);
        assert_eq!(status.code(), code, "{status}");
    }
    two.say_until_heard(&mut one, &beat(1));
}

#[test]
fn an_inbound_only_peer_learns_no_directory_id() {
    let ([one, _], peers) = two_listeners();
    let one = Member::start(1, one, &peers, Store::default());
    Runtime::new().unwrap().block_on(async {
        let mut bare = Bare::to(&one, config(9)).await;
        let stream = bare.open(vec![hello(CLUSTER, 9, 1)]).await.expect("it is let in");
        assert_eq!(metadata::directory_id(stream.replies.metadata()), None);
    });
}

/// A leader that was added while this member was away calls it before its log names that leader.
#[test]
fn an_inbound_only_peer_gets_replies_and_keeps_its_streams_when_it_becomes_a_member() {
    let ([one, two], peers) = two_listeners();
    let mut one = Member::start_with(trusting(1), one, &peers, Store::default());
    let mut two = Member::start_with(trusting(2), two, &[], Store::default());
    one.say_until_heard(&mut two, &beat(7));
    let reply = two.say(1, Body::HeartbeatReply { round: 7 });
    assert_eq!(one.next_message(), reply);
    two.transport.update_peers(peers);
    two.say_until_heard(&mut one, &beat(8));
    let reply = one.say(2, Body::HeartbeatReply { round: 8 });
    assert_eq!(two.next_message(), reply);
    assert_eq!(one.transport.counters().peers_lost, 0, "no connection was given up");
}

/// Any host could have opened them, to wait until there is a member with this id.
#[test]
fn unproven_streams_end_when_their_peer_becomes_a_member() {
    let ([one, two], peers) = two_listeners();
    let mut one = Member::start(1, one, &peers, Store::default());
    let mut two = Member::start(2, two, &[], Store::default());
    one.say_until_heard(&mut two, &beat(7));
    let handle = two.runtime.handle().clone();
    let mut bare = handle.block_on(Bare::to(&two, config(1)));
    let waiting = handle.block_on(bare.open(vec![hello(CLUSTER, 1, 2)])).expect("it is let in");
    two.transport.update_peers(peers);
    handle.block_on(waiting.end()).expect("it is closed");
    until("the member is connected", || two.transport.connected(node(1)));
    // It may first be notified that its own streams have ended.
    while one.next_within(Duration::from_millis(100)).is_some() {}
    acquaint(&mut one, &mut two);
}

#[test]
fn member_with_a_lost_directory_is_refused_by_peers_that_recorded_it() {
    let (mut one, addr) = survivor();
    let peers = [(node(1), one.addr.to_string()), (node(2), addr.to_string())];
    let emptied = Config { directory_id: 21, ..config(2) };
    let mut wiped = Member::start_with(emptied, listen_again(addr), &peers, Store::default());
    let rejected = Delivery::Rejected { by: node(1), why: PeerRejection::OtherDirectory };
    // It may first be notified that the peer has disconnected.
    while wiped.next() != rejected {}
    one.say(2, beat(1));
    wiped.say(1, beat(1));
    assert_eq!(one.next_within(Duration::from_millis(200)), None, "nothing of it is heard");
    assert!(!one.transport.connected(node(2)), "and it is told nothing");
}

/// A new node that is restarted before it has the log accepts every caller. If it was a member
/// before, a leader must not count on it.
#[test]
fn lost_directory_is_detected_when_its_member_knows_no_peers() {
    let (mut one, addr) = survivor();
    let before = one.transport.counters().refused;
    let emptied = Config { directory_id: 21, ..config(2) };
    let wiped = Member::start_with(emptied, listen_again(addr), &[], Store::default());
    until("it is refused", || one.transport.counters().refused > before);
    wiped.say(1, beat(1));
    assert_eq!(one.next_within(Duration::from_millis(200)), None, "nothing of it is heard");
    assert!(!one.transport.connected(node(2)));
}

/// It was down while the caller became a member, and knows no peer.
#[test]
fn recorded_directory_is_recognised_when_its_member_does_not_know_the_caller() {
    let (one, addr) = survivor();
    let mut two = Member::start(2, listen_again(addr), &[], Store::default());
    until("it is recognised", || one.transport.connected(node(2)));
    one.say_until_heard(&mut two, &beat(7));
}

#[test]
fn directory_is_required_of_members_and_not_recorded_for_others() {
    let (one, _two) = pair([Store::default(), Store::default()]);
    Runtime::new().unwrap().block_on(async {
        // A host that calls as the member, and does not know its directory id.
        let mut bare = Bare::to(&one, Config::new(CLUSTER, node(2))).await;
        let status = bare.stream(vec![hello(CLUSTER, 2, 1)]).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{status}");
        let vote = wire::VoteRequest {
            route: Some(route(CLUSTER, node(9), node(1))),
            term: 1,
            last: Some(wire::EntryId::default()),
            ..Default::default()
        };
        for directory_id in [98, 99] {
            let caller = Config { directory_id, ..config(9) };
            let call = bare.client.request_vote(metadata::signed(vote, &caller));
            let ended = timeout(Duration::from_millis(300), call).await;
            assert!(ended.is_err(), "it is listened to, and nothing answers: {ended:?}");
        }
    });
}

#[test]
fn member_of_an_abandoned_cluster_is_notified() {
    let ([one, two], peers) = two_listeners();
    let alone = Config { left_clusters: vec![3, CLUSTER], ..Config::new(7, node(1)) };
    let mut alone = Member::start_with(alone, one, &[], Store::default());
    let mut left = Member::start(2, two, &peers, Store::default());
    let rejected = Delivery::Rejected { by: node(1), why: PeerRejection::ClusterLeft };
    while left.next() != rejected {}
    assert_eq!(alone.next_within(Duration::from_millis(200)), None, "nothing of it is heard");
}

#[test]
fn wrong_cluster_id_does_not_reveal_the_right_one() {
    let ([one, _], peers) = two_listeners();
    let one = Member::start(1, one, &peers, Store::default());
    Runtime::new().unwrap().block_on(async {
        let mut bare = Bare::to(&one, config(2)).await;
        let status = bare.stream(vec![hello(7, 2, 1)]).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{status}");
        assert!(!status.message().contains(&format!("{CLUSTER:x}")), "{status}");
        assert!(status.message().contains("cluster"), "{status}");
    });
}
