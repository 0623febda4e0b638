//! The failure detector: adapts election timeouts to late heartbeats (§5.2, thesis §6.2).
//!
//! The configured timeouts suit a machine on which heartbeats arrive in time. With oversubscribed
//! CPUs, or a network that loses packets, a live leader is sometimes silent for longer, and an
//! election costs clients more than the silence. So each member measures how late the heartbeats of
//! a live leader come, and stretches the configured timeouts to more than twice that delay. This is
//! an eventually perfect failure detector in the sense of Chandra and Toueg: each false suspicion
//! makes the timeouts longer.
//!
//! - *Two silences, not one.* The stretch depends on the second longest recent silence, so a single
//!   outage (a paused process, a partition that heals) changes nothing.
//! - *Bounded.* At most [`STRETCH_PERCENT_MAX`] of the configured timeouts.
//! - *Temporary.* Both values decay with a constant of 4096 ticks.
//! - *Suspects.* When a silence leads to an election, it is not known yet whether the leader has
//!   crashed. If its connection does not break, and a message of it arrives within
//!   [`SUSPECT_TIMEOUTS`] timeouts, it was alive, and its silence counts like any other.
//!
//! Only ticks in which this member ran count as silence (see
//! [`RaftNode::tick_late`](crate::raft::node::RaftNode::tick_late)).
//!
//! Safety depends on no timeout: votes, commits and reads need quorums. Liveness does, and three
//! timeouts must fit together, so they are stretched alike: when a follower requests pre-votes, how
//! long candidates are refused after a leader's message, and when a leader without a quorum steps
//! down.

use crate::raft::config::Config;
#[cfg(feature = "sim")]
use crate::raft::testing::state_encoding::StateEncoder;
use crate::raft::types::NodeId;

/// The upper limit to which late heartbeats can lengthen the election timeouts, in percent of the
/// configured timeouts.
pub(crate) const STRETCH_PERCENT_MAX: u32 = 800;

/// A silent leader counts as slow rather than failed if it sends a message again within this many
/// maximum election timeouts (as configured).
const SUSPECT_TIMEOUTS: u32 = 4;

/// The number of fixed-point units in one tick. Heartbeat delays are stored in these units, so that
/// they can decay by less than a tick at a time.
const PER_TICK: u64 = 1 << DECAY_SHIFT;
const DECAY_SHIFT: u32 = 12;

/// The recent delays of heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Detector {
    /// The longest time by which a recent heartbeat was late. `PER_TICK` units equal one tick.
    longest: u64,
    /// The second longest recent heartbeat delay. It determines how much the election timeouts are
    /// lengthened.
    second: u64,
    suspect: Option<Suspect>,
}

/// A leader whose silence caused an election, although it was still connected.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Suspect {
    leader: NodeId,
    ticks_since_contact: u32,
}

impl Detector {
    /// Advances time by one tick: decays the recorded delays, and expires an old suspicion.
    pub(crate) fn tick(&mut self, config: &Config) {
        self.longest -= self.longest >> DECAY_SHIFT;
        self.second -= self.second >> DECAY_SHIFT;
        if let Some(suspect) = &mut self.suspect {
            suspect.ticks_since_contact += 1;
            if suspect.ticks_since_contact > SUSPECT_TIMEOUTS * config.election_ticks_max {
                self.suspect = None;
            }
        }
    }

    /// Records a gap of `ticks_since_contact` between two messages. A gap of up to two heartbeat
    /// intervals is normal, and ignored.
    pub(crate) fn observe(&mut self, ticks_since_contact: u32, config: &Config) {
        let late_ticks = ticks_since_contact.saturating_sub(config.heartbeat_ticks);
        if late_ticks <= config.heartbeat_ticks {
            return;
        }
        let late = u64::from(late_ticks) * PER_TICK;
        if late > self.longest {
            self.second = self.longest;
            self.longest = late;
        } else {
            self.second = self.second.max(late);
        }
    }

    /// Records that an election began because `leader` was silent, although still connected.
    pub(crate) fn suspect(&mut self, leader: NodeId, ticks_since_contact: u32) {
        self.suspect = Some(Suspect { leader, ticks_since_contact });
    }

    /// Records a message from `from`. If that is the suspected leader, it was only slow, so its
    /// silence counts as a delay.
    pub(crate) fn heard(&mut self, from: NodeId, config: &Config) {
        if let Some(suspect) = self.suspect.take_if(|suspect| suspect.leader == from) {
            self.observe(suspect.ticks_since_contact, config);
        }
    }

