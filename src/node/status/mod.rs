//! The status of this member, which feeds health checks, the console and response headers.

pub(crate) mod conditions;
pub(crate) mod entry_times;
pub(crate) mod leader_changes;
pub(crate) mod load;
pub(crate) mod log_terms;
pub(crate) mod members;
pub(crate) mod readiness;
pub(crate) mod report;
pub(crate) mod timeline;
pub(crate) mod timeouts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::raft::{Index, NodeId, Role, Term};

use readiness::Circumstances;

/// The match index of each follower: the last index at which its log is known to equal the
/// leader's.
pub(crate) type MatchIndexes = Arc<BTreeMap<NodeId, Index>>;

/// How long committed entries take until they are applied at this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lag {
    /// Less than the request timeout.
    #[default]
    Small,
    /// The member was cut off, and has not yet applied what was committed meanwhile.
    Unknown,
    /// Longer than the request timeout.
    Behind,
}

/// A snapshot of one member's state. Published by the driver whenever it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a question that a probe may ask")]
pub struct Status {
    /// This member's id.
    pub node_id: NodeId,
    /// The id of the member's cluster.
    pub cluster_id: u64,
    /// The member's name.
    pub name: Arc<str>,
    /// The member's Raft role.
    pub role: Role,
    /// The member's current term.
    pub term: Term,
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// The last index known to be committed.
    pub commit: Index,
    /// The last index applied.
    pub applied: Index,
    /// The last index in the log.
    pub last_index: Index,
    /// The terms of the log's entries, as of the latest tick.
    pub term_starts: log_terms::TermStarts,
    /// The size of the log since the latest snapshot, in bytes.
    pub log_bytes: u64,
    /// The followers' match indexes, as of the latest tick. Empty unless this member leads.
    pub match_indexes: MatchIndexes,
    /// Proposals of this member's clients that wait for their outcome.
    pub proposals_pending: usize,
    /// The member's event loop runs. The disk is left out, because a restart would not help it.
    pub alive: bool,
    /// The member has known no leader for longer than an election takes.
    pub has_lost_leader: bool,
    /// How far the member's store is behind the leader's commit index.
    pub lag: Lag,
    /// What else decides whether the member [is ready](Self::is_ready).
    pub circumstances: Circumstances,
    /// The member leads, can commit, and has had contact with a quorum within an election timeout.
    pub leader_confirmed: bool,
    /// The member has applied all entries committed before it started.
    pub applied_at_start: bool,
    /// Whether the member must refuse requests for data. Either it started empty and has not caught
    /// up, or the survey (the comparison of histories with its peers) does not allow it to serve.
    pub lacks_data: bool,
    /// Whether the member started with data or has caught up. It may still be barred from serving.
    pub is_intact: bool,
    /// A write has waited for the disk much longer than usual.
    pub disk_stalled: bool,
    /// The disk has completed no write for so long that requests time out.
    pub disk_hung: bool,
    /// There is a leader, but its entries have waited for so long that requests time out.
    pub commit_stalled: bool,
    /// The index of an entry that this version does not understand, if the state machine has halted
    /// before such an entry.
    pub halted_before: Option<Index>,
    /// The member is stopping.
    pub shutting_down: bool,
    /// The member is a learner, or has no configuration yet.
    pub learner: bool,
    /// The member is a replica: a learner that serves clients.
    pub replica: bool,
    /// The member was removed from the cluster.
    pub removed: bool,
}

/// A change of leaders, as one member saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineEvent {
    /// The time of the event by this member's clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// The term in which the event happened.
    pub term: Term,
    /// The description of the event, to follow the member's name: "starts", "follows member 2".
    pub text: String,
}

