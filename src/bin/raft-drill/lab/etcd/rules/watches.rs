//! Watches that were not resumed, resumed at a wrong revision, or left on a member that delivers no
//! events.

use super::Case;
use super::knowledge::{Knowledge, changes_by_keys};
use super::refusals::EDGE;
use crate::lab::check::{Finding, Judgement, Rule, quoted, seconds};
use crate::lab::faults::Kind;
use crate::lab::history::{
    Change, Ending, Fault, Keys, Method, Ms, Watch, directory, fault_at, member_name,
};
use std::collections::{BTreeMap, BTreeSet};

/// The time that a client gets to read a watch's creation response. If the watch breaks sooner, the
/// client may not know the revision to resume from.
const CONFIRMED_AFTER: Ms = 1000;
/// The time that a client gets to consume a delivered event, which may wait in the client's queue.
const CONSUMED_AFTER: Ms = 2000;
/// A watch that is closed within this time after an event counts as closed because of the event,
/// not because of a timeout.
const QUIET: Ms = 300;
/// The maximum overlap between a watch and its replacement. The proxy may see the old watch close
/// after the new one has opened.
const CLOSED_WITHIN: Ms = 100;
/// A client with at least this many single-event watches counts as watching in a loop.
const LOOP: usize = 5;

const NO_CHANGE: &str = "these keys did not change";
const READ_BY_OTHERS: &str = "another client read the keys, and may have passed them on";

/// All watches of one key range by one client, until that client exits.
struct Series<'c, 'r> {
    case: &'c Case<'r>,
    knowledge: &'c Knowledge<'r>,
    /// The watches, including refused attempts, ordered by request time.
    watches: Vec<&'r Watch>,
    changes: &'c [&'r Change],
    /// The revisions that the client has written itself.
    own_writes: &'c BTreeSet<(&'r str, i64)>,
    exit: Ms,
    /// Whether the client opens a new watch for each event.
    is_loop: bool,
}

impl Case<'_> {
    pub fn judge_watches(&self, judgement: &mut Judgement) {
        let mut all: BTreeMap<(&str, &Keys, Ms), Vec<&Watch>> = BTreeMap::new();
        for watch in self.etcd.watches.iter().filter(|watch| watch.requested < self.history.end) {
            let exit = self.exit_after(&watch.client, watch.requested);
            all.entry((&watch.client, &watch.keys, exit)).or_default().push(watch);
        }
        if all.is_empty() {
            return;
        }
        let knowledge = &Knowledge::new(self);
        let changes = changes_by_keys(self.history, all.keys().map(|(_, keys, _)| *keys));
        let writes = self.etcd.calls.iter().filter(|call| call.write.is_some());
        let own_writes = &writes.map(|call| (&*call.client, call.revision)).collect();
        for ((_, keys, exit), mut watches) in all {
            watches.sort_by_key(|watch| watch.requested);
            judgement.findings.extend(self.pile(&watches, exit));
            let is_loop = watches.iter().filter(|watch| is_for_one_event(watch)).count() >= LOOP;
            let changes = &changes[keys];
            Series { case: self, knowledge, watches, changes, own_writes, exit, is_loop }
                .judge(judgement);
        }
    }
}

/// Whether the watch was established. An attempt that is refused, or asks for a compacted revision,
/// is not.
pub fn has_run(watch: &Watch) -> bool {
    let is_futile = matches!(watch.ending, Ending::Compacted | Ending::Refused | Ending::Denied);
    watch.created.is_some() && !(is_futile && watch.delivered.is_empty())
}

/// The time from the watch's last event, or else from its request, to its end.
fn quiet_for(watch: &Watch) -> Ms {
    watch.ended.saturating_sub(watch.delivered.last().map_or(watch.requested, |(_, at)| *at))
}

fn is_for_one_event(watch: &Watch) -> bool {
    watch.ending == Ending::Cancelled && watch.delivered.len() == 1 && quiet_for(watch) < QUIET
}

