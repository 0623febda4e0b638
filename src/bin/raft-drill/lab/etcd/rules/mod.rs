//! The rules on the traffic to the cluster.
//!
//! A correct client must never be blamed. So time counts only while the cluster served, a change is
//! not missed if the client received it in any way, and an unproved suspicion is only a warning.

mod calls;
mod contenders;
mod knowledge;
pub mod leased_keys;
mod leases;
pub mod locks;
mod piles;
pub mod processes;
mod reads;
mod refusals;
mod storms;
mod unheld_locks;
mod watches;
pub mod work;
mod writes;

use crate::lab::check::probes;
use crate::lab::faults::Kind;
use crate::lab::history::{
    Call, Ending, Etcd, Fault, History, InstanceId, Method, Ms, Process, Roster, Times, directory,
    fault_at,
};
use leased_keys::LeasedKeys;
use std::collections::BTreeMap;
use std::ops::Range;

pub use calls::Recovery;

/// The maximum delay with which the lab detects that a process has exited.
const EXIT_NOTICED_WITHIN: Ms = 1000;

/// The keys by which `instance` holds or awaits a lock. If no other client is known to contend for
/// any, these are all leased keys that the instance has created under a comparison.
pub fn lock_keys(history: &History, limit: Ms, instance: Option<InstanceId>) -> Vec<Vec<u8>> {
    let case = Case::new(history, limit);
    let leased_keys = LeasedKeys::new(&case);
    let is_own = |client: &str| history.instance_of(client) == instance;
    let mut contenders = case.present_contenders(&leased_keys);
    contenders.retain(|contender| is_own(contender.client));
    if !contenders.is_empty() {
        return contenders.iter().map(|contender| contender.key.to_vec()).collect();
    }
    let guarded = leased_keys.all.iter().filter(|key| key.is_guarded && key.end.is_none());
    let owned = guarded.filter(|key| leased_keys.owner(key).is_some_and(is_own));
    owned.map(|key| key.put.key.clone()).collect()
}

/// Whether the cluster served for less than half of the fault period, not counting planned outages.
/// Such a run cannot pass.
pub fn is_starved(history: &History) -> bool {
    let time = history.faults.first().map_or(history.end, |first| first.from)..history.end;
    let outages = history.faults.iter().filter(|fault| fault.kind.is_outage());
    let planned: Ms = outages.map(|fault| fault.to - fault.from).sum();
    let length = time.end.saturating_sub(time.start).saturating_sub(planned);
    length > 10_000 && history.available().within(&time).length() < length / 2
}

/// The latest time at which a correct client may still be in backoff after a fault that made all
/// members unreachable. An exponential backoff can grow as long as the fault itself.
pub fn backoff_end(fault: &Fault) -> Option<Ms> {
    (fault.kind.is_outage() || fault.kind.cuts_off()).then(|| fault.to + (fault.to - fault.from))
}

/// The input of the lab's rules: the recording of a run, with clocks and indexes derived from it.
pub struct Case<'r> {
    pub history: &'r History,
    pub etcd: &'r Etcd,
    /// The recovery timeout: how long a client may take to recover.
    pub limit: Ms,
    /// A clock that runs while the cluster is available for all requests of all application
    /// instances.
    pub served: Times,
    /// A clock that runs only while a client is expected to make calls. It is like the `served`
    /// clock, but also pauses during client backoff and instance startup. It pauses during `silent`
    /// and `freeze` faults too, because the proxy might not see a client's attempts then.
    pub fair: Times,
    /// A clock that runs between faults while the cluster is available. It pauses during client
    /// backoff and instance startup.
    pub calm: Times,
    /// Each client's calls, ordered by send time. Successful logins are omitted, because they do
    /// not show that the client works.
    pub calls: BTreeMap<&'r str, Vec<&'r Call>>,
    /// The exit time of each client whose process was replaced by a new process.
    exits: BTreeMap<&'r str, Ms>,
}

