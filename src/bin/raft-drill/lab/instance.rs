//! The application's instances, and what each has answered to `--ready` and `--leads`.

use serde::Serialize;
use std::fmt;
use std::ops::Range;

/// Milliseconds since the start of the lab.
pub type Ms = u64;

/// Holds an instance's number, for the instance and for its probes.
pub const NUMBER_VARIABLE: &str = "LAB_INSTANCE";

/// A yes is late if it takes this much longer than twice its usual time.
const LATE_BY: Ms = 1000;

/// The number of an instance, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Roster {
    /// The whole application counts as one instance, which has no number in reports.
    #[default]
    Whole,
    /// The lab starts the instances, and so knows their descendants.
    Started,
    /// The user starts a known number of instances. A local process names its own number.
    Declared,
    /// A client that names no number gets the lowest number that is free.
    Discovered,
}

#[derive(Clone, Debug, Default)]
pub struct Instance {
    /// In order of time. Only the last life may lack its end.
    pub lives: Vec<Life>,
    /// The command that runs, if the lab has started it.
    pub launch: Option<Launch>,
    pub ready: Answers,
    pub leads: Answers,
}

/// The time from one start of an instance to its exit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Life {
    pub began: Ms,
    /// When the cluster first served a call of this life.
    pub served: Option<Ms>,
    pub ended: Option<Ms>,
}

/// What the processes of a started command have in common.
#[derive(Clone, Debug)]
pub struct Launch {
    pub group: i32,
    /// A random value in the environment, which a daemon keeps when it leaves the group.
    pub token: String,
}

impl Instance {
    pub fn is_running(&self) -> bool {
        self.lives.last().is_some_and(|life| life.ended.is_none())
    }

    pub fn begin_life(&mut self, now: Ms) {
        if !self.is_running() {
            self.lives.push(Life { began: now, ..Life::default() });
        }
    }

    pub fn end_life(&mut self, now: Ms) {
        if let Some(life) = self.lives.last_mut() {
            life.ended.get_or_insert(now);
        }
    }

    /// The latest life that began by `at`.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Yes,
    No,
    /// The probe timed out, or could not reach the instance.
    Silence,
}

/// Equal answers in a row.
#[derive(Clone, Debug)]
pub struct Period {
    pub answer: Answer,
    /// From the first question to its answer.
    pub first: Range<Ms>,
    /// From the last question to its answer.
    pub last: Range<Ms>,
    /// The last answer in words, which follow the option's name in a sentence.
    pub wording: String,
}

/// All answers of one instance to one probe.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    pub periods: Vec<Period>,
    /// The time that a yes has taken shortly before the faults.
    pub usual_time: Option<Ms>,
}

impl Answers {
    pub fn add(&mut self, time: Range<Ms>, answer: Answer, wording: String) {
        match self.periods.last_mut().filter(|period| period.answer == answer) {
            Some(period) => (period.last, period.wording) = (time, wording),
            None => self.periods.push(Period { answer, first: time.clone(), last: time, wording }),
        }
    }

    /// Learns from a yes that `took` this long. Earlier times fade, because the first yes may have
    /// waited for the application's start.
    pub fn learn_time(&mut self, took: Ms) {
        self.usual_time = Some(took.max(self.usual_time.unwrap_or_default() / 2));
    }

    /// The part of `time` in which a late yes has waited for the application.
    pub fn delay(&self, time: &Range<Ms>) -> Option<Range<Ms>> {
        let usual = self.usual_time?;
        (time.end > time.start + 2 * usual + LATE_BY).then(|| time.start..time.end - usual)
    }

    pub fn latest(&self) -> Option<Answer> {
        self.periods.last().map(|period| period.answer)
    }

    /// The answer that held at `at`, in words.
    pub fn wording_at(&self, at: Ms) -> &str {
        let period = self.periods.iter().rfind(|period| period.first.start <= at);
        period.map_or("gave no answer", |period| &period.wording)
    }

    pub fn first_yes(&self, since: Ms) -> Option<Ms> {
        let is_yes = |period: &&Period| period.answer == Answer::Yes && period.last.start >= since;
        self.periods.iter().find(is_yes).map(|period| period.first.end.max(since))
    }

    /// The times of `answer`. An answer holds until the question that gets another, or until `end`.
    pub fn times(&self, answer: Answer, end: Ms) -> impl Iterator<Item = Range<Ms>> {
        let ends = self.periods.iter().skip(1).map(|next| next.first.start).chain([end]);
        let own = self.periods.iter().zip(ends).filter(move |(one, _)| one.answer == answer);
        own.map(move |(period, until)| period.first.start..until.min(end))
    }
}
