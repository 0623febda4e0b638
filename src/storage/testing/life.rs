//! Runs random storage operations of a member, and checks the state that a restart recovers.
//!
//! `history` contains every state of the log, including those of unfinished writes. `floor` points
//! to the latest durable state. After a crash, the disk must contain that state or a later one.

use bytes::Bytes;

use super::model::{Model, command, meta, reopen, small, write_snapshot};
use super::rng::Rng;
use super::sim_disk::SimDisk;
use crate::raft::types::{Entry, Index, NodeId};
use crate::storage::{DataDir, Error, Options, SnapshotInfo, SpareJob, SpareSegment};

/// A simulated member's storage across restarts, with a model of what the member has written.
pub struct Life {
    /// The member's disk.
    pub disk: SimDisk,
    /// Chooses the random operations.
    pub rng: Rng,
    /// The sizes of the log's files.
    pub options: Options,
    dir: Option<DataDir<SimDisk>>,
    /// A preallocation job that has not run yet. It simulates the preallocation thread.
    job: Option<SpareJob<SimDisk>>,
    spare: Option<SpareSegment<SimDisk>>,
    /// Every state of the log since the last start, including the states that unfinished writes
    /// would produce.
    pub history: Vec<Model>,
    /// The position in `history` of the latest state that is durable, and so must survive a crash.
    pub floor: usize,
}

impl Life {
    /// A member with an empty disk, before its first start.
    pub fn new(seed: u64) -> Self {
        Self {
            disk: SimDisk::new(seed),
            rng: Rng::new(seed ^ 0xfeed),
            options: small(),
            dir: None,
            job: None,
            spare: None,
            history: vec![Model::new()],
            floor: 0,
        }
    }

    /// Starts the member.
    ///
    /// # Panics
    ///
    /// If the disk has lost durable data.
    pub fn start(&mut self) -> Result<(), Error> {
        let (dir, found) = reopen(&self.disk.for_process(), self.options)?;
        let written = self.accept(&found).unwrap_or_else(|what| panic!("{what}"));
        assert!(found.hard_state.commit <= written.hard_state.commit);
        // Make the replayed state the new baseline: it must survive every later crash.
        self.history = vec![found];
        self.floor = 0;
        self.dir = Some(dir);
        Ok(())
    }

    /// Finds the state in `history` that matches the recovered state `found`. Fails if there is no
    /// match, or if the match is older than the last durable state.
    pub fn accept(&self, found: &Model) -> Result<&Model, String> {
        let fitting = self.history.iter().rposition(|state| found.matches(state));
        if let Some(at) = fitting.filter(|at| *at >= self.floor) {
            return Ok(&self.history[at]);
        }
        let floor = self.history[self.floor].last();
        let what = format!("found a log up to {}, which is state {fitting:?}", found.last());
        Err(format!("{what}, but state {} with a log up to {floor} was durable", self.floor))
    }

    /// Stops the member by closing its files.
    pub fn stop(&mut self) {
        self.dir = None;
        self.job = None;
        self.spare = None;
    }

    /// The state that was written last.
    pub fn now(&self) -> &Model {
        self.history.last().expect("there is always a state")
    }

    /// The data directory of the running member.
    pub fn dir(&mut self) -> &mut DataDir<SimDisk> {
        self.dir.as_mut().expect("the member runs")
    }

    /// Performs one random operation.
    pub fn step(&mut self) -> Result<(), Error> {
        match self.rng.below(20) {
            0..=7 => self.append(),
            8..=11 => self.sync(),
            12 => self.vote(),
            13 => self.dir().wal.write_durability_marker(),
            14 => self.snapshot(1),
            15 => self.snapshot(2),
            16 => self.install(),
            17 => self.append_much(),
            _ => self.spare(),
        }
    }