    /// Records that the connection to `peer` broke. If `peer` was a silent leader, it has really
    /// failed and was not just slow, so its silence must not lengthen the election timeouts.
    pub(crate) fn lost(&mut self, peer: NodeId) {
        self.suspect.take_if(|suspect| suspect.leader == peer);
    }

    /// The current length of the election timeouts, in percent of their configured length.
    pub(crate) fn stretch_percent(&self, config: &Config) -> u32 {
        if self.second == 0 {
            return 100;
        }
        let needed_ticks = u64::from(config.heartbeat_ticks) + 2 * self.second.div_ceil(PER_TICK);
        let percent = needed_ticks * 100 / u64::from(config.election_ticks_min);
        u32::try_from(percent).unwrap_or(u32::MAX).clamp(100, STRETCH_PERCENT_MAX)
    }

    /// Lengthens the configured timeout `ticks` according to how late recent heartbeats were.
    pub(crate) fn stretched(&self, ticks: u32, config: &Config) -> u32 {
        let ticks = u64::from(ticks) * u64::from(self.stretch_percent(config)) / 100;
        u32::try_from(ticks).expect("a validated timeout cannot overflow when stretched")
    }
}

#[cfg(feature = "sim")]
impl Detector {
    /// Encodes this state for the model checker, which uses it to recognise visited states.
    pub(crate) fn encode(&self, out: &mut StateEncoder<'_>) {
        let Self { longest, second, suspect } = self;
        let suspect = suspect.as_ref();
        // The failure detector affects only the length of timeouts, so encode it only if the model
        // checker tracks ticks.
        if out.counts_ticks() {
            out.number(*longest);
            out.number(*second);
            out.maybe_member(suspect.map(|suspect| suspect.leader));
            out.tick_count(suspect.map_or(0, |suspect| suspect.ticks_since_contact));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::testing;

    /// Heartbeats every 10 ticks, timeouts of 30 to 60, as in production.
    fn config() -> Config {
        Config {
            heartbeat_ticks: 10,
            election_ticks_min: 30,
            election_ticks_max: 60,
            ..testing::config(1, 7)
        }
    }

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    fn pass(detector: &mut Detector, ticks: u32) {
        (0..ticks).for_each(|_| detector.tick(&config()));
    }

    #[test]
    fn occasional_missed_heartbeat_does_not_lengthen_election_timeouts() {
        let mut detector = Detector::default();
        for gap in [0, 1, 9, 10, 11, 12, 20, 10, 20, 19, 20] {
            detector.observe(gap, &config());
            pass(&mut detector, gap);
        }
        assert_eq!(detector, Detector::default());
        assert_eq!(detector.stretched(30, &config()), 30);
    }

    #[test]
    fn election_timeouts_grow_only_after_a_second_heartbeat_gap() {
        let mut detector = Detector::default();
        detector.observe(55, &config());
        assert_eq!(detector.stretch_percent(&config()), 100);
        detector.observe(45, &config());
        // The second longest delay is 35 ticks, so the shortest timeout becomes about 10 + 2 * 35.
        assert_eq!(detector.stretched(30, &config()), 79);
        assert_eq!(detector.stretched(60, &config()), 159);
    }

    #[test]
    fn lengthened_election_timeout_decays_back_to_its_configured_value() {
        let mut detector = Detector::default();
        detector.observe(u32::MAX, &config());
        detector.observe(u32::MAX, &config());
        assert_eq!(detector.stretch_percent(&config()), STRETCH_PERCENT_MAX);

        let mut detector = Detector::default();
        detector.observe(60, &config());
        detector.observe(60, &config());
        let at_first = detector.stretch_percent(&config());
        pass(&mut detector, 3000);
        let halved = detector.stretch_percent(&config());
        assert!((at_first * 45 / 100..at_first * 60 / 100).contains(&halved), "{halved}");
        pass(&mut detector, 12_000);
        assert_eq!(detector.stretch_percent(&config()), 100);
    }

    #[test]
    fn election_timeouts_grow_when_a_silent_leader_proves_alive() {
        let mut detector = Detector::default();
        for _ in 0..2 {
            detector.suspect(id(1), 40);
            detector.heard(id(2), &config());
            pass(&mut detector, 10);
            detector.heard(id(1), &config());
        }
        assert!(detector.stretched(30, &config()) >= 80, "late by 40 ticks, twice");
    }

    #[test]
    fn real_leader_failure_does_not_lengthen_election_timeouts() {
        let mut detector = Detector::default();
        for _ in 0..2 {
            detector.suspect(id(1), 40);
            detector.lost(id(1));
            detector.heard(id(1), &config());
            detector.suspect(id(1), 40);
            pass(&mut detector, 4 * 60);
            detector.heard(id(1), &config());
        }
        assert_eq!(detector, Detector::default());
    }
}
