//! Decides when the application is ready for the first fault. An earlier fault would affect no
//! client, and so test nothing.

use crate::lab::etcd::rules::key_pattern;
use crate::lab::etcd::rules::work::BUSY_TIMES;
use crate::lab::history::{
    Answer, Answers, History, Instance, InstanceId, Ms, Process, Read, Roster, SHARED_AMONG, Times,
};
use std::collections::{BTreeMap, BTreeSet};

/// The application's traffic counts as steady once no new watch or key pattern has appeared for
/// this long.
const QUIET: Ms = 3000;
/// New watches and new key patterns postpone the first fault, but at most until this long after the
/// client's start.
const GROWTH_MAX: Ms = 10_000;
/// The longest time that the lab waits for steady traffic before the first fault. The wait starts
/// once every application instance has made a successful call. In a run without instances, it
/// starts when the first client connects.
const STEADY_WITHIN: Ms = 30_000;
/// How long to wait for the other instances once the first is ready. In some applications, standbys
/// never become ready.
const ALL_READY_WITHIN: Ms = 60_000;

/// A list of this many numbers shows the trouble with its format, and a small page.
const LIST_MIN: usize = 30;
/// How long to wait for such a list. A page is known once it has stayed for the recovery timeout.
const LIST_WITHIN: Ms = 15_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    Ready,
    Request,
    Instance(InstanceId),
    Leader,
    Acknowledgement,
    List,
    AllReady(InstanceId),
    SteadyTraffic,
    /// The application works without the cluster so far. Even one that needs no cluster runs for a
    /// moment, which shows whether its instances share the writes.
    LateRequest,
}

impl Awaited {
    /// The text that completes the message "The faults wait for ...".
    pub fn describe(self, history: &History) -> String {
        let latest = |of: fn(&Instance) -> &Answers| {
            let answer = |(id, instance)| {
                format!(
                    "for {}, the probe {}",
                    history.name_of(id),
                    of(instance).wording_at(Ms::MAX)
                )
            };
            history.numbered().map(answer).collect::<Vec<_>>().join("; ")
        };
        match self {
            Self::Ready => format!("--ready: {}", latest(|instance| &instance.ready)),
            Self::Request => "a request to ETCD_ENDPOINTS".to_owned(),
            Self::Instance(id) => {
                let mut clients =
                    history.etcd.clients.values().map(|at| &history.etcd.processes[*at]);
                let unassigned =
                    clients.find(|process| process.instance.is_none() && process.ended.is_none());
                let hint = unassigned.map(|process| {
                    format!(": the lab cannot tell which instance {} is", process.name)
                });
                format!("a request from {}{}", history.name_of(id), hint.unwrap_or_default())
            }
            Self::Leader => {
                format!("--leads to report a leader: {}", latest(|instance| &instance.leads))
            }
            Self::Acknowledgement if history.ledger.refusals.is_empty() => {
                "an answer to the first write".into()
            }
            Self::Acknowledgement => {
                let refusals = history.ledger.refusals.iter();
                let refusal =
                    |(id, why): (&InstanceId, _)| format!("for {}, it {why}", history.name_of(*id));
                format!(
                    "a write to succeed: {}",
                    refusals.map(refusal).collect::<Vec<_>>().join("; ")
                )
            }
            Self::List => format!("--read to print {LIST_MIN} numbers, for at most 15 s"),
            Self::AllReady(id) => {
                format!("{} to pass --ready, for at most a minute", history.name_of(id))
            }
            Self::SteadyTraffic => "a long-running client that has opened its watches".to_owned(),
            Self::LateRequest if history.course.expects_calls => {
                "a request to the cluster, for at most 10 s".to_owned()
            }
            Self::LateRequest => "the instances to run for a few seconds".to_owned(),
        }
    }
}

/// The condition that the first fault still waits for. `None` once the application is up or a fault
/// has begun.
pub fn awaited(history: &History, now: Ms) -> Option<Awaited> {
    let course = &history.course;
    let first_ready =
        history.instances.iter().filter_map(|instance| instance.ready.first_yes(0)).min();
    let has_joined =
        |instance: &Instance| instance.lives.iter().any(|life| history.joined(life).is_some());
    let is_counted = matches!(history.roster, Roster::Started | Roster::Declared);
    let absent = history.numbered().find(|(_, instance)| is_counted && !has_joined(instance));
    let may_follow =
        history.instances.len() > 1 && first_ready.is_some_and(|at| now < at + ALL_READY_WITHIN);
    let late = history
        .numbered()
        .find(|(_, instance)| may_follow && instance.ready.latest() != Some(Answer::Yes));
    if !history.faults.is_empty() {
        None
    } else if course.asks_ready && first_ready.is_none() {
        Some(Awaited::Ready)
    } else if !history.has_traffic() && !history.may_stand_alone() {
        Some(Awaited::Request)
    } else if let Some((id, _)) = absent {
        Some(Awaited::Instance(id))
    } else if course.asks_leads && !history.instances.iter().any(Instance::leads_now) {
        Some(Awaited::Leader)
    } else if course.asks_read && history.ledger.has_served_since(0) && !has_list(history, now) {
        Some(Awaited::List)
    } else if course.asks_write && history.ledger.acknowledgers(now).is_empty() {
        Some(Awaited::Acknowledgement)
    } else if let Some((id, _)) = late {
        Some(Awaited::AllReady(id))
    } else if !history.has_traffic() {
        let is_slow =
            course.asks_write && history.ledger.acknowledged(0).nth(SHARED_AMONG).is_none();
        let wait = if course.expects_calls || is_slow { GROWTH_MAX } else { QUIET };
        (now < up_since(history) + wait).then_some(Awaited::LateRequest)
    } else {
        (!is_steady(history, now)).then_some(Awaited::SteadyTraffic)
    }
}

