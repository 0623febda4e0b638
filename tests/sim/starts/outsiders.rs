//! Tests that the detection of conflicting histories never stops a healthy cluster. The scenarios
//! cover contact with other clusters, restores, forced clones, and restarts with intact data. Host
//! `n` is member `n + 1` of the first ("blue") cluster. Hosts of the second ("green") cluster
//! follow.

use libtest_mimic::Failed;
use raft_node::node::survey::{Finding, Formation, Stall};
use raft_node::raft::{Change, NodeId};
use raft_node::storage::FenceReason;

use super::machine::process::LATEST;
use super::random::{assert_recovers, with_seeds};
use super::scenarios::{SEEDS, assert_fenced, ensure, grown, roles};
use super::world::{Color, TOKEN, World};

const BLUE: [usize; 3] = [0, 1, 2];

/// Forms a blue and a green cluster of three members each, and returns the green hosts. For even
/// seeds, both have the same cluster token.
pub(super) fn two_clusters(seed: u64) -> Result<(World, Vec<usize>), Failed> {
    let mut world = World::formed(seed, 3)?;
    let green = world.found(Color::Green, TOKEN + seed % 2, 3);
    world.settle(&green)?;
    Ok((world, green))
}

fn assert_unharmed(world: &mut World, clusters: [&[usize]; 2]) -> Result<(), Failed> {
    world.run_ms(3000);
    clusters.into_iter().try_for_each(|members| world.settle(members))?;
    ensure(world.stops.is_empty(), &format!("{:?} were stopped", world.stops))
}

pub(super) fn serves_data(world: &World, at: usize) -> bool {
    world.hosts[at].process.as_ref().is_some_and(|process| !process.engine.lacks_data())
}

pub fn other_cluster_reusing_a_removed_members_address_fences_nobody() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let ((mut world, mut green), mut blue) = (two_clusters(seed)?, BLUE.to_vec());
        world.shrink(&mut blue, 2)?;
        world.grow(&mut blue)?;
        let joiner = world.join(&green, Some(world.hosts[2].listens.clone()));
        green.push(joiner);
        assert_unharmed(&mut world, [&blue, &green])?;
        let is_logged = [0, joiner].iter().all(|at| world.has_found(*at, Finding::Stranger));
        ensure(is_logged, "the contact between the clusters is not logged on both sides")
    })
}

/// Replaces host `old` with a new host, wipes the new host's disk, and returns the new host.
///
/// The new host's settings still list the address of `old`, which the `other` cluster has reused by
/// then. If the cluster tokens differ, the new host is also partitioned from its own cluster for a
/// while.
pub(super) fn empty_a_replacement(
    world: &mut World,
    [own, other]: [&mut Vec<usize>; 2],
    old: usize,
) -> Result<usize, Failed> {
    own.retain(|at| *at != old);
    let (id, freed) = (world.hosts[old].id, world.hosts[old].listens.clone());
    world.kill(old);
    let new = world.join(&[&[old], &own[..]].concat(), None);
    world.hosts[new].env.replaces = Some(id);
    own.push(new);
    world.settle(own)?;
    ensure(world.process(new).engine.raft().membership().was_removed(id), "nobody was replaced")?;
    // Give the other cluster's new member a high id, so that the id of host `new` stays free in
    // that cluster. Only then could that cluster admit `new` by mistake.
    let heir = world.join(other, Some(freed));
    world.hosts[heir].id = NodeId::new(100 + heir as u64).expect("positive");
    other.push(heir);
    world.settle(other)?;
    let members = |world: &World| world.process(heir).engine.raft().membership().members();
    let before = members(world);
    if world.hosts[new].env.token != world.hosts[heir].env.token {
        world.cut(&[new], &own[..own.len() - 1]);
    }
    world.wipe(new);
    world.run_ms(3000);
    world.heal();
    ensure(members(world) == before, "the other cluster's members have changed")?;
    Ok(new)
}

