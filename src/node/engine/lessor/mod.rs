//! Lease expiry (etcd's `lessor`).
//!
//! The log contains all leases, but only the leader has their deadlines. Its lease clock starts
//! once it has applied everything that earlier leaders committed. A new leader gives each lease the
//! remaining time in the log plus an election timeout, during which the old leader may still have
//! replied to a keep-alive. Time is counted in ticks, which stop while the process is paused. So a
//! lease may outlive its TTL, but never expires early.
//!
//! # Cost
//!
//! An ordered set holds the next tick at which each lease may need work, and each tick looks at its
//! front only. A keep-alive changes the deadline and leaves the set as it is: at the old time the
//! lease is queued again. Many leases that are due at once are handled over several ticks.
//!
//! # Log entries
//!
//! - *An expiry*. It is normally proposed once, since a leader's entry is committed unless its term
//!   ends. It is retried only if the core refuses it (when busy, or during a leadership transfer),
//!   or if the state machine refuses it (under an alarm).
//! - *A checkpoint*: the remaining time of a lease that was neither granted nor kept alive for a
//!   while, so that a later leader does not start with the full TTL. A keep-alive of such a lease
//!   first resets the checkpoint through the log, and gets its reply when that is applied.
//!   Otherwise the next leader would end the lease too early.
//!
//! `engine::leases` holds the requests that wait, and checks that this member still leads.

pub(super) mod unapplied;

use std::collections::{BTreeMap, BTreeSet};

use crate::kv::{LeaseChange, LeaseCheckpoint, LeaseId, LeaseState};
use crate::raft::Term;
use crate::testpoints::{Mark, mark, mutate};

use super::pending::Tick;

/// Maximum number of leases examined in one tick: about a millisecond of work.
const EXAMINED_MAX: usize = 1024;

/// The delay before a refused proposal is repeated.
const RETRY_TICKS: Tick = 2;

/// The delay before retrying an expiry that an alarm blocked. Each repetition costs an entry of the
/// log, and an alarm can last for hours.
const ALARM_RETRY_S: u64 = 60;

/// The settings of a lessor.
#[derive(Clone, Copy, Debug)]
pub struct LessorConfig {
    /// How long a tick lasts.
    pub tick_us: u64,
    /// How much a new leader extends every lease: an election timeout.
    pub extension_ticks: u32,
    /// A checkpoint is due this long after the last checkpoint, grant or keep-alive.
    pub checkpoint_interval_s: u64,
}

impl LessorConfig {
    fn ticks(&self, seconds: u64) -> Tick {
        seconds.saturating_mul(1_000_000).div_ceil(self.tick_us)
    }
}

/// The granted and the remaining TTL of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    /// The time to live that was granted.
    pub(crate) granted_ttl_s: i64,
    /// The whole seconds that are left.
    pub remaining_s: i64,
}

/// The outcome of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The lease was extended.
    Done(LeaseTime),
    /// There is no such lease, or it has expired for good.
    Missing,
    /// The outcome of the keep-alive is not known yet. [`Lessor::settled`] returns it later.
    Waits,
}

/// The expiries and checkpoints to propose.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// These leases have expired.
    pub(crate) expired: Vec<LeaseId>,
    /// The leases to checkpoint, with their remaining time.
    pub(crate) checkpoints: Vec<LeaseCheckpoint>,
}

#[derive(Debug)]
struct Lease {
    ttl_s: i64,
    /// The remaining TTL in seconds according to the lease's last checkpoint. 0 means the full TTL.
    checkpoint_s: i64,
    /// When the lease expires. This and the fields below are valid only while this member leads.
    expires: Tick,
    /// The tick of the last grant, keep-alive or checkpoint.
    noted: Tick,
    /// Whether a checkpoint is in the log or proposed, so that a keep-alive has to reset it.
    checkpointed: bool,
    stage: Stage,
    /// The tick under which the lease is stored in the lessor's queue.
    queued: Tick,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Live,
    /// The lease was renewed, so its checkpoint has to be reset. Holds the tick of the next
    /// attempt, or `None` while the proposal is in flight.
    Restoring(Option<Tick>),
    /// The lease has expired. Holds the tick of the next attempt to revoke it, or `None` while the
    /// proposal is in flight.
    Expiring(Option<Tick>),
    /// The lease has expired, but an alarm blocks its revocation. Holds the tick of the next
    /// attempt.
    Expired(Tick),
}

