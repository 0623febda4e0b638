//! Finds the history that a new leader continues, or begins another.
//!
//! Neither the cluster id nor an index and a term identify a history: emptied or rolled-back
//! directories use them all again. So a history is continued only if a known data directory wrote
//! its last segments, and if their entries equal this member's. A copy of an idle cluster passes
//! that test, so a leader also inspects the segments that others add later.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::archive::bucket::Bucket;
use crate::archive::error::Error;
use crate::archive::format::keys::NO_KEY;
use crate::archive::format::name::{History, LOG, Label, Name};
use crate::testpoints::mutate;

use super::{Member, State, Tip, Uploader};

/// How many entries back the first listing begins. A listing of a whole week takes many seconds.
const TAIL_ENTRIES: u64 = 512;
/// Maximum segments whose entries are compared.
const COMPARED_MAX: usize = 4;
/// A leader spends at most about a twentieth of its time on inspections.
const PAUSE_PER_INSPECTION: u32 = 20;
/// Upload intervals between two inspections, at most.
const INTERVALS_PER_INSPECTION: u32 = 18;
/// Upload intervals without new entries after which a copy may have started.
const INTERVALS_OF_A_PAUSE: u32 = 3;

/// The search for segments of other writers.
#[derive(Debug)]
pub(super) struct Inspection {
    /// The segments up to this index have been inspected.
    index: u64,
    /// This member's segments since then.
    uploaded: Vec<Label>,
    /// The start of the last inspection, and its duration.
    last: (Instant, Duration),
    /// When this member last uploaded entries.
    written: Option<Instant>,
}

impl Inspection {
    pub(super) fn after(tip: Tip) -> Self {
        let last = (Instant::now(), Duration::ZERO);
        Self { index: tip.label.end.index, uploaded: Vec::new(), last, written: None }
    }

    pub(super) fn note_upload(&mut self, label: Label) {
        self.uploaded.push(label);
        if label.count > 0 {
            self.written = Some(Instant::now());
        }
    }

    /// A copy continues a history only if it has the history's last entry. So it cannot while the
    /// original keeps uploading entries, and the first entries after a pause need an inspection.
    fn is_due(&self, has_entries: bool, interval: Duration) -> bool {
        let (began, took) = self.last;
        let is_after_pause =
            self.written.is_none_or(|at| at.elapsed() > interval * INTERVALS_OF_A_PAUSE);
        began.elapsed() >= took * PAUSE_PER_INSPECTION
            && ((has_entries && is_after_pause)
                || began.elapsed() >= interval * INTERVALS_PER_INSPECTION)
    }
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    /// Sets the tip, and returns it.
    pub(super) async fn resume(&self, may_continue: bool) -> Result<Tip, Error> {
        let histories = self.archive.histories().await?;
        for &history in histories.iter().rev().filter(|_| may_continue) {
            let tail = self.own_tail(history).await?;
            let Some(last) = tail.last() else { continue };
            self.check_encryption(history, *last)?;
            // After this, the feed has every entry of this cluster that the listing can have shown.
            self.confirm().await?;
            if self.agrees(history, &tail).await? {
                debug!(%history, index = last.label.end.index, "continuing the archive");
                self.warn_of_other_key(last.key_id);
                self.set_tip(history, last.label);
                return Ok(self.tip().expect("just set"));
            }
            warn!(
                %history,
                revision = last.label.end.revision,
                "the archive has writes that this cluster lacks, as after a start from older \
                 volumes. That history is kept, and is not continued"
            );
            // An older history ended for the same reason, even if the feed no longer shows that.
            break;
        }
        // New machines after a disaster are where the key file is forgotten.
        if self.archive.keys.current().0 == NO_KEY {
            for &other in &histories {
                if let Some(newest) = self.archive.newest(other).await? {
                    self.check_encryption(other, newest)?;
                }
            }
        }
        let history = History {
            number: histories.last().map_or(1, |last| last.number.saturating_add(1)),
            cluster_id: self.settings.cluster_id,
            founder: self.settings.writer,
        };
        self.skip_to_head(history).await?;
        if histories.iter().any(|other| other.cluster_id == history.cluster_id) {
            warn!(
                %history,
                "archiving into a new history, beside another with the same cluster id. If this \
                 cluster has lost data, `raft-node archive list` shows what can be restored"
            );
        } else {
            info!(%history, "archiving into a new history");
        }
        Ok(self.tip().expect("the first segment"))
    }

