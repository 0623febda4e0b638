//! The report of a drill: one row per round, and whether it passed.

use crate::drills::probe::{self, Findings, Violations};
use crate::shared::cluster::control::Fault;
use crate::shared::median::median;
use crate::shared::output;
use crate::shared::verdict::{self, LAG_OF_AN_ELECTION_MS, RunError};
use serde::Serialize;

/// The measurements of one round, from the injection of the fault until the member has recovered.
#[derive(Clone, Debug, Serialize)]
pub struct Round {
    /// The round's number, counted from 1.
    pub number: u32,
    /// The leader that had the fault.
    pub leader: String,
    /// The leader when the fault ended.
    pub next_leader: String,
    /// Longest time without an acknowledged write at any member, during the fault.
    pub gap_ms: f64,
    /// Like `gap_ms`, from the end of the fault to the end of the round.
    pub return_gap_ms: f64,
    /// The longest gap between acknowledged writes at any single non-faulty member in the round.
    pub survivors_gap_ms: f64,
    /// The probe's worst scheduling lag, which limits the accuracy of the measured write gaps.
    pub own_lag_ms: f64,
    /// Unacknowledged writes, including those to the faulty member.
    pub failed_writes: u64,
    /// The time from the end of the fault until the member was healthy and had caught up.
    pub back_ms: f64,
    /// The increase of the term caused by the fault.
    pub terms: u64,
    /// Whether the leader or term changed again after the failover, while the fault lasted.
    pub election_while_held: bool,
    /// Whether the member's return changed the leader or term. A leadership transfer to a preferred
    /// leader does not count.
    pub election_on_return: bool,
    /// The member is a preferred leader, and got leadership back after its return.
    pub handed_back: bool,
    /// Stale responses: those that missed a revision which was visible before their request began.
    pub stale: u64,
    /// Acknowledged writes of the round that a member lacks.
    pub lost: u64,
    /// Writes of the round that were applied twice.
    pub duplicated: u64,
    /// Keys that no client wrote.
    pub phantom: u64,
}

impl Round {
    /// A one-line summary.
    pub fn describe(&self, of: u32) -> String {
        format!(
            "round {} of {of}: {} led, now {}; {:.1} ms without a write, back after {:.0} ms",
            self.number, self.leader, self.next_leader, self.gap_ms, self.back_ms
        )
    }

    /// Checks the write gaps during and after the fault against `limits`. Also checks that the
    /// member's return caused no election.
    fn outcomes(&self, limits: GapLimits) -> [Result<(), RunError>; 3] {
        let (number, lag_ms) = (self.number, self.own_lag_ms);
        let check_gap = |when: &str, gap_ms, max: Option<u64>| {
            let when = format!("round {number}, {when}, ");
            max.map_or(Ok(()), |max_ms| verdict::gap(&when, gap_ms, lag_ms, max_ms))
        };
        [
            self.check_no_election_on_return(),
            check_gap("during the fault", self.gap_ms, limits.fault_ms),
            check_gap("on return", self.return_gap_ms, limits.return_ms),
        ]
    }

    fn check_no_election_on_return(&self) -> Result<(), RunError> {
        if !self.election_on_return {
            return Ok(());
        }
        let why = format!("round {}: a member's return caused an election", self.number);
        if self.own_lag_ms < LAG_OF_AN_ELECTION_MS {
            return Err(RunError::Failed(why));
        }
        let lag_ms = self.own_lag_ms;
        Err(RunError::Inconclusive(format!(
            "{why}, and the host stalled raft-drill for {lag_ms:.1} ms"
        )))
    }

    fn row(&self) -> Vec<String> {
        let yes_no = |yes: bool| if yes { "YES" } else { "no" }.to_owned();
        vec![
            self.number.to_string(),
            self.leader.clone(),
            self.next_leader.clone(),
            format!("{:.1}", self.gap_ms),
            format!("{:.1}", self.return_gap_ms),
            format!("{:.1}", self.survivors_gap_ms),
            format!("{:.1}", self.own_lag_ms),
            self.failed_writes.to_string(),
            self.terms.to_string(),
            format!("{:.0}", self.back_ms),
            if self.handed_back { "transfer".to_owned() } else { yes_no(self.election_on_return) },
            self.lost.to_string(),
            self.stale.to_string(),
        ]
    }
}

/// The result of a drill: all rounds, and the final check that reads all writes back.
#[derive(Clone, Debug, Serialize)]
pub struct DrillReport {
    /// The fault that each round injected into the leader.
    pub fault: Fault,
    /// The rounds, in order.
    pub rounds: Vec<Round>,
    /// The result of reading all writes back after the last round.
    pub read_back: Findings,
    /// Stale responses in all rounds.
    pub stale: Violations,
}

