//! Tests the log and the snapshots of one member on a faulty disk, through many crashes. A restart
//! must replay all durable data, and must refuse data that may be damaged.

use bytes::Bytes;
use raft_node::storage::testing::{Fault, Life, command, reopen};
use raft_node::storage::{Error, SnapshotInfo};

const LIVES: usize = 6;

/// Checks that the log keeps its durability guarantees in the run of `seed`.
pub fn check(seed: u64) -> Result<(), String> {
    let mut member = Member { life: Life::new(seed), late: None };
    for _ in 0..LIVES {
        start(&mut member.life)?;
        for _ in 0..member.life.rng.below(40) {
            member.step().map_err(|error| format!("error on a healthy disk: {error}"))?;
        }
        member.check_snapshot()?;
        member.die();
        member.rot()?;
    }
    start(&mut member.life)?;
    check_foreign_write(seed)
}

fn start(life: &mut Life) -> Result<(), String> {
    life.start().map_err(|error| format!("the member failed to start: {error}"))
}

/// A member that writes snapshots while it appends to its log.
struct Member {
    life: Life,
    /// A locally written snapshot that is complete, but that the log does not reference yet.
    late: Option<SnapshotInfo>,
}

impl Member {
    fn step(&mut self) -> Result<(), Error> {
        match self.life.rng.below(12) {
            0 => self.finish_snapshot(),
            1 => self.adopt_late(),
            2 => self.abandon_snapshot(),
            _ => self.life.step(),
        }
    }

    fn finish_snapshot(&mut self) -> Result<(), Error> {
        let base = self.life.now().base.last.index;
        let after = self.late.as_ref().map_or(base, |late| late.meta.last.index.max(base));
        if let Some(info) = self.life.finish_snapshot(after)? {
            self.late = Some(info);
        }
        Ok(())
    }

    fn adopt_late(&mut self) -> Result<(), Error> {
        self.late.take().map_or(Ok(()), |info| self.life.adopt_snapshot(info))
    }

    fn abandon_snapshot(&mut self) -> Result<(), Error> {
        let meta = self.life.now().base.clone();
        self.life.dir().snapshots.create(&meta).map(drop)
    }

    /// Checks that the snapshot that would be sent to peers is the log's base snapshot.
    fn check_snapshot(&mut self) -> Result<(), String> {
        let base = self.life.now().base.clone();
        let latest = self.life.dir().snapshots.latest().map(|info| info.meta);
        match latest {
            Some(latest) if latest != base => {
                Err(format!("the latest snapshot {latest:?} is not the log's base {base:?}"))
            }
            None if base.last.index.0 > 0 => Err(format!("the base snapshot {base:?} is missing")),
            Some(_) | None => Ok(()),
        }
    }

    fn die(&mut self) {
        if self.life.rng.one_in(3) {
            let fault = match self.life.rng.below(2) {
                0 => Fault::Fail(std::io::ErrorKind::Other),
                _ => Fault::PowerCut,
            };
            let at = self.life.disk.operations() + self.life.rng.below(8);
            self.life.disk.fault_at(at, fault);
            // Ignore errors, because the member crashes next anyway.
            let _ = match self.life.rng.below(3) {
                0 => self.life.append().and_then(|()| self.life.sync()),
                1 => self.finish_snapshot().and_then(|()| self.adopt_late()),
                _ => self.life.install(),
            };
        }
        self.life.stop();
        self.late = None;
        self.life.disk.clear_faults();
        if self.life.rng.one_in(2) {
            self.life.disk.kill();
        } else {
            self.life.disk.power_cut();
        }
    }

    /// Flips a bit on a copy of the disk, and checks that the flip is detected or harmless.
    fn rot(&mut self) -> Result<(), String> {
        let life = &mut self.life;
        let copy = life.disk.fork();
        let mut names = copy.names();
        names.retain(|name| copy.content(name) != Some(vec![]));
        let name = &names[life.rng.below(names.len() as u64) as usize];
        // Most of a segment is blank, so choose a written byte.
        let bytes = copy.content(name).expect("the file was just listed");
        let written = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
        let bit = life.rng.below(8 * written as u64) as usize;
        copy.flip_bit(name, bit);
        let Ok((_, found)) = reopen(&copy, life.options) else { return Ok(()) };
        let accepted = life.accept(&found);
        accepted.map_err(|what| format!("after flipping bit {bit} of {name}: {what}"))?;
        Ok(())
    }
}

/// Checks that the log refuses a write from a different history. Two copies of a disk diverge, and
/// the last write of one is copied to the other, where its position and checksum are valid.
fn check_foreign_write(seed: u64) -> Result<(), String> {
    let mut life = Life::new(seed);
    start(&mut life)?;
    let failed = |error: Error| error.to_string();
    life.append().and_then(|()| life.sync()).map_err(failed)?;
    life.stop();
    life.disk.kill();
    let disks = [life.disk.fork(), life.disk.fork()];
    for (disk, byte) in disks.iter().zip([1, 2]) {
        let (mut dir, state) = reopen(disk, life.options).map_err(failed)?;
        let next = state.last().index.0 + 1;
        for index in [next, next + 1] {
            let data = Bytes::from(vec![byte; 100]);
            let entries = [command(index, state.hard_state.term.0, data)];
            dir.wal.append(state.hard_state, None, &entries).map_err(failed)?;
        }
        dir.wal.sync().map_err(failed)?;
        drop(dir);
        disk.kill();
    }
    let segments = disks[0].names().into_iter().filter(|name| name.starts_with("wal-"));
    let name = segments.max().expect("there is a log");
    let [mine, other] =
        [0, 1].map(|at: usize| disks[at].content(&name).expect("both disks have the file"));
    let is_group = |at: &usize| &mine[at + 4..at + 8] == b"RWAL";
    let last = (0..mine.len()).step_by(64).rfind(is_group).expect("the log has a group");
    disks[0].rot(&name, |content| content[last..].copy_from_slice(&other[last..]));
    match reopen(&disks[0], life.options) {
        Err(_) => Ok(()),
        Ok(_) => Err("a write from a different history was accepted".to_owned()),
    }
}
