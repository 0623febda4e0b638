//! Tests of which callers are accepted. Members that prove their identity are accepted, also as
//! inbound-only peers. Strangers, and a member that has lost its data directory, are refused.

use tonic::Code;

use super::bare::{Bare, hello};
use super::*;

/// Returns listeners for two members that are not started yet, and their peer table.
fn two_listeners() -> ([TcpListener; 2], Vec<(NodeId, String)>) {
    let both = <[_; 2]>::try_from(listeners(2)).unwrap();
    let peers = table(&both);
    (both, peers)
}

/// Connects two members and kills member 2. Returns member 1 and the address of member 2.
fn survivor() -> (Member, SocketAddr) {
    let (mut node1, node2) = pair([Store::default(), Store::default()]);
    let addr = node2.kill();
    assert_eq!(node1.next(), Delivery::PeerLost(node(2)));
    (node1, addr)
}

/// Each member must dial the other before it can verify the other's calls.
#[test]
fn two_members_accept_each_other_on_first_contact() {
    let ([node1, node2], peers) = two_listeners();
    // Use a long dial timeout, so that a busy machine causes no failed dial.
    let slow_config = |id| Config { dial_timeout: TIMEOUT, ..config(id) };
    let node1 = Member::start_with(slow_config(1), node1, &peers, Store::default());
    let node2 = Member::start_with(slow_config(2), node2, &peers, Store::default());
    until("both are connected", || {
        node1.transport.connected(node(2)) && node2.transport.connected(node(1))
    });
    for member in [&node1, &node2] {
        let Counts { refused, dials_failed, .. } = member.transport.counters();
        assert_eq!((refused, dials_failed), (0, 0), "first contact must not count as a failure");
    }
}

/// Calls `member` as an impostor of member 2 with this directory id, and returns the refusal.
fn refusal(member: &Member, directory_id: u64) -> Status {
    member.runtime.block_on(async {
        let mut bare = Bare::to(member, Config { directory_id, ..config(2) }).await;
        bare.stream(vec![hello(CLUSTER, 2, 1)]).await.expect_err("the caller has no proof")
    })
}

#[test]
fn member_can_still_connect_after_an_impostor_with_its_id_was_refused() {
    let ([node1, node2], peers) = two_listeners();
    let mut node1 = Member::start(1, node1, &peers, Store::default());
    let later = DirectoryId::new(u16::MAX, 99).0;
    for directory_id in [0, 99, later] {
        let status = refusal(&node1, directory_id);
        assert_eq!(status.code(), Code::Unavailable, "{status}");
        assert_eq!(metadata::directory_id(status.metadata()), None, "no directory id is revealed");
        assert_eq!(metadata::rejected(&status), None, "the refusal is not permanent");
    }
    assert_eq!(node1.next_within(Duration::from_millis(50)), None, "nothing is delivered");
    let mut node2 = Member::start(2, node2, &peers, Store::default());
    connect_lanes(&mut node1, &mut node2);
    for (directory_id, code) in [(99, Code::PermissionDenied), (later, Code::Unavailable)] {
        let status = refusal(&node1, directory_id);
        assert_eq!(status.code(), code, "{status}");
    }
    node2.send_until_received(&mut node1, &beat(1));
}

#[test]
fn unlisted_caller_is_accepted_only_with_the_directory_id_of_a_member() {
    let (node1, _node2) = pair([Store::default(), Store::default()]);
    let [own, met] = [1, 2].map(|id| DirectoryId(config(id).directory_id));
    let wrong = DirectoryId(98);
    Runtime::new().unwrap().block_on(async {
        for (caller, receiver, of_member, is_accepted) in [
            (7, None, None, false),
            (7, Some(wrong), Some(wrong), false),
            (8, Some(own), None, true),
            (9, None, Some(met), true),
        ] {
            let mut bare = Bare::to(&node1, config(caller)).await;
            let frames = tokio_stream::once(hello(CLUSTER, caller, 1));
            let mut request = metadata::signed(frames, &config(caller));
            metadata::add_receiver_directory(request.metadata_mut(), receiver);
            let shown = of_member.map(|directory| (node(2), directory));
            metadata::add_met_directories(request.metadata_mut(), shown.into_iter());
            let named = match bare.client.append_entries(request).await {
                Ok(response) => Ok(metadata::directory_id(response.metadata())),
                Err(status) => Err((status.code(), metadata::directory_id(status.metadata()))),
            };
            let expected = if is_accepted { Ok(Some(own)) } else { Err((Code::Unavailable, None)) };
            assert_eq!(named, expected, "{receiver:?} {of_member:?}");
        }
    });
}

