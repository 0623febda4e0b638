//! What a run has seen, as plain data. An entry is added when its subject begins or ends, and no
//! later answer erases an earlier one.

pub mod etcd;
pub mod fault;
pub mod instance;
pub mod ledger;
pub mod log;
#[cfg(test)]
mod samples;
pub mod times;
pub mod traffic;

use crate::lab::check::finding::Finding;
use crate::lab::faults::table::{Action, Kind};
use crate::lab::history::etcd::{Etcd, Process};
use crate::lab::history::fault::Fault;
use crate::lab::history::instance::{
    Answer, Instance, InstanceId, Life, Ms, Period, Question, Roster,
};
use crate::lab::history::ledger::Ledger;
use crate::lab::history::log::Log;
use crate::lab::history::times::Times;
use crate::lab::history::traffic::{Call, Keys, Watch};
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

/// The memory limit for the recorded calls, watches, events and changes of a run.
const BYTES_MAX: usize = 512 << 20;

const TOO_MUCH: &str = "the recorded traffic exceeded the lab's limit of 512 MiB: lower the load";

/// A new connection may wait this long for the proxy to identify its process. A longer wait can
/// exceed a client's deadline.
const HOLD_MAX: Ms = 500;

/// The client name given to the lab's own load and to probes. Their calls are not recorded.
pub const LAB: &str = "the lab";

/// A copy of a history is cheap, because it shares all that grows with the load.
#[derive(Clone, Default)]
pub struct History {
    /// The wall-clock time at which the lab started. All `Ms` times are relative to it.
    pub began: Option<SystemTime>,
    /// When the faults were over or the run was cut short, before any `--verify`. 0 until then.
    pub end: Ms,
    pub course: Course,
    pub roster: Roster,
    pub instances: Vec<Instance>,
    /// All faults, ordered by start time. A fault's id is its index.
    pub faults: Vec<Fault>,
    pub ledger: Ledger,
    /// The latest lines of the application's output.
    pub output: Log<(Ms, Arc<str>)>,
    /// The times in which the lab itself kept the application waiting for longer than `HOLD_MAX`.
    pub holds: Vec<Range<Ms>>,
    pub etcd: Etcd,
    /// Why the history is incomplete, if it is. The run is then inconclusive.
    pub blind_spot: Option<&'static str>,
    pub bytes: usize,
}

