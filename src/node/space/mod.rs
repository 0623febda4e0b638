//! Space accounting: decides whether a command fits the quota, when the `NOSPACE` alarm is raised
//! and cleared, and how much compacted history readers may pin (ADR 46).
//!
//! Members may have different quotas, so the state machine cannot refuse a command for its size.
//! Instead, each member *charges* its own clients' commands: it reserves their space before it
//! proposes them.
//!
//! | file | subject |
//! |---|---|
//! | `rules` | the decisions |
//! | `quota` | how the quota follows the memory limit |
//! | `peers` | the quotas of the other members, and of nodes that join |
//! | `ledger` | the commands in flight |

mod ledger;
mod peers;
mod quota;
mod rules;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout, timeout_at};

use crate::kv::{Command, StoreFigures};
use crate::os::sync::MutexExt;
use crate::raft::{Configuration, NodeId};
use crate::telemetry::stages::{self, Stage};
use crate::testpoints::mutate;

use super::error::RequestError;
use super::workers::disk_space::DiskSpace;
use ledger::{Charged, Ledger};
use peers::Peers;
use rules::{Charge, Decision};

pub(crate) use peers::{Capacity, TooSmall};
pub(crate) use quota::Quota;
pub(crate) use rules::{Level, Raiser};

/// How often a waiting command checks for space again. It has to poll, because no event signals
/// that a compaction has progressed or that an abandoned command has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The operations of the member that are needed to reserve space for a command.
pub(crate) trait Replicated {
    /// How many bytes `command` adds to the store, given the current values of its keys.
    fn charge_bytes(&self, command: &Command) -> impl Future<Output = u64> + Send;

    /// Waits until the store has everything that is committed now.
    fn catch_up(&self) -> impl Future<Output = Result<(), RequestError>> + Send;
}

/// The space that a command needs.
pub(crate) enum Claim {
    Bytes(u64),
    /// The command reuses the existing values of keys, so its size depends on the store. No request
    /// carries a value of more than `value_bytes_max`.
    KeptValues {
        command: Box<Command>,
        value_bytes_max: u64,
    },
}

impl Claim {
    pub(crate) fn of(command: Command, value_bytes_max: usize) -> Self {
        let keeps_values = command.keeps_values();
        mutate!(KeptValueUncharged => let keeps_values = false);
        if keeps_values {
            Self::KeptValues { command: Box::new(command), value_bytes_max: value_bytes_max as u64 }
        } else {
            Self::Bytes(command.charge_bytes(|_| 0))
        }
    }

    async fn charge(&self, member: &impl Replicated) -> Charge {
        match self {
            Self::Bytes(bytes) => Charge::exactly(*bytes),
            Self::KeptValues { command, value_bytes_max } => {
                let expected_bytes = member.charge_bytes(command).await;
                let worst_bytes = command.charge_bytes(|_| *value_bytes_max).max(expected_bytes);
                mutate!(KeptValueCannotGrow => let worst_bytes = expected_bytes);
                Charge { expected_bytes, worst_bytes }
            }
        }
    }
}

/// The space accounting of one member. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct Space {
    pub(super) quota: Quota,
    pub(super) disk: DiskSpace,
    figures: StoreFigures,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    ledger: Ledger,
    /// A fair lock that makes commands wait for space in order of arrival.
    queue: Mutex<()>,
    /// Lets only one command that reuses stored values ([`Claim::KeptValues`]) into `queue` at a
    /// time. Such commands are admitted slowly, so a flood of them would otherwise delay other
    /// writes.
    kept_values_queue: Mutex<()>,
    refused: Notify,
    peers: std::sync::Mutex<Peers>,
}

impl Space {
    pub(crate) fn new(quota: Quota, figures: StoreFigures) -> Self {
        Self { quota, disk: DiskSpace::default(), figures, shared: Arc::default() }
    }

    pub(crate) fn level(&self) -> Level {
        let (sizes, has_alarm) = self.figures.space();
        let quota_bytes = self.quota.bytes(&sizes);
        let peers = self.shared.peers.locked();
        let limit = peers.limit(self.quota, &sizes);
        let is_replica = peers.is_replica;
        let is_disk_short = self.disk.is_short();
        Level { sizes, quota_bytes, limit, has_alarm, is_disk_short, is_replica }
    }

