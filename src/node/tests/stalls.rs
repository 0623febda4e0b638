//! Tests which members count as able to commit while disks hang or links lose entries.

use super::*;
use crate::node::status::Lag;

/// Long enough for a request to time out, and then for a leader to notice its lost quorum.
const OUTAGE_TICKS: u32 = 1200;

/// A cluster with its leader and its followers.
fn led() -> (Cluster, u64, [u64; 2]) {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    cluster.tick(20);
    (cluster, leader, [follower_of(leader), follower_of(follower_of(leader))])
}

/// The members that know a leader, and see no obstacle to a write.
fn able(cluster: &Cluster) -> BTreeSet<u64> {
    let is_able = |engine: &Engine<u32>| {
        engine.seen().leader.is_some()
            && !engine.disk_hung()
            && !engine.commit_stalled()
            && engine.lag() == Lag::Small
    };
    cluster.members.iter().filter(|(_, engine)| is_able(engine)).map(|(id, _)| id.get()).collect()
}

/// Completes all writes of the members whose disks hang.
fn thaw(cluster: &mut Cluster) {
    cluster.hung.clear();
    for (member, seq) in std::mem::take(&mut cluster.unwritten) {
        cluster.give(member.get(), Event::Persisted { seq });
    }
}

#[test]
fn leader_with_a_stalled_disk_transfers_leadership() {
    let (mut cluster, leader, _) = led();
    cluster.hung.insert(id(leader));
    cluster.propose(leader, 1);
    cluster.tick(200);
    assert!(cluster.members[&id(leader)].disk_stalled());
    assert_ne!(cluster.members[&id(leader)].seen().role, Role::Leader);
    cluster.tick(OUTAGE_TICKS);
    assert!(cluster.members.values().all(|engine| !engine.commit_stalled()));
}

#[test]
fn leader_steps_down_while_the_disks_of_both_followers_hang() {
    let (mut cluster, leader, followers) = led();
    cluster.hung.extend(followers.map(id));
    cluster.propose(leader, 1);
    cluster.tick(OUTAGE_TICKS);
    assert_eq!(cluster.members[&id(leader)].seen().leader, None);
    assert_eq!(able(&cluster), [].into());

    thaw(&mut cluster);
    let leader = cluster.elect();
    cluster.propose(leader, 2);
    cluster.tick(20);
    assert!(matches!(cluster.heard[&2], Heard::Applied(_)), "{:?}", cluster.heard);
    assert_eq!(able(&cluster), [1, 2, 3].into());
}

#[test]
fn hung_disk_of_one_follower_affects_only_that_follower() {
    let (mut cluster, leader, [hung, healthy]) = led();
    let before = cluster.members[&id(leader)].seen();
    cluster.hung.insert(id(hung));
    cluster.propose(leader, 1);
    cluster.tick(OUTAGE_TICKS);
    assert_eq!(able(&cluster), [leader, healthy].into());
    thaw(&mut cluster);
    cluster.tick(20);
    assert_eq!(able(&cluster), [1, 2, 3].into());
    assert_eq!(cluster.members[&id(leader)].seen(), before);
}

#[test]
fn follower_starts_an_election_only_if_its_disk_is_not_stalled() {
    for is_stalled in [true, false] {
        let (mut cluster, leader, [first, second]) = led();
        let before = cluster.members[&id(leader)].seen().term;
        cluster.hung.extend(is_stalled.then(|| id(first)));
        cluster.propose(leader, 1);
        cluster.tick(200);
        cluster.down.insert(id(leader));
        for follower in [first, second] {
            cluster.give(follower, Event::PeerLost(id(leader)));
        }
        for _ in 0..100 {
            cluster.give(first, Event::Tick);
            cluster.settle();
        }
        assert_eq!(cluster.members[&id(first)].seen().term == before, is_stalled);
    }
}

#[test]
fn slow_disks_that_finish_within_the_request_timeout_keep_all_members_ready() {
    let (mut cluster, leader, followers) = led();
    let before = cluster.members[&id(leader)].seen();
    for reply in 1..=3 {
        cluster.hung.extend(followers.map(id));
        cluster.propose(leader, reply);
        for _ in 0..990 {
            cluster.tick(1);
            assert_eq!(able(&cluster), [1, 2, 3].into());
        }
        thaw(&mut cluster);
        cluster.tick(1);
        assert!(matches!(cluster.heard[&reply], Heard::Applied(_)), "{:?}", cluster.heard);
    }
    assert_eq!(cluster.members[&id(leader)].seen(), before);
}