impl Lease {
    fn new(state: LeaseState, expires: Tick, now: Tick) -> Self {
        Self {
            ttl_s: state.ttl_s,
            checkpoint_s: state.remaining_s,
            expires,
            noted: now,
            checkpointed: state.remaining_s != 0,
            stage: Stage::Live,
            queued: 0,
        }
    }

    /// The next deadline, if any.
    fn next(&self, config: &LessorConfig) -> Option<Tick> {
        match self.stage {
            Stage::Live => {
                let checkpoint =
                    self.noted.saturating_add(config.ticks(config.checkpoint_interval_s));
                Some(self.expires.min(checkpoint))
            }
            Stage::Restoring(at) => Some(at.map_or(self.expires, |at| at.min(self.expires))),
            Stage::Expiring(at) => at,
            Stage::Expired(at) => Some(at),
        }
    }

    fn time(&self, config: &LessorConfig, now: Tick) -> LeaseTime {
        let seconds = self.left_us(config, now) / 1_000_000;
        let remaining_s = i64::try_from(seconds).unwrap_or(i64::MAX).min(self.ttl_s);
        LeaseTime { granted_ttl_s: self.ttl_s, remaining_s }
    }

    /// The remaining time for a checkpoint, rounded up. 0 stands for the whole TTL.
    fn remaining_s(&self, config: &LessorConfig, now: Tick) -> i64 {
        let seconds = self.left_us(config, now).div_ceil(1_000_000);
        let remaining_s = i64::try_from(seconds).unwrap_or(i64::MAX).max(1);
        if remaining_s >= self.ttl_s { 0 } else { remaining_s }
    }

    fn left_us(&self, config: &LessorConfig, now: Tick) -> u64 {
        self.expires.saturating_sub(now).saturating_mul(config.tick_us)
    }
}

/// Tracks all leases, and decides when each must expire or be checkpointed.
#[derive(Debug)]
pub(crate) struct Lessor {
    config: LessorConfig,
    leases: BTreeMap<LeaseId, Lease>,
    /// The next tick at which each lease may need an expiry or a checkpoint. Empty unless this
    /// member leads.
    queue: BTreeSet<(Tick, LeaseId)>,
    /// In which term this member leads, if it does.
    term: Option<Term>,
    /// The number of keep-alives so far.
    renewed: u64,
}

impl Lessor {
    /// Creates the lessor of a member that does not lead yet. `leases` are the leases in its state
    /// machine.
    pub(crate) fn new(config: LessorConfig, leases: impl IntoIterator<Item = LeaseState>) -> Self {
        let all = leases.into_iter().map(|state| (state.id, Lease::new(state, 0, 0)));
        let leases = all.collect();
        Self { config, leases, queue: BTreeSet::new(), term: None, renewed: 0 }
    }

    /// The number of keep-alives so far.
    pub(crate) fn renewed(&self) -> u64 {
        self.renewed
    }

    /// The term in which this member leads, if it does.
    pub(crate) fn term(&self) -> Option<Term> {
        self.term
    }

