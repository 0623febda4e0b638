//! The life cycle of a member's process: it starts, writes, applies, saves snapshots, and crashes.
//!
//! The production components do the work, and this file decides when each of them runs. As in
//! production, a process exits when its disk fails.

use std::io::ErrorKind;
use std::time::Duration;

use raft_node::node::replay::{self, Replayed};
use raft_node::node::workers::applier::{self, Slice};
use raft_node::node::workers::persister;
use raft_node::node::workers::snapshotter::Saving;
use raft_node::node::{Event, RequestError};
use raft_node::raft::{Configuration, Index, Persist, Role};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{self, PeerDirectories};

use crate::checks::Memory;
use crate::member::process::{CallId, Process};
use crate::simulator::{SimEvent, Simulator};

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Termination {
    /// Only the process dies: its writes survive.
    Killed,
    /// The machine loses power: unsynced writes may be lost.
    PowerCut,
}

/// How soon a process that ended by itself is started again.
const RESTART_US: u64 = 300_000;

/// The interval at which a log writer that is blocked by a full disk checks for free space.
const SPACE_CHECK_US: u64 = 1_000_000;

/// States are compared between members after about one in this many applied batches.
const COMPARE_ONE_IN: u64 = 64;

impl Simulator {
    /// Starts a member by replaying its disk, as production does.
    pub fn start(&mut self, at: usize, life: u32) {
        let member = &self.members[at];
        if member.life != life || member.process.is_some() || member.ruined {
            return;
        }
        // Release the lock that a previous process may hold on the data directory.
        member.disk.kill();
        let disk = member.disk.for_process();
        match self.replay(at, &disk) {
            Ok((replayed, directories)) => self.begin_life(at, replayed, directories),
            Err(error) => self.refuse_start(at, &error),
        }
    }

    fn replay(
        &self,
        at: usize,
        disk: &SimDisk,
    ) -> Result<(Replayed<SimDisk>, PeerDirectories<SimDisk>), replay::Error> {
        let rejoined = storage::rejoined(disk)?;
        let first = match rejoined {
            Some(_) => Configuration::default(),
            None => self.first_members(at),
        };
        let (identity, sizes) = (self.identity(at), self.plan.sizes);
        let mut replayed =
            replay::replay(disk, sizes.options, identity, &first, sizes.cache_bytes)?;
        replayed.restored.rejoined_in = rejoined.map(|rejoined| rejoined.term);
        let directories = PeerDirectories::open(disk, self.next_directory(at))?;
        Ok((replayed, directories))
    }

    fn begin_life(
        &mut self,
        at: usize,
        replayed: Replayed<SimDisk>,
        directories: PeerDirectories<SimDisk>,
    ) {
        let acknowledged = self.checker.acknowledged(at);
        let memory = self.checker.replayed(at, &replayed);
        if memory == Memory::Short {
            self.check_lost_writes(at, &acknowledged, &replayed);
            return;
        }
        self.stats.starts += 1;
        self.trace(4, at, replayed.applied.index.0);
        self.print_trace(|| {
            let last = replayed.restored.entries.last().map(|entry| entry.id);
            format!("member {at} starts: applied {}, last {last:?}", replayed.applied)
        });
        let seed = self.rng.next();
        let is_empty = replayed.applied.index.0 == 0 && replayed.restored.entries.is_empty();
        let rejoins = replayed.restored.rejoined_in.is_some() && is_empty;
        let addresses = self.start_addresses(at, rejoins);
        let whose = (self.members[at].id, directories.own());
        let config = self.plan.engine(whose, replayed.restarts, seed, addresses);
        let member = &mut self.members[at];
        member.life += 1;
        member.process =
            Some(Process::new(replayed, directories, config, self.plan.watching.limits));
        let life = member.life;
        let at_us = self.now_us + self.rng.below(self.plan.tick_us) + 1;
        self.queue.push(at_us, SimEvent::Tick { at, life });
        // Flush at once, so that the member knows its peers before any message arrives.
        self.act(at);
        // The power can fail at the first write.
        if self.lives(at, life) {
            self.schedule_spare(at);
        }
    }

