//! Measures the time that counts towards a client's recovery timeout.

use crate::lab::history::History;
use crate::lab::history::instance::Ms;
use std::ops::Range;

/// A clock that runs only while the cluster serves.
pub struct Clock {
    /// The spans in which the clock runs, in order, each with the clock's reading at its start.
    parts: Vec<(Range<Ms>, Ms)>,
}

impl Clock {
    /// Creates a clock that runs while the cluster is available, except during `pauses` and after
    /// the end of the run.
    pub fn new(history: &History, pauses: impl IntoIterator<Item = Range<Ms>>) -> Self {
        let mut times = history.etcd.serving.clone();
        for pause in pauses.into_iter().chain(std::iter::once(history.end..Ms::MAX)) {
            let cut = |time: Range<Ms>| {
                [time.start..time.end.min(pause.start), time.start.max(pause.end)..time.end]
            };
            times = times.into_iter().flat_map(cut).filter(|time| !time.is_empty()).collect();
        }
        let mut reading = 0;
        let part = |time: Range<Ms>| {
            let before = reading;
            reading += time.end - time.start;
            (time, before)
        };
        Self { parts: times.into_iter().map(part).collect() }
    }

    fn reading(&self, at: Ms) -> Ms {
        let begun = &self.parts[..self.parts.partition_point(|(time, _)| time.start <= at)];
        begun.last().map_or(0, |(time, before)| before + (at.min(time.end) - time.start))
    }

    pub fn during(&self, time: Range<Ms>) -> Ms {
        self.reading(time.end).saturating_sub(self.reading(time.start))
    }

    /// The time at which this clock has advanced by `span` since `from`, or `None` if it never
    /// does.
    pub fn after(&self, from: Ms, span: Ms) -> Option<Ms> {
        let goal = self.reading(from) + span;
        let is_short = |(time, before): &(Range<Ms>, Ms)| before + (time.end - time.start) < goal;
        let (time, before) = self.parts.get(self.parts.partition_point(is_short))?;
        Some(time.start + (goal - before))
    }
}