    /// Gives every lease a deadline. Called when this member becomes the leader of `term`.
    pub(crate) fn begin(&mut self, term: Term, now: Tick) {
        self.end();
        self.term = Some(term);
        let extension = Tick::from(self.config.extension_ticks);
        let mut queue = Vec::with_capacity(self.leases.len());
        for (id, lease) in &mut self.leases {
            let mut left_s = lease.ttl_s;
            if lease.checkpoint_s > 0 {
                mark(Mark::CheckpointUsed);
                left_s = lease.checkpoint_s;
            }
            mutate!(CheckpointIgnored => left_s = lease.ttl_s);
            let left = self.config.ticks(left_s.unsigned_abs());
            let expires = now.saturating_add(left).saturating_add(extension);
            mutate!(LeaseNotExtended => let expires = lease.expires);
            lease.expires = expires;
            lease.noted = now;
            lease.stage = Stage::Live;
            lease.checkpointed = lease.checkpoint_s != 0;
            lease.queued = lease.next(&self.config).expect("a live lease has a deadline");
            queue.push((lease.queued, *id));
        }
        queue.sort_unstable();
        self.queue = queue.into_iter().collect();
    }

    /// Stops expiring leases. Called when this member loses leadership.
    pub(crate) fn end(&mut self) {
        self.term = None;
        self.queue.clear();
    }

    /// Records a lease change that the state machine has applied.
    pub(crate) fn applied(&mut self, change: LeaseChange, now: Tick) {
        match change {
            LeaseChange::Granted(state) => {
                let ttl = self.config.ticks(state.ttl_s.unsigned_abs());
                self.leases.insert(state.id, Lease::new(state, now.saturating_add(ttl), now));
                self.queue_again(state.id);
            }
            LeaseChange::Revoked(id) => {
                if let Some(lease) = self.leases.remove(&id) {
                    self.queue.remove(&(lease.queued, id));
                }
            }
            LeaseChange::NotRevoked(id) => {
                let at = now.saturating_add(self.config.ticks(ALARM_RETRY_S));
                let Some(lease) = self.leases.get_mut(&id) else { return };
                if lease.stage == Stage::Expiring(None) {
                    lease.stage = Stage::Expired(at);
                    self.queue_again(id);
                }
            }
            LeaseChange::Checkpointed(LeaseCheckpoint { id, remaining_s }) => {
                let Some(lease) = self.leases.get_mut(&id) else { return };
                lease.checkpoint_s = remaining_s;
                // Set `checkpointed` on apply as well as on proposal, because an earlier leader may
                // have proposed this checkpoint.
                lease.checkpointed |= remaining_s != 0;
                if remaining_s == 0 && lease.stage == Stage::Restoring(None) {
                    lease.stage = Stage::Live;
                    lease.checkpointed = false;
                    self.queue_again(id);
                }
            }
            LeaseChange::Replaced(states) => {
                let (term, renewed) = (self.term, self.renewed);
                *self = Self { renewed, ..Self::new(self.config, states) };
                if let Some(term) = term {
                    self.begin(term, now);
                }
            }
        }
    }

    /// The number of ticks until the next lease expiry or checkpoint may be due.
    pub(crate) fn idle_ticks(&self, now: Tick) -> u32 {
        let next = self.queue.first().map_or(Tick::MAX, |(at, _)| *at);
        u32::try_from(next.saturating_sub(now + 1)).unwrap_or(u32::MAX)
    }

    /// The expiries and checkpoints that are due now.
    pub(crate) fn due(&mut self, now: Tick) -> Due {
        let mut due = Due::default();
        for _ in 0..EXAMINED_MAX {
            let Some((at, id)) = self.queue.first().copied().filter(|(at, _)| *at <= now) else {
                break;
            };
            self.queue.remove(&(at, id));
            let lease = self.leases.get_mut(&id).expect("every queued lease exists");
            // Check the deadline again: a keep-alive may have extended it since it was queued.
            if lease.next(&self.config).is_some_and(|next| next <= now) {
                match lease.stage {
                    Stage::Expiring(_) | Stage::Expired(_) => {
                        lease.stage = Stage::Expiring(None);
                        due.expired.push(id);
                    }
                    Stage::Live | Stage::Restoring(_) if lease.expires <= now => {
                        lease.stage = Stage::Expiring(None);
                        due.expired.push(id);
                    }
                    Stage::Restoring(_) => {
                        lease.stage = Stage::Restoring(None);
                        due.checkpoints.push(LeaseCheckpoint { id, remaining_s: 0 });
                    }
                    Stage::Live => {
                        lease.noted = now;
                        let remaining_s = lease.remaining_s(&self.config, now);
                        if remaining_s > 0 {
                            lease.checkpointed = true;
                            due.checkpoints.push(LeaseCheckpoint { id, remaining_s });
                        }
                    }
                }
            }
            self.queue_again(id);
        }
        due
    }

