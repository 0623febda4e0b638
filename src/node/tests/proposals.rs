//! Tests with clients that write more than the leader accepts at once.

use super::*;
use crate::raft::{Proposal, RequestId};

/// Creates a cluster whose leader accepts up to `room_bytes` of uncommitted proposals. The
/// followers assume that this limit is `share_of` bytes when they forward proposals.
fn cluster(leader: u64, room_bytes: usize, share_of: usize) -> Cluster {
    Cluster::with(|member| {
        let mut config = config(member);
        let limit_bytes = if member == id(leader) { room_bytes } else { share_of };
        config.raft.uncommitted_bytes_max = limit_bytes;
        config.raft.append_bytes_max = 300;
        config.proposals_max = 100;
        config
    })
}

fn propose(cluster: &mut Cluster, at: u64, reply: u32) {
    let key = [u8::try_from(reply).expect("few replies")];
    let data = put(&key, 100 - put(&key, 0).len());
    assert_eq!(data.len(), 100);
    cluster.give(at, Event::Propose { data, reply });
}

fn all_applied(cluster: &Cluster, replies: std::ops::Range<u32>) {
    for reply in replies {
        let heard = cluster.heard.get(&reply);
        assert!(matches!(heard, Some(Heard::Applied(_))), "{reply}: {heard:?}");
    }
}

fn ticket_of(data: &Bytes) -> u8 {
    let Ok(Command::Put(request)) = Command::decode(data) else { panic!("no put: {data:?}") };
    request.key[0]
}

/// Makes member 1 the leader, independent of random timeouts.
fn lead(cluster: &mut Cluster) {
    cluster.down = [id(2), id(3)].into();
    cluster.tick(70);
    cluster.down.clear();
    for _ in 0..60 {
        cluster.tick(1);
        if cluster.members[&id(1)].seen().role == Role::Leader {
            cluster.tick(12);
            return;
        }
    }
    panic!("member 1 does not lead");
}

#[test]
fn writes_beyond_the_leaders_uncommitted_bytes_limit_are_served_later_in_order() {
    let mut cluster = cluster(1, 600, 600);
    lead(&mut cluster);
    for reply in 0..20 {
        for at in [1, 2, 3] {
            propose(&mut cluster, at, u32::try_from(at).expect("small") * 20 + reply);
        }
    }
    assert!(cluster.members.values().all(|member| member.proposals_pending() == 20));
    cluster.settle();
    cluster.tick(3);
    all_applied(&cluster, 20..80);
    for at in [1, 2, 3] {
        let tickets =
            cluster.applied[&id(1)].iter().map(ticket_of).filter(|ticket| ticket / 20 == at);
        assert!(tickets.is_sorted(), "each member's writes are applied in order of arrival");
    }
}

#[test]
fn follower_forwards_a_proposal_again_after_an_overloaded_leader_refuses_it() {
    let mut cluster = cluster(1, 400, 1 << 20);
    lead(&mut cluster);
    for reply in 0..30 {
        propose(&mut cluster, 2, reply);
    }
    cluster.settle();
    for _ in 0..30 {
        cluster.tick(1);
    }
    all_applied(&cluster, 0..30);
    let applied = &cluster.applied[&id(3)];
    assert_eq!(applied.len(), 30, "each proposal is applied once");
}

#[test]
fn proposal_that_times_out_in_the_queue_is_refused() {
    let mut cluster = cluster(1, 1400, 1400);
    lead(&mut cluster);
    cluster.hung = [id(2), id(3)].into();
    for reply in 0..20 {
        propose(&mut cluster, 2, reply);
    }
    cluster.tick(1100);
    let failed_with =
        |why| (0..20).filter(|reply| cluster.heard[reply] == Heard::Failed(why)).count();
    assert_eq!(failed_with(RequestError::Timeout), 2, "submitted proposals may still commit");
    assert_eq!(failed_with(RequestError::TooManyRequests), 18, "queued proposals had no effect");
    assert_eq!(cluster.members[&id(2)].proposals_pending(), 0);
}

#[test]
fn undecodable_forwarded_proposal_is_not_appended() {
    let mut cluster = cluster(1, 1 << 20, 1 << 20);
    lead(&mut cluster);
    let term = cluster.members[&id(1)].raft().term();
    let before = cluster.members[&id(1)].raft().last_index();
    let empty_key = put(b"", 0);
    let poison = [Bytes::new(), Bytes::from_static(b"poison"), empty_key];
    for (data, sequence) in poison.into_iter().zip(1_u64 << 40..) {
        let proposals = vec![Proposal { id: RequestId { origin: id(2), sequence }, data }];
        let body = raft::Body::Propose { proposals };
        cluster.give(1, Event::Message(Message { from: id(2), to: id(1), term, body }));
    }
    cluster.tick(3);
    assert_eq!(cluster.members[&id(1)].raft().last_index(), before);
    propose(&mut cluster, 3, 7);
    cluster.settle();
    cluster.tick(3);
    all_applied(&cluster, 7..8);
}