/// Models a leader (member 1) that joined while member 2 was down. Member 2 replies to the leader,
/// but does not dial it until member 2 learns the new membership.
#[test]
fn authenticated_caller_keeps_its_streams_when_it_becomes_a_member() {
    let ([node1, node2], peers) = two_listeners();
    let mut node1 = Member::start_with(trusting(1), node1, &peers, Store::default());
    let mut node2 = Member::start_with(trusting(2), node2, &[], Store::default());
    node1.send_until_received(&mut node2, &beat(7));
    let reply = node2.send(1, Body::HeartbeatReply { round: 7 });
    assert_eq!(node1.next_message(), reply);
    node2.transport.update_peers(peers);
    node2.send_until_received(&mut node1, &beat(8));
    let reply = node1.send(2, Body::HeartbeatReply { round: 8 });
    assert_eq!(node2.next_message(), reply);
    assert_eq!(node1.transport.counters().peers_lost, 0, "no connection was closed");
}

/// Member 2 cannot dial member 1. Only member 3 can, once it runs.
#[test]
fn credentials_give_a_members_place_only_to_a_process_that_a_peer_has_dialled() {
    let ([node1, node2], peers) = two_listeners();
    let ([node3, _silent], more) = two_listeners();
    let node1 = Member::start_with(trusting(1), node1, &peers, Store::default());
    let wrong_address = [(node(1), more[1].1.clone())];
    let mut node2 = Member::start_with(trusting(2), node2, &wrong_address, Store::default());
    until("member 1 dials again and again", || node1.transport.counters().dials > 4);
    assert!(!node1.transport.connected(node(2)));

    let _node3 = Member::start_with(trusting(3), node3, &peers[..1], Store::default());
    node1.send_until_received(&mut node2, &beat(7));
}

/// Member 1 was rebuilt, has met only member 2, and cannot dial member 3.
#[test]
fn peer_that_only_dials_is_accepted_if_it_knows_the_directory_of_a_member() {
    let [own, met] = [1, 2].map(|id| Some(DirectoryId(config(id).directory_id)));
    let other = Some(DirectoryId(98));
    for settings in [config, trusting] {
        for (receiver, of_member, is_unreached, is_accepted, case) in [
            (own, None, true, true, "its log has the new directory"),
            (other, met, true, true, "it was down during the rebuild"),
            (None, None, true, false, "a copy of its settings"),
            (other, other, false, false, "a machine of an earlier trial"),
        ] {
            let ([node1, node2], mut peers) = two_listeners();
            peers.push((node(3), "127.0.0.1:1".to_owned()));
            let node1 = Member::start_with(settings(1), node1, &peers, Store::default());
            let _node2 = Member::start_with(settings(2), node2, &peers, Store::default());
            until("member 1 has met member 2", || node1.transport.connected(node(2)));
            let caller = settings(3);
            let is_call_accepted = || {
                let mut request =
                    metadata::signed(tokio_stream::once(hello(CLUSTER, 3, 1)), &caller);
                metadata::add_receiver_directory(request.metadata_mut(), receiver);
                let shown = of_member.map(|directory| (node(2), directory));
                metadata::add_met_directories(request.metadata_mut(), shown.into_iter());
                if is_unreached {
                    metadata::add_unreached(request.metadata_mut());
                }
                let call = async {
                    Bare::to(&node1, settings(3)).await.client.append_entries(request).await
                };
                node1.runtime.block_on(call).is_ok()
            };
            assert!(!is_call_accepted(), "member 1 has not called member 3 since: {case}");
            let failed = || node1.transport.counters().dials_failed;
            let before = failed();
            until("member 1 has called member 3", || failed() > before + 5);
            assert_eq!(is_call_accepted(), is_accepted, "{case}");
        }
    }
}

/// Starts a process with the directory id of member 2, at an address that member 1 does not list.
fn copy_of_member_2(node1: &Member) -> Member {
    let peers = [(node(1), node1.addr.to_string())];
    Member::start(2, listeners(1).remove(0), &peers, Store::default())
}

#[test]
fn copy_is_refused_while_the_original_answers_and_while_it_restarts() {
    let (mut node1, node2) = pair([Store::default(), Store::default()]);
    let copy = copy_of_member_2(&node1);
    until("member 1 knows it for a copy", || node1.transport.counters().refused > 0);
    let addr = node2.kill();
    assert_eq!(node1.next(), Delivery::PeerLost(node(2)));
    let dials = |member: &Member| member.transport.counters().dials;
    for member in [&node1, &copy] {
        let before = dials(member);
        until("both dial again and again", || dials(member) > before + 4);
    }
    assert!(!copy.transport.connected(node(1)));
    let peers = [(node(1), node1.addr.to_string())];
    let node2 = Member::start(2, listen_again(addr), &peers, Store::default());
    node2.send_until_received(&mut node1, &beat(1));
}

#[test]
fn process_at_another_address_is_heard_until_the_listed_address_answers() {
    let (mut node1, addr) = survivor();
    let moved = copy_of_member_2(&node1);
    moved.send_until_received(&mut node1, &beat(1));
    let _original = Member::start(2, listen_again(addr), &[], Store::default());
    until("its streams have ended", || !moved.transport.connected(node(1)));
}

