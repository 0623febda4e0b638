//! Detects reads that returned an older state than the client had seen before.

use super::Case;
use super::knowledge::changes_by_keys;
use crate::lab::check::{Finding, Judgement, Rule};
use crate::lab::history::{Call, Change, Keys, Ms, member_name};
use std::collections::BTreeMap;

/// A client is assumed to have rejected a response if it quickly repeats the read at another
/// member. The repeat is quick if its delay is below the client's previous pause between reads
/// divided by this factor.
const HASTE: Ms = 4;

impl Case<'_> {
    pub fn judge_reads(&self, judgement: &mut Judgement) {
        let mut series: BTreeMap<(&str, &Keys), Vec<&Call>> = BTreeMap::new();
        for (client, calls) in &self.calls {
            for call in calls {
                judgement.tally.serializable_reads += usize::from(call.is_serializable);
                for keys in &call.reads {
                    series.entry((client, keys)).or_default().push(call);
                }
            }
        }
        series.retain(|_, reads| reads.iter().any(|read| read.is_serializable));
        let changes = changes_by_keys(self.history, series.keys().map(|(_, keys)| *keys));
        for ((_, keys), reads) in &series {
            let stale = self.stale(reads, &changes[keys]);
            // Report stale reads only if this client made at least two on this key range. One is
            // tolerated, because a client cannot tell that a member lags until that member returns
            // a stale response.
            if stale.len() > 1 {
                judgement.findings.extend(stale);
            }
        }
    }

    /// `read-went-back`: a serializable read returns an older state than the client has read
    /// before.
    ///
    /// `reads` are one client's reads of one key range, and `changes` are the changes in that
    /// range.
    fn stale(&self, reads: &[&Call], changes: &[&Change]) -> Vec<Finding> {
        let is_hasty = |at: usize| {
            let pause = reads[at].sent.saturating_sub(reads[at.saturating_sub(1)].ended);
            reads.get(at + 1).is_some_and(|next| {
                let rest = next.sent.saturating_sub(reads[at].ended);
                next.member != reads[at].member && HASTE * rest < pause
            })
        };
        // A quick reread at another member normally shows that the client rejected a stale
        // response. That does not hold if the client often rereads after fresh responses too.
        let is_fresh = |at: &usize| reads[*at].revision >= reads[at - 1].revision;
        let is_habit =
            (1..reads.len()).filter(is_fresh).filter(|at| is_hasty(*at)).count() > reads.len() / 10;
        let mut by_end = reads.to_vec();
        by_end.sort_by_key(|read| read.ended);
        let mut earlier = by_end.into_iter().peekable();
        let (mut newest, mut findings) = (None::<&Call>, Vec::new());
        for (at, read) in reads.iter().enumerate() {
            // Compare this read only with responses that arrived before it was sent. Concurrent
            // reads have no known order.
            while let Some(done) = earlier.next_if(|done| done.ended < read.sent) {
                let is_over = |old: &&Call| self.exit_after(&old.client, old.sent) < done.sent;
                newest = newest
                    .filter(|old| old.revision > done.revision && !is_over(old))
                    .or(Some(done));
            }
            let Some(seen) =
                newest.filter(|seen| self.exit_after(&seen.client, seen.sent) > read.sent)
            else {
                continue;
            };
            // A read at an older revision is harmless unless the keys changed between that revision
            // and the newest one that the client has seen.
            let unseen =
                changes.get(changes.partition_point(|change| change.revision <= read.revision));
            if !read.is_serializable || unseen.is_none_or(|change| change.revision > seen.revision)
            {
                continue;
            }
            if is_hasty(at) && !is_habit {
                continue;
            }
            let what = format!(
                "{} answered a serializable read with the keys as of revision {}. The client had \
                 already read a newer state, at revision {}.",
                member_name(read.member),
                read.revision,
                seen.revision
            );
            let doubt = Some("stale reads may be acceptable to this client");
            findings.push(Finding::at_call(Rule::ReadWentBack, read, what, doubt));
        }
        findings
    }
}