/// The status that a member reports to its peers, for the console.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "as in `Status`")]
pub struct MemberReport {
    /// The member's software version.
    pub version: String,
    /// The member's role, as a string, since other versions may have other roles.
    pub role: String,
    /// The member's current term.
    pub term: Term,
    /// The last index that the member knows to be committed.
    pub(crate) commit_index: Index,
    /// The last index that the member has applied.
    pub(crate) applied_index: Index,
    /// The time since the member's start; zero if not reported.
    pub uptime: Duration,
    /// The size of the member's log since its latest snapshot, in bytes; 0 if not reported.
    pub log_bytes: u64,
    /// The match index of each follower. Empty unless the member leads.
    pub(crate) match_indexes: MatchIndexes,
    /// The revision of the member's store.
    pub revision: i64,
    /// The size of the member's data.
    pub data_bytes: u64,
    /// The data size past which the member refuses writes; 0 if not reported.
    pub quota_bytes: u64,
    /// The member's event loop runs. The disk is left out, because a restart would not help it.
    pub alive: bool,
    /// The member may serve clients.
    pub ready: bool,
    /// The member leads, as confirmed by a quorum.
    pub leader_confirmed: bool,
    /// The member is stopping.
    pub(crate) shutting_down: bool,
    /// The latest changes of leaders.
    pub events: Vec<TimelineEvent>,
    /// The state of the member's disk, certificates and backups; the default if not reported.
    pub(crate) conditions: conditions::Conditions,
}

impl Status {
    /// Whether a change since `last` is published at once. Indexes and counts wait for the next
    /// tick: they change with every write.
    pub(super) fn is_urgent_since(&self, last: &Self) -> bool {
        let urgent = |status: &Self| {
            let Self { role, term, leader, leader_confirmed, learner, removed, .. } = *status;
            let Self { alive, applied_at_start, has_lost_leader, lag, .. } = *status;
            let Self { disk_stalled, disk_hung, commit_stalled, .. } = *status;
            let Self { halted_before, shutting_down, lacks_data, replica, .. } = *status;
            let raft = (role, term, leader, leader_confirmed, learner, replica, removed);
            let process = (alive, applied_at_start, disk_stalled, disk_hung, commit_stalled);
            (raft, process, halted_before, shutting_down, lacks_data, has_lost_leader, lag)
        };
        urgent(self) != urgent(last)
    }

    /// Publishes this status. All receivers see it, but only an urgent change wakes them: otherwise
    /// every write would wake all tasks that wait for another leader.
    pub(super) fn publish(self, published: &watch::Sender<Arc<Self>>) {
        published.send_if_modified(|last| {
            let is_urgent = self.is_urgent_since(last);
            *last = Arc::new(self);
            is_urgent
        });
    }
}

#[cfg(any(test, feature = "sim"))]
impl Status {
    /// The status of a ready leader, for tests.
    pub fn leading(node_id: NodeId) -> Self {
        Self {
            node_id,
            cluster_id: 0xc1,
            name: "node1".into(),
            role: Role::Leader,
            term: Term(5),
            leader: Some(node_id),
            commit: Index(0),
            applied: Index(0),
            last_index: Index(0),
            term_starts: log_terms::TermStarts::default(),
            log_bytes: 0,
            match_indexes: MatchIndexes::default(),
            proposals_pending: 0,
            alive: true,
            has_lost_leader: false,
            lag: Lag::Small,
            circumstances: Circumstances::default(),
            leader_confirmed: true,
            applied_at_start: true,
            lacks_data: false,
            is_intact: true,
            disk_stalled: false,
            disk_hung: false,
            commit_stalled: false,
            halted_before: None,
            shutting_down: false,
            learner: false,
            replica: false,
            removed: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_published_at_once_after_a_leader_change_but_not_after_a_write() {
        let last = Status::leading(NodeId::new(1).expect("positive"));
        let written = Status { commit: Index(9), last_index: Index(9), ..last.clone() };
        assert!(!written.is_urgent_since(&last));
        let deposed = Status { leader: None, ..last.clone() };
        assert!(deposed.is_urgent_since(&last));
    }

    #[test]
    fn new_commit_index_is_published_without_waking_status_subscribers() {
        let leads = Status::leading(NodeId::new(1).expect("positive"));
        let (published, mut seen) = watch::channel(Arc::new(leads.clone()));
        let written = Status { commit: Index(9), applied: Index(8), ..leads };
        written.clone().publish(&published);
        assert_eq!(seen.borrow().commit, Index(9));
        assert!(!seen.has_changed().expect("the channel is open"));
        for urgent in [
            Status { leader: None, ..written.clone() },
            Status { lag: Lag::Behind, ..written.clone() },
            Status { shutting_down: true, ..written },
        ] {
            urgent.publish(&published);
            assert!(seen.has_changed().expect("the channel is open"));
            seen.mark_unchanged();
        }
    }
}
