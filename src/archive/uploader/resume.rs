//! Finds the history that a new leader continues, or begins another.
//!
//! Neither the cluster id nor an index and a term identify a history: emptied or rolled-back
//! directories use them all again. So a history is continued only if a known data directory wrote
//! its last segments, and if their entries equal this member's. A copy of an idle cluster passes
//! that test, so a leader also inspects the segments that others add later.

use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::archive::bucket::Bucket;
use crate::archive::error::Error;
use crate::archive::format::keys::NO_KEY;
use crate::archive::format::name::{History, LOG, Label, Name};
use crate::testpoints::mutate;

use super::{Member, Tip, Uploader};

/// How many entries back the first listing begins. A listing of a whole week takes many seconds.
const TAIL_ENTRIES: u64 = 512;
/// Maximum segments whose entries are compared.
const COMPARED_MAX: usize = 4;
/// A leader spends at most about a twentieth of its time on inspections.
const PAUSE_PER_INSPECTION: u32 = 20;

/// The search for segments of other writers.
#[derive(Debug, Default)]
pub(super) struct Inspection {
    /// The segments up to this index have been inspected.
    index: u64,
    /// This member's segments since then.
    pub(super) uploaded: Vec<Label>,
    due: Option<Instant>,
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    /// Sets the tip, and returns its history.
    pub(super) async fn resume(&self, may_continue: bool) -> Result<History, Error> {
        let histories = self.archive.histories().await?;
        for &history in histories.iter().rev().filter(|_| may_continue) {
            let tail = self.own_tail(history).await?;
            let Some(last) = tail.last() else { continue };
            self.check_encryption(history, *last)?;
            // After this, the feed has every entry of this cluster that the listing can have shown.
            self.confirm().await?;
            if self.agrees(history, &tail).await? {
                debug!(%history, index = last.label.end.index, "continuing the archive");
                self.tip.send_replace(Some(Tip { history, label: last.label }));
                self.inspected_up_to(last.label.end.index, None);
                return Ok(history);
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
        let history = History {
            number: histories.last().map_or(1, |last| last.number.saturating_add(1)),
            cluster_id: self.settings.cluster_id,
            founder: self.settings.writer,
        };
        self.confirm().await?;
        self.inspected_up_to(0, None);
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
        Ok(history)
    }

    /// A member that lacks the key file would upload the whole store unencrypted. Whoever turns
    /// encryption off on purpose keeps the old key in the file for a while.
    fn check_encryption(&self, history: History, last: Name) -> Result<(), Error> {
        if self.archive.keys.current().0 == NO_KEY && !self.archive.has_key(last.key_id) {
            return Err(Error::UnknownKey(last.path(history), last.key_id));
        }
        Ok(())
    }

    /// Whether a writer with other entries has added segments to the history of `tip`.
    pub(super) async fn is_taken_over(&self, Tip { history, label }: Tip) -> Result<bool, Error> {
        let began = Instant::now();
        let Inspection { index, due, .. } = *self.inspection.borrow();
        if due > Some(began) {
            return Ok(false);
        }
        let mut foreign = self.archive.list(history, LOG, index + 1).await?;
        let due = began + began.elapsed() * PAUSE_PER_INSPECTION;
        foreign.retain(|name| !self.inspection.borrow().uploaded.contains(&name.label));
        if let Some(last) = foreign.last() {
            if last.label.end.index > self.feed.head().0.index {
                self.confirm().await?;
            }
            if !self.agrees(history, &foreign).await? {
                return Ok(true);
            }
        }
        self.inspected_up_to(label.end.index, Some(due));
        Ok(false)
    }

    fn inspected_up_to(&self, index: u64, due: Option<Instant>) {
        self.inspection.replace(Inspection { index, uploaded: Vec::new(), due });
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
