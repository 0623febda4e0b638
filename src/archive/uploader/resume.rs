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

/// The search for a history's last segments starts this many entries before the newest entry.
/// Listing a whole week instead would take many seconds.
const TAIL_ENTRIES: u64 = 512;
/// Maximum number of archived segments whose entries are compared with this member's log.
const COMPARED_MAX: usize = 4;
/// The leader regularly checks the archive for segments from other writers. The minimum interval is
/// the last check's duration times this factor, so the checks take at most about 5% of the time.
const PAUSE_PER_INSPECTION: u32 = 20;
/// The number of upload intervals between two checks for segments that other writers have added.
const INTERVALS_PER_INSPECTION: u32 = 18;
/// A cluster counts as idle after this many upload intervals without new entries. A copy of the
/// cluster may append to the same archived history during an idle period.
const IDLE_INTERVALS: u32 = 3;

/// The state of the leader's periodic check for segments that other writers have added to its
/// history.
#[derive(Debug)]
pub(super) struct Inspection {
    /// The segments up to this index have been checked for uploads by other writers.
    index: u64,
    /// The segments that this member has uploaded since the last check for other writers.
    uploaded: Vec<Label>,
    /// The start and the duration of the last check for other writers' segments.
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

    /// Whether it is time to check the archive for segments from other writers. The check runs
    /// periodically, and before the first upload of entries after an idle period.
    ///
    /// Idle periods matter because a copy of the cluster can append to this history only if it has
    /// the history's last entry. That is possible only while this cluster is idle.
    fn is_due(&self, has_entries: bool, interval: Duration) -> bool {
        let (began, took) = self.last;
        let is_after_pause = self.written.is_none_or(|at| at.elapsed() > interval * IDLE_INTERVALS);
        began.elapsed() >= took * PAUSE_PER_INSPECTION
            && ((has_entries && is_after_pause)
                || began.elapsed() >= interval * INTERVALS_PER_INSPECTION)
    }
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    /// Finds the archived history to continue, or begins a new one. Records and returns the last
    /// segment of that history.
    pub(super) async fn resume(&self, may_continue: bool) -> Result<Tip, Error> {
        let histories = self.archive.histories().await?;
        for &history in histories.iter().rev().filter(|_| may_continue) {
            let tail = self.own_tail(history).await?;
            let Some(last) = tail.last() else { continue };
            self.check_encryption(history, *last)?;
            // Catch up before comparing, so that this member has applied every entry that its
            // cluster may have archived.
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
                "the archive has writes that this cluster lacks, perhaps because the cluster was \
                 started from older volumes. The archived history is kept, but this cluster will \
                 not add to it"
            );
            // Do not try to continue an older history. Older histories have diverged from this
            // cluster's log too, although the upload buffer might no longer hold the entries that
            // prove it.
            break;
        }
        // Refuse to begin an unencrypted history beside an encrypted one. The key file is easily
        // forgotten on new machines after a disaster.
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
            creator: self.settings.writer,
        };
        self.skip_to_head(history).await?;
        if histories.iter().any(|other| other.cluster_id == history.cluster_id) {
            warn!(
                %history,
                "archiving into a new history (a new folder of the archive), because this cluster \
                 cannot continue the existing history that has its cluster id. If this cluster has \
                 lost data, `raft-node archive list` shows what can be restored"
            );
        } else {
            info!(%history, "archiving into a new history");
        }
        Ok(self.tip().expect("the first upload has set the tip"))
    }

    /// Refuses to continue an encrypted archive in plain text by accident, for example after the
    /// key file was forgotten. Fails if encryption is off and this member lacks the key of the
    /// object `last`.
    ///
    /// To turn encryption off on purpose, the operator keeps the old key in the key file for a
    /// while.
    fn check_encryption(&self, history: History, last: Name) -> Result<(), Error> {
        if self.archive.keys.current().0 == NO_KEY && !self.archive.has_key(last.key_id) {
            return Err(Error::Encrypted(history.to_string(), last.key_id));
        }
        Ok(())
    }

    /// Warns if the archive was written with a key that this member lacks. Uploads continue with
    /// this member's key, so that a cluster can recover from a lost key.
    fn warn_of_other_key(&self, key_id: u32) {
        if key_id != NO_KEY && !self.archive.has_key(key_id) {
            self.metrics.verification_failures.inc();
            warn!(
                archived = format!("{key_id:08x}"),
                own = format!("{:08x}", self.archive.keys.current().0),
                "this member lacks the archive's previous encryption key, and now encrypts with \
                 its own key. A restore needs both keys: give all members the same \
                 RAFT_ARCHIVE_KEY_FILE"
            );
        }
    }

    /// Whether another writer has added segments to `history` that conflict with this member's log.
    /// Checks only if the periodic check is due. `has_entries` is whether the next upload contains
    /// entries.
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
        let is_own = known.contains(&history.creator)
            || tail.iter().any(|name| known.contains(&name.label.writer));
        Ok(if is_own { tail } else { Vec::new() })
    }

    /// Whether the segments in `tail` match this member's log. Only entries that are still in the
    /// upload buffer can be compared.
    async fn agrees(&self, history: History, tail: &[Name]) -> Result<bool, Error> {
        mutate!(RollbackArchivedOver => return Ok(true));
        let end = tail[tail.len() - 1].label.end;
        let Some(local) = self.feed.read(end.index) else {
            // The archive's last entry is not in this member's upload buffer. If that entry is
            // newer than the buffer, the archive has entries that this cluster lacks, so the two
            // disagree. If it is older, only check that its term and revision are not higher than
            // those at the buffer's start.
            let start = self.feed.start();
            let is_behind = end.index < start.index;
            return Ok(is_behind && end.term <= start.term && end.revision <= start.revision);
        };
        if local.previous.point != end {
            return Ok(false);
        }
        for name in tail.iter().rev().filter(|name| name.label.count > 0).take(COMPARED_MAX) {
            let from = name.label.previous_index().max(self.feed.start().index);
            let Some(local) = self.feed.read(from) else { break };
            let archived = match self.archive.segment(history, *name).await {
                // Skip an unreadable segment. The archive's periodic verification detects the
                // damage too, and writes a new base snapshot.
                Err(error) if error.is_unreadable_object() => continue,
                archived => archived?,
            };
            let mut pairs = (from..).map_while(|index| local.link(index).zip(archived.link(index)));
            if !pairs.all(|(local, archived)| local.matches(archived)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
