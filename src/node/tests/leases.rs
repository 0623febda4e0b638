//! Tests of lease expiry and keep-alives on a new leader.

use super::*;
use crate::kv::{
    LeaseChange, LeaseCheckpoint, LeaseGrantRequest, LeaseId, LeaseRevokeRequest, LeaseState,
};
use crate::node::LeaseRequest;
use crate::raft::Term;

/// The lessor's tick rate in these tests.
const TICKS_PER_SECOND: u32 = 100;

/// The size of a client's command, without the 64 bytes of overhead that are counted for it.
const COMMAND_BYTES: usize = 100;

/// The leader's limit on uncommitted bytes: exactly three commands from each member.
const ROOM_BYTES: usize = 3 * 3 * (COMMAND_BYTES + 64);

/// A cluster and its leader. Each store holds a lease with one second left according to its
/// checkpoint. The members apply no entries by themselves.
fn cluster() -> (Cluster, u64) {
    let mut cluster = Cluster::with(|member| {
        let mut config = config(member);
        config.raft.uncommitted_bytes_max = ROOM_BYTES;
        config
    });
    let lease = LeaseState { id: LeaseId(7), ttl_s: 1000, remaining_s: 1 };
    let members = std::mem::take(&mut cluster.members).into_iter();
    cluster.members =
        members.map(|(member, engine)| (member, engine.with_leases(vec![lease]))).collect();
    cluster.halted = [1, 2, 3].map(id).into();
    let leader = cluster.elect();
    (cluster, leader)
}

/// The leader applies the first entry of its term, with the lease changes up to that entry.
fn apply(cluster: &mut Cluster, leader: u64, leases: Vec<LeaseChange>) {
    cluster.give(leader, Event::Applied { index: Index(1), data_bytes: 0, leases });
    cluster.settle();
}

fn grant(id: i64) -> Bytes {
    Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(id), ttl_s: 5 }).encode()
}

fn revocations(cluster: &Cluster) -> usize {
    let revoke = |data: &&Bytes| {
        let revocation = LeaseRevokeRequest { id: LeaseId(7), expired_in: Some(1) };
        Command::decode(data) == Ok(Command::LeaseRevoke(revocation))
    };
    cluster.withheld.iter().filter(revoke).count()
}

#[test]
fn lease_expires_after_the_remaining_time_in_its_checkpoint() {
    let (mut cluster, leader) = cluster();
    apply(&mut cluster, leader, Vec::new());
    cluster.tick(3 * TICKS_PER_SECOND);
    assert!(revocations(&cluster) > 0, "one second and an election timeout are over");
}

/// The leader applies no further entry, and so cannot answer the request.
#[test]
fn lease_does_not_expire_while_its_keep_alive_waits_at_the_leader() {
    for keep_alive in [true, false] {
        let (mut cluster, leader) = cluster();
        apply(&mut cluster, leader, Vec::new());
        cluster.give(leader, Event::Propose { data: grant(8), reply: 1 });
        cluster.tick(1);
        let requests = [7, 8].map(|id| LeaseRequest { lease: LeaseId(id), keep_alive }).into();
        cluster.give(leader, Event::LeaseTimes { requests, reply: 2 });
        cluster.tick(5 * TICKS_PER_SECOND);
        assert!(!cluster.heard.contains_key(&2));
        assert_eq!(revocations(&cluster) == 0, keep_alive);
    }
}