pub fn replacement_member_rejoins_the_right_cluster_after_losing_its_disk() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let ((mut world, mut green), mut blue) = (two_clusters(seed)?, BLUE.to_vec());
        let new = empty_a_replacement(&mut world, [&mut blue, &mut green], 0)?;
        world.settle(&blue)?;
        world.settle(&green)?;
        ensure(
            world.process(new).has(world.writes(new)[0]),
            "the replacement lacks its cluster's data",
        )
    })
}

/// A new cluster reuses the id and address of a dead or removed member of an old cluster. The new
/// member at that address starts before its peers.
pub fn new_cluster_can_reuse_the_address_of_another_clusters_former_member() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, mut blue) = (World::formed(seed, 3)?, vec![0, 1]);
        if seed % 2 == 0 {
            world.shrink(&mut blue, 2)?;
        }
        world.kill(2);
        let green = world.found(Color::Green, TOKEN, 3);
        let freed = world.hosts[2].listens.clone();
        let third = world.hosts[green[2]].id;
        for at in &green {
            world.hosts[*at].env.peers.insert(third, freed.clone());
        }
        world.hosts[green[2]].listens.clone_from(&freed);
        world.hosts[green[2]].env.advertise = freed;
        world.kill(green[0]);
        world.kill(green[1]);
        world.run_ms(2000);
        world.start(green[0]);
        world.start(green[1]);
        assert_unharmed(&mut world, [&blue, &green])
    })
}

/// A copy of the whole cluster runs at other addresses, and its `RAFT_JOIN` names members of the
/// original cluster. One of them has joined since the copy was made, and leads.
pub fn staging_copy_that_contacts_production_fences_nobody() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let green = world.found(Color::Green, TOKEN, 3);
        for (original, copy) in green.iter().enumerate() {
            world.hosts[*copy].volume = world.copy(original);
            world.hosts[*copy].env.join = vec![world.hosts[(original + 1) % 3].listens.clone()];
        }
        world.settle(&green)?;
        let mut blue = BLUE.to_vec();
        let new = world.grow(&mut blue)?;
        while let Some(leader) = blue.iter().find(|at| **at != new && world.leads(**at)).copied() {
            world.kill(leader);
            world.run_ms(1000);
            world.start(leader);
            world.settle(&blue)?;
        }
        let address = world.hosts[new].listens.clone();
        world.hosts[green[0]].env.join.push(address);
        world.kill(green[0]);
        world.start(green[0]);
        assert_unharmed(&mut world, [&blue, &green])
    })
}

/// The dead member and the other cluster's new member have the same address and the same id, 4.
pub fn other_cluster_reusing_a_dead_members_address_fences_nobody() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let ((mut world, mut green), mut blue) = (two_clusters(seed)?, BLUE.to_vec());
        let dead = world.grow(&mut blue)?;
        // Replace members 1 to 3 of the `blue` cluster, so that 4 is the only id that the two
        // clusters share. Their member lists then contain no conflicting addresses.
        for _ in 0..3 {
            world.grow(&mut blue)?;
        }
        for initial_member in BLUE {
            world.shrink(&mut blue, initial_member)?;
        }
        world.kill(dead);
        blue.retain(|at| *at != dead);
        green.push(world.join(&green, Some(world.hosts[dead].listens.clone())));
        assert_unharmed(&mut world, [&blue, &green])
    })
}

/// The last running member of one cluster has no quorum. Its settings wrongly list its two dead
/// peers at the addresses of another cluster's members.
pub fn mistyped_addresses_that_reach_another_cluster_fence_nobody() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, green) = two_clusters(seed)?;
        for at in [1, 2] {
            let (id, mistyped) = (world.hosts[at].id, world.hosts[at].listens.clone());
            world.kill(green[at]);
            world.hosts[green[0]].env.peers.insert(id, mistyped);
        }
        world.kill(green[0]);
        world.start(green[0]);
        assert_unharmed(&mut world, [&BLUE, &BLUE])?;
        ensure(world.hosts[green[0]].process.is_some(), "the green member has exited")
    })
}

