//! When a voter with a raised priority asks for leadership. Pure: time is an argument.
//!
//! The voter asks after its start, after it has lost contact, and after a *fault*: a loss of
//! leadership without a requested transfer. It does not ask after an operator has moved leadership
//! elsewhere. It must first have been ready in one term for [`STABLE`], so it never asks while it
//! keeps failing or while the cluster is electing.
//!
//! Each fault of a leader is an outage for all clients. So the wait also grows with the faults that
//! ended this member's leadership, and neither an absence nor a crash resets that count.

use std::time::Duration;

use crate::raft::Term;

/// How long a member must be ready before its first request. Doubles with each further request.
const STABLE: Duration = Duration::from_secs(2);
const DOUBLINGS_MAX: u32 = 8;

/// The backoff before a leadership request counts as short if it has doubled at most this often.
const SOON_DOUBLINGS: u32 = 2;

/// How often a member may lose leadership before its requests to lead again back off. A few losses
/// are allowed because a failover drill causes several in a row. Each further loss quadruples the
/// backoff, so a member on a flapping link soon stops asking.
const FAULTS_FREE: u32 = 3;

/// Once a member has led for this long, its earlier leadership losses are forgotten.
const PROVEN: Duration = Duration::from_mins(5);

/// A member counts as absent after being unready or paused for this long, or for two election
/// timeouts if that is longer. An election or a stall of a busy host takes less time.
const ABSENCE_MIN: Duration = Duration::from_secs(1);

/// The state of the member at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    /// The time since the previous observation. A long time means that the process was paused.
    pub elapsed: Duration,
    /// The member's term.
    pub term: Term,
    /// Whether the member leads, as confirmed by a quorum.
    pub leads: bool,
    /// Whether the member could serve as the leader.
    pub is_ready: bool,
    /// How often this member was asked to transfer its leadership. Failed transfers do not count.
    pub transfers: u64,
    /// Whether the last transfer was requested by a voter of a higher priority, not by an operator.
    pub was_outranked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The member wants to lead, and has requested leadership `requests` times.
    Wanting {
        requests: u32,
    },
    Leading,
    /// The member has transferred leadership at an operator's request.
    Yielded,
}

/// Decides when one member requests leadership.
#[derive(Clone, Debug)]
pub struct Preference {
    /// The time without contact after which a member counts as absent.
    absence_max: Duration,
    state: State,
    term: Term,
    /// The number of leadership transfers seen so far, excluding any that is in progress.
    transfers: u64,
    absent: Duration,
    stable: Duration,
    /// The term in which the member last led. Cleared once it has lost or yielded that leadership.
    led_in: Option<Term>,
    /// How often the member has lost leadership without being asked to transfer it.
    faults: u32,
    /// Whether the member skipped its last leadership request, although that request was due.
    is_deferring: bool,
}

impl Preference {
    /// The state of a member that has just started. `faults` is how often the member lost
    /// leadership involuntarily in its earlier runs.
    pub fn new(election_timeout_max: Duration, faults: u32) -> Self {
        Self {
            absence_max: (2 * election_timeout_max).max(ABSENCE_MIN),
            state: State::Wanting { requests: 0 },
            term: Term::default(),
            transfers: 0,
            absent: Duration::ZERO,
            stable: Duration::ZERO,
            led_in: None,
            faults,
            is_deferring: false,
        }
    }

    /// Records an observation, and returns whether to request leadership now.
    pub fn observe(&mut self, seen: Observation) -> bool {
        let is_present = seen.is_ready && seen.elapsed < self.absence_max;
        let is_same_term = std::mem::replace(&mut self.term, seen.term) == seen.term;
        self.absent = if is_present { Duration::ZERO } else { self.absent + seen.elapsed };
        // The wait restarts when leadership ends, even within a term. Otherwise a leader that was
        // just cut off would be due to request leadership from itself.
        let has_stopped_leading = self.state == State::Leading && !seen.leads;
        let is_stable = is_present && is_same_term && !has_stopped_leading;
        self.stable = if is_stable { self.stable + seen.elapsed } else { Duration::ZERO };
        self.state = match self.state {
            _ if seen.leads => State::Leading,
            _ if seen.transfers > self.transfers && seen.was_outranked => {
                self.led_in = None;
                State::Wanting { requests: 0 }
            }
            _ if seen.transfers > self.transfers => State::Yielded,
            _ if self.absent >= self.absence_max => State::Wanting { requests: 0 },
            State::Leading => State::Wanting { requests: 0 },
            State::Wanting { .. } | State::Yielded => self.state,
        };
        if !seen.leads || seen.transfers < self.transfers {
            self.transfers = seen.transfers;
        }
        self.count_faults(seen.term);
        self.is_deferring &= !seen.leads && self.absent < self.absence_max;
        let State::Wanting { requests } = self.state else { return false };
        let is_due = self.stable >= STABLE * (1 << self.doublings(requests));
        if is_due {
            self.state = State::Wanting { requests: requests.saturating_add(1) };
            self.stable = Duration::ZERO;
            self.is_deferring = false;
        }
        is_due
    }