    /// Makes all appends durable.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.dir().wal.sync()?;
        self.floor = self.history.len() - 1;
        Ok(())
    }

    /// Appends a few entries, sometimes from a new leader.
    pub fn append(&mut self) -> Result<(), Error> {
        let count = 1 + self.rng.below(4);
        self.append_entries(count, 1200)
    }

    /// Appends a record group that is usually larger than a preallocated segment.
    fn append_much(&mut self) -> Result<(), Error> {
        self.append_entries(6, 6000)
    }

    fn append_entries(&mut self, count: u64, bytes_max: u64) -> Result<(), Error> {
        let mut state = self.now().clone();
        let last = state.last();
        let mut first = last.index.0 + 1;
        if self.rng.one_in(5) {
            // Simulate a new leader, which may overwrite uncommitted entries.
            state.hard_state.term.0 += 1;
            state.hard_state.vote = None;
            let fixed = state.hard_state.commit.max(state.base.last.index).0;
            first -= self.rng.below(first - fixed).min(3);
        }
        let term = state.hard_state.term.0.max(last.term.0);
        state.hard_state.term.0 = term;
        let entries: Vec<Entry> = (first..first + count)
            .map(|index| command(index, term, self.data(bytes_max)))
            .collect();
        let end = first + count - 1;
        let commit = state.hard_state.commit.0;
        state.hard_state.commit.0 = commit + self.rng.below(end - commit + 1);
        let hard_state = state.hard_state;
        state.append(hard_state, None, &entries);
        self.history.push(state);
        self.dir().wal.append(hard_state, None, &entries)
    }

    /// Generates a value that is random, all zeros, or almost all zeros.
    fn data(&mut self, bytes_max: u64) -> Bytes {
        let length = self.rng.below(bytes_max) as usize;
        match self.rng.below(4) {
            0 => vec![0; length].into(),
            1 => (0..length).map(|at| u8::from(at % 512 == 77)).collect::<Vec<_>>().into(),
            _ => (0..length).map(|_| self.rng.next() as u8).collect::<Vec<_>>().into(),
        }
    }

    fn vote(&mut self) -> Result<(), Error> {
        let mut state = self.now().clone();
        state.hard_state.term.0 += 1;
        state.hard_state.vote = NodeId::new(1 + self.rng.below(3));
        let hard_state = state.hard_state;
        self.history.push(state);
        self.dir().wal.append(hard_state, None, &[])
    }

    /// Writes up to `count` local snapshots, and only then adopts them in order.
    fn snapshot(&mut self, count: usize) -> Result<(), Error> {
        let mut infos: Vec<SnapshotInfo> = Vec::new();
        for _ in 0..count {
            let after = infos.last().map_or(self.now().base.last, |info| info.meta.last);
            let Some(info) = self.finish_snapshot(after.index)? else { break };
            infos.push(info);
        }
        infos.into_iter().try_for_each(|info| self.adopt_snapshot(info))
    }

    /// Writes a local snapshot that ends at a random applied entry after `after`, without recording
    /// it in the log. Returns `None` if there is no such entry. The log must begin at `after` or
    /// before.
    pub fn finish_snapshot(&mut self, after: Index) -> Result<Option<SnapshotInfo>, Error> {
        let applied = self.now().hard_state.commit.min(self.now().last().index);
        if applied <= after {
            return Ok(None);
        }
        let index = Index(after.0 + 1 + self.rng.below(applied.0 - after.0));
        let entry = self.now().entries.iter().find(|entry| entry.id.index == index);
        let term = entry.expect("applied entries are held").id.term;
        write_snapshot(&self.dir().snapshots, &meta(index.0, term.0)).map(Some)
    }

    /// Makes a finished snapshot the log's base snapshot, unless the log already has a newer one.
    pub fn adopt_snapshot(&mut self, info: SnapshotInfo) -> Result<(), Error> {
        let mut state = self.now().clone();
        let is_newer = info.meta.last.index > state.base.last.index;
        if is_newer {
            state.release(&info.meta);
            self.history.push(state);
        }
        self.dir().wal.release(&info.meta)?;
        if is_newer {
            self.floor = self.history.len() - 1;
        }
        self.dir().snapshots.adopt(info)
    }

    /// Installs a snapshot from the leader, which replaces the log.
    pub fn install(&mut self) -> Result<(), Error> {
        let mut state = self.now().clone();
        state.hard_state.term.0 += self.rng.below(2);
        let term = state.hard_state.term.0.max(1);
        state.hard_state.term.0 = term;
        if term > self.now().hard_state.term.0 {
            state.hard_state.vote = None;
        }
        let after = state.hard_state.commit.max(state.base.last.index).0;
        let snapshot = meta(after + 1 + self.rng.below(9), term);
        let store = self.dir().snapshots.clone();
        let info = write_snapshot(&store, &snapshot)?;
        let entries: Vec<_> = (1..=self.rng.below(3))
            .map(|ahead| command(snapshot.last.index.0 + ahead, term, self.data(200)))
            .collect();
        state.hard_state.commit = snapshot.last.index;
        let hard_state = state.hard_state;
        state.append(hard_state, Some(&snapshot), &entries);
        self.history.push(state);
        self.dir().wal.append(hard_state, Some(&snapshot), &entries)?;
        self.sync()?;
        store.adopt(info)
    }

    /// Performs the next step of preallocating a segment: requests the job, runs it, or passes its
    /// result to the log.
    fn spare(&mut self) -> Result<(), Error> {
        if let Some(spare) = self.spare.take() {
            self.dir().wal.add_spare(spare);
        } else if let Some(job) = self.job.take() {
            match job.run() {
                Ok(spare) => self.spare = Some(spare),
                Err(error) => {
                    self.dir().wal.spare_failed();
                    return Err(error);
                }
            }
        } else {
            self.job = self.dir().wal.spare_job();
        }
        Ok(())
    }
}