    /// Renews a lease. The caller must have confirmed this member's leadership with a quorum.
    pub(crate) fn renew(&mut self, id: LeaseId, now: Tick) -> Renewal {
        let config = self.config;
        let Some(lease) = self.leases.get_mut(&id) else { return Renewal::Missing };
        match lease.stage {
            Stage::Expiring(_) => return Renewal::Waits,
            Stage::Expired(_) => return Renewal::Missing,
            Stage::Live | Stage::Restoring(_) => {}
        }
        lease.expires = now.saturating_add(config.ticks(lease.ttl_s.unsigned_abs()));
        lease.noted = now;
        self.renewed += 1;
        if !lease.checkpointed {
            return Renewal::Done(lease.time(&config, now));
        }
        mark(Mark::CheckpointTakenBack);
        if lease.stage == Stage::Live {
            lease.stage = Stage::Restoring(Some(now));
            self.queue_again(id);
        }
        Renewal::Waits
    }

    /// Keeps a lease from expiring for an election timeout, because its keep-alive has arrived and
    /// cannot be answered yet. This needs no quorum, since a lease may always expire late.
    pub(crate) fn postpone(&mut self, id: LeaseId, now: Tick) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.expires = lease.expires.max(now + Tick::from(self.config.extension_ticks));
        }
    }

    /// The outcome of a keep-alive that had to wait.
    pub(crate) fn settled(&self, id: LeaseId, now: Tick) -> Renewal {
        let Some(lease) = self.leases.get(&id) else { return Renewal::Missing };
        match lease.stage {
            Stage::Live => Renewal::Done(lease.time(&self.config, now)),
            Stage::Restoring(_) | Stage::Expiring(_) => Renewal::Waits,
            Stage::Expired(_) => Renewal::Missing,
        }
    }

    /// The remaining time of a lease.
    pub(crate) fn time(&self, id: LeaseId, now: Tick) -> Option<LeaseTime> {
        self.leases.get(&id).map(|lease| lease.time(&self.config, now))
    }

    /// Schedules the retry of an expiry that the core refused.
    pub(crate) fn expiry_refused(&mut self, id: LeaseId, now: Tick) {
        mark(Mark::ExpiryRefused);
        mutate!(ExpiryForgotten => return);
        let Some(lease) = self.leases.get_mut(&id) else { return };
        if lease.stage == Stage::Expiring(None) {
            lease.stage = Stage::Expiring(Some(now + RETRY_TICKS));
            self.queue_again(id);
        }
    }

    /// Handles a checkpoint that the core refused. The reset of a checkpoint is retried soon. An
    /// ordinary checkpoint waits for the next interval.
    pub(crate) fn checkpoint_refused(&mut self, id: LeaseId, now: Tick) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        if lease.stage == Stage::Restoring(None) {
            lease.stage = Stage::Restoring(Some(now + RETRY_TICKS));
            self.queue_again(id);
        }
    }

    /// Schedules a lease for its next expiry or checkpoint. Does nothing unless this member leads.
    fn queue_again(&mut self, id: LeaseId) {
        let Some(lease) = self.leases.get_mut(&id).filter(|_| self.term.is_some()) else { return };
        self.queue.remove(&(lease.queued, id));
        if let Some(next) = lease.next(&self.config) {
            lease.queued = next;
            self.queue.insert((next, id));
        }
    }
}

#[cfg(test)]
mod tests;
