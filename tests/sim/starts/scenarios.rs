//! Tests each startup rule with one scenario. Host `n` is member `n + 1`.

use libtest_mimic::Failed;
use raft_node::node::survey::{Finding, Formation, Stall};
use raft_node::storage::{Fence, FenceReason, Newer, Reporter};

use super::machine::env::Bump;
use super::machine::process::LATEST;
use super::random::{assert_nothing_lost, assert_one_history, assert_recovers, with_seeds};
use super::world::World;

pub(super) const SEEDS: u64 = 4;

pub(super) fn ensure(holds: bool, what: &str) -> Result<(), Failed> {
    if holds { Ok(()) } else { Err(what.into()) }
}

pub(super) fn assert_fenced(
    world: &World,
    hosts: &[usize],
    reason: FenceReason,
) -> Result<(), Failed> {
    let found: Vec<_> = hosts.iter().map(|at| world.fence(*at)).collect();
    ensure(
        found.iter().all(|found| *found == Some(reason)),
        &format!("expected hosts {hosts:?} to be fenced as {reason:?}: {found:?}"),
    )
}

/// A cluster of one that has grown to three.
pub(super) fn grown(seed: u64) -> Result<(World, Vec<usize>), Failed> {
    let (mut world, mut members) = (World::formed(seed, 1)?, vec![0]);
    world.grow(&mut members)?;
    world.grow(&mut members)?;
    Ok((world, members))
}

/// The hosts of a three-member cluster: first the leader, then the two followers.
pub(super) fn roles(world: &World) -> Result<[usize; 3], Failed> {
    let leader = world.leader().ok_or("nobody leads")?;
    Ok([leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// A cluster grows from one member, which then loses its disk. That member's settings list no
/// peers, so it must wait until the other members dial it. It must serve no reads from its empty
/// store meanwhile.
pub fn an_emptied_initial_member_is_rebuilt() -> Result<(), Failed> {
    with_seeds(3 * SEEDS, |seed| {
        let (mut world, members) = grown(seed)?;
        let first = world.writes(0)[0];
        world.wipe(0);
        for _ in 0..300 {
            world.run_ms(10);
            let mut initial_member = world.hosts[0].process.iter();
            let serves_empty =
                initial_member.any(|process| !process.engine.lacks_data() && !process.has(first));
            ensure(!serves_empty, "the emptied member serves without the cluster's data")?;
        }
        assert_recovers(&mut world, &members)
    })
}

/// The new member's log names the founder's two settings. With them, the founder survives a power
/// failure that destroys its disk, even if it starts first.
pub fn cluster_grows_only_once_its_founder_cannot_form_a_cluster_alone() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, mut members) = (World::formed(seed, 1)?, vec![0]);
        members.push(world.join(&members, None));
        world.run_ms(5000);
        ensure(!world.serves(1), "the cluster has grown")?;
        world.kill(0);
        world.hosts[0].env.formation = Some(Formation::Never);
        world.hosts[0].env.join = vec![world.hosts[1].listens.clone()];
        world.start(0);
        world.settle(&members)?;
        members.push(world.join(&members, None));
        world.settle(&members)?;

        world.kill(1);
        world.kill(2);
        world.wipe(0);
        world.run_ms(20_000);
        ensure(!world.serves(0), "the founder serves alone")?;
        world.start(1);
        world.start(2);
        assert_recovers(&mut world, &members)
    })
}

/// No peer dials a removed member, so it meets the existing cluster only through a `RAFT_JOIN`: its
/// own for even seeds, and that of the other members for odd seeds.
pub fn a_removed_initial_member_forms_no_second_cluster() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, mut members) = grown(seed)?;
        world.shrink(&mut members, 0)?;
        if seed % 2 == 0 {
            world.hosts[0].env.join = vec![world.hosts[1].listens.clone()];
        }
        world.wipe(0);
        world.run_ms(5000);
        ensure(world.ready() == members, "expected exactly the remaining members to be ready")
    })
}

pub fn an_emptied_member_is_rebuilt_by_peers_that_never_met_it() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, mut members) = (World::formed(seed, 3)?, vec![1, 2]);
        world.kill(0);
        world.grow(&mut members)?;
        world.grow(&mut members)?;
        world.shrink(&mut members, 1)?;
        world.shrink(&mut members, 2)?;
        world.wipe(0);
        assert_recovers(&mut world, &[0, 3, 4])?;
        ensure(world.rebuilds(0) == 1, "the emptied member was not rebuilt exactly once")
    })
}

/// The late member must join even under `Formation::Never`, and even if the cluster has no quorum
/// without it.
pub fn initial_member_that_starts_late_joins_the_formed_cluster() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::new(seed, 3);
        world.kill(2);
        world.settle(&[0, 1])?;
        world.kill(1);
        world.formation = Formation::Never;
        // Slow down the disk of host 0, so that it answers surveys but cannot campaign soon.
        world.hosts[0].sync_ticks = 100;
        world.start(2);
        world.run_ms(2000);
        world.hosts[0].sync_ticks = 0;
        assert_recovers(&mut world, &[0, 2])
    })
}

