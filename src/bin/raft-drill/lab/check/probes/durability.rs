//! The rules for `--read`: each acknowledged number is stored, and no number is stored twice.

use crate::lab::check::finding::{Finding, Rule};
use crate::lab::check::wording::thousands;
use crate::lab::etcd::rules::fault_at;
use crate::lab::history::History;
use crate::lab::history::fault::Fault;
use crate::lab::history::instance::{InstanceId, Ms};
use crate::lab::history::ledger::{Entry, Fate};
use std::collections::{BTreeMap, BTreeSet};

/// A thawed leader may still acknowledge writes for this long after its fault.
const AFTER_FAULT: Ms = 3000;
const NUMBERS_SHOWN: usize = 5;
const GROUPS_SHOWN: usize = 8;

#[derive(Clone, Copy)]
enum Harm {
    Lost,
    Doubled,
    Returned,
}

impl Harm {
    /// The index of the audit that first showed this harm to `entry`.
    fn since(self, entry: &Entry) -> Option<usize> {
        match (self, entry.fate) {
            (Self::Lost, Fate::Lost(audit)) | (Self::Doubled, Fate::Doubled(audit)) => Some(audit),
            (Self::Returned, Fate::Stored) => Some(entry.hole?.audit),
            _ => None,
        }
    }
}

/// What became of the writes of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// The acknowledged writes. If `is_checked`, only those that an audit has covered.
    pub acknowledged: usize,
    pub lost: usize,
    pub doubled: usize,
    /// The numbers that one leader lacked, and that only another leader has shown since.
    pub returned: usize,
    /// Whether the latest audit succeeded.
    pub is_checked: bool,
}

impl Writes {
    pub fn of(history: &History) -> Self {
        let ledger = &history.ledger;
        let is_checked = ledger.audits.last().is_some_and(|audit| !audit.has_failed());
        let count = |is_wanted: &dyn Fn(&Entry) -> bool| {
            ledger.entries.iter().filter(|entry| is_wanted(entry)).count()
        };
        let is_covered = |entry: &Entry| !matches!(entry.fate, Fate::Unchecked | Fate::Ambiguous);
        Self {
            acknowledged: count(&|entry| {
                entry.acknowledged().is_some() && (!is_checked || is_covered(entry))
            }),
            lost: count(&|entry| Harm::Lost.since(entry).is_some()),
            doubled: count(&|entry| Harm::Doubled.since(entry).is_some()),
            returned: count(&|entry| Harm::Returned.since(entry).is_some()),
            is_checked,
        }
    }
}

/// `write-lost`: an acknowledged number is missing once the application has recovered. If only
/// another leader has shown the number since, that is a warning.
///
/// `write-doubled`: a number that the lab sent once is stored twice.
pub fn findings(history: &History, writes: Writes) -> impl Iterator<Item = Finding> {
    let [all, lost, doubled, returned] =
        [writes.acknowledged, writes.lost, writes.doubled, writes.returned].map(thousands);
    let of_lost = format!("--read lacks {lost} of {all} acknowledged numbers.");
    let of_doubled = format!("--read shows {doubled} of the numbers more than once.");
    let of_returned = format!(
        "A leader lacked {returned} of {all} acknowledged numbers, which returned only with \
         another leader."
    );
    let of_returned = (writes.lost == 0).then_some((Harm::Returned, of_returned));
    let all = [(Harm::Lost, of_lost), (Harm::Doubled, of_doubled)].into_iter().chain(of_returned);
    all.filter_map(|(harm, summary)| finding(history, harm, summary))
}

/// The fault that harmed `entry`: the first that was still to come or in effect, among those that
/// began between the audit with the index `audit` and the successful audit before it.
fn cause<'r>(history: &'r History, entry: &Entry, audit: usize) -> Option<&'r Fault> {
    let audits = &history.ledger.audits;
    let previous = audits[..audit].iter().rfind(|audit| !audit.has_failed());
    let between = previous.map_or(0, |audit| audit.began)..audits[audit].began;
    let mut faults = history.faults.iter().filter(|fault| between.contains(&fault.from));
    faults.find(|fault| entry.sent <= fault.to + AFTER_FAULT).or(fault_at(history, between.end))
}

/// One finding for all numbers that suffered `harm`, with a sentence for each fault and instance.
fn finding(history: &History, harm: Harm, summary: String) -> Option<Finding> {
    let mut groups = BTreeMap::<(Option<usize>, InstanceId), Vec<&Entry>>::new();
    for entry in &history.ledger.entries {
        if let Some(audit) = harm.since(entry) {
            let fault = cause(history, entry, audit).map(|fault| fault.id);
            groups.entry((fault, entry.instance)).or_default().push(entry);
        }
    }
    let ((first_fault, _), first) = groups.first_key_value()?;
    let at = first_fault.map_or(first[0].sent, |id| first[0].sent.max(history.faults[id].from));
    let sentences = groups.iter().take(GROUPS_SHOWN).map(|((fault, instance), entries)| {
        let when = fault.map_or("Before the first fault".to_owned(), |id| {
            format!("At fault {}, {}", id + 1, history.faults[id].title())
        });
        let is_acknowledged = entries.iter().all(|entry| entry.acknowledged().is_some());
        let how = if is_acknowledged { "acknowledged by" } else { "sent to" };
        let numbers = entries.iter().take(NUMBERS_SHOWN).map(|entry| entry.number.to_string());
        let more = (entries.len() > NUMBERS_SHOWN).then(|| "…".to_owned());
        let numbers = numbers.chain(more).collect::<Vec<_>>().join(", ");
        let (count, name) = (thousands(entries.len()), history.name_of(*instance));
        format!("{when}: {count}, {how} {name} ({numbers}).")
    });
    let hint = first_fault.is_none().then(|| {
        "Does --read print what --write stores, does --write fail when it is refused (curl needs \
         --fail), and is $LAB_NUMBER in single quotes?"
            .to_owned()
    });
    let what = [summary].into_iter().chain(sentences).chain(hint).collect::<Vec<_>>().join(" ");
    let instances: BTreeSet<InstanceId> = groups.keys().map(|(_, id)| *id).collect();
    let names: Vec<String> = instances.into_iter().map(|id| history.name_of(id)).collect();
    let (rule, doubt) = match harm {
        Harm::Lost => (Rule::WriteLost, None),
        Harm::Doubled => (Rule::WriteDoubled, None),
        Harm::Returned => (Rule::WriteLost, Some("that leader may only have lagged")),
    };
    Some(Finding { doubt, ..Finding::without_call(rule, &names.join(" and "), at, what) })
}
