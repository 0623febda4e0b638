//! Members that move to other machines with their disks, and the old machines that boot later.
//!
//! 15. The old machine of a move stops no member, and no member takes its entries.

use libtest_mimic::Failed;
use raft_node::raft::{Change, NodeId, TargetRole};
use raft_node::storage::FenceReason;

use super::machine::process::LATEST;
use super::random::with_seeds;
use super::scenarios::{SEEDS, ensure};
use super::world::{Color, World};

/// Long enough for several surveys at the slow pace.
const EXPOSURE_MS: u64 = 6000;

impl World {
    /// Moves host `at` to a new address, with a copy of its disk. Returns the host of the old
    /// machine, which is off. Its log does not have the new address.
    pub(super) fn move_machine(&mut self, at: usize) -> usize {
        self.kill(at);
        let old = self.clone_host(at);
        let (from, to) = (self.hosts[at].listens.clone(), format!("moved{old}:5001"));
        for host in &mut self.hosts[..old] {
            let listed = host.env.peers.values_mut().chain(&mut host.env.join);
            let all = listed.chain([&mut host.listens, &mut host.env.advertise]);
            all.filter(|address| **address == from && host.color == Color::Blue)
                .for_each(|address| address.clone_from(&to));
        }
        let host = &mut self.hosts[old];
        (host.listens, host.color, host.is_copy, host.is_wanted) =
            (from, Color::Green, true, false);
        old
    }

    /// Adds a learner and removes it. Until such a change, only `RAFT_PEERS` holds the addresses.
    fn store_addresses(&mut self) -> Result<(), Failed> {
        let (id, address) = (NodeId::new(99).expect("not zero"), "nowhere:5001".to_owned());
        let add = Change::Add { id, address, role: TargetRole::Learner };
        self.until("a change of the members", |world| {
            let config = world.process(0).engine.view(LATEST).committed_config;
            world.change(0, if config.is_member(id) { Change::Remove(id) } else { add.clone() });
            config.was_removed(id)
        })
    }

    /// Starts the `moved` hosts as the manual says for new addresses, and updates the member list.
    pub(super) fn finish_move(&mut self, moved: &[usize], live: &[usize]) -> Result<(), Failed> {
        let address = |at: &usize| (self.hosts[*at].id, self.hosts[*at].listens.clone());
        let addresses = Vec::from_iter(moved.iter().map(address));
        for at in live {
            self.kill(*at);
            let host = &mut self.hosts[*at];
            host.env.overrides =
                addresses.iter().filter(|(id, _)| *id != host.id).cloned().collect();
            self.start(*at);
        }
        for (id, address) in addresses {
            self.until("the update of an address", |world| {
                world.change(live[0], Change::UpdateAddress { id, address: address.clone() });
                live.iter().all(|at| {
                    let view = world.hosts[*at].process.as_ref().map(|it| it.engine.view(LATEST));
                    view.is_some_and(|view| {
                        view.committed_config.addresses.get(&id) == Some(&address)
                    })
                })
            })?;
        }
        for at in live {
            self.hosts[*at].env.overrides.clear();
        }
        Ok(())
    }

    /// Boots the `old` machines. They reach each other some seconds before they reach the `live`
    /// hosts, and take writes meanwhile if they are a quorum.
    pub(super) fn boot_apart(&mut self, old: &[usize], live: &[usize]) {
        self.cut(old, live);
        for at in old {
            self.start(*at);
        }
        self.run_ms(5000);
        self.heal();
    }

    /// Lets the `old` machines call the `live` hosts for a while, and checks invariant 15.
    pub(super) fn expose(&mut self, old: &[usize], live: &[usize]) -> Result<(), Failed> {
        let stops = self.stops.len();
        self.run_ms(EXPOSURE_MS);
        let is_stopped = self.stops[stops..].iter().any(|(at, _)| live.contains(at));
        ensure(!is_stopped, "15: an old machine of a move stops a member")?;
        let is_foreign =
            |at: &usize| self.writes(old[0]).iter().any(|it| self.process(*at).has(*it));
        ensure(!live.iter().any(is_foreign), "15: a member has applied the write of an old machine")
    }
}

/// The old machines run 0.7.0, so only the answers of the new machines give them away. Member 3
/// restarts in every second run, and so has not found the new machines yet.
pub fn old_machines_of_a_move_stop_themselves_and_nobody_else() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, live) = (World::formed(seed, 3)?, [0, 1, 2]);
        if seed % 4 < 2 {
            world.store_addresses()?;
        }
        let old = [0, 1].map(|at| world.move_machine(at));
        world.finish_move(&[0, 1], &live)?;
        world.ledger.is_enabled = true;
        world.ledger.may_diverge = true;
        for at in old {
            world.hosts[at].states_address = false;
        }
        world.boot_apart(&old, &live);
        ensure(!world.writes(old[0]).is_empty(), "the old machines have taken no write")?;
        if seed % 2 == 1 {
            world.kill(2);
            world.start(2);
        }
        world.expose(&old, &live)?;
        let fences = old.map(|at| world.fence(at));
        // An old machine may hear the live leader before it learns of its original.
        let stops = [FenceReason::Cloned, FenceReason::Contradicted].map(Some);
        let are_stopped = fences.iter().all(|fence| stops.contains(fence));
        ensure(are_stopped, &format!("the fences are {fences:?}"))?;
        world.settle(&live)
    })
}

/// After a power cut, the old machines and member 3 boot before the new machines.
pub fn old_machines_are_refused_while_the_moved_members_are_down() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, live) = (World::formed(seed, 3)?, [0, 1, 2]);
        if seed % 2 == 0 {
            world.store_addresses()?;
        }
        let old = [0, 1].map(|at| world.move_machine(at));
        world.finish_move(&[0, 1], &live)?;
        world.ledger.is_enabled = true;
        world.ledger.may_diverge = true;
        world.settle(&live)?;
        for at in live {
            world.kill(at);
        }
        world.boot_apart(&old, &live);
        ensure(!world.writes(old[0]).is_empty(), "the old machines have taken no write")?;
        world.start(2);
        world.expose(&old, &[2])?;
        world.start(0);
        world.start(1);
        world.expose(&old, &live)?;
        ensure(old.iter().all(|at| world.fence(*at).is_some()), "an old machine goes on")?;
        world.settle(&live)
    })
}

/// Nobody has run `etcdctl member update`, so the moved member can only dial.
pub fn member_at_an_unlisted_address_is_heard_while_its_old_machine_is_off() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let mut world = World::formed(seed, 3)?;
        world.move_machine(0);
        world.start(0);
        world.kill(1);
        world.settle(&[0, 2])
    })
}

/// Member 5 was down during the move, and finds the old machine, which reaches nobody else.
pub fn peer_that_has_missed_a_move_stops_no_moved_member() -> Result<(), Failed> {
    with_seeds(SEEDS, |seed| {
        let (mut world, live) = (World::formed(seed, 5)?, [0, 1, 2, 3]);
        world.store_addresses()?;
        let outdated = world.hosts[4].env.clone();
        world.kill(4);
        let old = world.move_machine(0);
        world.hosts[4].env = outdated;
        world.finish_move(&[0], &live)?;
        world.cut(&[old, 4], &live[1..]);
        world.start(old);
        world.start(4);
        world.expose(&[old], &live)
    })
}