    /// Handles a failed start. Damage is permanent, but an I/O error or a full disk is retried.
    fn refuse_start(&mut self, at: usize, error: &replay::Error) {
        self.print_trace(|| format!("member {at} does not start: {error}"));
        self.trace(5, at, 0);
        let is_transient = matches!(
            error,
            replay::Error::Storage(storage::Error::Io { .. } | storage::Error::NoRoom { .. })
        );
        if !is_transient {
            assert!(
                self.members[at].damage.is_some(),
                "member {at} reports damage on an intact disk: {error}"
            );
            self.stats.damage_found += 1;
            self.lose_directory(at);
            return;
        }
        self.stats.starts_failed += 1;
        self.die(at, Termination::Killed, Some(RESTART_US));
    }

    /// Handles a member that started without some confirmed writes. This is acceptable only if an
    /// injected fault hit the last write group, whose loss a log cannot detect.
    fn check_lost_writes(&mut self, at: usize, acknowledged: &str, replayed: &Replayed<SimDisk>) {
        let member = &self.members[at];
        let unnoticeable = member.damage.is_some_and(|damage| {
            // Count the group commits before the disk fault. If there was no group commit after the
            // fault (for example, after a fault during startup), use the member's current count.
            let since =
                damage.operation.is_some_and(|operation| member.disk.operations() > operation);
            let then = damage.groups_then.or(since.then_some(member.groups));
            then.is_some_and(|then| member.groups <= then + 1)
        });
        assert!(
            unnoticeable,
            "member {at} lost durable data: it had {acknowledged}, but replayed {:?} \
             with a log of {} entries from {} and a snapshot of {}",
            replayed.restored.hard_state,
            replayed.restored.entries.len(),
            replayed.restored.base.last,
            replayed.latest_snapshot,
        );
        self.stats.tails_lost += 1;
        self.lose_directory(at);
    }

    /// Ends a process, and restarts it after `down_us`, if given. If the disk has already lost
    /// power, the termination counts as a power cut.
    pub fn die(&mut self, at: usize, termination: Termination, down_us: Option<u64>) {
        self.stopping.remove(&at);
        let member = &mut self.members[at];
        let powered = member.disk.is_powered();
        let termination = if powered { termination } else { Termination::PowerCut };
        match termination {
            Termination::Killed => member.disk.kill(),
            Termination::PowerCut => member.disk.power_cut(),
        }
        member.life += 1;
        member.paused_until_us = None;
        member.held.clear();
        member.ticks_missed = 0;
        let (life, process) = (member.life, member.process.take());
        if let Some(down_us) = down_us {
            self.queue.push(self.now_us + down_us, SimEvent::Start { at, life });
        }
        let Some(process) = process else { return };
        self.trace(6, at, u64::from(termination == Termination::PowerCut));
        self.print_trace(|| format!("member {at} ends: {termination:?}"));
        for call_id in process.open {
            self.orphan(call_id);
        }
        self.network.forget(at);
        for peer in (0..self.members.len()).filter(|peer| *peer != at) {
            self.network.link(peer, at).epoch += 1;
            // After a kill, the OS resets the connections. After a power cut or across a cut link,
            // the peer notices only by its keepalive timeout.
            if termination == Termination::Killed && self.network.passes(at, peer) {
                self.notify_loss(peer, at);
            } else {
                self.schedule_keepalive(peer, at);
            }
        }
    }

    /// Ends a process after a storage error. Panics on corruption or a missing file, which indicate
    /// a bug unless the nemesis damaged the disk.
    pub fn end_by_disk(&mut self, at: usize, error: &storage::Error) {
        let by_the_disk = match error {
            storage::Error::Io { source, .. } => source.kind() != ErrorKind::NotFound,
            storage::Error::NoRoom { .. } | storage::Error::Poisoned { .. } => true,
            storage::Error::Corrupt { .. }
            | storage::Error::Version { .. }
            | storage::Error::ForeignDirectory { .. }
            | storage::Error::Locked { .. } => false,
        };
        let excused = by_the_disk || self.members[at].damage.is_some();
        assert!(excused, "member {at} reports damage on an intact disk: {error}");
        self.print_trace(|| format!("member {at}: {error}"));
        self.stats.ended_by_disk += u64::from(self.members[at].disk.is_powered());
        self.die(at, Termination::Killed, Some(RESTART_US));
    }

