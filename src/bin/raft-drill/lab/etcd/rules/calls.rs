//! Detects clients whose calls succeed again only long after a fault, or never.

use super::{Case, backoff_end, is_login, key_pattern};
use crate::lab::check::{Finding, Judgement, Rule, seconds};
use crate::lab::history::{Call, Ending, Fault, Method, Ms, directory};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A call that takes longer than this counts as stalled, even if it succeeds.
const SLOW: Ms = 1500;
/// The number of recent calls to examine. A client counts as busy if they span at least `BUSY_FOR`.
const LATEST_CALLS: usize = 30;
const BUSY_FOR: Ms = 900;
/// The longest interval between regular calls for which the lab predicts the client's next call.
const RHYTHM_MAX: Ms = 3000;

/// A client's longest wait for a successful call after a fault. Only time in which the cluster was
/// available counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Recovery {
    After(Ms),
    Never,
}

/// One client's calls, ordered by send time, and the times at which calls succeeded.
struct Attempts<'c, 'r> {
    calls: &'c [&'r Call],
    successes: Vec<Ms>,
}

impl<'c, 'r> Attempts<'c, 'r> {
    fn new(calls: &'c [&'r Call]) -> Self {
        let served = calls.iter().filter(|call| call.is_served());
        let mut successes: Vec<Ms> = served.map(|call| call.ended).collect();
        successes.sort_unstable();
        Self { calls, successes }
    }

    fn during(&self, time: &Range<Ms>) -> impl Iterator<Item = &'r Call> {
        self.calls.iter().copied().filter(|call| call.sent < time.end && call.ended >= time.start)
    }

    fn next_success(&self, from: Ms) -> Option<Ms> {
        self.successes.get(self.successes.partition_point(|at| *at < from)).copied()
    }
}