/// Restores `hosts` from a backup, while all other machines are down.
pub(super) fn restore(world: &mut World, hosts: &[usize], backup: u64) -> Result<(), Failed> {
    for at in hosts {
        world.hosts[*at].env.restore = Some(backup);
        world.wipe(*at);
    }
    world.keep_writes(hosts[0], &[].into());
    world.settle(hosts)
}

pub fn restored_quorum_keeps_serving_and_fences_a_returning_old_member() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        world.kill(2);
        restore(&mut world, &[0, 1], 1)?;
        world.start(2);
        assert_recovers(&mut world, &[0, 1])?;
        ensure(world.stops == [(2, FenceReason::Replaced)], "the wrong side has stopped")?;
        world.wipe(2);
        assert_recovers(&mut world, &BLUE)
    })
}

/// The restored cluster has a new token, so it treats the old machine as a non-member and does not
/// fence it.
pub fn old_member_serves_no_data_after_a_restore_with_a_new_token() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        world.kill(2);
        for at in [0, 1] {
            world.hosts[at].env.token += 1;
        }
        restore(&mut world, &[0, 1], 1)?;
        world.start(2);
        assert_unharmed(&mut world, [&[0, 1], &[0, 1]])?;
        ensure(!serves_data(&world, 2), "the old machine answers reads")
    })
}

/// The operator undoes a restore on two machines, but forgets the third.
pub fn restored_minority_does_not_fence_the_original_cluster() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let volumes = [0, 1].map(|at| (at, world.copy(at)));
        restore(&mut world, &BLUE, 1)?;
        for at in BLUE {
            world.kill(at);
        }
        for (at, volume) in volumes {
            world.put_back(at, volume);
        }
        world.start(2);
        assert_unharmed(&mut world, [&[0, 1], &[0, 1]])?;
        ensure(!serves_data(&world, 2), "the restored machine answers reads")
    })
}

/// The only initial member of a restored cluster loses its disk after `RAFT_RESTORE` was unset, and
/// forms an empty cluster. Only the members that joined later still have the data.
pub fn emptied_initial_member_of_a_restored_cluster_is_fenced() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, mut members) = (World::new(seed, 1), vec![0]);
        restore(&mut world, &[0], 1)?;
        world.grow(&mut members)?;
        world.grow(&mut members)?;
        world.cut(&[0], &[1, 2]);
        world.hosts[0].env.restore = None;
        world.hosts[0].env.join = vec![world.hosts[1].listens.clone()];
        world.wipe(0);
        world.run_ms(3000);
        world.heal();
        world.run_ms(2000);
        ensure(
            world.stops == [(0, FenceReason::Superseded)],
            "expected only host 0 to be superseded",
        )
    })
}

/// Clones host `original`, isolates the clone, and forces a new cluster on it. Returns the clone.
pub(super) fn forced_copy(world: &mut World, original: usize) -> usize {
    let copy = world.clone_host(original);
    world.hosts[copy].is_copy = true;
    world.cut(&[copy], &(0..copy).collect::<Vec<_>>());
    world.force(copy);
    world.run_ms(2000);
    copy
}

pub fn cluster_forced_from_a_cloned_volume_fences_itself() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let copy = forced_copy(&mut world, 0);
        ensure(world.is_ready(copy), "the copy does not serve")?;
        world.heal();
        if seed % 2 == 0 {
            world.cut(&[copy], &[0]);
        } else {
            // An address in the settings is no address of a member.
            world.hosts[1].env.join = vec![world.hosts[copy].listens.clone()];
            world.kill(copy);
            world.kill(1);
            world.start(1);
            world.run_ms(1000);
            world.start(copy);
        }
        if seed % 4 >= 2 {
            world.kill(0);
            world.run_ms(2000);
            world.start(0);
        }
        assert_recovers(&mut world, &BLUE)?;
        ensure(
            world.stops == [(copy, FenceReason::Cloned)],
            &format!("expected only the clone to be fenced: {:?}", world.stops),
        )
    })
}