    /// Ends the process if its disk has lost power. Call this after disk operations whose errors
    /// are not fatal.
    pub fn check_power(&mut self, at: usize) {
        if self.members[at].process.is_some()
            && self.members[at].power_armed
            && !self.members[at].disk.is_powered()
        {
            self.die(at, Termination::PowerCut, Some(RESTART_US));
        }
    }

    /// Submits a batch to the log writer. Returns true if it is durable at once: a follower's
    /// driver writes a small batch inline if the disk is fast and the log writer is idle.
    pub fn persist(&mut self, at: usize, batch: Persist) -> bool {
        self.checker.persist(at, &batch);
        let member = &self.members[at];
        let operations = member.disk.operations();
        let hangs = member.disk_hung_until_us > self.now_us;
        let last_sync = Duration::from_micros(self.plan.pace.sync_us * member.disk_slow);
        let must_queue = hangs || !self.rng.one_in(3);
        let process = self.process(at);
        let may_wait = process.engine.seen().role != Role::Leader;
        let is_busy = process.syncing || must_queue;
        let written = process.persister.submit(batch, may_wait, last_sync, is_busy);
        process.writes.extend(process.persister.jobs());
        let Some(seq) = written else {
            self.sync_soon(at);
            return false;
        };
        self.stats.written_at_once += 1;
        self.checker.durable(at, seq);
        let wrote = self.members[at].disk.operations() > operations;
        self.note_group(at, wrote);
        self.process(at).engine.handle(Event::Persisted { seq });
        true
    }

    /// Passes a tick to the driver's handle of the log writer.
    pub fn tick_log(&mut self, at: usize, life: u32) {
        if self.lives(at, life) {
            let process = self.process(at);
            process.persister.tick();
            process.writes.extend(process.persister.jobs());
            self.sync_soon(at);
        }
    }

    /// Gives the log writer work.
    pub fn write(&mut self, at: usize, job: persister::Job<SimDisk>) {
        self.process(at).writes.push_back(job);
        self.sync_soon(at);
    }

    /// Starts the log writer on its queue, unless it is already waiting for the disk.
    fn sync_soon(&mut self, at: usize) {
        let now_us = self.now_us;
        let process = self.process(at);
        if process.syncing || process.writes.is_empty() {
            return;
        }
        if let Err(error) = process.write_group() {
            self.end_by_disk(at, &error);
            return;
        }
        let process = self.process(at);
        process.syncing = true;
        let waits = process.persister.lock().is_waiting();
        if waits && !std::mem::replace(&mut process.checking_space, true) {
            self.stats.writes_held += 1;
            let life = self.members[at].life;
            self.queue.push(now_us + SPACE_CHECK_US, SimEvent::CheckDiskSpace { at, life });
        }
        let member = &self.members[at];
        let (slow, hung_until_us, life) =
            (member.disk_slow, member.disk_hung_until_us, member.life);
        let took_us = self.rng.around(self.plan.pace.sync_us) * slow + 1;
        let at_us = (now_us + took_us).max(hung_until_us);
        self.queue.push(at_us, SimEvent::Synced { at, life });
    }

    /// Makes a blocked log writer check for free space. This happens once a second.
    pub fn check_disk_space(&mut self, at: usize, life: u32) {
        if self.lives(at, life) {
            self.process(at).checking_space = false;
            self.write(at, persister::Job::DiskSpaceShort);
        }
    }

    /// Completes a sync, and delivers the resulting events to the engine.
    pub fn synced(&mut self, at: usize, life: u32) {
        if !self.lives(at, life) {
            return;
        }
        self.process(at).syncing = false;
        let mut events = Vec::new();
        if let Err(error) = self.finish_group(at, &mut events) {
            self.end_by_disk(at, &error);
            return;
        }
        for event in events {
            if self.lives(at, life) {
                self.give(at, event);
            }
        }
        if self.lives(at, life) {
            self.schedule_spare(at);
            self.sync_soon(at);
        }
    }

