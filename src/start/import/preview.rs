//! What the next start would import, for the dry run. Writes nothing, and keeps no lock.

use std::path::Path;

use crate::backup::Footprint;
use crate::backup::data_dir::{self, DataDir, History, Member, Offer, Paths};
use crate::config::NodeConfig;
use crate::start::capacity::Capacity;
use crate::start::error::StartError;
use crate::start::identity::Identity;
use crate::start::restore::etcd_directory;

use super::decision::{Decision, decide};
use super::record::{marker_path, own_path};
use super::{crossed, explain, facts, forced, install, read, refusal};

/// A running etcd may compact or take a snapshot during an attempt.
const ATTEMPTS: usize = 3;

pub(crate) enum Preview {
    /// There is nothing to import.
    NoData,
    /// The import has happened.
    Imported,
    /// The import has happened, and its result is gone.
    Lost,
    Due(Box<Content>),
}

/// The content of etcd's directory.
pub(crate) struct Content {
    /// Whether etcd runs on it. Then the entries that its database lacks were not replayed.
    pub(crate) is_in_use: bool,
    pub(crate) offer: Offer,
    pub(crate) members: Vec<Member>,
    pub(crate) footprint: Footprint,
    pub(crate) unapplied: usize,
    pub(crate) v2_keys: usize,
    /// How much history the import keeps, or why it refuses.
    pub(crate) history: Result<History, StartError>,
}

/// The error is one that would end the start before it has read etcd's files.
pub(crate) fn preview(config: &NodeConfig) -> Result<Preview, StartError> {
    let Some(directory) = &config.etcd_data_dir else { return Ok(Preview::NoData) };
    let (own, marker) = (read(&own_path(config)), read(&marker_path(directory)));
    match decide(facts(config, directory, &own, &marker)?) {
        Decision::Import | Decision::Repeat => due(config, directory),
        Decision::Refuse(why) => Err(explain(why, config, directory, own.and(marker))),
        Decision::Skip if matches!(marker, Ok(None)) => {
            etcd_directory::check(config, &Identity::configured(config))?;
            Ok(Preview::NoData)
        }
        Decision::ResumeEmpty => Ok(Preview::Lost),
        Decision::Skip | Decision::Resume | Decision::Forget => Ok(Preview::Imported),
    }
}

fn due(config: &NodeConfig, directory: &Path) -> Result<Preview, StartError> {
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

fn content(
    config: &NodeConfig,
    paths: &Paths,
    is_in_use: bool,
) -> Result<Content, data_dir::Error> {
    let (etcd, capacity) = (DataDir::inspect(paths)?, Capacity::of(config));
    let mut footprint = etcd.footprint(capacity.keys_max())?;
    let mut import = || {
        crossed::check(config, &etcd)?;
        let is_alone = forced::is_alone(config, &etcd)?;
        let history = capacity.decide(&footprint).map_err(refusal)?;
        install::record(config, &etcd, is_alone)?;
        if is_in_use {
            // Loading could exhaust a memory limit that this process shares with etcd.
            etcd.check_alarms().map_err(refusal)?;
        } else {
            let machine = install::load(&etcd, history)?;
            let store = machine.store();
            (footprint.keys, footprint.revision) = (store.live_keys() as u64, store.revision());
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
