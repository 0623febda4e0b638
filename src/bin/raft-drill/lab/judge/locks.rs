//! Holders of a lock or an election that go on writing after they have lost it.
//!
//! A deposed holder may well write what needs no lock, such as its status. So a write counts only
//! if it is like those that the holder made with the lock, and unlike those of a waiting contender.

use super::leased_keys::{Lease, LeasedKey, LeasedKeys};
use super::{Case, Finding, Judgement, Rule, family, fault_at, quoted, seconds};
use crate::lab::fault::{Kind, Ms};
use crate::lab::record::Record;
use crate::lab::traffic::{Call, Change, Ending, directory};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The time in which a holder learns of its loss. Go's session looks once a second.
const GRACE: Ms = 2000;
/// While keep-alives are withheld, the first successors soon lose the lock too.
const SUCCESSORS: usize = 8;
/// Two writers that take this many turns, beyond those of a lock's holders, run side by side.
const TURNS: usize = 4;

/// The time in which one lease held a lock.
pub struct Tenure<'h, 'r> {
    pub leased_key: &'h LeasedKey<'r>,
    pub lease: &'h Lease<'r>,
    /// The put of the key, or the deletion of the last key ahead of it.
    pub start: &'r Change,
}

impl Tenure<'_, '_> {
    fn time(&self) -> Range<Ms> {
        self.start.at..self.leased_key.end.map_or(Ms::MAX, |end| end.at)
    }

    /// By revisions, since the lab learns of a change late.
    fn covers(&self, write: &Call) -> bool {
        self.start.revision < write.revision
            && self.leased_key.end.is_none_or(|end| write.revision < end.revision)
    }

    fn uses(&self, call: &Call) -> bool {
        call.connection.is_some()
            && self.lease.calls.iter().any(|own| own.connection == call.connection)
    }
}

/// The writes without a lease, by the time they were sent.
struct Writes<'r>(Vec<&'r Call>);

impl<'r> Writes<'r> {
    fn during(&self, time: Range<Ms>) -> impl Iterator<Item = &'r Call> + Clone {
        let later = &self.0[self.0.partition_point(|write| write.sent < time.start)..];
        later.iter().copied().take_while(move |write| write.sent < time.end)
    }
}

fn families<'r>(writes: impl Iterator<Item = &'r Call>) -> BTreeSet<Vec<u8>> {
    writes.map(|write| family(&write.key)).collect()
}

/// The tenures of each lock, in order, and whether it is known to be a lock. Keys in a directory
/// that clients read may be a queue that they sort themselves, or only registrations.
pub fn locks<'h, 'r>(
    record: &Record,
    leased_keys: &'h LeasedKeys<'r>,
) -> impl Iterator<Item = (bool, Vec<Tenure<'h, 'r>>)> {
    let reads = record.calls.iter().flat_map(|call| &call.reads);
    let listed: BTreeSet<&[u8]> = reads.map(|keys| &keys.key[..]).collect();
    let mut queues: BTreeMap<(bool, &[u8]), Vec<&LeasedKey>> = BTreeMap::new();
    for leased_key in &leased_keys.all {
        let (key, directory) = (&leased_key.put.key[..], directory(&leased_key.put.key));
        if leased_key.is_queued || listed.contains(directory) {
            queues.entry((leased_key.is_queued, directory)).or_default().push(leased_key);
        }
        if !leased_key.is_queued && leased_key.is_guarded {
            queues.entry((true, key)).or_default().push(leased_key);
        }
    }
    queues.into_iter().map(|((is_known, _), queue)| {
        let (mut tenures, mut vacated) = (Vec::new(), queue[0].put);
        for leased_key in queue {
            let start =
                if leased_key.put.revision > vacated.revision { leased_key.put } else { vacated };
            // The key may have gone before its turn.
            if leased_key.end.is_some_and(|end| end.revision <= start.revision) {
                continue;
            }
            let lease = leased_keys.leases.get(&leased_key.put.lease);
            tenures.extend(lease.map(|lease| Tenure { leased_key, lease, start }));
            let Some(end) = leased_key.end else { break };
            vacated = end;
        }
        (is_known, tenures)
    })
}