    fn finish_group(
        &mut self,
        at: usize,
        events: &mut Vec<Event<CallId>>,
    ) -> Result<(), storage::Error> {
        let process = self.members[at].process.as_ref().expect("the member is running");
        let mut persister = process.persister.lock();
        let dirty = persister.wal().is_dirty();
        let mut wrote = false;
        if let Some(seq) = persister.sync()? {
            wrote = dirty;
            self.checker.durable(at, seq);
            events.push(Event::Persisted { seq });
        }
        while let Some(meta) = persister.release()? {
            self.checker.saved(at, meta.last);
            self.stats.snapshots_saved += 1;
            events.push(Event::SnapshotSaved { meta });
        }
        drop(persister);
        let idle = process.writes.is_empty();
        self.note_group(at, wrote);
        if idle {
            self.process(at).persister.lock().write_durability_marker()?;
        }
        Ok(())
    }

    /// Counts write groups, to determine how many were written after a silent disk fault.
    fn note_group(&mut self, at: usize, wrote: bool) {
        let member = &mut self.members[at];
        if let Some(damage) = &mut member.damage
            && damage.groups_then.is_none()
            && damage.operation.is_none_or(|operation| member.disk.operations() > operation)
        {
            damage.groups_then = Some(member.groups);
        }
        member.groups += u64::from(wrote);
    }

    /// Schedules the creation of a spare segment, if the log needs one.
    fn schedule_spare(&mut self, at: usize) {
        let now_us = self.now_us;
        if self.process(at).want_spare(now_us) {
            let at_us = now_us + self.rng.around(self.plan.pace.spare_us) + 1;
            let life = self.members[at].life;
            self.queue.push(at_us, SimEvent::Spare { at, life });
        }
    }

    /// Runs the job that creates a spare segment, and passes its result to the log writer.
    pub fn spare_made(&mut self, at: usize, life: u32) {
        if !self.lives(at, life) {
            return;
        }
        let job = self.process(at).spare.take().expect("a spare segment was requested");
        let spare = job.run();
        self.write(at, persister::Job::Spare(spare));
        if self.lives(at, life) {
            self.check_power(at);
        }
    }

    /// Submits a job to the applier. Returns true if it is done at once: the driver applies a few
    /// small commands inline if the state machine is not locked.
    pub fn submit(&mut self, at: usize, mut job: applier::Job<CallId>) -> bool {
        if let applier::Job::Apply(entries) = &mut job {
            self.understand(at, entries);
        }
        let is_busy = !self.rng.one_in(3);
        let Some(applied) = self.process(at).applier.submit(job, is_busy) else {
            self.apply_soon(at);
            return false;
        };
        self.stats.applied_at_once += 1;
        for (call_id, outcome) in self.process(at).applier.replies() {
            match outcome {
                Ok(applied) => self.answered(at, call_id, applied),
                Err(why) => self.failed(at, call_id, why),
            }
        }
        self.process(at).engine.handle(applied);
        self.announce(at);
        true
    }

    /// Delivers the results of a slice of applied entries. If the applier halted at an unknown
    /// command, returns that command's index.
    fn answer_slice(&mut self, at: usize, slice: Slice<CallId>) -> Option<Index> {
        for (call_id, applied) in slice.answers {
            self.answered(at, call_id, applied);
        }
        for call_id in slice.unanswered {
            self.failed(at, call_id, RequestError::ApplyHalted);
        }
        let id = slice.halted?.id;
        self.print_trace(|| format!("member {at} does not understand {id}"));
        Some(id.index)
    }

    fn apply_soon(&mut self, at: usize) {
        if std::mem::replace(&mut self.process(at).applying, true) {
            return;
        }
        let at_us = self.now_us + self.rng.around(self.plan.pace.apply_us) + 1;
        let life = self.members[at].life;
        self.queue.push(at_us, SimEvent::Applied { at, life });
    }

    /// Runs one step of the applier: it applies a slice of entries, restores a snapshot, or
    /// compacts.
    pub fn apply(&mut self, at: usize, life: u32) {
        if !self.lives(at, life) {
            return;
        }
        self.process(at).applying = false;
        match self.apply_step(at) {
            Ok(more) => {
                if self.lives(at, life) && more {
                    self.apply_soon(at);
                }
            }
            Err(replay::Error::Storage(error)) => self.end_by_disk(at, &error),
            Err(error) => panic!("member {at} failed to apply: {error}"),
        }
    }

