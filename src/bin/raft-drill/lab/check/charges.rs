//! Groups the findings, so that one mistake gives one entry in the report.

use super::{Finding, Rule, Standard};
use crate::lab::history::{Course, History, fault_at};
use std::collections::{BTreeMap, BTreeSet};

/// A group of findings with the same `rule`, `client` and `doubt` fields. The first finding
/// represents the group.
pub struct Charge {
    pub finding: Finding,
    pub count: usize,
    /// Whether the findings fail the run. If not, they are warnings.
    pub fails: bool,
    /// The charges that only explain this one.
    pub evidence: Vec<Charge>,
    /// The id of the fault at each finding, or `None` before the first fault.
    faults: BTreeSet<Option<usize>>,
}

impl Charge {
    pub fn with_evidence(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.evidence)
    }

    /// Whether `other` shows the same mistake at the same fault.
    fn coincides(&self, other: &Self) -> bool {
        let is_subordinate = match (self.finding.rule, other.finding.rule) {
            (Rule::NoLeader | Rule::SlowTakeover, Rule::NotReady) => true,
            (Rule::SlowTakeover | Rule::LongDowntime, _) => false,
            _ => !other.finding.is_from_probe(),
        };
        // A warning never hides a proved mistake.
        let is_as_grave = self.finding.doubt.is_none() || other.finding.doubt.is_some();
        is_subordinate && is_as_grave && !self.faults.is_disjoint(&other.faults)
    }

    /// Whether `other` may have harmed a standby earlier, which shows only when it must take over.
    fn follows(&self, other: &Self) -> bool {
        let is_cause = match (self.finding.rule, other.finding.rule) {
            (Rule::NoLeader, Rule::NotReady) => true,
            (Rule::TwoLeaders | Rule::NoLeader, _) => !other.finding.is_from_probe(),
            _ => false,
        };
        is_cause && other.faults.first() < self.faults.last()
    }
}

/// The charges for `findings`, which are ordered by time. Failures come before warnings.
pub fn of(
    history: &History,
    findings: impl Iterator<Item = Finding>,
    standard: &Standard,
) -> Vec<Charge> {
    let mut grouped = BTreeMap::new();
    for mut finding in findings {
        let is_tolerated = standard.tolerated.contains(&finding.rule);
        let fails = !is_tolerated && (standard.is_strict || finding.doubt.is_none());
        finding.doubt = finding.doubt.or(is_tolerated.then_some("see --tolerate"));
        let fault = fault_at(history, finding.at).map(|fault| fault.id);
        let kind = (finding.rule, finding.client.clone(), finding.doubt);
        let (evidence, faults) = (Vec::new(), BTreeSet::new());
        let charge =
            grouped.entry(kind).or_insert(Charge { finding, count: 0, fails, evidence, faults });
        charge.count += 1;
        charge.faults.insert(fault);
    }
    let mut all: Vec<Charge> = grouped.into_values().collect();
    // A charge can go only under an earlier one, so the probes' charges come first.
    all.sort_by_key(|Charge { finding, .. }| {
        (!finding.is_from_probe(), finding.rule == Rule::NotReady, finding.at)
    });
    let mut charges: Vec<Charge> = Vec::new();
    for charge in all {
        match explained(&charges, &charge, standard) {
            Some(index) => charges[index].evidence.push(charge),
            None if is_superseded(&charge.finding, &history.course) => {}
            None => charges.push(charge),
        }
    }
    charges.sort_by_key(|charge| (!charge.fails, charge.finding.at));
    charges
}

/// The index of the probe's charge that `other` explains.
fn explained(charges: &[Charge], other: &Charge, standard: &Standard) -> Option<usize> {
    let find = |is_related: &dyn Fn(&Charge) -> bool| {
        charges.iter().position(|charge| {
            let Finding { rule, .. } = &charge.finding;
            charge.finding.is_from_probe()
                && (charge.fails || !other.fails)
                && !standard.tolerated.contains(rule)
                && is_related(charge)
        })
    };
    let has_alike = |charge: &Charge| {
        let is_alike = |known: &Charge| known.finding.rule == other.finding.rule;
        charge.finding.doubt.is_none()
            && !other.finding.is_from_probe()
            && charge.evidence.iter().any(is_alike)
    };
    find(&|charge| charge.coincides(other))
        .or_else(|| find(&|charge| charge.follows(other)))
        .or_else(|| find(&has_alike))
}