pub fn cluster_forced_from_a_clone_of_a_removed_member_fences_itself() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, mut members) = (World::formed(seed, 3)?, BLUE.to_vec());
        let copy = forced_copy(&mut world, 0);
        world.kill(copy);
        world.heal();
        world.grow(&mut members)?;
        world.shrink(&mut members, 0)?;
        world.start(copy);
        world.run_ms(7000);
        assert_recovers(&mut world, &members)?;
        ensure(
            world.stops == [(copy, FenceReason::Cloned)],
            &format!("expected only the clone to be fenced: {:?}", world.stops),
        )
    })
}

pub fn forced_cluster_fences_the_other_members_of_the_old_cluster() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        for at in BLUE {
            world.kill(at);
        }
        let forced = 0;
        world.force(forced);
        world.settle(&[forced])?;
        world.start(1);
        world.start(2);
        world.run_ms(7000);
        assert_fenced(&world, &[1, 2], FenceReason::ClusterLeft)?;
        ensure(world.ready() == [forced], "expected only the forced member to be ready")
    })
}

/// The volumes of all followers are rolled back. In a cluster of four, the quorum needs two
/// followers, so they must keep taking part while the third is rebuilt.
pub fn rolled_back_followers_are_rebuilt_in_turn() -> Result<(), Failed> {
    with_seeds(2 * SEEDS, |seed| {
        let members: Vec<usize> = (0..3 + seed as usize % 2).collect();
        let mut world = World::formed(seed, members.len())?;
        let leader = world.leader().ok_or("nobody leads")?;
        let followers: Vec<usize> = members.iter().copied().filter(|at| *at != leader).collect();
        let volumes: Vec<_> = followers.iter().map(|at| (*at, world.copy(*at))).collect();
        world.run_ms(1000);
        for (at, volume) in volumes {
            world.put_back(at, volume);
        }
        for _ in 0..60 {
            world.run_ms(100);
            let serves = |at: &usize| serves_data(&world, *at) && world.rebuilds(*at) == 0;
            ensure(!followers.iter().any(serves), "a member serves before it is rebuilt")?;
        }
        assert_recovers(&mut world, &members)?;
        ensure(followers.iter().all(|at| world.rebuilds(*at) == 1), "a member is not rebuilt")
    })
}

/// A follower is rolled back to before member 4 joined, and member 4 is down.
pub fn rolled_back_member_replicates_for_a_quorum_that_its_old_log_does_not_show()
-> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, mut members) = (World::formed(seed, 3)?, BLUE.to_vec());
        let [leader, follower, other] = roles(&world)?;
        let volume = world.copy(follower);
        let fourth = world.grow(&mut members)?;
        world.kill(fourth);
        world.put_back(follower, volume);
        world.run_ms(1000);
        world.settle(&[leader, other])?;
        world.start(fourth);
        assert_recovers(&mut world, &members)
    })
}

/// A follower loses writes in a volume rollback, and the leader dies before resending them. The
/// third member was down during those writes, so it must not be elected.
pub fn rolled_back_member_rejects_candidates_that_lack_its_lost_entries() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let [leader, rolled_back, absent] = roles(&world)?;
        let volume = world.copy(rolled_back);
        world.kill(absent);
        world.run_ms(1000);
        world.put_back(rolled_back, volume);
        world.until("the rollback to be detected", |world| {
            world.has_found(rolled_back, Finding::Ahead)
        })?;
        let reports_loss = |world: &World| {
            let process = world.process(rolled_back);
            process.survey.stall(&process.local(LATEST, world.now)) == Some(Stall::LostEntries)
        };
        world.run_ms(700);
        ensure(!reports_loss(&world), "the entries count as lost although the leader answers")?;
        world.kill(leader);
        world.start(absent);
        world.run_ms(6000);
        ensure(world.ready().is_empty(), "a member that lacks acknowledged writes was elected")?;
        ensure(reports_loss(&world), "the member does not report its lost entries")?;
        world.start(leader);
        assert_recovers(&mut world, &BLUE)
    })
}