    /// Does the applier's next piece of work. Returns true if there may be more.
    fn apply_step(&mut self, at: usize) -> Result<bool, replay::Error> {
        let process = self.process(at);
        if process.batch.is_none() {
            match process.applier.next_job() {
                None => {
                    let more = !process.applier.lock().compact_step();
                    if !more {
                        let data_bytes = process.applier.lock().data_bytes();
                        self.give(at, Event::Shrunk { data_bytes });
                    }
                    return Ok(more);
                }
                Some(applier::Job::Apply(entries)) => {
                    process.batch = Some(entries.into_iter());
                }
                Some(applier::Job::Restore(meta)) => {
                    process.applier.lock().restore(&meta, || true)?;
                    self.report_applied(at, true);
                    return Ok(true);
                }
                Some(applier::Job::SaveSnapshot) => {
                    let job = process.applier.lock().snapshot();
                    process.to_save.push_back(job);
                    self.save_soon(at);
                    return Ok(true);
                }
            }
        }
        let process = self.process(at);
        let batch = process.batch.as_mut().expect("a batch is in progress");
        let slice = process.applier.lock().apply_slice(batch);
        let more = !batch.as_slice().is_empty();
        if let Some(before) = self.answer_slice(at, slice) {
            let process = self.process(at);
            process.idle_ticks = 0;
            process.engine.handle(Event::ApplyHalted { before });
        }
        if !more {
            self.process(at).batch = None;
            let compare = self.rng.one_in(COMPARE_ONE_IN);
            self.report_applied(at, compare);
        }
        Ok(true)
    }

    fn report_applied(&mut self, at: usize, compare: bool) {
        let process = self.members[at].process.as_ref().expect("the member is running");
        let applied = process.applied();
        if compare {
            let machine = process.machine.read().expect("the lock is not poisoned");
            self.checker.state(at, applied, &machine);
        }
        let event = process.applier.lock().report();
        self.announce(at);
        self.trace(7, at, applied.0);
        self.give(at, event);
    }

    fn save_soon(&mut self, at: usize) {
        let at_us = self.now_us + self.rng.around(self.plan.pace.save_us) + 1;
        let life = self.members[at].life;
        self.queue.push(at_us, SimEvent::Saved { at, life });
    }

    /// Runs one step of the snapshot writer: it creates a file, writes a chunk, or finishes.
    pub fn save(&mut self, at: usize, life: u32) {
        if !self.lives(at, life) {
            return;
        }
        let process = self.process(at);
        let outcome = match process.saving.take() {
            None => {
                let Some(job) = process.to_save.pop_front() else { return };
                let meta = job.meta.clone();
                Saving::begin(job, &process.snapshots).map(|saving| Some((meta, saving)))
            }
            Some((meta, mut saving)) => match saving.write(&process.machine) {
                Ok(true) => Ok(Some((meta, saving))),
                Ok(false) => saving.finish().map(|_| {
                    process.writes.push_back(persister::Job::Release(meta));
                    None
                }),
                Err(error) => Err(error),
            },
        };
        match outcome {
            Ok(Some(under_way)) => {
                process.saving = Some(under_way);
                self.save_soon(at);
            }
            Ok(None) => {
                self.sync_soon(at);
                if self.lives(at, life) {
                    self.save_next(at);
                }
            }
            Err(error) => {
                self.print_trace(|| format!("member {at} failed to save a snapshot: {error}"));
                self.stats.snapshots_failed += 1;
                self.give(at, Event::SnapshotFailed);
                if self.lives(at, life) {
                    self.save_next(at);
                }
            }
        }
        if self.lives(at, life) {
            self.check_power(at);
        }
    }

    fn save_next(&mut self, at: usize) {
        if !self.process(at).to_save.is_empty() {
            self.save_soon(at);
        }
    }

    /// Ends a stopping member when its grace period has elapsed.
    pub fn stopped(&mut self, at: usize, life: u32) {
        if self.lives(at, life) {
            self.die(at, Termination::Killed, None);
        }
    }
}
