//! Reads this member's copy of etcd's data, and turns it into the first snapshot of the cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::api::etcd::convert;
use crate::backup::Footprint;
use crate::config::Config;
use crate::etcd::data_dir::{self, DataDir, History, Outcome, Paths};
use crate::kv::Machine;
use crate::node::replay::{self, Replayed};
use crate::node::survey::FIRST_INDEX;
use crate::raft::types::NUMBER_MAX;
use crate::raft::{EntryId, Index, Term};
use crate::start::capacity::Capacity;
use crate::start::error::StartError;
use crate::start::file_system::FileSystem;
use crate::start::identity::Bootstrap;
use crate::storage::{self, Disk, Identity};

use super::copy::EtcdCopy;
use super::record::ImportRecord;
use super::stale::store_checksum;
use super::{refusal, write_own};

/// etcd's data directory. It is locked while this value exists, so that etcd cannot start on it.
pub trait EtcdDirectory: Send + 'static {
    fn copy(&self) -> &EtcdCopy;
    /// The latest term that this member of etcd has seen.
    fn term(&self) -> u64;
    /// The store at the end of the log.
    fn load(&self, config: &Config) -> Result<Machine, StartError>;
}

/// This member's etcd data directory, opened for the import.
pub(crate) struct OpenCopy {
    copy: EtcdCopy,
    directory: DataDir,
    /// The size of the data, or the error from measuring it. The error is reported only if this
    /// member's data are chosen for the import.
    measured: Result<(Footprint, History), data_dir::Error>,
}

impl OpenCopy {
    /// Locks and reads etcd's directory. Returns `None` while etcd runs on it. Fails if the data
    /// are too large: this member must hold them even if a peer's copy is imported.
    pub(in crate::start) fn open(
        config: &Config,
        etcd_dir: &Path,
    ) -> Result<Option<Self>, StartError> {
        let paths = Paths::new(etcd_dir, config.etcd_wal_dir.as_deref());
        let capacity = Capacity::of(config);
        let directory = match DataDir::open(&paths) {
            Err(data_dir::Error::InUse) => return Ok(None),
            opened => opened.map_err(refusal)?,
        };
        let mut copy = EtcdCopy::of(&directory);
        info!(
            etcd_cluster = format!("{:x}", copy.offer.cluster_id),
            etcd_member = format!("{:x}", copy.offer.member_id),
            term = copy.offer.last.term,
            index = copy.offer.last.index,
            voters = copy.voters.len(),
            "found etcd's data; comparing this copy with those of the other members"
        );
        let measured = match directory.footprint(capacity.keys_max()) {
            Ok(footprint) => Ok((footprint, capacity.decide(&footprint).map_err(refusal)?)),
            Err(error) => Err(error),
        };
        // Decide whether etcd's directory has data. A log past term 1 shows that etcd had a leader,
        // which counts as data. In term 1 the directory is either new or restored from a backup,
        // and only the database shows which.
        let is_unused =
            |(size, _): &(Footprint, _)| size.revision <= 1 && size.users + size.leases == 0;
        copy.has_data = copy.offer.last.term > 1 || !measured.as_ref().is_ok_and(is_unused);
        copy.last_entry = paths.last_entry().map_err(refusal)?;
        copy.database_checksum = measured.as_ref().ok().map(|(footprint, _)| footprint.checksum);
        Ok(Some(Self { copy, directory, measured }))
    }
}

impl EtcdDirectory for OpenCopy {
    fn copy(&self) -> &EtcdCopy {
        &self.copy
    }

    fn term(&self) -> u64 {
        self.directory.term()
    }