    /// Updates the membership, which determines whose quotas apply. `own` is this member's id.
    pub(crate) fn follow(&self, own: NodeId, config: &Configuration) {
        self.shared.peers.locked().follow(own, config);
    }

    /// Sets the quota of another member.
    pub(crate) fn learn(&self, id: NodeId, quota: Quota) {
        self.shared.peers.locked().learn(id, quota);
    }

    /// Checks that a joining or rebuilt node has the `capacity` for the cluster's data. `votes`
    /// says whether the node will be a voter.
    pub(crate) fn check_node(&self, capacity: Capacity, votes: bool) -> Result<(), TooSmall> {
        let Level { sizes, limit, .. } = self.level();
        capacity.check(votes, &sizes, limit)
    }

    /// Whether the learner `id` is known to have so small a quota that promoting it would stop all
    /// writes. `own` is this member's id.
    pub(crate) fn is_too_small(&self, id: NodeId, own: NodeId) -> bool {
        let quota = if id == own { Some(self.quota) } else { self.shared.peers.locked().quota(id) };
        let capacity = quota.map(|quota| Capacity { quota, memory_bytes: None });
        capacity.is_some_and(|capacity| self.check_node(capacity, true).is_err())
    }

    /// Notified when a command is refused because the data have reached the quota.
    pub(crate) fn refused(&self) -> &Notify {
        &self.shared.refused
    }

    /// Releases the space of finished commands whose callers have cancelled. Call this
    /// periodically, because otherwise only the next command triggers the release.
    pub(crate) fn sweep(&self) {
        self.shared.ledger.sweep();
    }

    /// Reserves space for a command. A command that adds no data is never refused, since it may
    /// free space. If the command has to wait, an unset `deadline` is set to `wait_max` from now.
    pub(crate) async fn charge(
        &self,
        claim: Claim,
        member: &impl Replicated,
        deadline: &mut Option<Instant>,
        wait_max: Duration,
    ) -> Result<Charged<'_>, RequestError> {
        let ledger = &self.shared.ledger;
        // Decide whether this member must first apply all committed entries. It must do so before
        // it refuses a command or measures stored values, because an unapplied entry may free
        // space, clear the alarm or enlarge a value.
        let may_lag = match claim {
            Claim::Bytes(0) => return Ok(ledger.free_of_charge()),
            Claim::Bytes(bytes) => {
                match ledger.charge(Charge::exactly(bytes), false, || self.level()) {
                    Ok(charged) => return Ok(charged),
                    Err(decision) => decision == Decision::Refuse,
                }
            }
            Claim::KeptValues { .. } => true,
        };
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + wait_max);
        // Boxed, so that the future of an ordinary write stays small.
        Box::pin(async move {
            if may_lag && !self.disk.is_short() {
                member.catch_up().await?;
            }
            stages::enter(Stage::Admission);
            let charged = timeout_at(deadline, self.wait(&claim, member)).await;
            charged.unwrap_or(Err(RequestError::TooManyRequests))
        })
        .await
    }

    async fn wait(
        &self,
        claim: &Claim,
        member: &impl Replicated,
    ) -> Result<Charged<'_>, RequestError> {
        let Shared { ledger, queue, kept_values_queue, refused, .. } = &*self.shared;
        let _turn = match claim {
            Claim::KeptValues { .. } => Some(kept_values_queue.lock().await),
            Claim::Bytes(_) => None,
        };
        let _queued = ledger.queue();
        let _first = queue.lock().await;
        loop {
            match ledger.charge(claim.charge(member).await, true, || self.level()) {
                Ok(charged) => return Ok(charged),
                Err(Decision::Refuse) => {
                    if !self.disk.is_short() {
                        refused.notify_one();
                    }
                    return Err(RequestError::NoSpace);
                }
                Err(Decision::Wait | Decision::Propose) => {}
            }
            if let bytes @ 1.. = ledger.doubtful_bytes() {
                member.catch_up().await?;
                ledger.resolve(bytes);
            } else {
                drop(timeout(POLL_INTERVAL, ledger.released.notified()).await);
            }
        }
    }
}