#[test]
fn leader_whose_entries_reach_nobody_resigns_and_the_others_commit() {
    let (mut cluster, leader, followers) = led();
    cluster.loses_entries.insert(id(leader));
    cluster.propose(leader, 1);
    cluster.tick(990);
    assert_eq!(cluster.members[&id(leader)].seen().role, Role::Leader);
    cluster.tick(300);
    assert_ne!(cluster.elect(), leader);
    cluster.propose(followers[0], 2);
    cluster.tick(OUTAGE_TICKS);
    assert!(matches!(cluster.heard[&2], Heard::Applied(_)), "{:?}", cluster.heard);
    assert_eq!(able(&cluster), followers.into());
    cluster.loses_entries.clear();
    cluster.tick(30);
    assert_eq!(able(&cluster), [1, 2, 3].into());
}

#[test]
fn leader_that_nobody_could_replace_stays_while_no_member_is_able() {
    let (mut cluster, leader, [down, running]) = led();
    let before = cluster.members[&id(leader)].seen();
    cluster.down.insert(id(down));
    cluster.loses_entries.insert(id(leader));
    cluster.propose(leader, 1);
    cluster.tick(OUTAGE_TICKS);
    assert!([leader, running].iter().all(|member| cluster.members[&id(*member)].commit_stalled()));
    assert_eq!(cluster.members[&id(leader)].seen(), before);
    cluster.loses_entries.clear();
    cluster.tick(40);
    assert!(able(&cluster).is_superset(&[leader, running].into()));
}

/// One follower gets no entries. The other needs a snapshot, which takes long.
#[test]
fn leader_that_commits_nothing_stays_only_while_its_snapshot_moves() {
    let mut cluster = Cluster::with(|member| EngineConfig {
        log_cache_limits: LogCacheLimits { bytes_max: 0, lagging_bytes_max: 0 },
        ..config(member)
    });
    let leader = cluster.elect();
    let (absent, deprived) = (follower_of(leader), follower_of(follower_of(leader)));
    cluster.down.insert(id(absent));
    for reply in 1..=3 {
        cluster.propose(leader, reply);
        cluster.tick(100);
    }
    cluster.down.clear();
    cluster.loses_entries.insert(id(deprived));
    cluster.is_delivering = true;
    cluster.propose(leader, 4);
    cluster.tick(2 * OUTAGE_TICKS);
    assert_eq!(cluster.snapshots_begun, [id(absent)].into());
    assert_eq!(cluster.members[&id(leader)].seen().role, Role::Leader);
    assert_eq!(able(&cluster), [].into());
    let term = cluster.members[&id(leader)].seen().term;
    cluster.is_delivering = false;
    cluster.tick(OUTAGE_TICKS);
    let seen = cluster.members[&id(leader)].seen();
    assert_ne!((seen.role, seen.term), (Role::Leader, term));
}

#[test]
fn follower_that_gets_only_heartbeats_is_behind_without_a_request_of_its_own() {
    let (mut cluster, leader, [deprived, healthy]) = led();
    cluster.loses_entries.insert(id(deprived));
    cluster.tick(OUTAGE_TICKS);
    assert_eq!(able(&cluster), [1, 2, 3].into(), "nothing is missing yet");
    cluster.propose(leader, 1);
    cluster.tick(OUTAGE_TICKS);
    assert_eq!(cluster.members[&id(deprived)].lag(), Lag::Behind);
    assert_eq!(able(&cluster), [leader, healthy].into());
}

#[test]
fn follower_that_is_short_of_cpu_notices_its_lag_as_soon_as_its_requests_time_out() {
    let (mut cluster, leader, [starved, _]) = led();
    cluster.loses_entries.insert(id(starved));
    cluster.propose(leader, 1);
    for _ in 0..OUTAGE_TICKS / 2 {
        cluster.give(starved, Event::LateTick);
        cluster.tick(1);
    }
    assert_eq!(cluster.members[&id(starved)].lag(), Lag::Behind);
}

#[test]
fn follower_that_was_cut_off_is_not_able_until_it_has_caught_up() {
    let (mut cluster, leader, [absent, healthy]) = led();
    cluster.down.insert(id(absent));
    cluster.propose(leader, 1);
    for _ in 0..300 {
        cluster.give(absent, Event::Tick);
        cluster.perform(id(absent));
        cluster.tick(1);
    }
    cluster.down.clear();
    cluster.loses_entries.insert(id(absent));
    for _ in 0..OUTAGE_TICKS {
        cluster.tick(1);
        assert_eq!(able(&cluster), [leader, healthy].into());
    }
    assert_eq!(cluster.members[&id(absent)].seen().leader, Some(id(leader)));
    cluster.loses_entries.clear();
    cluster.tick(30);
    assert_eq!(able(&cluster), [1, 2, 3].into());
}