impl<'r> Case<'r> {
    pub fn new(history: &'r History, limit: Ms) -> Self {
        // The rules use binary search on these lists. If unsorted, they would silently blame the
        // wrong client.
        assert!(history.faults.is_sorted_by_key(|fault| fault.from), "faults begin in order");
        assert!(
            history.etcd.changes.iter().is_sorted_by_key(|change| change.revision),
            "changes arrive in order"
        );
        assert!(history.course.restarts.is_sorted(), "restarts are in order");
        let serving = history.available().within(&(0..history.end));
        let withholds = |kind| matches!(kind, Kind::WithholdKeepAlives | Kind::Compact);
        let served =
            serving.without(&history.fault_times(|it| withholds(it.kind) || it.kind.has_goal()));
        let backoffs = history.faults.iter().filter_map(|it| Some(it.from..backoff_end(it)?));
        let starts = history.instances.iter().flat_map(|it| probes::starts(history, it));
        let excused: Times = backoffs.chain(starts).collect();
        let hanging =
            history.fault_times(|fault| matches!(fault.kind, Kind::Silent | Kind::Freeze));
        let fair = served.without(&hanging).without(&excused);
        let calm = serving.without(&history.fault_times(|_| true)).without(&excused);
        let mut calls: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
        for call in
            history.etcd.calls.iter().filter(|call| call.sent < history.end && !is_login(call))
        {
            calls.entry(&call.client).or_default().push(call);
        }
        for client_calls in calls.values_mut() {
            client_calls.sort_by_key(|call| call.sent);
        }
        Self {
            history,
            etcd: &history.etcd,
            limit,
            served,
            fair,
            calm,
            calls,
            exits: exits(history),
        }
    }

    pub fn first_fault(&self) -> Ms {
        self.history.faults.first().map_or(self.history.end, |fault| fault.from)
    }

    /// Whether `key` is in a lock's queue: under a known queue prefix, or written conditionally and
    /// named after its lease, as in etcd's lock recipe.
    pub fn is_queued(&self, key: &[u8], lease: i64, is_guarded: bool) -> bool {
        self.etcd.queues.contains(directory(key))
            || is_guarded && key.ends_with(format!("/{lease:x}").as_bytes())
    }

    /// Each fault, with the span from its start to the start of the next fault or the end of the
    /// run.
    pub fn windows(&self) -> impl Iterator<Item = (&'r Fault, Range<Ms>)> {
        let faults = &self.history.faults;
        let ends = faults.iter().skip(1).map(|next| next.from).chain([self.history.end]);
        faults.iter().zip(ends).map(|(fault, end)| (fault, fault.from..end))
    }

    pub fn calls_of(&self, client: &str) -> &[&'r Call] {
        self.calls.get(client).map_or(&[], Vec::as_slice)
    }

    /// The first time from `at` on when the process of `client` was replaced, or else the end of
    /// the run. Rules stop there, because the new process need not resume old watches or leases.
    pub fn exit_after(&self, client: &str, at: Ms) -> Ms {
        let restarts = self.restarts();
        let next = restarts.get(restarts.partition_point(|exit| *exit < at));
        next.into_iter().chain(self.exits.get(client)).copied().fold(self.history.end, Ms::min)
    }

    /// When the whole application was restarted. Empty if the lab starts the instances, because
    /// they then restart individually.
    pub fn restarts(&self) -> &[Ms] {
        if self.history.roster == Roster::Started { &[] } else { &self.history.course.restarts }
    }

    pub fn has_exited(&self, client: &str) -> bool {
        self.history.process_of(client).is_some_and(|process| self.has_ended(process))
    }

    pub fn has_ended(&self, process: &Process) -> bool {
        process.ended.is_some_and(|at| at < self.history.end)
    }

    /// Whether the process of `client` and all other processes of the same program have exited.
    pub fn may_be_done(&self, client: &str) -> bool {
        self.history.process_of(client).is_some_and(|process| {
            let mut twins =
                self.etcd.processes.iter().filter(|other| other.program == process.program);
            twins.all(|twin| self.has_ended(twin))
        })
    }

    /// How much time `client` had to recover, from the time `from` until it exited. Only periods in
    /// which the client was expected to make calls count.
    pub fn chance_since(&self, client: &str, from: Ms) -> Ms {
        self.fair.during(from..self.exit_after(client, from))
    }

