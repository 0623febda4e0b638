//! Determines what the next start would import from etcd, for `--check`. Writes nothing, and keeps
//! no lock.

use std::path::Path;

use crate::backup::Footprint;
use crate::config::Config;
use crate::etcd::data_dir::{self, DataDir, History, Member, Offer, Paths};
use crate::start::StartError;
use crate::start::capacity::Capacity;
use crate::start::decision::check_copy;
use crate::start::description::Description;
use crate::start::file_system::RealFileSystem;
use crate::start::import::decision::{Decision, Found, decide};
use crate::start::import::{EtcdCopy, load, refusal};

/// Maximum attempts to read the files of a running etcd, which may compact or take a snapshot
/// meanwhile.
const ATTEMPTS: usize = 3;

pub(super) enum Preview {
    /// There is nothing to import.
    NoData,
    /// The import has happened.
    Imported,
    /// The import has happened, but the imported data are missing.
    Lost,
    /// The next start would import this content.
    Due(Box<Content>),
}

/// The content of etcd's directory.
pub(super) struct Content {
    /// Whether etcd is running on the directory. If so, the preview does not replay unapplied log
    /// entries.
    pub(super) is_in_use: bool,
    pub(super) offer: Offer,
    pub(super) members: Vec<Member>,
    pub(super) footprint: Footprint,
    pub(super) unapplied: usize,
    pub(super) v2_keys: usize,
    /// How much history the import keeps, or why it refuses.
    pub(super) history: Result<History, StartError>,
}

/// Previews the import. Fails if a start would fail before or while reading etcd's files. Later
/// refusals are in [`Content::history`].
pub(super) fn preview(config: &Config) -> Result<Preview, StartError> {
    let Some(directory) = &config.etcd_data_dir else { return Ok(Preview::NoData) };
    let held = Description::read(&RealFileSystem, config)?;
    let facts = held.import.facts;
    if let Some(cause) = crate::start::refusal(config, held) {
        return Err(cause.into_error(config));
    }
    match decide(facts) {
        Decision::Import | Decision::Repeat => due(config, directory),
        Decision::Skip if facts.marker == Found::Nothing => Ok(Preview::NoData),
        Decision::ResumeEmpty => Ok(Preview::Lost),
        _ => Ok(Preview::Imported),
    }
}

fn due(config: &Config, directory: &Path) -> Result<Preview, StartError> {
    let paths = Paths::new(directory, config.etcd_wal_dir.as_deref());
    let is_in_use = paths.is_in_use();
    let mut read = content(config, &paths, is_in_use);
    for _ in 1..ATTEMPTS {
        if is_in_use && read.is_err() {
            read = content(config, &paths, is_in_use);
        }
    }
    let content = read.map_err(|error| match error {
        error if is_in_use => refusal(format!(
            "etcd may have changed its files while they were read; try again, or check a copy of \
             a stopped member. The error was: {error}"
        )),
        error => refusal(error),
    })?;
    Ok(Preview::Due(Box::new(content)))
}

fn content(config: &Config, paths: &Paths, is_in_use: bool) -> Result<Content, data_dir::Error> {
    let (etcd, capacity) = (DataDir::inspect(paths)?, Capacity::of(config));
    let mut footprint = etcd.footprint(capacity.keys_max())?;
    let mut import = || {
        let copy = EtcdCopy::of(&etcd);
        let is_alone = check_copy(config, &copy).map_err(|cause| cause.into_error(config))?;
        let history = capacity.decide(&footprint).map_err(refusal)?;
        let outcome = copy.outcome(config, is_alone).map_err(refusal)?;
        copy.record(outcome).ok_or(StartError::RemovedFromEtcd)?;
        if is_in_use {
            // Do not load the data while etcd runs: that could exhaust a memory limit shared with
            // etcd.
            etcd.check_alarms().map_err(refusal)?;
        } else {
            let machine = load(&etcd, history)?;
            let store = machine.store();
            footprint.keys = store.live_keys() as u64;
            footprint.revision = store.revision();
            footprint.leases = store.lease_count() as u64;
            footprint.users = store.auth().users().count() as u64;
        }
        Ok(history)
    };
    let history = import();
    let (offer, members) = (etcd.offer(), etcd.members().to_vec());
    let (unapplied, v2_keys) = (etcd.unapplied(), etcd.v2_keys());
    Ok(Content { is_in_use, offer, members, footprint, unapplied, v2_keys, history })
}