    fn load(&self, config: &Config) -> Result<Machine, StartError> {
        let etcd = &self.directory;
        let (footprint, history) = self.measured.as_ref().map_err(refusal)?;
        let database_bytes = etcd.database_bytes();
        let unapplied_entries = etcd.unapplied();
        info!(database_bytes, unapplied_entries, "importing this member's copy of etcd's data");
        if *history == History::Compacted {
            warn!(
                bytes_with_history = footprint.history.bytes,
                quota_bytes = config.quota_bytes,
                "old versions are not imported: etcd's key history would leave too little room \
                 for writes"
            );
        }
        if etcd.v2_keys() > 0 {
            warn!(keys = etcd.v2_keys(), "the keys of etcd's v2 store are not imported");
        }
        load(etcd, *history)
    }
}

/// Imports etcd's data as the first snapshot. `now` is the time since 1970.
///
/// Nothing is written until the whole store has been read. The caller marks etcd's directory as
/// imported only afterwards, so the next start repeats an import that is interrupted here.
pub(in crate::start) fn install(
    fs: &impl FileSystem,
    config: &Config,
    etcd: &impl EtcdDirectory,
    is_alone: bool,
    now: Duration,
) -> Result<ImportRecord, StartError> {
    let copy = etcd.copy();
    let began = Instant::now();
    let outcome = copy.outcome(config, is_alone).map_err(refusal)?;
    let mut record = copy.record(outcome).ok_or(StartError::RemovedFromEtcd)?;
    if etcd.term().max(copy.offer.last.index) > NUMBER_MAX / 2 {
        return Err(refusal("the term or the index of etcd's log is impossibly high"));
    }
    let mut machine = etcd.load(config)?;
    if copy.may_lack_writes(&record.outcome) {
        machine = machine.bumped(now);
    }
    let store = machine.store();
    info!(
        revision = store.revision(),
        keys = store.live_keys(),
        "finished reading etcd's data; saving them as the first snapshot"
    );
    record.outcome.store_checksum = Some(store_checksum(store));
    write_own(fs, config, &record)?;
    let disk = fs.open_disk(&config.data_dir)?;
    storage::FOUNDED.write(&disk, now.as_millis() as u64)?;
    write_snapshot(&mut replay(fs, config, &disk, &record)?, &machine, etcd.term(), &record)?;
    info!(
        revision = store.revision(),
        keys = store.live_keys(),
        leases = store.lease_count(),
        users = store.auth().users().count(),
        authentication = store.auth().is_enabled(),
        took_ms = began.elapsed().as_millis() as u64,
        "etcd's data are imported"
    );
    Ok(record)
}

/// The store at the end of etcd's log.
pub(crate) fn load(etcd: &DataDir, history: History) -> Result<Machine, StartError> {
    etcd.load(history, |txn| convert::txn(txn).ok()).map_err(refusal)
}

/// The index of the imported snapshot. It is always above `FIRST_INDEX`, which is how other members
/// recognise that the cluster has data.
pub(crate) fn snapshot_index(outcome: &Outcome) -> Index {
    Index(outcome.last.index).max(FIRST_INDEX.next())
}

/// Writes the snapshot into a blank directory. `term` is etcd's latest Raft term.
fn write_snapshot<D: Disk>(
    blank: &mut Replayed<D>,
    machine: &Machine,
    term: u64,
    record: &ImportRecord,
) -> Result<(), storage::Error> {
    assert!(blank.is_blank(), "existing data is never replaced");
    // Reset the membership: an interrupted import may have recorded a different one.
    blank.config = Bootstrap::imported(&record.outcome).first;
    // Keep etcd's term: clients that remember the cluster's id and term must not see it decrease.
    let index = snapshot_index(&record.outcome);
    blank.restart_with(EntryId { term: Term(term.max(1)), index }, machine)
}

pub(super) fn replay<F: FileSystem>(
    fs: &F,
    config: &Config,
    disk: &F::Disk,
    record: &ImportRecord,
) -> Result<Replayed<F::Disk>, StartError> {
    let Bootstrap { cluster_id, first, .. } = Bootstrap::imported(&record.outcome);
    let identity = Identity { cluster_id, node_id: record.own.id.into() };
    let options = fs.log_sizes(disk)?;
    Ok(replay::replay(disk, options, identity, &first, config.log_cache_bytes)?)
}