pub fn cluster_forms_only_with_as_many_members_as_the_bootstrap_policy_needs() -> Result<(), Failed>
{
    with_seeds(SEEDS, |seed| {
        for (formation, of_two, of_three) in
            [(Formation::Majority, 2, 3), (Formation::All, 0, 3), (Formation::Never, 0, 0)]
        {
            let mut world = World::new(seed, 3);
            world.formation = formation;
            world.kill(2);
            world.run_ms(4000);
            ensure(
                world.ready().len() == of_two,
                &format!("{formation:?}: expected {of_two} of two running members to be ready"),
            )?;
            world.start(2);
            world.run_ms(4000);
            ensure(
                world.ready().len() == of_three,
                &format!("{formation:?}: expected {of_three} of three running members to be ready"),
            )?;
        }
        Ok(())
    })
}

/// The emptied members are fenced whether or not they have accepted writes. They stay fenced after
/// the member with the data goes down again.
pub fn emptied_majority_stays_fenced_after_meeting_the_member_with_data() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        world.kill(2);
        world.is_writing = seed % 2 == 0;
        world.wipe(0);
        world.wipe(1);
        world.until("an empty cluster", |world| world.ready() == [0, 1])?;
        world.run_ms(1000);
        world.start(2);
        world.run_ms(1500);
        let reason = if world.is_writing { FenceReason::Superseded } else { FenceReason::Emptied };
        assert_fenced(&world, &[0, 1], reason)?;
        ensure(world.fence(2).is_none(), "the member with the data is fenced")?;
        world.kill(2);
        world.start(0);
        world.start(1);
        world.run_ms(3000);
        ensure(world.ready().is_empty(), "the fenced members serve again")
    })
}

/// All members lose their disks and form a new cluster. Then one gets its old volume back. Each
/// side now sees unexpected data directory ids on the other, but only the emptied members may be
/// fenced.
pub fn emptied_cluster_is_fenced_when_an_old_volume_returns() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let volume = world.copy(2);
        (0..3).for_each(|at| world.wipe(at));
        world.settle(&[0, 1, 2])?;
        world.put_back(2, volume);
        world.run_ms(5000);
        assert_fenced(&world, &[0, 1], FenceReason::Superseded)?;
        ensure(world.fence(2).is_none(), "the member with the data is fenced")
    })
}

/// An emptied initial member begins a second history, and two new members join it. All three must
/// be fenced, although the new members form a quorum and know no address of the older history.
pub fn members_that_joined_the_newer_history_are_fenced_too() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, _) = grown(seed)?;
        let (before, mut newer) = (world.writes(0).len(), vec![0]);
        world.cut(&[0], &[1, 2]);
        world.hosts[0].env.join = vec![world.hosts[1].listens.clone()];
        world.wipe(0);
        world.grow(&mut newer)?;
        world.grow(&mut newer)?;
        world.heal();
        world.run_ms(3000);
        assert_fenced(&world, &newer, FenceReason::Superseded)?;
        ensure(
            world.ready() == [1, 2],
            "expected exactly the older history's members to be ready",
        )?;
        assert_nothing_lost(&world, before)
    })
}

pub fn a_rolled_back_follower_is_reported_and_rebuilt() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let [leader, follower, _] = roles(&world)?;
        let copy = world.copy(follower);
        world.run_ms(1000);
        world.first_survey_ticks = 20;
        world.put_back(follower, copy);
        assert_recovers(&mut world, &[0, 1, 2])?;
        ensure(
            world.has_found(leader, Finding::RolledBack),
            "the leader did not report the rollback",
        )?;
        ensure(world.rebuilds(follower) == 1, "the follower was not rebuilt exactly once")
    })
}

/// Creates two histories. Two members acknowledge writes; then one dies, and the other is rolled
/// back and continues with the third member. With `in_one_term`, both histories continue in the
/// same term. Returns the dead host, which has the lost writes.
pub(super) fn split_by_rollback(world: &mut World, in_one_term: bool) -> Result<usize, Failed> {
    let [keeper, rolled_back, absent] = roles(world)?;
    let copy = world.copy(rolled_back);
    world.kill(absent);
    if in_one_term {
        world.kill(keeper);
        world.start(keeper);
    }
    world.settle(&[keeper, rolled_back])?;
    world.kill(keeper);
    world.put_back(rolled_back, copy);
    world.start(absent);
    world.settle(&[rolled_back, absent])?;
    world.run_ms(2000);
    Ok(keeper)
}

/// Members exchange no survey reports here, so the Raft core alone must detect that the logs
/// conflict.
pub fn member_is_fenced_when_the_leader_contradicts_its_committed_log() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let keeper = split_by_rollback(&mut world, false)?;
        world.answers_surveys = false;
        world.start(keeper);
        world.run_ms(3000);
        assert_fenced(&world, &[keeper], FenceReason::Contradicted)
    })
}