impl DrillReport {
    /// Prints the table and the totals.
    pub fn print(&self) {
        let rows: Vec<Vec<String>> = self.rounds.iter().map(Round::row).collect();
        let head = [
            "round",
            "leader",
            "next",
            "gap ms",
            "on return",
            "survivor",
            "own lag",
            "failed",
            "terms",
            "back ms",
            "election on return",
            "lost",
            "stale",
        ];
        output::table(&head, &rows);
        let of = |figure: fn(&Round) -> f64| -> (f64, f64) {
            let figures: Vec<f64> = self.rounds.iter().map(figure).collect();
            (median(&figures), figures.iter().copied().fold(0.0, f64::max))
        };
        let say = |what: &str, (median, max): (f64, f64)| {
            output::line(&format!("{what}: median {median:.1} ms, longest {max:.1} ms"));
        };
        output::line(&format!("{} × {}", self.rounds.len(), self.fault.name()));
        say("without an acknowledged write during the fault", of(|round| round.gap_ms));
        say("without an acknowledged write on return", of(|round| round.return_gap_ms));
        say("without a write at one surviving member", of(|round| round.survivors_gap_ms));
        say("scheduling lag of the probe", of(|round| round.own_lag_ms));
        say("until healthy and caught up again", of(|round| round.back_ms));
        output::line(&format!("elections caused by a return: {}", self.elections_on_return()));
        probe::print_violations("stale answers", &self.stale);
        probe::print_findings(&self.read_back);
    }

    fn elections_on_return(&self) -> usize {
        self.rounds.iter().filter(|round| round.election_on_return).count()
    }

    /// Returns the most severe failure, if any. A consistency violation ranks first, then any other
    /// failure of the cluster, then an inconclusive round.
    pub fn verdict(&self, limits: GapLimits) -> Result<(), RunError> {
        let is_consistent =
            |round: &Round| round.lost + round.duplicated + round.phantom + round.stale == 0;
        let all_consistent = self.rounds.iter().all(is_consistent);
        if !all_consistent || !self.read_back.clean() || self.stale.count > 0 {
            return Err(RunError::Failed("the cluster violated consistency".to_owned()));
        }
        let (mut failed, mut inconclusive) = (None, None);
        for outcome in self.rounds.iter().flat_map(|round| round.outcomes(limits)) {
            match outcome {
                Ok(()) => {}
                Err(failure @ RunError::Failed(_)) => failed = failed.or(Some(failure)),
                Err(failure @ RunError::Inconclusive(_)) => {
                    inconclusive = inconclusive.or(Some(failure));
                }
            }
        }
        failed.or(inconclusive).map_or(Ok(()), Err)
    }
}

/// Maximum time without an acknowledged write; `None` means unlimited.
#[derive(Clone, Copy, Debug, Default)]
pub struct GapLimits {
    /// The limit during the fault.
    pub fault_ms: Option<u64>,
    /// The longest allowed interruption of writes between the end of the fault and the end of the
    /// round.
    pub return_ms: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> DrillReport {
        let round = Round {
            number: 1,
            leader: "node1".to_owned(),
            next_leader: "node2".to_owned(),
            gap_ms: 40.0,
            return_gap_ms: 8.0,
            survivors_gap_ms: 45.0,
            own_lag_ms: 1.0,
            failed_writes: 300,
            back_ms: 200.0,
            terms: 1,
            election_while_held: false,
            election_on_return: false,
            handed_back: false,
            stale: 0,
            lost: 0,
            duplicated: 0,
            phantom: 0,
        };
        let stale = Violations::default();
        let read_back = Findings::default();
        DrillReport { fault: Fault::Stop, rounds: vec![round], read_back, stale }
    }

    #[test]
    fn drill_fails_on_any_consistency_violation_or_an_election_caused_by_a_rejoin() {
        assert_eq!(report().verdict(GapLimits::default()), Ok(()));
        let breaks: [fn(&mut DrillReport); 7] = [
            |report| report.rounds[0].lost = 1,
            |report| report.rounds[0].stale = 1,
            |report| report.rounds[0].duplicated = 1,
            |report| report.rounds[0].phantom = 1,
            |report| report.rounds[0].election_on_return = true,
            |report| report.read_back.lost.add("gone".to_owned()),
            |report| report.stale.add("old".to_owned()),
        ];
        for break_it in breaks {
            let mut broken = report();
            break_it(&mut broken);
            assert!(broken.verdict(GapLimits::default()).is_err());
        }
    }

    #[test]
    fn drill_fails_when_writes_pause_too_long_during_or_after_the_fault() {
        let limits = |fault_ms, return_ms| GapLimits { fault_ms, return_ms };
        assert_eq!(report().verdict(limits(Some(40), Some(8))), Ok(()));
        assert!(
            report().verdict(limits(Some(30), None)).unwrap_err().to_string().contains("40.0 ms")
        );
        assert!(
            report().verdict(limits(None, Some(6))).unwrap_err().to_string().contains("8.0 ms")
        );
    }

    #[test]
    fn lost_write_fails_the_drill_even_when_the_host_was_overloaded() {
        let mut busy = report();
        busy.rounds[0].own_lag_ms = 120.0;
        busy.rounds[0].election_on_return = true;
        let limits = GapLimits { fault_ms: Some(30), return_ms: None };
        assert_eq!(busy.verdict(limits).map_err(|why| why.exit_code()), Err(75));
        busy.rounds[0].lost = 1;
        assert_eq!(busy.verdict(limits).map_err(|why| why.exit_code()), Err(1));
        let mut other = report();
        other.rounds.push(busy.rounds[0].clone());
        other.rounds[0].gap_ms = 900.0;
        other.rounds[1].lost = 0;
        let code = other.verdict(limits).map_err(|why| why.exit_code());
        assert_eq!(code, Err(1), "a long gap in a round without lag fails the run");
    }
}
