//! The application's instances, and what each has answered to `--ready` and `--leads`.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;

/// Milliseconds since the start of the lab.
pub type Ms = u64;

/// The environment variable that passes an instance's number to the instance and its probes.
pub const NUMBER_VARIABLE: &str = "LAB_INSTANCE";

/// A successful probe counts as late if it takes more than twice its usual time plus this margin.
const LATE_BY: Ms = 1000;

/// The number of an instance, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InstanceId(usize);

impl InstanceId {
    pub const FIRST: Self = Self(1);
    pub const MAX: usize = 32;

    pub fn from_index(index: usize) -> Self {
        Self(index + 1)
    }

    pub fn parse(number: &str) -> Option<Self> {
        number.parse().ok().filter(|number| (1..=Self::MAX).contains(number)).map(Self)
    }

    pub fn index(self) -> usize {
        self.0 - 1
    }

    pub fn number(self) -> String {
        self.0.to_string()
    }
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "instance {}", self.0)
    }
}

/// How the lab knows which instance a process belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Roster {
    /// The whole application counts as one instance, which has no number in reports.
    #[default]
    Whole,
    /// The lab starts the instances, so it knows the processes or the container of each.
    Started,
    /// The user starts a known number of instances. A local process has its number in
    /// `LAB_INSTANCE`.
    Declared,
    /// Instances are discovered as they call. A client without `LAB_INSTANCE` gets the lowest free
    /// number.
    Discovered,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Instance {
    /// The name of the instance's service, if it has one.
    pub name: Option<String>,
    /// Each run of the instance, oldest first. Only the last run may still be in progress.
    pub lives: Vec<Life>,
    /// When the instance last exited by itself, if its restart is up to somebody else.
    pub crashed: Option<Ms>,
    /// Since when the instance has kept exiting without any fault, once the lab has given it up.
    pub crash_loop: Option<Ms>,
    /// The exit code of an instance that stays down, unless the end of a fault starts it.
    pub final_exit: Option<i64>,
    pub ready: Answers,
    pub leads: Answers,
}

/// The time from one start of an instance to its exit.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Life {
    pub began: Ms,
    /// When the cluster first served a call of the instance after this start.
    pub served: Option<Ms>,
    pub ended: Option<Ms>,
}

impl Instance {
    pub fn is_running(&self) -> bool {
        self.lives.last().is_some_and(|life| life.ended.is_none())
    }

    pub fn begin_life(&mut self, now: Ms) {
        if !self.is_running() {
            self.lives.push(Life { began: now, ..Life::default() });
            self.final_exit = None;
        }
    }

    pub fn end_life(&mut self, now: Ms) {
        if let Some(life) = self.lives.last_mut() {
            life.ended.get_or_insert(now);
        }
    }

    /// The latest run of the instance that began at or before `at`.
    pub fn life_at(&self, at: Ms) -> Option<&Life> {
        self.lives.iter().rfind(|life| life.began <= at)
    }

    pub fn answers(&mut self, question: Question) -> &mut Answers {
        match question {
            Question::Ready => &mut self.ready,
            Question::Leads => &mut self.leads,
        }
    }

    pub fn leads_now(&self) -> bool {
        self.is_running() && self.leads.latest() == Some(Answer::Yes)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Question {
    Ready,
    Leads,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Yes,
    No,
    /// The probe timed out, or could not reach the instance.
    Silence,
}

/// A sequence of consecutive probes that got the same answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Period {
    pub answer: Answer,
    /// The start and end time of the first probe in this period.
    pub first: Range<Ms>,
    /// The start and end time of the last probe in this period.
    pub last: Range<Ms>,
    /// The last answer as text for reports, such as "gave no answer". It is printed after `--ready`
    /// or `--leads`.
    pub wording: String,
}

/// All answers of one instance to one probe.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Answers {
    pub periods: Vec<Period>,
    /// How long a successful probe took shortly before the first fault.
    pub usual_time: Option<Ms>,
}

impl Answers {
    pub fn add(&mut self, time: Range<Ms>, answer: Answer, wording: String) {
        match self.periods.last_mut().filter(|period| period.answer == answer) {
            Some(period) => {
                period.last = time;
                period.wording = wording;
            }
            None => self.periods.push(Period { answer, first: time.clone(), last: time, wording }),
        }
    }

    /// Updates `usual_time` with the duration of a successful probe. Older samples decay, because
    /// the first probe may have waited for the application to start.
    pub fn learn_time(&mut self, took: Ms) {
        self.usual_time = Some(took.max(self.usual_time.unwrap_or_default() / 2));
    }

    /// Returns the period to count as a delay if a successful probe was unusually slow. `time` is
    /// the period in which the probe ran. The result is that period, shortened by the probe's usual
    /// duration.
    pub fn delay(&self, time: &Range<Ms>) -> Option<Range<Ms>> {
        let usual = self.usual_time?;
        (time.end > time.start + 2 * usual + LATE_BY).then(|| time.start..time.end - usual)
    }

    pub fn latest(&self) -> Option<Answer> {
        self.periods.last().map(|period| period.answer)
    }

    /// The report text of the probe result that was current at time `at`.
    pub fn wording_at(&self, at: Ms) -> &str {
        let period = self.periods.iter().rfind(|period| period.first.start <= at);
        period.map_or("gave no answer", |period| &period.wording)
    }

    pub fn first_yes(&self, since: Ms) -> Option<Ms> {
        let is_yes = |period: &&Period| period.answer == Answer::Yes && period.last.start >= since;
        self.periods.iter().find(is_yes).map(|period| period.first.end.max(since))
    }

    /// The spans in which `answer` applied. Each lasts until the start of the first probe with a
    /// different answer, or until `end`.
    pub fn times(&self, answer: Answer, end: Ms) -> impl Iterator<Item = Range<Ms>> {
        let ends = self.periods.iter().skip(1).map(|next| next.first.start).chain([end]);
        let matching =
            self.periods.iter().zip(ends).filter(move |(period, _)| period.answer == answer);
        matching.map(move |(period, until)| period.first.start..until.min(end))
    }
}
