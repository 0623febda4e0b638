//! Tests of membership changes, and of the replies to their callers.

use super::*;
use crate::raft::{Change, ChangeError, TargetRole};

impl Cluster {
    fn change(&mut self, at: u64, changes: Vec<Change>, reply: u32) {
        self.give(at, Event::Change { changes, reply });
    }

    fn learners_at(&self, member: u64) -> Vec<u64> {
        let config = self.members[&id(member)].raft().membership();
        config.learners.iter().map(|id| id.get()).collect()
    }
}

fn learner(raw: u64) -> Vec<Change> {
    vec![Change::Add { id: id(raw), address: format!("host{raw}:5001"), role: TargetRole::Learner }]
}

#[test]
fn follower_replies_to_its_caller_after_forwarding_a_membership_change() {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    cluster.tick(11);
    cluster.change(follower_of(leader), learner(4), 1);
    cluster.tick(11);
    assert_eq!(cluster.heard[&1], Heard::Changed);
    for member in [1, 2, 3] {
        assert_eq!(cluster.learners_at(member), [4]);
    }
}

#[test]
fn second_of_two_identical_membership_changes_is_refused() {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    cluster.tick(11);
    cluster.change(leader, learner(4), 1);
    cluster.change(follower_of(leader), learner(4), 2);
    cluster.tick(30);
    assert_eq!(cluster.heard[&1], Heard::Changed);
    assert_eq!(cluster.heard[&2], Heard::Failed(RequestError::Change(ChangeError::Exists)));
}

#[test]
fn concurrent_membership_changes_are_applied_one_after_another() {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    cluster.tick(11);
    for (raw, reply) in [(4, 1), (5, 2), (6, 3)] {
        cluster.change(follower_of(leader), learner(raw), reply);
    }
    cluster.tick(60);
    for reply in [1, 2, 3] {
        assert_eq!(cluster.heard[&reply], Heard::Changed);
    }
    assert_eq!(cluster.learners_at(leader), [4, 5, 6]);
}

#[test]
fn membership_change_is_resubmitted_once_when_the_leader_dies_before_replicating_it() {
    let mut cluster = Cluster::new();
    let old = cluster.elect();
    cluster.tick(11);
    let asked = follower_of(old);
    cluster.change(asked, learner(4), 1);
    cluster.perform(id(asked));
    cluster.down.insert(id(old));
    cluster.settle();
    cluster.give(asked, Event::PeerLost(id(old)));
    let new = cluster.elect();
    cluster.tick(30);
    assert_eq!(cluster.heard[&1], Heard::Changed);
    assert_eq!(cluster.learners_at(new), [4]);
}

/// Member 1 forwards a change to leader 3, which is then lost. By the time member 1 receives the
/// log, leader 2 has completed that change and made another.
#[test]
fn membership_change_is_not_resubmitted_when_the_next_leader_has_completed_it() {
    let mut cluster = Cluster::new();
    let says = |from: u64, term: u64, body| {
        Event::Message(Message { from: id(from), to: id(1), term: Term(term), body })
    };
    let leads = raft::Body::Heartbeat {
        commit: Index(0),
        round: 1,
        successor: None,
        leader_log: raft::LogExtent::default(),
    };
    cluster.give(1, says(3, 1, leads));
    cluster.change(1, vec![Change::Remove(id(3))], 1);
    cluster.perform(id(1));
    let submitted = |message: &Message| match message.body {
        raft::Body::Change { id, .. } => Some(id),
        _ => None,
    };
    let request = cluster.network.drain(..).find_map(|message| submitted(&message));
    assert!(request.is_some(), "the change is forwarded to the leader");

    let left = Configuration { request, ..Configuration::of_voters([1, 2].map(id)) };
    let joint = Configuration { outgoing: [1, 2, 3].map(id).into(), ..left.clone() };
    let next = Configuration { request: None, learners: [id(4)].into(), ..left.clone() };
    let logged = |config| Payload::Config(Box::new(config));
    let log = [
        (1, Payload::Noop),
        (1, logged(joint)),
        (2, Payload::Noop),
        (2, logged(left)),
        (2, logged(next)),
    ];
    let entry = |(index, (term, payload))| raft::Entry {
        id: EntryId { term: Term(term), index: Index(index) },
        payload,
    };
    let entries = (1..).zip(log).map(entry).collect();
    let (prev, commit) = (EntryId::default(), Index(5));
    cluster.give(1, says(2, 2, raft::Body::Append { prev, entries, commit }));
    cluster.perform(id(1));
    assert_eq!(cluster.heard.get(&1), Some(&Heard::Changed));
    assert!(
        cluster.network.iter().all(|message| submitted(message).is_none()),
        "the change is not resubmitted"
    );
}