impl<'r> Series<'_, 'r> {
    fn judge(&self, Judgement { findings, tally, .. }: &mut Judgement) {
        let is_broken = |watch: &&&Watch| has_run(watch) && self.is_broken(watch);
        tally.watches_broken += self.watches.iter().filter(is_broken).count();
        let is_compacted = |watch: &&&Watch| watch.ending == Ending::Compacted;
        tally.watches_compacted += self.watches.iter().filter(is_compacted).count();
        findings.extend(self.abandoned());
        for (watch, next) in self.resumptions() {
            let is_tested = next.requested >= self.case.first_fault() && !self.changes.is_empty();
            tally.watches_resumed += usize::from(is_tested);
            findings.extend(self.skipped(watch, next).or_else(|| self.repeated(watch, next)));
            findings.extend(self.waited(watch, next));
        }
        for fault in &self.case.history.faults {
            let is_long = self.case.served.during(fault.from..fault.to) > self.case.limit;
            if !is_long || !matches!(fault.kind, Kind::Partition | Kind::OneWay | Kind::Silent) {
                continue;
            }
            let is_during = |watch: &&Watch| watch.requested < fault.to && watch.ended > fault.from;
            let (here, elsewhere): (Vec<&Watch>, Vec<_>) = (self.watches.iter().copied())
                .filter(is_during)
                .partition(|watch| fault.concerns(watch.member));
            tally.watches_cut_off += usize::from(!here.is_empty());
            findings.extend(self.stranded(fault, &here, &elsewhere));
        }
    }

    fn is_broken(&self, watch: &Watch) -> bool {
        matches!(watch.ending, Ending::Compacted | Ending::Denied)
            || watch.ending == Ending::Failed
                && watch.ended < self.exit
                && self.case.is_disturbed(watch.ended)
    }

    /// The changes that `watch` did not deliver, and that its client had not received in another
    /// way by the time `by`. Stops at the first change for which `due` is false.
    fn missed(
        &self,
        watch: &Watch,
        by: Ms,
        due: impl Fn(&Change) -> bool,
    ) -> impl Iterator<Item = &'r Change> {
        let from = self.changes.partition_point(|change| change.revision < watch.position());
        let due = self.changes[from..].iter().copied().take_while(move |change| due(change));
        due.filter(move |change| {
            watch.wants(change) && !self.knowledge.knows(&watch.client, change, by)
        })
    }

    /// Picks which missed change to report. Prefers the first change that no client had read up to
    /// the time `by`. If every change was read by some client, returns the first change with a
    /// reason to only warn.
    fn worst(
        &self,
        missed: impl Iterator<Item = &'r Change>,
        by: Ms,
    ) -> Option<(&'r Change, Option<&'static str>)> {
        let mut missed = missed.peekable();
        let first = *missed.peek()?;
        let unread = missed.find(|change| !self.knowledge.was_read(change, by));
        Some(unread.map_or((first, Some(READ_BY_OTHERS)), |change| (change, None)))
    }

    /// Whether `watch` waits for a rival's key in a leader election that the `--leads` probe
    /// monitors. Such a watch needs no warning, because the probe detects a failed election
    /// directly.
    fn is_for_election(&self, watch: &Watch) -> bool {
        self.case.history.course.asks_leads
            && watch.keys.end.is_empty()
            && self.changes.iter().any(|change| change.lease != 0)
    }

    fn has_changed_since(&self, watch: &Watch) -> bool {
        let mut later =
            self.changes.iter().rev().take_while(|change| change.revision >= watch.position());
        later.any(|change| watch.wants(change))
    }

    /// Whether the client cancelled `watch` while a fault of its member was delaying an event.
    fn has_timed_out(&self, watch: &Watch) -> bool {
        let is_hit = fault_at(self.case.history, watch.ended)
            .is_some_and(|fault| fault.member == Some(watch.member) && watch.ended <= fault.to);
        let is_overdue = |change: &Change| change.at + QUIET < watch.ended;
        watch.ending == Ending::Cancelled
            && is_hit
            && self.missed(watch, watch.ended, is_overdue).next().is_some()
    }

    /// `watch-abandoned`: a watch breaks, and the client neither watches nor polls those keys
    /// again.
    fn abandoned(&self) -> Option<Finding> {
        let Self { case, knowledge, .. } = self;
        let watches = || self.watches.iter().copied();
        let last = watches().filter(|watch| has_run(watch)).max_by_key(|watch| watch.ended);
        // Also consider a watch that was refused for an invalid token or a compacted revision.
        let refused = watches().find(|watch| {
            watch.ending == Ending::Denied && last.is_none_or(|last| last.ended <= watch.ended)
                || watch.ending == Ending::Compacted && last.is_none()
        });
        let watch = last.filter(|last| self.is_broken(last)).or(refused).or(last)?;
        let (key, time) = (&watch.keys.key, case.fair.during(watch.ended..self.exit));
        // Exempt a watch of a key in a lock's queue, because a contender may stop waiting.
        let is_queued = watch.keys.end.is_empty() && case.etcd.queues.contains(directory(key));
        let has_timed_out = self.has_timed_out(watch);
        if !(self.is_broken(watch) || has_timed_out) || time <= case.limit || is_queued {
            return None;
        }
        let reads_of = |key| knowledge.reads_since(&watch.client, key, watch.ended);
        let is_old = |change: &Change| case.served.during(change.at..self.exit) > case.limit / 2;
        // Ignore keys that the client has since read repeatedly: it has switched to polling.
        let missed = self.missed(watch, Ms::MAX, is_old).filter(|change| reads_of(&change.key) < 2);
        let retry = watches().rfind(|retry| retry.requested >= watch.requested).unwrap_or(watch);
        let how = match (watch.ending, retry.ending) {
            (Ending::Compacted, _) | (_, Ending::Compacted) => "met a compaction",
            (Ending::Denied, _) | (_, Ending::Denied) => "was refused for lack of a valid token",
            (Ending::Cancelled, _) => "timed out",
            _ => "broke",
        };
        let mut what = format!(
            "The watch {how}. No watch replaced it, although the cluster was available for {}.",
            seconds(time)
        );
        // A client that keeps retrying with an invalid token still needs the watch, even if the
        // keys are read meanwhile.
        let is_locked_out = retry.ending == Ending::Denied
            && case.served.during(watch.ended..retry.requested) > case.limit / 2;
        // Polling does not count as a replacement for the broken watch if the client already polled
        // while the watch was open.
        let is_habit = |change: &&Change| {
            let since = |from| knowledge.reads_since(&watch.client, &change.key, from);
            change.revision >= watch.position()
                && since(watch.requested + 1) >= since(watch.ended) + 2
        };
        let doubt = match self.worst(missed, Ms::MAX) {
            _ if is_locked_out => None,
            Some((change, doubt)) => {
                what = format!("{what} {}", miss(change));
                // Count the watch as long-lived if it has delivered an event. With
                // `--change-watched`, keys change only from the first fault on, so also count a
                // watch opened before that fault.
                let is_early = watches().any(|watch| watch.requested < case.first_fault());
                let is_lasting = watches().any(|watch| !watch.delivered.is_empty())
                    || is_early && case.history.course.changes_watched;
                let doubt =
                    doubt.or((!is_lasting).then_some("the client may have wanted only one event"));
                doubt.or(has_timed_out.then_some("the client closed the watch itself"))
            }
            None if watch.delivered.len() > 1 && self.changes.iter().any(is_habit) => {
                Some("the client polls these keys, but it already did so while the watch was open")
            }
            None if self.has_changed_since(watch) || reads_of(key) > 0 => return None,
            None if self.is_for_election(watch) => return None,
            None => Some(NO_CHANGE),
        };
        Some(finding(Rule::WatchAbandoned, watch, watch.ended, what, doubt))
    }

    /// Pairs each ended watch with the watch that resumes it. A client may have several watches of
    /// the same keys, so a new watch is paired with the ended watch whose revision fits best.
    fn resumptions(&self) -> Vec<(&'r Watch, &'r Watch)> {
        let running: Vec<&Watch> =
            self.watches.iter().copied().filter(|watch| has_run(watch)).collect();
        let (mut open, mut ended) = (BTreeSet::new(), BTreeSet::new());
        let mut pairs = Vec::new();
        for (index, next) in running.iter().enumerate() {
            let closed = ..(next.requested + CLOSED_WITHIN, 0);
            let closed: Vec<(Ms, usize)> = open.extract_if(closed, |_| true).collect();
            ended.extend(closed.into_iter().map(|(_, at)| (running[at].position(), at)));
            let fit = ended.range(..(next.first + 1, 0)).next_back().or(ended.first()).copied();
            if let Some(fit) = fit {
                ended.remove(&fit);
                pairs.push((running[fit.1], *next));
            }
            open.insert((next.ended, index));
        }
        pairs
    }

    /// `events-skipped`: the `next` watch begins after a change that the client has not learned of.
    fn skipped(&self, watch: &Watch, next: &Watch) -> Option<Finding> {
        let Self { case, knowledge, .. } = self;
        let knows_position = watch.names_revision
            || watch.created.is_some_and(|created| watch.ended >= created + CONFIRMED_AFTER);
        let is_new = case.fair.during(watch.ended..next.requested) > case.limit;
        let is_interrupted = self.is_broken(watch) || self.has_timed_out(watch);
        let is_quiet = quiet_for(watch) >= QUIET;
        let was_for_one_event = !is_quiet && watch.delivered.len() == 1;
        let loops = self.is_loop && !is_new && !next.names_revision;
        if !loops && (!knows_position || !is_interrupted && (is_new || was_for_one_event)) {
            return None;
        }
        // Give the client one recovery timeout after resuming to catch up by reading the keys.
        let by = case.served.after(next.requested, case.limit).filter(|by| *by < self.exit)?;
        let is_own = |change: &Change| self.own_writes.contains(&(&*watch.client, change.revision));
        // Accept the list-then-watch pattern: some client reads the key, and the new watch starts
        // at the next revision. Reader and watcher may be different components. A key that was also
        // polled during the old watch does not qualify, because its revisions may match by chance.
        let was_listed_for_watch = |key: &[u8]| {
            next.names_revision
                && knowledge.was_read_at(key, next.first - 1, watch.ended)
                && !knowledge.was_read_during(key, &(watch.requested + 1..watch.ended))
        };
        let missed =
            self.missed(watch, by, |change| change.revision < next.first).filter(|change| {
                // A client's own write does not count as missed if the client ended the first watch
                // on purpose. Test suites often write between two separate watches.
                (is_interrupted || is_quiet || !is_own(change))
                    && !was_listed_for_watch(&change.key)
            });
        let (change, doubt) = self.worst(missed, by)?;
        let what = format!("The watch was resumed at revision {}. {}", next.first, miss(change));
        let may_be_other = is_new || !is_interrupted && (!is_quiet || is_own(change));
        let is_unproved = loops && !(knows_position && is_interrupted);
        let doubt = doubt.or(is_unproved.then_some("the client might not need every change"));
        let doubt = doubt.or(may_be_other.then_some("the second watch may have another purpose"));
        Some(finding(Rule::EventsSkipped, watch, watch.ended, what, doubt))
    }

    /// `events-repeated`: the `next` watch gets events that the client has already consumed.
    fn repeated(&self, watch: &Watch, next: &Watch) -> Option<Finding> {
        // Accept a client that reads the keys again and watches from exactly that revision, as
        // Patroni does. The repeated event only contains what it has just read.
        if self.knowledge.was_read_at(&watch.keys.key, next.first, watch.ended) {
            return None;
        }
        let (revision, _) = next.delivered.iter().next()?;
        let again = watch.delivered.after(|(delivered, _)| delivered < revision);
        let is_consumed = |(_, at): &&(i64, Ms)| at + CONSUMED_AFTER <= watch.ended;
        let is_again = |(delivered, _): &&(i64, Ms)| *delivered < next.position();
        let count = again.take_while(is_consumed).filter(is_again).count();
        let what = format!(
            "The watch was resumed at revision {}, and got at least {count} of its events again.",
            next.first
        );
        let doubt = Some("the client may discard duplicate events");
        (count > 0).then(|| finding(Rule::EventsRepeated, watch, watch.ended, what, doubt))
    }

    /// `watch-stranded`: instead of moving to another member, a watch waits for its dead member for
    /// longer than the recovery timeout.
    fn waited(&self, watch: &Watch, next: &Watch) -> Option<Finding> {
        let case = self.case;
        let fault = fault_at(case.history, watch.ended).filter(|fault| {
            fault.kind.refuses() && [watch.member, next.member].map(Some) == [fault.member; 2]
        })?;
        let time = case.served.during(watch.ended..fault.to);
        if !self.is_broken(watch) || time <= case.limit || next.requested + EDGE < fault.to {
            return None;
        }
        let mut what = format!(
            "The watch waited for {} to come back, although other members were available for {}.",
            member_name(watch.member),
            seconds(time)
        );
        let by = fault.to - EDGE;
        let is_old = |change: &Change| case.served.during(change.at..fault.to) > case.limit / 2;
        let doubt = match self.worst(self.missed(watch, by, is_old), by) {
            Some((change, doubt)) => {
                what = format!("{what} {}", miss(change));
                doubt
            }
            None if self.changes.iter().any(|change| (watch.ended..by).contains(&change.at)) => {
                return None;
            }
            None if self.knowledge.was_read_during(&watch.keys.key, &(watch.ended..by)) => {
                return None;
            }
            None if self.is_for_election(watch) => return None,
            None => Some(NO_CHANGE),
        };
        Some(finding(Rule::WatchStranded, watch, watch.ended, what, doubt))
    }

    /// `watch-stranded`: a watch stays on a partitioned or silent member for longer than the
    /// recovery timeout.
    ///
    /// `here` are the watches and attempts at the faulty member during `fault`, and `elsewhere`
    /// those at other members.
    fn stranded(&self, fault: &Fault, here: &[&Watch], elsewhere: &[&Watch]) -> Option<Finding> {
        let case = self.case;
        let watch = here.iter().find(|watch| has_run(watch))?;
        let from = watch.requested.max(fault.from);
        let stay = here.iter().map(|watch| watch.ended).max()?;
        let stay = if here.len() > 2 { stay + (stay - from) / here.len() as Ms } else { stay };
        let to = elsewhere.iter().map(|watch| watch.requested).fold(stay.min(fault.to), Ms::min);
        let time = case.served.during(from..to);
        let is_waiting = fault.kind == Kind::Silent && here.len() == 1;
        // Ignore pings in the first second: gRPC sends them after data to measure bandwidth, not to
        // check liveness.
        let pings = |id| case.etcd.pings.range((id, from + 1000)..=(id, fault.to + 1000));
        let has_pinged = watch.connection.is_some_and(|id| pings(id).next().is_some());
        if time <= case.limit || fault.kind == Kind::Silent && has_pinged {
            return None;
        }
        let state = if fault.kind == Kind::Silent { "silent" } else { "cut off" };
        let mut what = format!(
            "The watch stayed on {} for {}, while that member was {state}.",
            member_name(watch.member),
            seconds(time)
        );
        let is_old = |change: &Change| case.served.during(change.at..to) > case.limit / 2;
        // Ignore the events that the watch delivered after its wait at the faulty member had ended.
        let early = watch.delivered.iter().copied().take_while(|(_, at)| *at < to).collect();
        let until_then = Watch { delivered: early, ..(*watch).clone() };
        let doubt = match self.worst(self.missed(&until_then, to.saturating_sub(1), is_old), to) {
            Some((change, doubt)) => {
                what = format!("{what} {}", miss(change));
                doubt
                    .or(is_waiting
                        .then_some("the client may use a longer ping interval or timeout"))
            }
            None if fault.kind == Kind::Silent => return None,
            None if self.changes.iter().any(|change| (from..to).contains(&change.at)) => {
                return None;
            }
            None if self.is_for_election(watch) => return None,
            None => Some(NO_CHANGE),
        };
        Some(finding(Rule::WatchStranded, watch, from, what, doubt))
    }
}

fn miss(change: &Change) -> String {
    let (key, revision) = (quoted(&change.key), change.revision);
    format!("The client neither got nor read the change of {key} at revision {revision}.")
}

pub fn finding(
    rule: Rule,
    watch: &Watch,
    at: Ms,
    what: String,
    doubt: Option<&'static str>,
) -> Finding {
    let (client, key) = (watch.client.clone(), watch.keys.key.clone());
    Finding { rule, client, at, method: Some(Method::Watch), key, what, doubt, advice: None }
}
