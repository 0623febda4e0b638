//! Tests which members count as able to commit while disks are slow or hang.

use super::*;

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
        engine.seen().leader.is_some() && !engine.disk_hung() && !engine.commit_stalled()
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
fn leader_whose_entries_reach_no_quorum_is_unready_but_stays_the_leader() {
    let (mut cluster, leader, _) = led();
    cluster.loses_entries = true;
    cluster.propose(leader, 1);
    cluster.tick(OUTAGE_TICKS);
    assert!(cluster.members[&id(leader)].commit_stalled());
    assert_eq!(cluster.members[&id(leader)].seen().role, Role::Leader);
    cluster.loses_entries = false;
    cluster.tick(30);
    assert_eq!(able(&cluster), [1, 2, 3].into());
}
