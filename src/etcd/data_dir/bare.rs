//! Fuzzing entry points for the parsers of etcd's log and snapshot. They take bytes instead of
//! files, and the import skips the checksums.

use std::path::Path;

use bytes::Bytes;
use prost::Message;

use crate::kv::{Machine, TxnRequest};
use crate::proto::etcdserverpb as pb;

use super::database::{History, Summary};
use super::log::Log;
use super::messages::SnapshotFile;
use super::replay::Replay;
use super::roster::Roster;
use super::snapshot::Snapshot;
use super::wal;

/// Counts the records of a log that consists of `segment`. Returns `None` if it is damaged.
pub fn checked_records(segment: &[u8]) -> Option<usize> {
    let mut count = 0;
    let mut visit = |_| {
        count += 1;
        Ok(())
    };
    wal::read_segment(&Bytes::copy_from_slice(segment), &mut None, true, &mut visit).ok()?;
    Some(count)
}

/// Imports a log `segment` and a `snapshot` file, assuming an empty database whose applied index is
/// `applied`. Returns the indexes of the replayed entries and the resulting state machine, or
/// `None` if the import is refused.
pub fn import(
    segment: &[u8],
    snapshot: &[u8],
    applied: u64,
    convert: fn(pb::TxnRequest) -> Option<TxnRequest>,
) -> Option<(Vec<u64>, Machine)> {
    let snapshot = Snapshot::unchecked(SnapshotFile::decode(snapshot).ok()?.data)?;
    let mut log = Log::new(snapshot.last, applied);
    let segment = Bytes::copy_from_slice(segment);
    wal::unchecked_records(&segment).try_for_each(|record| log.push(record)).ok()?;
    log.check().ok()?;
    let database = Summary { applied, ..Summary::default() };
    Roster::of(&database, &snapshot, &log, Path::new("")).ok()?;
    let (machine, alarms) = (Machine::new(), database.alarms);
    let mut replay =
        Replay { machine, alarms, repeats_a_range: false, history: History::Kept, convert };
    log.unapplied().iter().try_for_each(|entry| replay.apply(entry)).ok()?;
    Some((log.unapplied().iter().map(|entry| entry.index).collect(), replay.machine))
}
