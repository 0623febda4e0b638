//! Builds each application instance's row in the timeline of the web page and the report.

use super::conduct::Conduct;
use super::leaders::overlaps;
use super::readiness::are_standbys_ready;
use crate::lab::check::Audit;
use crate::lab::history::{Answer, Entry, History, Instance, InstanceId, Ms, Roster, Times};
use std::ops::Range;

/// An auto-discovered client that exits within this time counts as a one-off tool, and gets no row
/// in the timeline.
const MOMENT: Ms = 2000;
/// One mark covers all writes that follow each other within this time.
const MARK_GAP_MAX: Ms = 700;
/// The length of the mark for a single write.
const MARK_LENGTH: Ms = 100;

/// An instance's state in the timeline. If several states apply, the first listed is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Stopped,
    TwoLeaders,
    Frozen,
    Down,
    Leads,
    Works,
    /// The instance is running, but no probe shows whether it works.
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

    /// The state's name in the API and in the style sheets.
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

/// What became of the writes of an instance, as a mark in its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    Acknowledged,
    Doubled,
    Lost,
}

impl Mark {
    /// In the order of drawing, so that a lost write is never covered.
    pub const ALL: [Self; 3] = [Self::Acknowledged, Self::Doubled, Self::Lost];

    /// The mark's name in the API and in the style sheets.
    pub fn name(self) -> &'static str {
        match self {
            Self::Acknowledged => "acknowledged",
            Self::Doubled => "doubled",
            Self::Lost => "lost",
        }
    }
}

/// The marks for the writes that were sent to instance `id`, and ended from `since` on.
pub fn marks(
    history: &History,
    audit: &Audit,
    id: InstanceId,
    since: Ms,
) -> Vec<(Mark, Range<Ms>)> {
    let spans = |mark: Mark| {
        let entries: Vec<&Entry> = match mark {
            Mark::Acknowledged => history.ledger.acknowledged(since).collect(),
            Mark::Doubled => audit.doubled.iter().map(|harm| &harm.entry).collect(),
            Mark::Lost => audit.lost.iter().map(|harm| &harm.entry).collect(),
        };
        let own = entries.into_iter().filter(|entry| entry.instance == id && entry.ended >= since);
        let joined: Times = own.map(|entry| entry.ended..entry.ended + MARK_GAP_MAX).collect();
        let trim = |span: Range<Ms>| (mark, span.start..span.end - MARK_GAP_MAX + MARK_LENGTH);
        joined.spans().map(trim).collect::<Vec<_>>()
    };
    Mark::ALL.into_iter().flat_map(spans).collect()
}

pub struct Lane {
    pub id: InstanceId,
    pub name: String,
    /// The instance's states with their time spans, in chronological order.
    pub periods: Vec<(State, Range<Ms>)>,
}

pub fn lanes(history: &History, end: Ms) -> Vec<Lane> {
    let conducts = Conduct::of_all(history, end);
    let overlaps = overlaps(&conducts);
    let is_only_leader_ready = !are_standbys_ready(history, &conducts);
    let served = Times::union(conducts.iter().map(|conduct| &conduct.ready));
    let lane = |(id, instance): (InstanceId, &Instance)| {
        let conduct = &conducts[id.index()];
        let mut rest = Times::from(instance.lives.first().map_or(end, |life| life.began)..end);
        let mut periods = Vec::new();
        for state in State::ALL {
            let times = match state {
                State::Stopped => rest.without(&conduct.running),
                State::TwoLeaders => {
                    let involved = overlaps.iter().filter(|overlap| overlap.pair.contains(&id));
                    involved.map(|overlap| overlap.time.clone()).collect()
                }
                State::Frozen => conduct.frozen.without(&conduct.leading),
                State::Down => {
                    let failures = [Answer::No, Answer::Silence];
                    let down: Times = failures
                        .iter()
                        .flat_map(|answer| instance.ready.times(*answer, end))
                        .collect();
                    let since = instance.ready.first_yes(0).unwrap_or(0);
                    let down = down.within(&(since..end));
                    if is_only_leader_ready { down.without(&served) } else { down }
                }
                State::Leads => conduct.leading.clone(),
                State::Works => conduct.ready.clone(),
                State::Runs => conduct.running.clone(),
            };
            periods.extend(rest.and(&times).spans().map(|time| (state, time)));
            rest = rest.without(&times);
        }
        periods.sort_by_key(|(_, time)| time.start);
        let name = if history.roster == Roster::Whole {
            "application".into()
        } else {
            history.name_of(id)
        };
        Lane { id, name, periods }
    };
    let is_shown = |(id, _): &(InstanceId, &Instance)| {
        let mut lives = conducts[id.index()].running.spans();
        history.roster != Roster::Discovered || lives.any(|life| life.start + MOMENT < life.end)
    };
    history.numbered().filter(is_shown).map(lane).collect()
}
