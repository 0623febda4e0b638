//! What one instance did over time, from its lives, its answers, and the faults that hit it.

use crate::lab::fault::{Fault, Kind, Ms};
use crate::lab::instance::{Answer, Instance, InstanceId, Life, Roster};
use crate::lab::judge::backoff_end;
use crate::lab::judge::times::Times;
use crate::lab::record::Record;
use std::ops::Range;

/// No program can know that it was frozen, so its answers prove nothing for this long afterwards.
const THAW_GRACE: Ms = 1000;

pub struct Conduct {
    pub running: Times,
    pub frozen: Times,
    /// The instance ran, had had its time to start, and no fault kept it from the cluster.
    pub able: Times,
    pub ready: Times,
    /// The instance said that it leads, and could act.
    pub leading: Times,
    /// The part of `leading` between two answers, which no freeze and no restart puts in doubt.
    pub proved_leading: Times,
    /// The instance said that it does not lead, or could not act.
    pub not_leading: Times,
}

impl Conduct {
    pub fn of_all(record: &Record, end: Ms) -> Vec<Self> {
        record.numbered().map(|(id, instance)| Self::new(record, id, instance, end)).collect()
    }

    fn new(record: &Record, id: InstanceId, instance: &Instance, end: Ms) -> Self {
        let own = |kind| {
            record.faults.iter().filter(move |one| one.kind == kind && one.instance == Some(id))
        };
        let lifetime = |life: &Life| life.began..life.ended.map_or(end, |at| at.min(end));
        let running: Times = instance.lives.iter().map(lifetime).collect();
        let time = |fault: &Fault| fault.from..fault.to.min(end);
        let frozen: Times = own(Kind::FreezeInstance).map(time).collect();
        // A probe may read a file, which goes on saying yes. Survivors give true answers.
        let stills = || own(Kind::FreezeInstance).filter(|fault| !fault.has_survivors);
        let acting = running.without(&stills().map(time).collect());
        let doubtful = stills().map(|fault| fault.from..fault.to + THAW_GRACE).collect();
        let cut_off =
            own(Kind::CutOff).filter_map(|one| Some(one.from..backoff_end(one)?)).collect();
        let starting = starts(record, instance).collect();

        let yes = instance.leads.periods.iter().filter(|period| period.answer == Answer::Yes);
        // A yes that outlasts its life is stale.
        let proved = yes.filter_map(|period| {
            let life = lifetime(instance.life_at(period.first.end).or(instance.lives.first())?);
            Some(period.first.end.max(life.start)..period.last.start.min(life.end))
        });
        let said = |answer| instance.leads.times(answer, end).collect::<Times>();
        let unable = Times::from(0..end).without(&running.without(&frozen));
        Self {
            able: running.without(&frozen).without(&cut_off).without(&starting),
            ready: acting.and(&instance.ready.times(Answer::Yes, end).collect()),
            leading: acting.and(&said(Answer::Yes)),
            proved_leading: proved.collect::<Times>().without(&doubtful),
            not_leading: Times::union([&said(Answer::No), &unable]),
            running,
            frozen,
        }
    }
}

/// The times in which the instance started again. A start may take as long as the first did.
pub fn starts(record: &Record, instance: &Instance) -> impl Iterator<Item = Range<Ms>> {
    let first_fault = record.faults.first().map_or(Ms::MAX, |fault| fault.from);
    let is_asked = instance.ready.first_yes(0).is_some_and(|at| at < first_fault);
    let up = move |life: &Life| {
        let ready = instance.ready.first_yes(life.began).filter(|_| is_asked);
        if is_asked { ready.zip(life.served).map(|(a, b)| a.max(b)) } else { life.served }
    };
    let first = instance.lives.first().filter(|_| record.roster == Roster::Started);
    let usual = first.and_then(|life| Some(up(life)? - life.began)).unwrap_or_default();
    let start = move |life: &Life| life.began..up(life).unwrap_or(Ms::MAX).min(life.began + usual);
    instance.lives.iter().skip(1).map(start)
}