#[test]
fn keep_alive_waits_for_an_unapplied_entry_only_if_that_changes_its_lease() {
    let revoke =
        |id| Command::LeaseRevoke(LeaseRevokeRequest { id: LeaseId(id), expired_in: None });
    let rows = [
        (data(1), 7, Some(1000)),
        (revoke(8).encode(), 7, Some(1000)),
        (revoke(7).encode(), 7, None),
        (grant(8), 8, None),
        (Bytes::from_static(b"\xff of a later release"), 7, None),
    ];
    for (is_disk_hung, (committed, lease, expected_ttl_s)) in
        [true, false].into_iter().flat_map(|is_hung| rows.clone().map(|row| (is_hung, row)))
    {
        let (mut cluster, leader) = cluster();
        let reset = LeaseCheckpoint { id: LeaseId(7), remaining_s: 0 };
        apply(&mut cluster, leader, vec![LeaseChange::Checkpointed(reset)]);
        cluster.hung.extend(is_disk_hung.then(|| id(leader)));
        cluster.give(leader, Event::Propose { data: committed.clone(), reply: 1 });
        cluster.tick(1);
        let requests = vec![LeaseRequest { lease: LeaseId(lease), keep_alive: true }];
        cluster.give(leader, Event::LeaseTimes { requests, reply: 2 });
        cluster.tick(20);
        let expected = expected_ttl_s.map(|ttl_s| {
            Heard::LeaseTimes(vec![Some(LeaseTime { granted_ttl_s: ttl_s, remaining_s: ttl_s })])
        });
        assert_eq!(cluster.heard.get(&2), expected.as_ref(), "{committed:?}");
    }
}

#[test]
fn lease_expires_under_write_overload() {
    let (mut cluster, leader) = cluster();
    apply(&mut cluster, leader, Vec::new());
    // Fill the leader with proposals. None is applied, so it stays at its limit.
    let data = put(b"k", COMMAND_BYTES - put(b"k", 0).len());
    for reply in 0..12 {
        let member = u64::from(reply % 3 + 1);
        cluster.give(member, Event::Propose { data: data.clone(), reply });
    }
    cluster.tick(3 * TICKS_PER_SECOND);
    assert!(revocations(&cluster) > 0, "client writes must not crowd out the revocation");
}

/// The previous leader renewed a lease, and reset its checkpoint. The new leader is slow to apply
/// that reset, and must not expire the lease meanwhile.
#[test]
fn new_leader_expires_no_lease_until_it_has_applied_the_entries_of_earlier_terms() {
    let (mut cluster, leader) = cluster();
    cluster.tick(3 * TICKS_PER_SECOND);
    assert_eq!(revocations(&cluster), 0, "the checkpoint may be stale until the log is applied");
    let taken_back = LeaseCheckpoint { id: LeaseId(7), remaining_s: 0 };
    apply(&mut cluster, leader, vec![LeaseChange::Checkpointed(taken_back)]);
    cluster.tick(3 * TICKS_PER_SECOND);
    assert_eq!(revocations(&cluster), 0, "the reset has restored the full TTL");
}

#[test]
fn keep_alive_needs_no_heartbeat_round_when_a_current_voter_forwards_it() {
    for (is_voter, term, is_applied, needs_round) in [
        (true, 1, true, false),
        (true, 0, true, true),
        (true, 2, true, true),
        (false, 1, true, true),
        (true, 1, false, true),
    ] {
        let (mut cluster, leader) = cluster();
        if is_applied {
            let reset = LeaseCheckpoint { id: LeaseId(7), remaining_s: 0 };
            apply(&mut cluster, leader, vec![LeaseChange::Checkpointed(reset)]);
        }
        let follower = id(if is_voter { leader % 3 + 1 } else { 9 });
        let requests = vec![LeaseRequest { lease: LeaseId(7), keep_alive: true }];
        let engine = cluster.members.get_mut(&id(leader)).expect("a member");
        engine.handle(Event::ForwardedLeaseTimes {
            requests,
            reply: 0,
            follower,
            term: Term(term),
        });
        let effects = engine.flush();
        let is_answered = effects.iter().any(|effect| matches!(effect, Effect::LeaseTimes(..)));
        let has_round = effects.iter().any(|effect| matches!(effect, Effect::Send(_)));
        assert_eq!((has_round, is_answered), (needs_round, !needs_round), "{follower} in {term}");
    }
}
