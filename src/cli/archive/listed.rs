//! Opens an archive, lists its histories, and replays one of them with progress output.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytesize::ByteSize;

use crate::archive::{
    self, Archive, Catalog, Error, Limits, ObjectStorage, RestoreFailure, Restored, Target, Usage,
};
use crate::config::{ArchiveUrl, Config};
use crate::output::exit;

use super::text::{Refusal, remark};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Listed<'a> {
    pub(super) url: &'a ArchiveUrl,
    pub(super) archive: Archive<ObjectStorage>,
    pub(super) catalogs: Vec<Catalog>,
    pub(super) limits: Limits,
}

impl<'a> Listed<'a> {
    pub(super) async fn open(config: &'a Config) -> Result<Self, Refusal> {
        let unset = "RAFT_ARCHIVE_URL is unset: set the variables that the members have. If \
                     several members run here, you can instead change to one member's working \
                     directory";
        let url = &config.archiving.as_ref().ok_or_else(|| Refusal::wrong(unset))?.url;
        let archive = Archive::open(url, &config.archive_access, Usage::Restore);
        let archive = archive.map_err(Refusal::wrong)?;
        let catalogs = tokio::select! {
            catalogs = archive.catalogs() => catalogs,
            never = archive.report_waits(|| 0, remark) => match never {},
        };
        let catalogs = catalogs.map_err(|error| {
            let remedy = "Check RAFT_ARCHIVE_URL, and a bucket's endpoint and credentials";
            Refusal(exit::DISK, format!("cannot list the archive at {url}: {error}. {remedy}"))
        })?;
        if catalogs.is_empty() {
            let why = format!("{}. No folder of a history is directly below {url}", Error::Empty);
            return Err(Refusal::needs_attention(why));
        }
        let limits = Limits::offline(config.memory_limit.bytes());
        Ok(Self { url, archive, catalogs, limits })
    }

    pub(super) async fn replay(
        &self,
        target: Target,
        history: Option<&str>,
    ) -> Result<(&Catalog, Restored), RestoreFailure> {
        let catalog = archive::select(&self.catalogs, target, history)?;
        remark(&format!("replaying {} up to {target}", self.describe(catalog)));
        let (read, mut shown) = (Cell::new(0), Instant::now());
        let mut progress = |bytes: u64, total: u64| {
            read.set(bytes);
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                remark(&format!("  {} % of {}", bytes * 100 / total.max(1), ByteSize(total)));
            }
        };
        let replay = archive::restore(&self.archive, catalog, target, self.limits, &mut progress);
        let restored = tokio::select! {
            restored = replay => restored?,
            never = self.archive.report_waits(|| read.get(), remark) => match never {},
        };
        for warning in &restored.warnings {
            remark(&format!("warning: {warning}; {target} was reached without this object"));
        }
        Ok((catalog, restored))
    }

    /// Lists the archive again.
    pub(super) async fn refresh(&mut self) -> Result<(), Refusal> {
        self.catalogs = self.archive.catalogs().await.map_err(RestoreFailure::from)?;
        Ok(())
    }

    pub(super) fn describe(&self, catalog: &Catalog) -> String {
        match self.catalogs.len() {
            1 => format!("history {}", catalog.history),
            count => format!("history {} (one of {count})", catalog.history),
        }
    }
}