fn has_list(history: &History, now: Ms) -> bool {
    let mut listings = history.ledger.listings();
    listings.any(|(read, listing)| listing.length >= LIST_MIN || read.ended + LIST_WITHIN < now)
}

/// Why `--read` is wrong: it has printed something else twice in a row at an instance that takes
/// writes, or has only failed for the recovery timeout `limit`.
pub fn wrong_read(history: &History, now: Ms, limit: Ms) -> Option<String> {
    let ledger = &history.ledger;
    let refusal = |read: &Read| read.result.as_ref().err().cloned();
    let is_hopeless = ledger.listings().next().is_none()
        && ledger.reads.iter().next()?.began + limit < ledger.reads.last()?.ended;
    ledger.acknowledgers(now).into_iter().find_map(|id| {
        let mut latest = ledger.reads.iter().rev().filter(|read| read.instance == id).map(refusal);
        let (last, previous) = (latest.next()??, latest.next().flatten());
        let is_wrong =
            is_hopeless || last.is_malformed && previous.is_some_and(|it| it.is_malformed);
        is_wrong.then(|| format!("for {}, --read {}", history.name_of(id), last.wording))
    })
}

/// When the application had started, and each of its probes had first succeeded.
fn up_since(history: &History) -> Ms {
    let of_instances = history.instances.iter().flat_map(|instance| {
        [instance.lives.first().map(|life| life.began), instance.ready.first_yes(0)]
    });
    let led = history.instances.iter().filter_map(|instance| instance.leads.first_yes(0)).min();
    let acknowledged = history.ledger.acknowledged(0).next().map(|entry| entry.ended);
    of_instances.chain([led, acknowledged]).flatten().max().unwrap_or_default()
}

fn is_steady(history: &History, now: Ms) -> bool {
    let clients: Vec<&Process> =
        history.etcd.clients.values().map(|at| &history.etcd.processes[*at]).collect();
    let first = clients.iter().map(|process| process.began).min().unwrap_or_default();
    let last_instance =
        history.instances.iter().filter_map(|instance| instance.lives.first()?.served).max();
    if now >= last_instance.unwrap_or(first) + STEADY_WITHIN {
        return true;
    }
    let stays = |process: &&&Process| {
        process.ended.is_none()
            && (process.pid.is_some() || process.connections.iter().any(|n| *n > 0))
    };
    let oldest = clients.iter().filter(stays).map(|process| process.began).min();
    // An application that runs short commands in a loop also counts as started. It has no
    // long-running process, but keeps calling for longer than a setup script does.
    let calls: Times =
        history.etcd.calls.iter().map(|call| call.sent..call.ended + QUIET).collect();
    let looping = calls.spans().find(|span| span.contains(&now) && span.start + 2 * QUIET <= now);
    let since = oldest.filter(|began| began + QUIET <= now).or(looping.map(|span| span.start));
    let Some(since) = since.map(|since| since.max(last_instance.unwrap_or_default())) else {
        return false;
    };
    now >= since + GROWTH_MAX || now >= since + QUIET && !is_growing(history, now)
}

/// Whether the application's traffic is still ramping up. Either a watch of new keys has just
/// begun, or a recently written key pattern has too few writes yet to count as regular.
fn is_growing(history: &History, now: Ms) -> bool {
    let watches = || history.etcd.watches.iter().chain(history.etcd.open_watches.values());
    let old: BTreeSet<_> =
        watches().filter(|watch| watch.requested + QUIET <= now).map(|watch| &watch.keys).collect();
    let mut writes: BTreeMap<Vec<u8>, Vec<Ms>> = BTreeMap::new();
    for call in history.etcd.calls.iter().filter(|call| call.applied_write().is_some()) {
        writes.entry(key_pattern(&call.key)).or_default().push(call.ended);
    }
    let is_young =
        |times: &Vec<Ms>| times.len() < BUSY_TIMES && times[times.len() - 1] + QUIET > now;
    watches().any(|watch| !old.contains(&watch.keys)) || writes.values().any(is_young)
}