/// Whether `finding` only guesses from the traffic what the application's own answers would show.
/// A proved finding always stands, so that one more probe never turns a failure into a pass.
fn is_superseded(finding: &Finding, course: &Course) -> bool {
    let is_about_leaders = matches!(
        finding.rule,
        Rule::WorkStopped
            | Rule::NoLeader
            | Rule::DeposedHolder
            | Rule::SelfDeadlock
            | Rule::LeaseNotRenewed
            | Rule::NeverRecovered
    );
    is_about_leaders && finding.doubt.is_some() && !finding.is_from_probe() && course.knows_leader()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::faults::Kind;
    use crate::lab::history::{Fault, Method};
    use clap::ValueEnum as _;

    /// Each word of `findings` is a rule and the number of its fault, and `?` marks a warning.
    fn shown(findings: &str, options: &str) -> String {
        let fault = |id: usize| Fault::new(id, Kind::Reset, id as u64 * 1000 + 1000, 1);
        let mut history = History { faults: (0..3).map(fault).collect(), ..History::default() };
        history.course.asks_leads = options.contains("--leads");
        history.course.asks_write = options.contains("--write");
        history.course.asks_read = options.contains("--read");
        let of_probes =
            "two-leaders no-leader not-ready write-lost needless-failover slow-takeover";
        let findings = findings.split(' ').enumerate().map(|(index, word)| {
            let (name, number) = word.trim_end_matches('?').split_once('@').unwrap();
            let (rule, at) =
                (Rule::from_str(name, false).unwrap(), number.parse::<u64>().unwrap() * 1000);
            Finding {
                method: (!of_probes.contains(name)).then_some(Method::Put),
                doubt: word.ends_with('?').then_some(""),
                ..Finding::without_call(rule, &index.to_string(), at, String::new())
            }
        });
        let tolerated = options.contains("--tolerate").then_some(Rule::TwoLeaders);
        let standard =
            Standard { tolerated: tolerated.into_iter().collect(), ..Standard::default() };
        let name = |charge: &Charge| {
            charge.with_evidence().map(|one| one.finding.rule.name()).collect::<Vec<_>>().join("<")
        };
        of(&history, findings, &standard).iter().map(name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn traffic_explains_a_probes_finding_instead_of_standing_beside_it() {
        for (findings, options, expected) in [
            (
                "two-leaders@1 deposed-holder@1 lease-lost@1?",
                "--leads",
                "two-leaders<lease-lost<deposed-holder",
            ),
            (
                "watch-abandoned@1 not-ready@2 no-leader@2",
                "--leads",
                "no-leader<not-ready<watch-abandoned",
            ),
            ("two-leaders@1 stalled@1 stalled@3", "--leads", "two-leaders<stalled<stalled"),
            ("two-leaders@1 registration-lost@3", "--leads", "two-leaders registration-lost"),
            ("two-leaders@1 write-lost@1", "--leads", "two-leaders write-lost"),
            ("not-ready@1 no-leader@2", "--leads", "no-leader<not-ready"),
            ("stalled@1 write-lost@2", "--write", "stalled write-lost"),
            ("two-leaders@1 stalled@1", "--leads --tolerate", "stalled two-leaders"),
            (
                "needless-failover@1? lease-lost@1? stalled@1",
                "--leads",
                "stalled needless-failover<lease-lost",
            ),
            ("slow-takeover@1 stalled@1", "--leads", "slow-takeover stalled"),
        ] {
            assert_eq!(shown(findings, options), expected, "{findings}");
        }
    }

    #[test]
    fn traffic_does_not_guess_what_the_application_answers_itself() {
        for (finding, options, is_shown) in [
            ("deposed-holder@1?", "--leads", false),
            ("deposed-holder@1?", "", true),
            ("deposed-holder@1", "--leads", true),
            ("work-stopped@1", "--write", true),
            ("work-stopped@1?", "--write", false),
            ("work-stopped@1", "--leads", true),
            ("write-repeated@1", "--write --read", true),
            ("write-repeated@1", "--write", true),
            ("retry-storm@1?", "--leads", true),
        ] {
            assert_eq!(!shown(finding, options).is_empty(), is_shown, "{finding} {options}");
        }
    }
}
