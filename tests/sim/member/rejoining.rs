//! Rebuilds members whose data directory is lost or damaged. Such a member asks the cluster to
//! readmit it, and starts with an empty directory. It counts as rebuilt once its disk holds the
//! entry that names the new directory.
//!
//! In production, the member first starts with the empty directory, and learns from its peers that
//! they expect a different directory id. The simulation skips this step, because the peers ignore
//! the member's messages until then. The loss goes undetected if not all peers know the old
//! directory id yet (ADR 21), so the nemesis empties no directory that early.

use std::collections::BTreeSet;

use raft_node::node::Event;
use raft_node::raft::peer_claim::{Claim, ClaimCheck};
use raft_node::raft::{Change, DirectoryId, Term};
use raft_node::storage::{self, Rejoined};

use crate::simulator::{CLUSTER, SimEvent, Simulator};
use crate::workloads::clients::What;

/// The interval between two rejoin requests.
const RETRY_US: u64 = 700_000;

impl Simulator {
    /// The current members, except those that lost their disk and await readmission.
    pub fn sound(&self) -> BTreeSet<usize> {
        let members = self.checker.configurations.current().members();
        let places = members.into_iter().map(Self::place);
        places.filter(|at| !self.members[*at].ruined).collect()
    }

    /// The id of a member's next data directory.
    pub fn next_directory(&self, at: usize) -> DirectoryId {
        let lost = self.members[at].disks_lost;
        DirectoryId::new(lost as u16, (at as u64 + 1) << 32 | lost)
    }

    /// Whether every other member is running and knows the directory id of `at`.
    pub fn is_known_to_all(&mut self, at: usize) -> bool {
        let id = Self::id(at);
        let members = self.checker.configurations.current().members();
        members.into_iter().filter(|other| *other != id).all(|other| {
            let process = self.members[Self::place(other)].process.as_mut();
            // Present the member's id without a directory id. The peer refuses this only if it
            // already knows the member's directory id.
            process.is_some_and(|process| {
                let claim = Claim { id, directory: None, is_member: false, is_proven: false };
                matches!(process.directories.verify(&claim), Ok(ClaimCheck::Other))
            })
        })
    }

    /// Marks a member's disk as unusable, and schedules the member's rejoin request.
    pub fn lose_directory(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.ruined = true;
        member.ruined_us = self.now_us;
        member.life += 1;
        member.disks_lost += 1;
        let life = member.life;
        self.checker.lose_disk(at);
        self.queue.push(self.now_us + RETRY_US, SimEvent::AskToRejoin { at, life });
    }

    /// Sends a rejoin request to a random reachable member, and schedules a retry.
    pub fn ask_to_rejoin(&mut self, at: usize, life: u32) {
        if self.members[at].life != life || !self.members[at].ruined {
            return;
        }
        self.queue.push(self.now_us + RETRY_US, SimEvent::AskToRejoin { at, life });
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

    /// Restarts member `at` with an empty directory, after a peer has applied its rejoin request.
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
        // Only log an error, because the next start handles a partly reset directory.
        let begun = storage::begin_again(&disk, directory, rejoined);
        let life = member.life;
        self.print_trace(|| format!("member {at} resets its directory in term {term}: {begun:?}"));
        self.queue.push(self.now_us + 1000, SimEvent::Start { at, life });
    }

    /// Marks a member as rebuilt once its disk holds the entry that names its new directory.
    pub fn note_rebuilt(&mut self, at: usize) {
        let directory = self.next_directory(at);
        let member = &mut self.members[at];
        let rebuilt = member.disks_rebuilt < member.disks_lost
            && !member.ruined
            && self.checker.has_rejoined(at, directory);
        if rebuilt {
            member.disks_rebuilt = member.disks_lost;
            member.damage = None;
            self.checker.rebuilt(at);
            self.stats.rebuilt += 1;
            self.print_trace(|| format!("member {at} is rebuilt"));
        }
    }

    /// Checks that every member that lost its disk is readmitted before `deadline_us`.
    pub fn disks_are_rebuilt(&mut self, deadline_us: u64) {
        // Run the pending starts first, because a member detects damage only when it starts.
        self.run_until(self.now_us);
        loop {
            let current = self.checker.configurations.current();
            let mut members = current.members().into_iter().map(Self::place);
            let Some(lost) = members.find(|at| self.members[*at].ruined) else { return };
            assert!(self.now_us < deadline_us, "liveness: member {lost} is not readmitted");
            self.run_until(self.now_us + 50_000);
        }
    }
}