    /// Records that a due leadership request was skipped because of the other voters' priorities. A
    /// skipped request does not lengthen the backoff.
    pub fn defer(&mut self) {
        if let State::Wanting { requests } = &mut self.state {
            *requests = requests.saturating_sub(1);
        }
        self.is_deferring = true;
    }

    /// Whether an operator has moved leadership away from this member.
    pub fn has_yielded(&self) -> bool {
        self.state == State::Yielded
    }

    /// Whether the member waits long before it requests leadership again. This is so after many
    /// leadership losses, and from its third request on. Requests may keep failing because the
    /// leader's version does not support them.
    pub fn is_backing_off(&self) -> bool {
        let State::Wanting { requests } = self.state else { return false };
        requests > SOON_DOUBLINGS || self.doublings(0) > SOON_DOUBLINGS
    }

    fn count_faults(&mut self, term: Term) {
        match self.state {
            State::Leading => {
                self.led_in = Some(term);
                if self.stable >= PROVEN {
                    self.faults = 0;
                }
            }
            State::Yielded => self.led_in = None,
            // Count a fault only once the term has advanced. In the same term, the member may still
            // lead, and merely have missed a confirmation by its quorum.
            State::Wanting { .. } => {
                if self.led_in.take_if(|led_in| *led_in < term).is_some() {
                    self.faults = self.faults.saturating_add(1);
                }
            }
        }
    }

    fn doublings(&self, requests: u32) -> u32 {
        let for_faults = self.faults.saturating_sub(FAULTS_FREE).saturating_mul(2);
        for_faults.saturating_add(requests).min(DOUBLINGS_MAX)
    }

    /// The number of leadership losses that the next run starts with if this process crashes now.
    /// The crash adds one if the member leads or has requested leadership, because leading may be
    /// what crashes it.
    pub(crate) fn faults_after_crash(&self) -> u32 {
        let has_asked = matches!(self.state, State::Wanting { requests: 1.. });
        self.faults.saturating_add(u32::from(has_asked || self.led_in.is_some()))
    }