    /// Whether a call or a watch of `client` failed during `time`.
    pub fn has_failed(&self, client: &str, time: &Range<Ms>) -> bool {
        let is_lapsed = |call: &Call| call.method == Method::KeepAlive && call.ttl_s <= 0;
        let calls = self.calls_of(client).iter().take_while(|call| call.sent <= time.end);
        let mut calls = calls.filter(|call| call.ended >= time.start);
        calls.any(|call| !call.is_served() && !is_waiting(call, self.history) || is_lapsed(call))
            || self.etcd.watches.iter().any(|watch| {
                *watch.client == *client
                    && watch.ending != Ending::Cancelled
                    && (time.start..=time.end.min(self.history.end - 1)).contains(&watch.ended)
            })
    }

    /// Whether a fault was active at `at`, or had ended at most a second earlier.
    pub fn is_disturbed(&self, at: Ms) -> bool {
        fault_at(self.history, at).is_some_and(|fault| at <= fault.to + 1000)
    }

    /// Whether `member` refused connections at some time between `from` and `to`. The proxy cannot
    /// record calls that fail this way.
    pub fn may_have_refused(&self, member: usize, from: Ms, to: Ms) -> bool {
        self.history.faults.iter().any(|fault| {
            fault.kind.refuses() && fault.concerns(member) && fault.from <= to && from <= fault.to
        })
    }

    /// Whether all `calls` went to the same faulty member. Failures at other members too would
    /// indicate a slow host, rather than a client that does not fail over.
    pub fn clings(&self, calls: &[&Call]) -> bool {
        let is_hit = |call: &&Call| {
            self.history.faults.iter().any(|fault| {
                fault.concerns(call.member) && fault.from <= call.ended && call.sent <= fault.to
            })
        };
        calls.iter().all(|call| call.member == calls[0].member) && calls.iter().any(is_hit)
    }
}

pub fn is_login(call: &Call) -> bool {
    call.method == Method::Authenticate && call.ending == Ending::Answered
}

/// Whether `call` was still waiting for a lock at the end of the run.
fn is_waiting(call: &Call, history: &History) -> bool {
    call.method.queues() && call.ended >= history.end
}

/// The exit time of each client whose process was replaced by a new process, or ended by the user.
/// Any other process that exited is left out, so that the lab still expects it to recover. This
/// keeps another healthy process of the same program from hiding the crash.
fn exits(history: &History) -> BTreeMap<&str, Ms> {
    // Processes are ordered by start time, so the map keeps the newest of each program.
    let youngest: BTreeMap<&str, (usize, Ms)> = (history.etcd.processes.iter().enumerate())
        .map(|(at, process)| (process.program.as_str(), (at, process.began)))
        .collect();
    let exit = |at: usize| {
        let process = &history.etcd.processes[at];
        if let Some(id) = process.instance.filter(|_| history.roster == Roster::Started)
            && let Some(end) = history.instances[id.index()].life_at(process.began)?.ended
        {
            return Some(end);
        }
        let has_ended = |fault: &&Fault| {
            let id = process.instance.filter(|id| fault.kind == Kind::Outside && fault.hits(*id));
            let life = id.and_then(|id| history.instances[id.index()].life_at(fault.from));
            fault.from >= process.began && life.is_some_and(|life| life.ended.is_some())
        };
        if let Some(fault) = history.faults.iter().find(has_ended) {
            return Some(fault.from);
        }
        let (latest, began) = youngest[process.program.as_str()];
        process.ended.filter(|ended| latest > at && began + EXIT_NOTICED_WITHIN >= *ended)
    };
    history.etcd.clients.iter().filter_map(|(client, at)| Some((&**client, exit(*at)?))).collect()
}

/// The pattern that groups keys with the same purpose: the key's directory, or for a top-level key
/// its name without the digits of a counter or id.
pub fn key_pattern(key: &[u8]) -> Vec<u8> {
    match directory(key) {
        [] | [b'/'] if key.iter().any(u8::is_ascii_digit) => {
            key.iter().copied().filter(|byte| !byte.is_ascii_hexdigit()).collect()
        }
        [] | [b'/'] => key.to_vec(),
        directory => directory.to_vec(),
    }
}