/// Rolls all `members` back to volume snapshots taken at different times. The host with the newest
/// snapshot starts `delay_ms` after the others. Returns that host.
pub(super) fn roll_back_all(world: &mut World, members: &[usize], delay_ms: u64) -> usize {
    let (mut volumes, mut kept) = (Vec::new(), [].into());
    let first = world.rng.below(members.len() as u64) as usize;
    for at in members.iter().cycle().skip(first).take(members.len()) {
        world.run_ms(300);
        volumes.push((*at, world.copy(*at)));
        kept = world.process(*at).commands.clone();
    }
    world.run_ms(300);
    for at in members {
        world.kill(*at);
    }
    world.keep_writes(members[0], &kept);
    let (newest, volume) = volumes.pop().expect("a member");
    for (at, volume) in volumes {
        world.put_back(at, volume);
    }
    world.run_ms(delay_ms);
    world.put_back(newest, volume);
    newest
}

pub fn member_with_the_newest_volume_snapshot_is_elected() -> Result<(), Failed> {
    with_seeds(2 * SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let newest = roll_back_all(&mut world, &BLUE, seed % 2 * 2000);
        // Give the host with the newest log a slow disk, so that it cannot win by being the
        // fastest.
        world.hosts[newest].sync_ticks = 60;
        world.run_ms(4000);
        world.hosts[newest].sync_ticks = 0;
        assert_recovers(&mut world, &BLUE)?;
        ensure(world.stops.is_empty(), &format!("{:?} were stopped", world.stops))
    })
}

pub fn cluster_forms_even_if_a_waiting_member_is_wiped_and_restarted() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::new(seed, 3);
        world.formation = Formation::All;
        world.kill(2);
        world.run_ms(2000);
        world.wipe(1);
        world.run_ms(2000);
        world.start(2);
        assert_unharmed(&mut world, [&BLUE, &BLUE])
    })
}

/// An initial member restarts during its rebuild. Its settings list none of its current peers: only
/// itself and a removed member.
pub fn interrupted_rebuild_resumes_when_the_settings_list_no_current_peer() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, mut members) = (World::formed(seed, 2)?, vec![0, 1]);
        world.grow(&mut members)?;
        world.grow(&mut members)?;
        world.shrink(&mut members, 1)?;
        world.wipe(0);
        for _ in 0..3000 {
            if world.hosts[0].process.is_some() && world.rebuilds(0) == 1 {
                world.kill(0);
                world.start(0);
                return assert_recovers(&mut world, &members);
            }
            world.run_ms(10);
        }
        Err("the rebuild never began".into())
    })
}

/// Guards against a false alarm: a member at a new address resembles a member of another cluster.
pub fn member_with_a_new_address_is_not_reported_as_a_non_member() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, members) = grown(seed)?;
        let (id, address) = (world.hosts[2].id, "moved:5001".to_owned());
        world.kill(2);
        world.until("the new address", |world| {
            world.change(0, Change::UpdateAddress { id, address: address.clone() });
            world.process(0).table.peers.get(&id) == Some(&address)
        })?;
        world.hosts[2].listens.clone_from(&address);
        world.hosts[2].env.advertise = address;
        world.start(2);
        assert_unharmed(&mut world, [&members, &members])?;
        ensure(
            !members.iter().any(|at| world.has_found(*at, Finding::Stranger)),
            "the moved member was reported as a non-member",
        )
    })
}