pub fn member_is_fenced_when_its_log_diverged_within_the_same_term() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let keeper = split_by_rollback(&mut world, true)?;
        world.start(keeper);
        world.run_ms(3000);
        assert_one_history(&world)?;
        assert_fenced(&world, &[keeper], FenceReason::Contradicted)
    })
}

pub fn cloned_member_is_fenced_when_it_contacts_the_original() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 1)?;
        let clone = world.clone_host(0);
        assert_recovers(&mut world, &[0])?;
        ensure(world.has_found(0, Finding::Clone), "the original did not report the clone")?;
        assert_fenced(&world, &[clone], FenceReason::Cloned)
    })
}

pub fn cloned_member_is_fenced_even_when_it_cannot_reach_the_original() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let [leader, original, _] = roles(&world)?;
        let clone = world.clone_host(original);
        world.cut(&[clone], &[original, leader]);
        assert_recovers(&mut world, &[0, 1, 2])?;
        assert_fenced(&world, &[clone], FenceReason::Cloned)
    })
}

pub fn an_outdated_clone_does_not_replace_the_original() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        let [_, original, _] = roles(&world)?;
        let copy = world.copy(original);
        world.run_ms(1000);
        let clone = world.clone_host(original);
        world.put_back(clone, copy);
        world.cut(&[clone], &[original]);
        assert_recovers(&mut world, &[0, 1, 2])?;
        assert_fenced(&world, &[clone], FenceReason::Cloned)
    })
}

/// Gives the two followers the disk sync latencies `sync_ticks`, and kills the leader. Returns by
/// how much the term rises during the election and the next 30 s.
fn terms_with_syncs(seed: u64, sync_ticks: [u64; 2]) -> Result<u64, Failed> {
    let mut world = World::formed(seed, 3)?;
    let [leader, a, b] = roles(&world)?;
    let term = |world: &World| world.process(a).engine.seen().term.0;
    let before = term(&world);
    world.hosts[a].sync_ticks = sync_ticks[0];
    world.hosts[b].sync_ticks = sync_ticks[1];
    world.kill(leader);
    world.run_ms(100);
    let written = world.writes(0).len();
    world.until("a write", |world| world.writes(0).len() > written)?;
    world.run_ms(30_000);
    ensure(world.writes(0).len() > written + 20, "writes stalled after the election")?;
    Ok(term(&world) - before)
}

pub fn members_with_slow_disks_elect_a_stable_leader() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        for (syncs, terms_max) in [([40, 40], 2), ([200, 200], 2), ([0, 200], 8), ([200, 0], 8)] {
            let terms = terms_with_syncs(seed, syncs)?;
            ensure(terms <= terms_max, &format!("{terms} terms with syncs of {syncs:?} ticks"))?;
        }
        Ok(())
    })
}

/// An operator puts the old files back into a directory that was fenced while it was empty. Member
/// 2, on whose report the fence rests, waits to restore a backup.
pub fn restore_clears_a_fenced_directory_only_if_its_log_has_no_write() -> Result<(), Failed> {
    for has_writes in [true, false] {
        let mut world = World::new(0, 3);
        world.is_writing = has_writes;
        world.run_ms(3000);
        (0..3).for_each(|at| world.kill(at));
        let (id, address) = (world.hosts[1].id, world.hosts[1].listens.clone());
        let reporter = Some(Reporter { id, address, newer: Newer::There });
        let fence = Fence { reason: FenceReason::Emptied, contacts: Vec::new(), reporter };
        fence.write(&world.hosts[0].volume.disk())?;
        let held = world.held(0);
        for host in &mut world.hosts {
            (host.env.restore, host.env.bump) = (Some(1), Bump::Auto);
        }
        world.wipe(1);
        world.start(0);
        world.run_ms(5000);
        if has_writes {
            assert_fenced(&world, &[0], FenceReason::Superseded)?;
            ensure(!held.is_empty() && world.held(0) == held, "the log was cleared")?;
        } else {
            ensure(world.ready() == [0, 1], "the restore has not finished")?;
        }
    }
    Ok(())
}

/// A new member first starts without `RAFT_JOIN`, so its directory lists only itself.
pub fn member_that_gets_raft_join_late_forms_no_cluster_of_one() -> Result<(), Failed> {
    let mut world = World::formed(0, 3)?;
    let new = world.join(&[0], None);
    let join = std::mem::take(&mut world.hosts[new].env.join);
    world.hosts[new].env.formation = Some(Formation::Never);
    world.run_ms(1000);
    world.kill(new);
    world.hosts[new].env.join = join;
    world.start(new);
    world.run_ms(5000);
    let process = world.process(new);
    let stall = process.survey.stall(&process.local(LATEST, world.now));
    ensure(matches!(stall, Some(Stall::LeftOut(_))), &format!("the member reports {stall:?}"))
}