    /// A member that lacks the key file would upload the whole store unencrypted. Whoever turns
    /// encryption off on purpose keeps the old key in the file for a while.
    fn check_encryption(&self, history: History, last: Name) -> Result<(), Error> {
        if self.archive.keys.current().0 == NO_KEY && !self.archive.has_key(last.key_id) {
            return Err(Error::Encrypted(history.to_string(), last.key_id));
        }
        Ok(())
    }

    /// The uploads go on, because that is the way out after the loss of a key.
    fn warn_of_other_key(&self, key_id: u32) {
        if key_id != NO_KEY && !self.archive.has_key(key_id) {
            self.metrics.verification_failures.inc();
            warn!(
                archived = format!("{key_id:08x}"),
                own = format!("{:08x}", self.archive.keys.current().0),
                "the archive changes to this member's key, because its key file lacks the previous \
                 key. A restore needs both keys: give all members the same RAFT_ARCHIVE_KEY_FILE"
            );
        }
    }

    /// Whether a writer with other entries has added segments to `history`. `has_entries` says
    /// whether the upload that is to follow `tip` has any.
    pub(super) async fn is_taken_over(
        &self,
        history: History,
        tip: Label,
        has_entries: bool,
    ) -> Result<bool, Error> {
        let (index, uploaded) = match &*self.state.borrow() {
            State::Shipping { inspection, .. }
                if inspection.is_due(has_entries, self.settings.interval) =>
            {
                (inspection.index, inspection.uploaded.clone())
            }
            _ => return Ok(false),
        };
        let began = Instant::now();
        let mut foreign = self.archive.list(history, LOG, index + 1).await?;
        let last = (began, began.elapsed());
        foreign.retain(|name| !uploaded.contains(&name.label));
        if let Some(last) = foreign.last() {
            if last.label.end.index > self.feed.head().0.index {
                self.confirm().await?;
            }
            if !self.agrees(history, &foreign).await? {
                return Ok(true);
            }
        }
        if let State::Shipping { inspection, .. } = &mut *self.state.borrow_mut() {
            let (index, written) = (tip.end.index, inspection.written);
            *inspection = Inspection { index, uploaded: Vec::new(), last, written };
        }
        Ok(false)
    }

    /// The last segments of `history`. Empty if the history is another cluster's.
    pub(super) async fn own_tail(&self, history: History) -> Result<Vec<Name>, Error> {
        if history.cluster_id != self.settings.cluster_id {
            return Ok(Vec::new());
        }
        let mut back = TAIL_ENTRIES;
        let tail = loop {
            let from = self.feed.head().0.index.saturating_sub(back);
            let tail = self.archive.list(history, LOG, from).await?;
            if from == 0 || !tail.is_empty() {
                break tail;
            }
            back = back.saturating_mul(16);
        };
        let mut known = self.member.peers();
        known.push(self.settings.writer);
        let is_own = known.contains(&history.founder)
            || tail.iter().any(|name| known.contains(&name.label.writer));
        Ok(if is_own { tail } else { Vec::new() })
    }

    /// Whether `tail` is part of this member's log, as far as the feed shows.
    async fn agrees(&self, history: History, tail: &[Name]) -> Result<bool, Error> {
        mutate!(RollbackArchivedOver => return Ok(true));
        let end = tail[tail.len() - 1].label.end;
        let Some(own) = self.feed.read(end.index) else {
            // An archive that is ahead of the feed has entries that this cluster lacks. For one
            // that is behind it, only the order of terms and revisions is left to compare.
            let start = self.feed.start();
            let is_behind = end.index < start.index;
            return Ok(is_behind && end.term <= start.term && end.revision <= start.revision);
        };
        if own.previous.point != end {
            return Ok(false);
        }
        for name in tail.iter().rev().filter(|name| name.label.count > 0).take(COMPARED_MAX) {
            let from = name.label.previous_index().max(self.feed.start().index);
            let Some(own) = self.feed.read(from) else { break };
            let archived = match self.archive.segment(history, *name).await {
                // The upkeep finds it too, and writes a base.
                Err(error) if error.is_unreadable_object() => continue,
                archived => archived?,
            };
            let mut pairs = (from..).map_while(|index| own.link(index).zip(archived.link(index)));
            if !pairs.all(|(own, archived)| own.matches(archived)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