/// Member 1 lists member 2 at an address at which nothing answers.
#[test]
fn caller_is_refused_only_if_it_runs_at_an_address_that_its_member_has_left() {
    let list = |index, address: &str| AddressList {
        index: Index(index),
        addresses: [(node(2), address.to_owned())].into(),
    };
    let (mut node1, _) = survivor();
    node1.transport.set_address_list(list(7, "new:1"));
    let settings = Config { address: "old:1".to_owned(), ..config(2) };
    let peers = [(node(1), node1.addr.to_string())];
    let caller = Member::start_with(settings, listeners(1).remove(0), &peers, Store::default());
    until("member 1 has refused the caller", || node1.transport.counters().refused > 0);
    assert!(!caller.transport.connected(node(1)));
    caller.transport.set_address_list(list(8, "old:1"));
    caller.send_until_received(&mut node1, &beat(1));
}

/// An operator runs `etcdctl member update` before the move, and the new machine is still off.
#[test]
fn running_member_is_heard_after_its_listed_address_has_changed() {
    let patient = |id| Config { dial_timeout: 10 * TIMEOUT, ..config(id) };
    let (node1, node2) = pair_with(patient, [Store::default(), Store::default()]);
    let connections = || node2.transport.peers.peer(node(1)).unwrap().epoch.load(Ordering::Relaxed);
    let (silent, before) = (listeners(2), connections());
    node1.transport.update_peers(table(&silent));
    until("member 2 is accepted again", || connections() > before);
}

#[test]
fn peer_refuses_a_known_member_that_returns_with_a_new_data_directory() {
    let (mut node1, addr) = survivor();
    let peers = [(node(1), node1.addr.to_string()), (node(2), addr.to_string())];
    let emptied = Config { directory_id: 21, ..config(2) };
    let mut wiped = Member::start_with(emptied, listen_again(addr), &peers, Store::default());
    let rejected = Delivery::Rejected { by: node(1), why: PeerRejection::OtherDirectory };
    // Skip earlier deliveries, such as a report that the peer has disconnected.
    while wiped.next() != rejected {}
    node1.send(2, beat(1));
    wiped.send(1, beat(1));
    assert_eq!(node1.next_within(Duration::from_millis(200)), None, "nothing is delivered");
    assert!(!node1.transport.connected(node(2)), "member 1 does not connect to the wiped member");
}

/// A member that restarts with an empty data directory knows no peers, and recognises no caller.
#[test]
fn restarted_member_without_a_peer_list_is_refused_if_it_lost_its_data() {
    let (mut node1, addr) = survivor();
    let emptied = Config { directory_id: 21, ..config(2) };
    let wiped = Member::start_with(emptied, listen_again(addr), &[], Store::default());
    let dials = || node1.transport.counters().dials;
    let before = dials();
    until("member 1 dials again and again", || dials() > before + 4);
    wiped.send(1, beat(1));
    assert_eq!(node1.next_within(Duration::from_millis(200)), None, "nothing is delivered");
    assert!(!node1.transport.connected(node(2)));
}

/// Member 2 knows no peers, as if it had been down while member 1 joined.
#[test]
fn restarted_member_without_a_peer_list_is_accepted_if_it_kept_its_data() {
    let (node1, addr) = survivor();
    let mut node2 = Member::start(2, listen_again(addr), &[], Store::default());
    until("member 2 is recognised", || node1.transport.connected(node(2)));
    node1.send_until_received(&mut node2, &beat(7));
}

#[test]
fn caller_with_a_members_id_needs_that_members_directory_id() {
    let (node1, _node2) = pair([Store::default(), Store::default()]);
    assert_eq!(refusal(&node1, 0).code(), Code::PermissionDenied);
}

#[test]
fn member_rejects_callers_from_a_cluster_that_it_has_left() {
    let ([node1, node2], peers) = two_listeners();
    let alone = Config { left_clusters: vec![3, CLUSTER], ..Config::new(7, node(1)) };
    let mut alone = Member::start_with(alone, node1, &[], Store::default());
    let mut left = Member::start(2, node2, &peers, Store::default());
    let rejected = Delivery::Rejected { by: node(1), why: PeerRejection::ClusterLeft };
    while left.next() != rejected {}
    assert_eq!(alone.next_within(Duration::from_millis(200)), None, "nothing is delivered");
}

#[test]
fn refusal_of_a_wrong_cluster_id_does_not_reveal_the_right_id() {
    let ([node1, _], peers) = two_listeners();
    let node1 = Member::start(1, node1, &peers, Store::default());
    Runtime::new().unwrap().block_on(async {
        let mut bare = Bare::to(&node1, config(2)).await;
        let status = bare.stream(vec![hello(7, 2, 1)]).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{status}");
        assert!(!status.message().contains(&format!("{CLUSTER:x}")), "{status}");
        assert!(status.message().contains("cluster"), "{status}");
    });
}
