//! The instances' lanes in the timeline of the page and of the report.

use super::conduct::Conduct;
use super::leaders::overlaps;
use super::readiness::are_standbys_ready;
use crate::lab::fault::Ms;
use crate::lab::instance::{Answer, Instance, InstanceId, Roster};
use crate::lab::judge::times::Times;
use crate::lab::record::Record;
use std::ops::Range;

/// A client that ends sooner is a tool, and gets no lane.
const MOMENT: Ms = 2000;

/// Where several states hold, the first shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Stopped,
    TwoLeaders,
    Frozen,
    Down,
    Leads,
    Works,
    /// No probe says whether the instance works.
    Runs,
}

impl State {
    pub const ALL: [Self; 7] = [
        Self::Stopped,
        Self::TwoLeaders,
        Self::Frozen,
        Self::Down,
        Self::Leads,
        Self::Works,
        Self::Runs,
    ];

    /// As in the API and the style sheets.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::TwoLeaders => "two-leaders",
            Self::Frozen => "frozen",
            Self::Down => "down",
            Self::Leads => "leads",
            Self::Works => "works",
            Self::Runs => "runs",
        }
    }
}

pub struct Lane {
    pub id: InstanceId,
    pub name: String,
    /// In order of time.
    pub periods: Vec<(State, Range<Ms>)>,
}

pub fn lanes(record: &Record, end: Ms) -> Vec<Lane> {
    let conducts = Conduct::of_all(record, end);
    let overlaps = overlaps(&conducts);
    let is_only_leader_ready = !are_standbys_ready(record, &conducts);
    let served = Times::union(conducts.iter().map(|one| &one.ready));
    let lane = |(id, instance): (InstanceId, &Instance)| {
        let own = &conducts[id.index()];
        let mut rest = Times::from(instance.lives.first().map_or(end, |life| life.began)..end);
        let mut periods = Vec::new();
        for state in State::ALL {
            let times = match state {
                State::Stopped => rest.without(&own.running),
                State::TwoLeaders => {
                    let own = overlaps.iter().filter(|overlap| overlap.pair.contains(&id));
                    own.map(|overlap| overlap.time.clone()).collect()
                }
                State::Frozen => own.frozen.without(&own.leading),
                State::Down => {
                    let failures = [Answer::No, Answer::Silence];
                    let down: Times =
                        failures.iter().flat_map(|one| instance.ready.times(*one, end)).collect();
                    let since = instance.ready.first_yes(0).unwrap_or(0);
                    let down = down.within(&(since..end));
                    if is_only_leader_ready { down.without(&served) } else { down }
                }
                State::Leads => own.leading.clone(),
                State::Works => own.ready.clone(),
                State::Runs => own.running.clone(),
            };
            periods.extend(rest.and(&times).spans().map(|time| (state, time)));
            rest = rest.without(&times);
        }
        periods.sort_by_key(|(_, time)| time.start);
        let name =
            if record.roster == Roster::Whole { "application".into() } else { id.to_string() };
        Lane { id, name, periods }
    };
    let is_shown = |(id, _): &(InstanceId, &Instance)| {
        let mut lives = conducts[id.index()].running.spans();
        record.roster != Roster::Discovered || lives.any(|life| life.start + MOMENT < life.end)
    };
    record.numbered().filter(is_shown).map(lane).collect()
}
