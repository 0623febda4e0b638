//! Records the health that each member reports during a game day, and checks whether it was
//! correct.

use crate::shared::cluster::survey::is_serving;
use crate::shared::grpc::{Endpoint, Link};
use serde::Serialize;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// The polling interval for each member.
const INTERVAL: Duration = Duration::from_millis(20);

/// A member's state, as its gRPC health service reports it to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// The health services `leader` and `ready` both report SERVING.
    Leads,
    /// `ready` is SERVING.
    Ready,
    /// The member responds, but `ready` is not SERVING.
    Unready,
    /// The member does not respond.
    Silent,
    /// The member was removed, and is no longer polled.
    Gone,
}

impl Health {
    /// The name in the report.
    pub fn name(self) -> &'static str {
        match self {
            Self::Leads => "leads",
            Self::Ready => "ready",
            Self::Unready => "not ready",
            Self::Silent => "no answer",
            Self::Gone => "no member",
        }
    }
}

/// A change of the health that a member reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// When the response arrived.
    pub at: Instant,
    /// The member's index.
    pub member: usize,
    /// The new state.
    pub health: Health,
}

/// Polls the health of every member, until dropped.
pub struct HealthWatch {
    timeline: Arc<Mutex<Timeline>>,
    tasks: Vec<JoinHandle<()>>,
}

impl HealthWatch {
    /// Starts with no members.
    pub fn start() -> Self {
        Self { timeline: Arc::default(), tasks: Vec::new() }
    }

    /// Starts polling one more member.
    pub fn add(&mut self, endpoint: &Endpoint) {
        let link = Link::open(endpoint.clone());
        self.tasks.push(tokio::spawn(watch(link, self.tasks.len(), self.timeline.clone())));
    }

    /// Stops polling a member that is being removed.
    pub fn retire(&mut self, member: usize) {
        self.tasks[member].abort();
        lock(&self.timeline).note(Change { at: Instant::now(), member, health: Health::Gone });
    }

    /// The changes so far.
    pub fn timeline(&self) -> Timeline {
        lock(&self.timeline).clone()
    }
}

impl Drop for HealthWatch {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

fn lock(timeline: &Mutex<Timeline>) -> MutexGuard<'_, Timeline> {
    timeline.lock().expect("the lock is not poisoned")
}

async fn watch(link: Link, member: usize, timeline: Arc<Mutex<Timeline>>) {
    loop {
        let health = ask(&link).await;
        lock(&timeline).note(Change { at: Instant::now(), member, health });
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn ask(link: &Link) -> Health {
    match (is_serving(link, "ready").await, is_serving(link, "leader").await) {
        (Ok(true), Ok(true)) => Health::Leads,
        (Ok(true), Ok(false)) => Health::Ready,
        (Ok(false), Ok(_)) => Health::Unready,
        (Err(_), _) | (_, Err(_)) => Health::Silent,
    }
}

/// The changes of all members' health, in order.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    changes: Vec<Change>,
}

impl Timeline {
    fn note(&mut self, change: Change) {
        let last = self.changes.iter().rev().find(|last| last.member == change.member);
        let is_change = match last {
            // A member's timeline begins with its first response.
            None => change.health != Health::Silent,
            // Ignore a repeated state, and any response that was still in flight when the member
            // was removed.
            Some(last) => ![change.health, Health::Gone].contains(&last.health),
        };
        if is_change {
            self.changes.push(change);
        }
    }

    /// A timeline of `changes`.
    #[cfg(test)]
    pub fn of(changes: &[Change]) -> Self {
        let mut timeline = Self::default();
        for change in changes {
            timeline.note(*change);
        }
        timeline
    }

    /// The changes in chronological order.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Returns the time since which all members report the expected health: the `faulty` member
    /// reports the given state, one member leads, and the rest are ready. The error names a wrong
    /// report.
    pub fn correct_since(
        &self,
        members: &[usize],
        faulty: Option<(usize, Health)>,
        name: impl Fn(usize) -> String,
    ) -> Result<Instant, String> {
        let (mut since, mut leaders) = (None, 0);
        for member in members {
            let last = self.changes.iter().rev().find(|change| change.member == *member);
            let last = last.ok_or_else(|| format!("{} never answered", name(*member)))?;
            let right = match faulty.filter(|(faulty, _)| faulty == member) {
                Some((_, wanted)) => last.health == wanted,
                None => [Health::Leads, Health::Ready].contains(&last.health),
            };
            if !right {
                let reported = last.health.name();
                return Err(format!("the health of {} was wrong: \"{reported}\"", name(*member)));
            }
            leaders += usize::from(last.health == Health::Leads);
            since = since.max(Some(last.at));
        }
        let led = since.filter(|_| leaders == 1);
        led.ok_or_else(|| format!("{leaders} members reported being the leader; expected one"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline_of(changes: &[(u64, usize, Health)]) -> (Instant, Timeline) {
        let start = Instant::now();
        let change = |(ms, member, health): &(u64, usize, Health)| Change {
            at: start + Duration::from_millis(*ms),
            member: *member,
            health: *health,
        };
        let changes: Vec<Change> = changes.iter().map(change).collect();
        (start, Timeline::of(&changes))
    }

    #[test]
    fn health_timeline_starts_at_the_members_first_response() {
        use Health::{Gone, Leads, Ready, Silent};
        let (_, timeline) = timeline_of(&[
            (0, 0, Silent),
            (1, 0, Leads),
            (2, 1, Ready),
            (3, 0, Leads),
            (4, 1, Silent),
        ]);
        let noted = |timeline: &Timeline| -> Vec<_> {
            timeline.changes().iter().map(|change| (change.member, change.health)).collect()
        };
        assert_eq!(noted(&timeline), [(0, Leads), (1, Ready), (1, Silent)]);
        let (_, timeline) = timeline_of(&[(0, 0, Ready), (1, 0, Gone), (2, 0, Ready)]);
        assert_eq!(noted(&timeline), [(0, Ready), (0, Gone)]);
    }

    #[test]
    fn health_timeline_returns_the_time_since_which_all_members_report_the_expected_state() {
        use Health::{Leads, Ready, Silent};
        let correct_since = |changes: &[(u64, usize, Health)], faulty| {
            let (start, timeline) = timeline_of(changes);
            let since =
                timeline.correct_since(&[0, 1, 2], faulty, |member| format!("node{}", member + 1));
            since.map(|at| (at - start).as_millis())
        };
        let whole = [(0, 0, Leads), (0, 1, Ready), (7, 2, Ready)];
        assert_eq!(correct_since(&whole, None), Ok(7));
        assert!(correct_since(&whole[..2], None).unwrap_err().contains("node3 never answered"));
        let killed = [&whole[..], &[(50, 0, Silent)]].concat();
        let faulty = Some((0, Silent));
        assert!(correct_since(&killed, faulty).unwrap_err().contains("0 members reported"));
        let led = [&killed[..], &[(80, 1, Leads)]].concat();
        assert_eq!(correct_since(&led, faulty), Ok(80));
        assert!(correct_since(&led, None).unwrap_err().contains("node1 was wrong: \"no answer\""));
        let two = [&whole[..], &[(90, 2, Leads)]].concat();
        assert!(correct_since(&two, None).unwrap_err().contains("2 members reported"));
    }
}