impl Case<'_> {
    pub(super) fn judge_locks(&self, leased_keys: &LeasedKeys, judgement: &mut Judgement) {
        let is_write = |call: &&Call| {
            call.write.is_some() && call.lease == 0 && call.ending == Ending::Answered
        };
        let mut writes = Writes(self.calls.values().flatten().copied().filter(is_write).collect());
        writes.0.sort_by_key(|write| write.sent);
        for (is_known, tenures) in locks(self.record, leased_keys) {
            judgement.tally.locks += usize::from(is_known);
            for (index, old) in tenures.iter().enumerate().filter(|(_, one)| one.leased_key.is_lost)
            {
                let later = &tenures[index + 1..];
                let mut rivals =
                    later.iter().take(SUCCESSORS).take_while(|new| is_rival(old, new)).peekable();
                judgement.tally.holders_deposed += usize::from(is_known && rivals.peek().is_some());
                let found = rivals.filter_map(|new| self.overlap(old, new, &writes));
                let found = found.min_by_key(|finding| finding.doubt.is_some());
                let found = found.or_else(|| self.turns(old, later, &writes));
                judgement.findings.extend(found.filter(|one| is_known || one.doubt.is_none()));
            }
        }
    }

    /// The time after the loss of `old`, in which its process should write no more.
    fn aftermath(&self, old: &Tenure) -> Range<Ms> {
        let (client, loss) = (&old.lease.renewed.client, old.time().end);
        // A frozen holder cannot learn of its loss before the thaw.
        let freeze = fault_at(self.record, loss).filter(|fault| {
            fault.kind == Kind::FreezeInstance && fault.instance == self.record.instance_of(client)
        });
        freeze.map_or(loss, |fault| fault.to.max(loss)) + GRACE
            ..self.exit_after(client, old.start.at)
    }

    /// `deposed-holder`: the `old` holder writes without a comparison while `new` holds the lock.
    ///
    /// The mistake is proven if both write the same keys with the lock, and `new` was seen to wait
    /// without writing them.
    fn overlap(&self, old: &Tenure, new: &Tenure, writes: &Writes) -> Option<Finding> {
        let (client, rival) = (&old.lease.renewed.client, &new.lease.renewed.client);
        let is_of = |tenure: &Tenure, write: &Call| {
            write.client == tenure.lease.renewed.client && (client != rival || tenure.uses(write))
        };
        // A client has one connection to each member, so a second one is another client's.
        let is_apart = |write: &Call| {
            let is_twin = |call: &&Call| call.member == write.member && call.sent < write.sent;
            client != rival || new.lease.calls.iter().any(is_twin)
        };
        let before = writes.during(old.time()).filter(|write| old.covers(write));
        let held = families(before.clone().filter(|write| is_of(old, write)));
        let waiting = families(before.filter(|write| is_of(new, write)));
        let after = writes.during(new.time()).filter(|write| new.covers(write));
        let shared = families(after.clone().filter(|write| is_of(new, write)));
        let early = families(
            writes
                .during(0..old.leased_key.put.at.saturating_sub(GRACE))
                .filter(|write| is_of(old, write)),
        );
        let has_waited = self.calls[&**rival][0].sent + GRACE / 2 < old.time().end;
        let aftermath = self.aftermath(old);
        let late = after.filter(|write| {
            aftermath.contains(&write.sent) && write.plain_write().is_some() && is_of(old, write)
        });
        let weigh = |write: &Call| {
            let family = family(&write.key);
            if !held.contains(&family) || waiting.contains(&family) || !is_apart(write) {
                return None;
            }
            let may_be_locked = waiting.is_empty() && !early.contains(&family);
            let doubt = Some("these keys may need no lock");
            if shared.contains(&family) {
                Some(doubt.filter(|_| !has_waited))
            } else {
                may_be_locked.then_some(doubt)
            }
        };
        let (doubt, write) = late
            .filter_map(|write| Some((weigh(write)?, write)))
            .min_by_key(|(doubt, _)| doubt.is_some())?;
        let what = format!(
            "The client wrote without a comparison {} after it had lost {} with its lease, while \
             {rival} held {}.",
            seconds(write.sent - old.time().end),
            quoted(&old.leased_key.put.key),
            quoted(&new.leased_key.put.key),
        );
        Some(Finding::at_call(Rule::DeposedHolder, write, what, doubt))
    }

    /// `deposed-holder`: keys have one writer before the loss of a lock, and two in turns after it.
    ///
    /// Where the wire does not tell contenders apart, what they write may.
    fn turns(&self, old: &Tenure, later: &[Tenure], writes: &Writes) -> Option<Finding> {
        let shapes = |time: Range<Ms>| {
            let mut shapes: BTreeMap<Vec<u8>, Vec<(u64, &Call)>> = BTreeMap::new();
            for write in writes.during(time).filter(|one| one.client == old.lease.renewed.client) {
                let shape = write.plain_write().map(|plain| (plain.shape, write));
                shapes.entry(family(&write.key)).or_default().extend(shape);
            }
            shapes
        };
        let Range { start, end } = self.aftermath(old);
        let time = start..end.min(start + self.limit);
        let handovers = later.iter().take_while(|new| new.start.at < time.end).count();
        // The lab learns of the loss late, when the next holder may have begun.
        let before = shapes(old.time().start..old.time().end.saturating_sub(GRACE / 2));
        shapes(time).into_iter().find_map(|(family, mut after)| {
            let held = before.get(&family).filter(|held| held.len() > 2)?;
            let own = held[0].0;
            after.dedup_by_key(|(shape, _)| *shape == own);
            let (_, write) = after.iter().find(|(shape, _)| *shape == own)?;
            let what = format!(
                "After {} had gone with its lease, writes like its holder's took {} turns with \
                 those of another writer, without a comparison.",
                quoted(&old.leased_key.put.key),
                after.len()
            );
            let has_waited = later.first().is_some_and(|new| new.leased_key.put.at + GRACE < start);
            let doubt = (!has_waited).then_some("the other writer may not be a contender");
            (held.iter().all(|(shape, _)| *shape == own) && after.len() > TURNS + handovers)
                .then(|| Finding::at_call(Rule::DeposedHolder, write, what, doubt))
        })
    }
}

/// Whether the wire shows `new` to be another contender: by its name, or by its connections.
fn is_rival(old: &Tenure, new: &Tenure) -> bool {
    let connections = |tenure: &Tenure| -> BTreeSet<_> {
        tenure.lease.calls.iter().map(|call| call.connection).collect()
    };
    old.lease.renewed.client != new.lease.renewed.client
        || connections(old).is_disjoint(&connections(new))
}