/// The options of a run, and the outcome of its command and schedule.
#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Course {
    /// The number of faults in the schedule.
    pub planned: usize,
    /// The faults of the scenario that this lab cannot play, and why.
    pub omitted: Vec<(Kind, &'static str)>,
    /// The first omitted fault that the user has asked for by its name.
    pub skipped: Option<(Kind, &'static str)>,
    pub has_containers: bool,
    /// Whether the lab has started containers that reach only each other.
    pub runs_closed_copy: bool,
    pub needs_login: bool,
    pub asks_ready: bool,
    pub asks_leads: bool,
    pub asks_write: bool,
    pub asks_read: bool,
    /// Whether `--change-watched` is set. The lab then changes watched keys from the first fault
    /// on.
    pub changes_watched: bool,
    /// The first key that `--change-watched` created because no watched key could be rewritten.
    pub invented_key: Option<Vec<u8>>,
    /// The times at which the application's command was restarted after exiting by itself.
    pub restarts: Vec<Ms>,
    /// The times at which the application's command exited by itself with a failure.
    pub crashes: Vec<Ms>,
    /// Findings that were proved between faults. They are saved because the next fault may hide
    /// them.
    pub findings: Vec<Finding>,
    /// How the command, `--ready` or `--verify` failed.
    pub failure: Option<String>,
    /// Why the lab could not go on.
    pub obstacle: Option<String>,
    /// Whether a signal stopped the lab before the run was complete.
    pub is_interrupted: bool,
    pub notes: Vec<String>,
}

impl Course {
    /// Whether the application itself tells the lab which instance leads.
    pub fn knows_leader(&self) -> bool {
        self.asks_leads || self.asks_write
    }
}

impl History {
    /// Adds `bytes` to the history's size, and returns whether the item still fits under the limit.
    pub fn admits(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        if self.bytes > BYTES_MAX {
            self.go_blind(TOO_MUCH);
        }
        self.bytes <= BYTES_MAX
    }

    /// Adds a process that has just connected, and returns its index.
    pub fn add_process(&mut self, process: Process, now: Ms) -> Option<usize> {
        let connections = vec![0; self.etcd.requests.len()];
        self.admits(2 * size_of::<Process>()).then(|| {
            self.etcd.processes.push(Process { began: now, connections, ..process });
            self.etcd.processes.len() - 1
        })
    }

    pub fn process_of(&self, client: &str) -> Option<&Process> {
        self.etcd.clients.get(client).map(|at| &self.etcd.processes[*at])
    }

    pub fn instance_of(&self, client: &str) -> Option<InstanceId> {
        self.process_of(client)?.instance
    }

    pub fn numbered(&self) -> impl Iterator<Item = (InstanceId, &Instance)> {
        self.instances
            .iter()
            .enumerate()
            .map(|(index, instance)| (InstanceId::from_index(index), instance))
    }

    /// Whether a pass needs a failover: there are several instances, and their leader is known.
    pub fn needs_failover(&self) -> bool {
        self.instances.len() > 1 && self.course.knows_leader()
    }

    /// Whether the probes could judge the instances even if these never call the cluster.
    pub fn may_stand_alone(&self) -> bool {
        self.roster == Roster::Started && self.needs_failover()
    }

    /// Whether the application has led or taken a write, and has never called the cluster. Such an
    /// application is judged by its probes alone.
    pub fn stands_alone(&self) -> bool {
        let has_led = |instance: &Instance| instance.leads.first_yes(0).is_some();
        self.may_stand_alone()
            && !self.has_traffic()
            && (self.instances.iter().any(has_led) || self.ledger.has_served_since(0))
    }

    /// When an instance began to take part in this `life`: at its first served call, or at its
    /// start if no instance calls the cluster.
    pub fn joined(&self, life: &Life) -> Option<Ms> {
        let mut lives = self.instances.iter().flat_map(|instance| &instance.lives);
        let needs_call = !self.may_stand_alone() || lives.any(|life| life.served.is_some());
        if needs_call { life.served } else { Some(life.began) }
    }

    /// A sentence on the first container that its restart policy has left down.
    pub fn final_exit(&self) -> Option<String> {
        let (id, code) = self.numbered().find_map(|(id, found)| Some((id, found.final_exit?)))?;
        Some(format!(
            "{id} exited with the code {code}, and its restart policy leaves it down; if the exit \
             is intended, give the service `restart: always`, or give --restart"
        ))
    }

    /// Whether the lab caused the exit of the life that `began`, by ending the instance or by
    /// starting it while the cluster was down. A program may rightly give up at startup, and leave
    /// retries to its supervisor. `limit` is the recovery timeout.
    pub fn is_exit_caused_by_lab(&self, id: InstanceId, began: Ms, exited: Ms, limit: Ms) -> bool {
        let life = self.instances.get(id.index()).and_then(|instance| instance.life_at(began));
        let was_served = life.is_some_and(|life| life.served.is_some());
        self.faults.iter().filter(|fault| fault.hits(id)).any(|fault| {
            let is_killed = began <= fault.from && (!fault.ended || exited <= fault.to);
            let is_cold = (fault.from..fault.to + limit).contains(&began) && !was_served;
            match fault.kind.action() {
                Some(Action::Kill | Action::Stop) => is_killed,
                Some(Action::Restart) => is_killed || is_cold,
                Some(Action::Freeze | Action::Isolate) | None => false,
            }
        })
    }

    /// The running instances that lead at `now`, the likeliest first.
    ///
    /// With `--leads`, these say yes, and the latest claim comes first, because it holds the lock.
    /// Otherwise they have just acknowledged a write. Of several, the faults take each in turn.
    pub fn leaders(&self, now: Ms) -> Vec<InstanceId> {
        let running = self.numbered().filter(|(_, instance)| instance.is_running());
        if self.course.asks_leads {
            let mut leaders: Vec<_> =
                running.filter(|(_, instance)| instance.leads_now()).collect();
            let since = |instance: &Instance| Some(instance.leads.periods.last()?.first.start);
            leaders.sort_by_key(|(_, instance)| Reverse(since(instance)));
            return leaders.into_iter().map(|(id, _)| id).collect();
        }
        let acknowledgers = self.ledger.acknowledgers(now);
        let mut leaders: Vec<_> =
            running.map(|(id, _)| id).filter(|id| acknowledgers.contains(id)).collect();
        leaders.sort_by_key(|id| self.faults.iter().rposition(|fault| fault.hits(*id)));
        leaders
    }

    /// The instance's name in reports.
    pub fn name_of(&self, id: InstanceId) -> String {
        if self.roster == Roster::Whole { "the application".to_owned() } else { id.to_string() }
    }

    /// Assigns the process at `index` to an application instance, and marks that instance as
    /// running. Does nothing if the lab starts the instances itself.
    ///
    /// This is called when the process sends a request. If merely connecting were enough, a health
    /// check would use up an instance number.
    pub fn enrol(&mut self, index: usize, now: Ms) {
        let Process { pid, instance: claimed, .. } = self.etcd.processes[index];
        let vacant = self.instances.iter().position(|instance| !instance.is_running());
        let id = match self.roster {
            Roster::Whole | Roster::Started => return,
            Roster::Declared => {
                claimed.or(vacant.filter(|_| pid.is_none()).map(InstanceId::from_index))
            }
            Roster::Discovered => {
                let free = vacant.unwrap_or(self.instances.len());
                claimed.or((free < InstanceId::MAX).then(|| InstanceId::from_index(free)))
            }
        };
        if let Some(id) = id.filter(|_| self.roster == Roster::Discovered) {
            self.instances.resize_with(self.instances.len().max(id.index() + 1), Instance::default);
        }
        self.etcd.processes[index].instance = id.filter(|id| id.index() < self.instances.len());
        if let Some(id) = self.etcd.processes[index].instance {
            self.instances[id.index()].begin_life(now);
        }
    }

    /// Records a probe's answer. If `--ready` succeeds unusually late, the delay counts as
    /// downtime.
    pub fn add_answer(
        &mut self,
        id: InstanceId,
        question: Question,
        mut time: Range<Ms>,
        answer: Answer,
        wording: String,
    ) {
        let is_repeated = self.instances[id.index()].answers(question).latest() == Some(answer);
        if self.end != 0 || !is_repeated && !self.admits(size_of::<Period>() + wording.len()) {
            return;
        }
        let answers = self.instances[id.index()].answers(question);
        if answer == Answer::Yes {
            if self.faults.is_empty() || answers.usual_time.is_none() {
                answers.learn_time(time.end - time.start);
            }
            if let Some(delay) = answers.delay(&time).filter(|_| question == Question::Ready) {
                time.start = delay.end;
                answers.add(delay, Answer::No, "answered late".to_owned());
            }
        }
        answers.add(time, answer, wording);
    }

    pub fn has_traffic(&self) -> bool {
        !self.etcd.calls.is_empty()
            || self.etcd.open_calls.values().any(|call| *call.client != *LAB)
    }

    pub fn add_hold(&mut self, time: Range<Ms>) {
        if time.end - time.start > HOLD_MAX && self.admits(size_of::<Range<Ms>>()) {
            self.holds.push(time);
        }
    }

    /// Ends the run at `now`, and records all open calls and watches as ending then. The cluster
    /// counts as unavailable while the proxy held a connection, so that no client is blamed for it.
    pub fn close(&mut self, now: Ms) {
        if self.end == 0 {
            self.end = now;
        }
        let [serving, holds] =
            [&self.etcd.serving, &self.holds].map(|spans| spans.iter().cloned().collect::<Times>());
        self.etcd.serving = serving.without(&holds).spans().collect();
        for call in std::mem::take(&mut self.etcd.open_calls).into_values() {
            self.add_call(Call { ended: now, ..call });
        }
        for watch in std::mem::take(&mut self.etcd.open_watches).into_values() {
            self.add_watch(Watch { ended: now, ..watch });
        }
    }

    /// Marks the history as incomplete. Does nothing after the end of the run, since later traffic
    /// is not judged.
    pub fn go_blind(&mut self, why: &'static str) {
        if self.end == 0 {
            self.blind_spot.get_or_insert(why);
        }
    }

    /// Reports a connection whose TLS settings do not match the lab's. The run is inconclusive if
    /// no call has been recorded yet. Otherwise this is only a warning, because some clients try
    /// such a connection after an error.
    pub fn note_mismatch(&mut self, why: &'static str) {
        let note = format!("Warning: {why}.");
        if self.etcd.calls.is_empty() {
            self.go_blind(why);
        } else if !self.course.notes.contains(&note) {
            self.course.notes.push(note);
        }
    }

    pub fn add_call(&mut self, call: Call) {
        let reads: usize = call.reads.iter().map(Keys::bytes).sum();
        let is_late = self.end != 0 && call.sent >= self.end;
        let bytes = size_of::<Call>() + call.key.len() + reads;
        if !is_late && *call.client != *LAB && self.admits(bytes) {
            let id = self.instance_of(&call.client).filter(|_| call.is_served());
            if let Some(life) = id.and_then(|id| self.instances[id.index()].lives.last_mut()) {
                life.served.get_or_insert(call.ended);
            }
            self.etcd.calls.push(call);
        }
    }

    pub fn add_watch(&mut self, watch: Watch) {
        if *watch.client != *LAB && self.admits(size_of::<Watch>() + watch.keys.bytes()) {
            self.etcd.watches.push(watch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::etcd::Process;

    #[test]
    fn lab_assigns_a_free_instance_number_to_a_client_that_declares_none() {
        let numbers = |roster, declared: usize| {
            let instances = vec![Instance::default(); declared];
            let mut history = History { roster, instances, ..History::default() };
            let clients =
                [(Some(7), Some("2")), (Some(8), None), (None, None), (Some(9), Some("5"))];
            clients.map(|(pid, named)| {
                let instance = named.and_then(InstanceId::parse);
                history.etcd.processes.push(Process { pid, instance, ..Process::default() });
                history.enrol(history.etcd.processes.len() - 1, 0);
                history
                    .etcd
                    .processes
                    .last()
                    .unwrap()
                    .instance
                    .map_or("-".into(), InstanceId::number)
            })
        };
        assert_eq!(numbers(Roster::Discovered, 0), ["2", "1", "3", "5"]);
        assert_eq!(numbers(Roster::Declared, 2), ["2", "-", "1", "-"]);
    }

    #[test]
    fn application_exit_is_excused_only_when_a_kill_or_cold_start_fault_caused_it() {
        for (name, kind, began, served, exited, is_excused) in [
            ("a kill", Kind::KillInstance, 0, Some(1), 10_001, true),
            ("an exit after the restart", Kind::KillInstance, 21_000, None, 22_000, false),
            ("an exit without a lease", Kind::CutOff, 0, Some(1), 15_000, false),
            ("an exit without a cluster", Kind::ColdStart, 11_000, None, 21_000, true),
            ("an exit after service", Kind::ColdStart, 11_000, Some(20_500), 21_000, false),
            ("an exit beside a healthy cluster", Kind::ColdStart, 32_000, None, 33_000, false),
        ] {
            let id = InstanceId::FIRST;
            let fault = Fault { instance: Some(id), ..Fault::sample(kind, None, 10_000, 20_000) };
            let lives = vec![Life { began, served, ended: Some(exited) }];
            let instances = vec![Instance { lives, ..Instance::default() }];
            let history = History { faults: vec![fault], instances, ..History::default() };
            assert_eq!(
                history.is_exit_caused_by_lab(id, began, exited, 11_000),
                is_excused,
                "{name}"
            );
        }
    }

    #[test]
    fn successful_readiness_probe_counts_as_downtime_when_it_is_unusually_slow() {
        let downtime = |usual: Ms, question| {
            let mut history =
                History { instances: vec![Instance::default()], ..History::default() };
            let ask = |history: &mut History, time| {
                history.add_answer(InstanceId::FIRST, question, time, Answer::Yes, String::new());
            };
            ask(&mut history, 0..20_000);
            (0..20).for_each(|_| ask(&mut history, 20_000..20_000 + usual));
            history.faults.push(Fault::sample(Kind::Reset, None, 30_000, 30_001));
            ask(&mut history, 30_000..34_000);
            let times = history.instances[0].answers(question).times(Answer::No, 60_000);
            times.map(|time| time.end - time.start).sum::<Ms>()
        };
        assert_eq!(downtime(100, Question::Ready), 3900);
        assert_eq!([downtime(3000, Question::Ready), downtime(100, Question::Leads)], [0, 0]);
    }

    #[test]
    fn cluster_counts_as_unavailable_while_the_proxy_holds_a_connection_for_long() {
        let mut history = History::default().with_serving(vec![0..4000, 5000..9000]);
        history.add_hold(1000..1500);
        history.add_hold(6000..8800);
        history.close(9000);
        assert_eq!(history.etcd.serving, [0..4000, 5000..6000, 8800..9000]);
    }

    #[test]
    fn lab_stops_recording_calls_when_its_recording_reaches_the_memory_limit() {
        let mut history = History { bytes: BYTES_MAX - 1000, ..History::default() };
        history.add_call(Call::default());
        assert_eq!((history.etcd.calls.len(), history.blind_spot), (1, None));
        history.add_call(Call { key: vec![0; 1000], ..Call::default() });
        assert_eq!((history.etcd.calls.len(), history.blind_spot), (1, Some(TOO_MUCH)));
    }
}
