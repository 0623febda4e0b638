//! Writes that were applied twice.

use super::{Case, key_pattern};
use crate::lab::check::{Finding, Judgement, Rule};
use crate::lab::history::{Call, Ending, Ms};
use std::collections::BTreeMap;

/// Groups of identical puts, keyed by their digest and by the exit time of the process that sent
/// them.
type Copies<'r> = BTreeMap<(u64, Ms), Vec<&'r Call>>;

impl Case<'_> {
    pub fn judge_writes(&self, judgement: &mut Judgement) {
        for calls in self.calls.values() {
            judgement.tally.replies_lost += calls.iter().filter(|call| is_lost(call)).count();
            let mut by_pattern: BTreeMap<Vec<u8>, Copies> = BTreeMap::new();
            for call in calls {
                let Some(put) = call.plain_write().filter(|write| !write.is_delete) else {
                    continue;
                };
                let copies = by_pattern.entry(key_pattern(&call.key)).or_default();
                copies
                    .entry((put.digest, self.exit_after(&call.client, call.sent)))
                    .or_default()
                    .push(call);
            }
            for copies in by_pattern.values() {
                // Find how many copies of the same put the client normally sends. Use only the puts
                // whose responses were not lost. Several copies can be normal, because instances
                // that share an address look like one client.
                let whole = copies.values().filter(|puts| !puts.iter().any(|put| is_lost(put)));
                let mut counts: Vec<usize> = whole.map(Vec::len).collect();
                counts.sort_unstable();
                let Some(usual) = counts.get(counts.len() * 9 / 10) else { continue };
                // A put counts as retried only if it was sent exactly once more than usual. A put
                // sent even more often is probably a heartbeat, which is allowed to repeat.
                let surplus = copies.values().filter(|puts| puts.len() == usual + 1);
                judgement.findings.extend(surplus.filter_map(|puts| self.repeat(puts, calls)));
            }
        }
    }

    /// `write-repeated`: after a lost reply, a client sends the same put again without a
    /// comparison.
    ///
    /// `puts` are identical puts of one client, and `calls` are all calls of that client.
    fn repeat(&self, puts: &[&Call], calls: &[&Call]) -> Option<Finding> {
        let first = puts.iter().find(|put| is_lost(put))?;
        let second = puts.iter().find(|put| !is_lost(put) && put.sent >= first.ended)?;
        let later = &calls[calls.partition_point(|call| call.sent < first.ended)..];
        let mut between = later.iter().take_while(|call| call.sent <= second.sent);
        let has_looked =
            between.any(|call| call.reads.iter().any(|keys| keys.contains(&first.key)));
        // The second put is not a blind retry if it came much later, or if the client read the key
        // first.
        if second.sent > first.ended + self.limit || has_looked {
            return None;
        }
        let what = format!(
            "The put was applied at revision {}. Its reply was lost, and the retry applied it \
             again at {}.",
            first.revision, second.revision
        );
        Some(Finding {
            at: first.ended,
            ..Finding::at_call(Rule::WriteRepeated, first, what, None)
        })
    }
}

fn is_lost(call: &Call) -> bool {
    call.ending == Ending::ReplyLost
}
