//! What the first fault waits for. A fault that comes too soon meets nothing, and tests nothing.

use super::family;
use super::times::Times;
use super::work::BUSY_TIMES;
use crate::lab::fault::Ms;
use crate::lab::instance::{Answer, Answers, Instance, InstanceId, Roster};
use crate::lab::record::{Process, Record};
use std::collections::{BTreeMap, BTreeSet};

/// The traffic is steady once nothing new has appeared for this long.
const QUIET: Ms = 3000;
/// New watches and new kinds of writes delay the faults only this long after a client's start.
const GROWTH_MAX: Ms = 10_000;
/// The faults begin this long after the first call, even if no client has stayed.
const STEADY_WITHIN: Ms = 30_000;
/// The other instances have this long after the first to become ready. Some never do as standbys.
const ALL_READY_WITHIN: Ms = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    Ready,
    Request,
    Instance(InstanceId),
    Leader,
    AllReady(InstanceId),
    SteadyTraffic,
}

impl Awaited {
    /// The object of "The faults wait for".
    pub fn describe(self, record: &Record) -> String {
        let latest = |of: fn(&Instance) -> &Answers| {
            let answer = |(id, one)| {
                format!("for {}, it {}", record.name_of(id), of(one).wording_at(Ms::MAX))
            };
            record.numbered().map(answer).collect::<Vec<_>>().join("; ")
        };
        match self {
            Self::Ready => format!("--ready: {}", latest(|one| &one.ready)),
            Self::Request => "a request to ETCD_ENDPOINTS".to_owned(),
            Self::Instance(id) => {
                let mut clients = record.clients.values().map(|at| &record.processes[*at]);
                let stranger = clients.find(|one| one.instance.is_none() && one.ended.is_none());
                let hint = stranger
                    .map(|one| format!(": the lab cannot tell which instance {} is", one.name));
                format!("a request of {id}{}", hint.unwrap_or_default())
            }
            Self::Leader => format!("a leader by --leads: {}", latest(|one| &one.leads)),
            Self::AllReady(id) => format!("--ready of {id}, for at most a minute"),
            Self::SteadyTraffic => "a client that stays, and has opened its watches".to_owned(),
        }
    }
}

/// None once the application is up, and after the first fault.
pub fn awaited(record: &Record, now: Ms) -> Option<Awaited> {
    let course = &record.course;
    let first_ready = record.instances.iter().filter_map(|one| one.ready.first_yes(0)).min();
    let has_called = |one: &Instance| one.lives.iter().any(|life| life.served.is_some());
    let is_counted = matches!(record.roster, Roster::Started | Roster::Declared);
    let absent = record.numbered().find(|(_, one)| is_counted && !has_called(one));
    let may_follow =
        record.instances.len() > 1 && first_ready.is_some_and(|at| now < at + ALL_READY_WITHIN);
    let late =
        record.numbered().find(|(_, one)| may_follow && one.ready.latest() != Some(Answer::Yes));
    if !record.faults.is_empty() {
        None
    } else if course.asks_ready && first_ready.is_none() {
        Some(Awaited::Ready)
    } else if !record.has_traffic() {
        Some(Awaited::Request)
    } else if let Some((id, _)) = absent {
        Some(Awaited::Instance(id))
    } else if course.asks_leads && !record.instances.iter().any(Instance::leads_now) {
        Some(Awaited::Leader)
    } else if let Some((id, _)) = late {
        Some(Awaited::AllReady(id))
    } else {
        (!is_steady(record, now)).then_some(Awaited::SteadyTraffic)
    }
}

fn is_steady(record: &Record, now: Ms) -> bool {
    let clients: Vec<&Process> = record.clients.values().map(|at| &record.processes[*at]).collect();
    let first = clients.iter().map(|one| one.began).min().unwrap_or_default();
    let last_instance = record.instances.iter().filter_map(|one| one.lives.first()?.served).max();
    if now >= last_instance.unwrap_or(first) + STEADY_WITHIN {
        return true;
    }
    let stays = |one: &&&Process| {
        one.ended.is_none() && (one.pid.is_some() || one.connections.iter().any(|n| *n > 0))
    };
    let oldest = clients.iter().filter(stays).map(|one| one.began).min();
    // A loop of short commands has no process that stays, but its calls go on for longer than those
    // of a set-up.
    let calls: Times = record.calls.iter().map(|call| call.sent..call.ended + QUIET).collect();
    let looping = calls.spans().find(|span| span.contains(&now) && span.start + 2 * QUIET <= now);
    let since = oldest.filter(|began| began + QUIET <= now).or(looping.map(|span| span.start));
    let Some(since) = since.map(|since| since.max(last_instance.unwrap_or_default())) else {
        return false;
    };
    now >= since + GROWTH_MAX || now >= since + QUIET && !is_growing(record, now)
}

/// Whether a watch of new keys has just begun, or a writer has not yet shown its rhythm.
fn is_growing(record: &Record, now: Ms) -> bool {
    let watches = || record.watches.iter().chain(record.open_watches.values());
    let old: BTreeSet<_> =
        watches().filter(|one| one.requested + QUIET <= now).map(|one| &one.keys).collect();
    let mut writes: BTreeMap<Vec<u8>, Vec<Ms>> = BTreeMap::new();
    for call in record.calls.iter().filter(|call| call.applied_write().is_some()) {
        writes.entry(family(&call.key)).or_default().push(call.ended);
    }
    let is_young =
        |times: &Vec<Ms>| times.len() < BUSY_TIMES && times[times.len() - 1] + QUIET > now;
    watches().any(|watch| !old.contains(&watch.keys)) || writes.values().any(is_young)
}