#[test]
fn membership_change_fails_soon_without_a_leader() {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    for member in [1, 2, 3] {
        if member != leader {
            cluster.down.insert(id(member));
        }
    }
    cluster.tick(400);
    cluster.change(leader, learner(4), 1);
    cluster.settle();
    assert_eq!(cluster.heard[&1], Heard::Failed(RequestError::NoLeader));
}

#[test]
fn leader_gives_up_leadership_when_it_removes_itself() {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    cluster.tick(11);
    cluster.change(leader, vec![Change::Remove(id(leader))], 1);
    cluster.tick(40);
    assert_eq!(cluster.heard[&1], Heard::Changed);
    assert_eq!(cluster.removed, [id(leader)].into());
    cluster.down.insert(id(leader));
    let next = cluster.elect();
    assert_ne!(next, leader);
    cluster.propose(next, 2);
    cluster.tick(11);
    assert!(matches!(cluster.heard[&2], Heard::Applied(_)), "{:?}", cluster.heard);
}

/// The entry that ends joint consensus removes a member. Until it is committed, the others may need
/// that member for a quorum, also after a restart.
#[test]
fn restarted_member_dials_a_peer_whose_removal_is_uncommitted() {
    let mut cluster = Cluster::new();
    let full = Configuration::of_voters([1, 2, 3].map(id));
    let left = Configuration::of_voters([1, 2].map(id));
    let joint = Configuration { outgoing: full.voters.clone(), ..left.clone() };
    let logged = |index, config| raft::Entry {
        id: EntryId { term: Term(1), index: Index(index) },
        payload: Payload::Config(Box::new(config)),
    };
    let restored = Restored {
        hard_state: HardState { term: Term(1), vote: None, commit: Index(1) },
        base: SnapshotMeta { last: EntryId::default(), config: full },
        entries: vec![logged(1, joint), logged(2, left)],
        applied: Index(0),
        rejoined_in: None,
    };
    cluster.members.insert(id(1), Engine::new(config(id(1)), restored, Index(0), 0));
    let says = |body| Event::Message(Message { from: id(2), to: id(1), term: Term(1), body });
    for _ in 0..3 {
        cluster.give(
            1,
            says(raft::Body::Heartbeat {
                commit: Index(1),
                round: 1,
                successor: None,
                leader_log: raft::LogExtent::default(),
            }),
        );
        cluster.give(1, Event::Tick);
        cluster.perform(id(1));
    }
    assert_eq!(cluster.reached_ids(), [2, 3], "member 3 is dialled until its removal is committed");
    cluster.give(
        1,
        says(raft::Body::Heartbeat {
            commit: Index(2),
            round: 2,
            successor: None,
            leader_log: raft::LogExtent::default(),
        }),
    );
    cluster.perform(id(1));
    cluster.give(1, Event::Tick);
    cluster.perform(id(1));
    assert_eq!(cluster.reached_ids(), [2], "the removal of member 3 is committed");
}

#[test]
fn joining_member_dials_overridden_peer_addresses_before_it_knows_the_membership() {
    let mut config = config(id(3));
    config.raft.address_overrides = [(id(1), "proxy:5001".to_owned())].into();
    let blank = Restored {
        hard_state: HardState::default(),
        base: SnapshotMeta { last: raft::EntryId::default(), config: Configuration::default() },
        entries: Vec::new(),
        applied: Index(0),
        rejoined_in: None,
    };
    let mut cluster = Cluster::new();
    cluster.members.insert(id(3), Engine::new(config, blank, Index(0), 0));
    cluster.perform(id(3));
    let dialled = [(id(1), "proxy:5001".to_owned()), (id(2), "node2:5001".to_owned())];
    assert_eq!(cluster.reached, Some(dialled.into()));
}