impl<'r> Case<'r> {
    /// For each fault, each client's longest wait for a successful call.
    pub fn waits(&self) -> Vec<Vec<(Recovery, Arc<str>)>> {
        let all_attempts: Vec<Attempts> =
            self.calls.values().map(|calls| Attempts::new(calls)).collect();
        let recovery = |attempts: &Attempts, window: &Range<Ms>, call: &Call| {
            let from = call.sent.max(window.start);
            // If a call lasts into the next fault, attribute the rest of its wait to that fault.
            let end = if call.ended > window.end { window.end } else { Ms::MAX };
            match attempts.next_success(from) {
                Some(success) => Some(Recovery::After(self.served.during(from..success.min(end)))),
                None => {
                    (self.chance_since(&call.client, from) > self.limit).then_some(Recovery::Never)
                }
            }
        };
        let waits = |fault: &'r Fault, window: Range<Ms>| {
            let waits = all_attempts.iter().filter_map(|attempts| {
                // Ignore the entry for a broken keep-alive stream: the next keep-alive is not due
                // yet, so the client is not waiting.
                let is_break =
                    |call: &&Call| call.method == Method::KeepAlive && call.sent == call.ended;
                let calls = attempts
                    .during(&window)
                    .filter(|call| !is_break(call) && !call.method.queues());
                let longest = calls.filter_map(|call| recovery(attempts, &window, call)).max()?;
                Some((longest, attempts.calls[0].client.clone()))
            });
            waits.chain(self.silent_waits(fault)).collect()
        };
        self.windows().map(|(fault, window)| waits(fault, window)).collect()
    }

    /// Checks unary calls for `stalled` and `never-recovered`. Keep-alives and watches may wait
    /// longer without harm, and have their own rules.
    pub fn judge_calls(&self, judgement: &mut Judgement) {
        let logins = self.etcd.calls.iter().filter(|call| is_login(call));
        let logins: BTreeMap<_, _> = logins.map(|call| (&call.client, call.ended)).collect();
        for calls in self.calls.values() {
            let attempts = Attempts::new(calls);
            let mut unary: Vec<&Call> =
                calls.iter().copied().filter(|call| call.is_unary()).collect();
            for call in unary.iter().filter(|call| call.ended >= self.first_fault()) {
                judgement.tally.calls += 1;
                judgement.tally.calls_failed +=
                    usize::from(!call.is_served() && call.ended < self.history.end);
            }
            // Ignore failed logins before the last successful login. Go's client logs in for each
            // stream, and has recovered once a login succeeds.
            let last_login = logins.get(&calls[0].client).copied().unwrap_or_default();
            unary.retain(|call| call.method != Method::Authenticate || call.sent > last_login);
            let stalls =
                self.windows().filter_map(|(fault, time)| self.stall(&attempts, fault, &time));
            judgement.findings.extend(stalls.chain(self.never_recovered(&unary, &attempts)));
        }
    }

    /// `stalled`: a client waits or retries without success for longer than the recovery timeout.
    fn stall(&self, attempts: &Attempts, fault: &Fault, window: &Range<Ms>) -> Option<Finding> {
        // After an outage or a cut-off, use the clock that excludes the client's backoff.
        let clock = if backoff_end(fault).is_some() { &self.fair } else { &self.served };
        let is_bad = |call: &&Call| !call.is_served() || call.ended - call.sent > SLOW;
        let bad: Vec<&Call> =
            attempts.during(window).filter(|call| call.is_unary()).filter(is_bad).collect();
        let success_after = |call: &Call| attempts.next_success(call.sent.max(window.start));
        let length = |effort: &[&Call]| {
            let last = effort.iter().map(|call| call.ended).max().unwrap_or_default();
            // Count the backoff after the last attempt too, estimated from the earlier pauses.
            let pauses = effort.windows(2).map(|pair| pair[1].sent.saturating_sub(pair[0].ended));
            let pause = if effort.len() > 2 { pauses.max().unwrap_or_default() } else { 0 };
            let end = last.max(fault.to.min(last + 2 * pause)).min(window.end);
            let end = end.min(success_after(effort[0]).unwrap_or(Ms::MAX));
            clock.during(effort[0].sent.max(window.start)..end)
        };
        // Group the failed or slow calls between two successes into one "effort".
        let efforts = bad.chunk_by(|call, next| success_after(call) == success_after(next));
        let effort = efforts.max_by_key(|effort| length(effort))?;
        let time = Some(length(effort)).filter(|time| *time > self.limit)?;
        let what =
            format!("No call succeeded for {}, although the cluster was available.", seconds(time));
        let doubt = (!self.clings(effort)).then_some("calls failed at a healthy member too");
        let finding = Finding::at_call(Rule::Stalled, effort[0], what, doubt);
        Some(Finding { at: finding.at.max(window.start), ..finding })
    }

    /// Whether the client has watched a key in a lock's queue since `call`, as a waiter does.
    fn is_queued_since(&self, call: &Call) -> bool {
        self.etcd.watches.iter().any(|watch| {
            watch.client == call.client
                && watch.requested >= call.sent
                && watch.keys.end.is_empty()
                && self.etcd.queues.contains(directory(&watch.keys.key))
        })
    }

    /// Whether the client has called `Lock` or `Campaign` since `call`, and has won or may still be
    /// trying.
    fn contends_since(&self, call: &Call) -> bool {
        let contests = self.calls_of(&call.client).iter().filter(|attempt| attempt.method.queues());
        contests.filter(|attempt| attempt.ended >= call.sent).any(|attempt| {
            attempt.ending == Ending::Answered && attempt.ended > call.ended
                || self.chance_since(&call.client, attempt.ended) <= self.limit
        })
    }

    /// `never-recovered`: a busy client meets a fault, and none of its `unary` calls succeeds
    /// again.
    fn never_recovered(&self, unary: &[&Call], attempts: &Attempts) -> Option<Finding> {
        let end = unary.iter().rposition(|call| call.is_served())?;
        let (last, later) = (unary[end], &unary[end + 1..]);
        let served = unary[..=end].iter().rev().filter(|call| call.is_served());
        // Count a burst of calls as one call.
        let mut times: Vec<Ms> = served.map(|call| call.sent).collect();
        times.dedup_by(|earlier, kept| *kept - *earlier < 50);
        times.truncate(LATEST_CALLS);
        let mut pauses: Vec<Ms> = times.windows(2).map(|pair| pair[0] - pair[1]).collect();
        pauses.sort_unstable();
        // Use the median pause, because the pauses during earlier faults would inflate a mean.
        let pause = *pauses.get(pauses.len() / 2)?;
        let absence = self.chance_since(&last.client, last.sent);
        if pauses.iter().sum::<Ms>() < BUSY_FOR || absence <= self.limit.max(3 * pause) {
            return None;
        }
        if self.contends_since(last) {
            return None;
        }
        // A client whose keep-alives or watches still succeed is reported only if it used to call
        // at regular intervals. Otherwise it may call only on demand, or now be waiting for a lock.
        let lives = attempts.next_success(last.ended + self.limit).is_some();
        let beats = pauses.iter().filter(|gap| (pause / 2..=pause * 2).contains(gap)).count();
        let has_rhythm = pause <= RHYTHM_MAX && beats * 3 >= pauses.len() * 2;
        let is_like = |call: &&&Call| {
            call.method == last.method && key_pattern(&call.key) == key_pattern(&last.key)
        };
        let is_routine = unary[..end].iter().rev().take(8).filter(is_like).count() >= 2;
        if lives && (!(has_rhythm && beats >= 4 && is_routine) || self.is_queued_since(last)) {
            return None;
        }
        // Find the failed call: after the last success, or else concurrent with it. A failure that
        // had ended when the last success was sent does not count, because it was retried.
        let is_failure = |call: &&&Call| !call.is_served() && call.ended > last.sent;
        let failure =
            later.first().or_else(|| unary.iter().rev().take(LATEST_CALLS).find(is_failure));
        let doubt = match failure {
            Some(call) if self.is_disturbed(call.ended) || self.is_disturbed(call.sent) => None,
            None if has_rhythm
                && self.may_have_refused(last.member, last.ended, last.ended + 2 * pause) =>
            {
                let may_be_done = self.may_be_done(&last.client);
                (lives.then_some("no call was seen to fail, and its leases or watches went on"))
                    .or(may_be_done.then_some("no call was seen to fail before its process ended"))
            }
            _ => return None,
        };
        let what = format!(
            "The client was busy until the fault. Afterwards none of its reads or writes \
             succeeded, although the cluster was available for {}.",
            seconds(absence)
        );
        let call = failure.copied().unwrap_or(last);
        let finding = Finding::at_call(Rule::NeverRecovered, call, what, doubt);
        let hit = self.history.faults.iter().find(|fault| fault.to >= call.sent);
        Some(Finding { at: call.sent.max(hit.map_or(0, |fault| fault.from)), ..finding })
    }
}
