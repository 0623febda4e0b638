//! Retry storms: attempts that fail, and follow each other without a pause.

use super::watches::has_run;
use super::{Case, key_pattern};
use crate::lab::check::{Finding, Judgement, Rule};
use crate::lab::history::{Ending, Method, Ms};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A gap between two attempts counts as backoff only above this length. Shorter gaps are processing
/// time.
const PAUSE_MIN: Ms = 10;
/// An attempt that takes longer than this to fail is not counted towards a retry storm, because its
/// duration acts as backoff.
const ATTEMPT_MAX: Ms = 100;
const PER_SECOND_MIN: usize = 80;
/// The allowed reconnects per second and connection. The limit is multiplied by the process's peak
/// connection count, because the lab cannot tell which connection an attempt replaces.
const PER_SECOND_AND_CONNECTION: usize = 40;

const DOUBT: &str = "the attempts may come from many callers that each back off";

/// Finds the first second that has at least `minimum` attempts and was mostly spent without
/// backoff. Returns the start of its first attempt, and the number of attempts.
fn storm(mut attempts: Vec<Range<Ms>>, minimum: usize) -> Option<(Ms, usize)> {
    attempts.retain(|attempt| attempt.end - attempt.start <= ATTEMPT_MAX);
    attempts.sort_by_key(|attempt| attempt.start);
    let has_no_pause = |second: &&[Range<Ms>]| {
        let step = |pair: &[Range<Ms>]| {
            let is_pause = pair[1].start > pair[0].end + PAUSE_MIN;
            if is_pause { pair[0].end - pair[0].start } else { pair[1].start - pair[0].start }
        };
        second.len() >= minimum && second.windows(2).map(step).sum::<Ms>() > 500
    };
    let mut seconds = attempts.chunk_by(|attempt, next| attempt.start / 1000 == next.start / 1000);
    seconds.find(has_no_pause).map(|second| (second[0].start, second.len()))
}

impl Case<'_> {
    /// `retry-storm`: at least 80 attempts fail in one second, without a pause between them.
    pub fn judge_storms(&self, Judgement { findings, .. }: &mut Judgement) {
        let mut series = BTreeMap::<_, (&[u8], Vec<Range<Ms>>)>::new();
        let calls = self.calls.values().flatten().filter(|call| {
            let is_lapsed = call.method == Method::KeepAlive && call.ttl_s <= 0;
            call.method != Method::Watch && (call.ending != Ending::Answered || is_lapsed)
        });
        let calls = calls.map(|call| (&call.client, call.method, &call.key, call.sent..call.ended));
        let watches = self.etcd.watches.iter().filter(|watch| !has_run(watch));
        let watches = watches.map(|watch| {
            (&watch.client, Method::Watch, &watch.keys.key, watch.requested..watch.ended)
        });
        for (client, method, key, time) in calls.chain(watches) {
            if (self.first_fault()..self.history.end).contains(&time.start) {
                let entry = series.entry((client, method, key_pattern(key)));
                entry.or_insert((key, Vec::new())).1.push(time);
            }
        }
        let mut find =
            |client: Arc<str>, method: Option<Method>, key: &[u8], (at, count): (Ms, usize)| {
                let what = if method.is_none() {
                    format!(
                        "The process connected {count} times in a second, with no member available."
                    )
                } else {
                    format!("The call failed {count} times in a second, and was repeated at once.")
                };
                let (rule, key, doubt) = (Rule::RetryStorm, key.to_vec(), Some(DOUBT));
                findings.push(Finding { rule, client, at, method, key, what, doubt, advice: None });
            };
        for ((client, method, _), (key, attempts)) in series {
            if let Some(storm) = storm(attempts, PER_SECOND_MIN) {
                find(client.clone(), Some(method), key, storm);
            }
        }
        let mut connections = BTreeMap::<usize, Vec<Range<Ms>>>::new();
        for (process, time) in self.etcd.turned_away.iter() {
            connections.entry(*process).or_default().push(time.clone());
        }
        for (index, attempts) in connections {
            let process = &self.etcd.processes[index];
            let usual = PER_SECOND_AND_CONNECTION * process.connections_peak as usize;
            if let Some(storm) = storm(attempts, usual.max(PER_SECOND_MIN)) {
                let mut clients = self.etcd.clients.iter().filter(|(_, at)| **at == index);
                let only = clients.next().filter(|_| clients.next().is_none());
                find(
                    only.map_or(process.name[..].into(), |entry| entry.0.clone()),
                    None,
                    &[],
                    storm,
                );
            }
        }
    }
}
