//! Members whose data directory is lost or damaged. Each asks the cluster to accept it again,
//! starts with an empty directory, and counts as recovered once its disk contains what its votes
//! depend on.
//!
//! In production, a member with an empty directory starts, and its peers tell it that they know
//! another directory. Its messages before that are ignored, so the simulation leaves this step out.
//! A directory that is emptied before all members have met it is not recognised (ADR 21), so the
//! nemesis does not empty those.

use std::collections::BTreeSet;

use raft_node::node::Event;
use raft_node::raft::peer_claim::{Claim, ClaimCheck};
use raft_node::raft::{Change, DirectoryId, Term};
use raft_node::storage::{self, Rejoined};

use crate::simulator::{CLUSTER, SimEvent, Simulator};
use crate::workloads::clients::What;

/// Between two requests.
const AGAIN_US: u64 = 700_000;

impl Simulator {
    /// The members whose disks are not ruined.
    pub fn sound(&self) -> BTreeSet<usize> {
        let members = self.checker.configurations.standing().members();
        let places = members.into_iter().map(Self::place);
        places.filter(|at| !self.members[*at].ruined).collect()
    }

    /// The id of a member's next data directory.
    pub fn next_directory(&self, at: usize) -> DirectoryId {
        let lost = self.members[at].disks_lost;
        DirectoryId::new(lost as u16, (at as u64 + 1) << 32 | lost)
    }

    /// Whether every other member runs, and recognises the data directory of this one.
    pub fn is_known_to_all(&mut self, at: usize) -> bool {
        let id = Self::id(at);
        let members = self.checker.configurations.standing().members();
        members.into_iter().filter(|other| *other != id).all(|other| {
            let process = self.members[Self::place(other)].process.as_mut();
            // One that does not say which directory it has is refused by those that met it.
            process.is_some_and(|process| {
                let claim = Claim { id, directory: None, is_member: false, is_proven: false };
                matches!(process.directories.verify(&claim), Ok(ClaimCheck::Other))
            })
        })
    }

    /// A member's disk has become unusable. The member asks to be readmitted.
    pub fn lose_directory(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.ruined = true;
        member.ruined_us = self.now_us;
        member.life += 1;
        member.disks_lost += 1;
        let life = member.life;
        self.checker.lose_disk(at);
        self.queue.push(self.now_us + AGAIN_US, SimEvent::AskToRejoin { at, life });
    }

    /// Asks one of the members, until one agrees.
    pub fn ask_to_rejoin(&mut self, at: usize, life: u32) {
        if self.members[at].life != life || !self.members[at].ruined {
            return;
        }
        self.queue.push(self.now_us + AGAIN_US, SimEvent::AskToRejoin { at, life });
        let others = self.up().map(|(other, _)| other);
        let others: Vec<usize> = others
            .filter(|other| self.members[*other].paused_until_us.is_none())
            .filter(|other| self.network.passes(at, *other) && self.network.passes(*other, at))
            .collect();
        if others.is_empty() {
            return;
        }
        let via = self.rng.pick(&others);
        let directory = self.next_directory(at);
        let reply = self.open(via, What::Rejoin { at, directory });
        let changes = vec![Change::Rejoin { id: Self::id(at), directory }];
        self.give(via, Event::Change { changes, reply });
    }

    /// A member confirms that it has applied the change, so the one at `at` starts afresh.
    pub fn rejoin(&mut self, at: usize, directory: DirectoryId, term: Term) {
        if !self.members[at].ruined || directory != self.next_directory(at) {
            return;
        }
        let member = &mut self.members[at];
        self.stats.rejoined += 1;
        member.ruined = false;
        member.disk.kill();
        // The operator has installed another disk, so the pending faults of the old one are
        // dropped.
        member.disk.clear_faults();
        let disk = member.disk.for_process();
        let rejoined = Rejoined { cluster_id: CLUSTER, term };
        // After an error, the next start deals with what is left.
        let begun = storage::begin_again(&disk, directory, rejoined);
        let life = member.life;
        self.tell(|| format!("member {at} begins again in term {term}: {begun:?}"));
        self.queue.push(self.now_us + 1000, SimEvent::Start { at, life });
    }

    /// Checks whether a rebuilt disk again holds everything that its member's votes depend on.
    pub fn note_rebuilt(&mut self, at: usize) {
        let directory = self.next_directory(at);
        let member = &mut self.members[at];
        let rebuilt = member.disks_rebuilt < member.disks_lost
            && !member.ruined
            && self.checker.has_rejoined(at, directory);
        if rebuilt {
            (member.disks_rebuilt, member.damage) = (member.disks_lost, None);
            self.checker.rebuilt(at);
            self.stats.rebuilt += 1;
            self.tell(|| format!("member {at} has everything again"));
        }
    }

    /// Every member that lost its disk is back, before `deadline_us`.
    pub fn disks_are_rebuilt(&mut self, deadline_us: u64) {
        // A member that is about to start has not found its damage yet.
        self.run_until(self.now_us);
        loop {
            let standing = self.checker.configurations.standing();
            let mut members = standing.members().into_iter().map(Self::place);
            let Some(lost) = members.find(|at| self.members[*at].ruined) else { return };
            assert!(self.now_us < deadline_us, "liveness: member {lost} is not taken back");
            self.run_until(self.now_us + 50_000);
        }
    }
}