    /// Whether a transfer to this member is expected soon.
    pub fn is_waiting(&self) -> bool {
        matches!(self.state, State::Wanting { .. }) && !self.is_backing_off() && !self.is_deferring
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(100);
    const FOLLOWS: Observation = Observation {
        elapsed: STEP,
        term: Term(1),
        leads: false,
        is_ready: true,
        transfers: 0,
        was_outranked: false,
    };
    const LEADS: Observation = Observation { leads: true, ..FOLLOWS };
    const UNREADY: Observation = Observation { is_ready: false, ..FOLLOWS };
    const MOVED: Observation = Observation { term: Term(2), transfers: 1, ..FOLLOWS };

    /// Repeats one observation `steps` times, and returns the steps at which leadership is
    /// requested.
    fn requests(preference: &mut Preference, seen: Observation, steps: u32) -> Vec<u32> {
        (0..steps).filter(|_| preference.observe(seen)).collect()
    }

    fn started() -> Preference {
        Preference::new(Duration::from_millis(300), 0)
    }

    fn leading() -> Preference {
        let mut preference = started();
        assert_eq!(requests(&mut preference, LEADS, 100), [0; 0]);
        assert!(!preference.is_waiting());
        preference
    }

    fn yielded() -> Preference {
        let mut preference = leading();
        preference.observe(Observation { transfers: 1, ..LEADS });
        assert_eq!(requests(&mut preference, MOVED, 1000), [0; 0]);
        assert!(!preference.is_waiting());
        preference
    }

    #[test]
    fn high_priority_member_repeats_its_leadership_request_at_doubling_intervals() {
        let mut preference = started();
        assert_eq!(requests(&mut preference, UNREADY, 100), [0; 0]);
        assert!(preference.is_waiting());
        assert_eq!(requests(&mut preference, FOLLOWS, 300), [19, 59, 139, 299]);
        assert!(!preference.is_waiting());
    }

    #[test]
    fn member_does_not_request_leadership_while_its_readiness_or_term_keeps_changing() {
        let mut preference = started();
        for term in 2..20 {
            assert_eq!(requests(&mut preference, FOLLOWS, 15), [0; 0]);
            preference.observe(UNREADY);
            assert_eq!(requests(&mut preference, FOLLOWS, 15), [0; 0]);
            preference.observe(Observation { term: Term(term), ..FOLLOWS });
        }
    }

    #[test]
    fn leadership_request_backoff_does_not_grow_when_a_higher_priority_voter_takes_over() {
        let mut preference = leading();
        let outranked = Observation { was_outranked: true, ..MOVED };
        preference.observe(outranked);
        for _ in 0..10 {
            assert_eq!(requests(&mut preference, outranked, 20), [19]);
            preference.defer();
            assert!(!preference.is_waiting() && !preference.is_backing_off());
        }
        assert_eq!((preference.faults_after_crash(), preference.has_yielded()), (0, false));
    }

    #[test]
    fn high_priority_member_requests_leadership_again_after_being_deposed() {
        let mut preference = leading();
        assert_eq!(requests(&mut preference, Observation { term: Term(2), ..FOLLOWS }, 30), [20]);
    }

    #[test]
    fn time_as_leader_does_not_count_towards_the_next_leadership_request() {
        let mut preference = leading();
        // A leader that is cut off stays ready for a moment after it has missed a confirmation.
        assert_eq!(requests(&mut preference, FOLLOWS, 2), [0; 0]);
        requests(&mut preference, UNREADY, 5);
        assert!(preference.is_waiting());
        assert_eq!(requests(&mut preference, Observation { term: Term(2), ..FOLLOWS }, 30), [20]);
    }

    /// Lets the member lead for `steps` in `term`, and then cuts it off for 2 s. Returns how many
    /// seconds it waits, once ready, before it requests leadership again.
    fn wait_after_fault(preference: &mut Preference, term: u64, steps: u32) -> u32 {
        requests(preference, Observation { term: Term(term), ..LEADS }, steps);
        requests(preference, Observation { term: Term(term), ..UNREADY }, 20);
        requests(preference, Observation { term: Term(term + 1), ..FOLLOWS }, 6000)[0] / 10
    }

    #[test]
    fn leadership_request_backoff_grows_with_repeated_leadership_losses() {
        let mut preference = started();
        let waits = [1, 3, 5, 7, 9, 11, 13, 15].map(|at| wait_after_fault(&mut preference, at, 20));
        assert_eq!(waits, [2, 2, 2, 8, 32, 128, 512, 512]);
        assert_eq!(wait_after_fault(&mut preference, 17, 2900), 512);
        assert_eq!(wait_after_fault(&mut preference, 19, 3100), 2);
    }

    #[test]
    fn leadership_request_backoff_survives_a_loss_of_contact() {
        let mut preference = Preference::new(Duration::from_millis(300), FAULTS_FREE + 1);
        for _ in 0..20 {
            assert_eq!(requests(&mut preference, FOLLOWS, 70), [0; 0]);
            requests(&mut preference, UNREADY, 20);
        }
        assert_eq!(requests(&mut preference, FOLLOWS, 100), [79]);
    }

    #[test]
    fn leadership_request_backoff_survives_a_crash() {
        let mut faults = 0;
        let runs = [(); 6].map(|()| {
            let mut preference = Preference::new(Duration::from_millis(300), faults);
            let asked = requests(&mut preference, FOLLOWS, 30).len();
            faults = preference.faults_after_crash();
            asked
        });
        assert_eq!(runs, [1, 1, 1, 1, 0, 0]);
    }

    #[test]
    fn leadership_loss_count_ignores_requested_transfers_and_brief_unreadiness() {
        assert_eq!(yielded().faults_after_crash(), 0);
        let mut preference = leading();
        for _ in 0..10 {
            preference.observe(UNREADY);
            preference.observe(LEADS);
        }
        assert_eq!(preference.faults, 0);
    }

    #[test]
    fn member_does_not_expect_to_lead_soon_after_many_leadership_losses() {
        let waits = |faults| Preference::new(Duration::from_millis(300), faults).is_waiting();
        assert!(waits(FAULTS_FREE + 1) && !waits(FAULTS_FREE + 2));
    }

    #[test]
    fn member_does_not_undo_an_operators_leadership_transfer_after_a_later_election() {
        let mut preference = yielded();
        requests(&mut preference, Observation { is_ready: false, ..MOVED }, 5);
        assert_eq!(requests(&mut preference, Observation { term: Term(3), ..MOVED }, 100), [0; 0]);
    }

    #[test]
    fn member_that_led_only_briefly_does_not_undo_an_operators_leadership_transfer() {
        assert_eq!(requests(&mut started(), MOVED, 100), [0; 0]);
    }

    #[test]
    fn high_priority_member_requests_leadership_again_after_a_partition_or_pause() {
        let mut cut_off = yielded();
        requests(&mut cut_off, Observation { is_ready: false, ..MOVED }, 10);
        assert_eq!(requests(&mut cut_off, MOVED, 30), [19]);
        let mut paused = yielded();
        assert!(!paused.observe(Observation { elapsed: Duration::from_mins(1), ..MOVED }));
        assert_eq!(requests(&mut paused, MOVED, 30), [19]);
    }
}
