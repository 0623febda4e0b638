//! A member's state outside of Raft, from which advice for operators is derived.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::node::priority::Rank;
use crate::node::space::Quota;
use crate::node::survey::Applicants;
use crate::telemetry::metrics::ArchiveReport;

use crate::node::replica_lag::ReplicaLag;

use super::log_terms::LogOutline;

/// The state of a member's disk, data, certificates and backups.
///
/// Members exchange this as JSON in the metadata of a report (ADR 44). So fields must not be
/// renamed, and the default of each must mean that nothing is wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Conditions {
    /// The member's quota parameters. A peer computes the member's quota from these and from the
    /// peer's own, more recent store sizes.
    pub(crate) quota: Option<Quota>,
    pub(crate) disk_free_bytes: Option<u64>,
    pub(crate) disk_full: bool,
    pub(crate) disk_stalled: bool,
    pub(crate) disk_hung: bool,
    pub(crate) commit_stalled: bool,
    /// Why the member is not ready, as a predicate for its name.
    pub(crate) obstacle: Option<String>,
    pub(crate) disk_damaged: bool,
    pub(crate) lacks_data: bool,
    /// The member's directory holds the cluster's data, even if the member is not yet allowed to
    /// serve them.
    pub(crate) is_intact: bool,
    /// What the member's startup is waiting for, and the remedy. Not sent to peers.
    #[serde(skip)]
    pub(crate) start_awaits: Option<String>,
    /// A message for the operator: what this empty member is waiting to hear from its peers, and
    /// how to fix that. It is not sent to peers.
    #[serde(skip)]
    pub(crate) survey_awaits: Option<String>,
    /// The bytes received so far of an incoming snapshot.
    pub(crate) snapshot_bytes: u64,
    pub(crate) halted_before: Option<u64>,
    pub(crate) log: Option<LogOutline>,
    pub(crate) idle_hash: Option<IdleHash>,
    /// For each port, the first expiry of a certificate that it needs, in seconds since 1970.
    pub(crate) certificates: BTreeMap<String, i64>,
    /// For each port whose first expiry is a CA's, the subject of that CA.
    pub(crate) expiring_cas: BTreeMap<String, String>,
    /// When the revocation lists of each port expire, in seconds since 1970.
    pub(crate) revocation_lists: BTreeMap<String, i64>,
    /// Why the last scheduled backup failed, until one succeeds.
    pub(crate) backup_error: Option<String>,
    /// The overdue periodic tasks by name, each with the age of its last success in seconds.
    pub(crate) overdue_tasks: BTreeMap<String, u64>,
    pub(crate) archive: Option<ArchiveReport>,
    /// The peers that were last seen with data of another history, each with the id of its process.
    pub(crate) fenced_peers: BTreeMap<u64, u64>,
    /// The peer addresses at which the member has found a second serving cluster.
    pub(crate) rivals: Vec<String>,
    /// The addresses of processes with another history that claim a place in this cluster.
    pub(crate) claimants: Vec<String>,
    /// The peers that have been connected to the member for some seconds, but only by dialling it.
    pub(crate) undialled_peers: BTreeSet<u64>,
    /// The member lacks entries that it acknowledged, and refuses clients until it is rebuilt.
    pub(crate) is_rolled_back: bool,
    /// The member runs with `RAFT_RESTORE` in a cluster that did not begin with that backup.
    pub(crate) is_restore_ignored: bool,
    /// The member runs with `RAFT_RESTORE`, and cannot compare that backup with its cluster's.
    pub(crate) is_restore_unverified: bool,
    /// The member's settings would form a cluster of one on an empty directory.
    pub(crate) could_form_alone: bool,
    /// For that reason, its cluster gets no second voter while this member is the only one.
    pub(crate) refuses_growth: bool,
    /// The peers whose last report had `refuses_growth`. Not sent to peers.
    #[serde(skip)]
    pub(crate) peers_refusing_growth: BTreeSet<u64>,
    /// `None` if the member has no root password, or has not compared it yet.
    pub(crate) root_password: Option<ConfiguredPassword>,
    /// The members that ask to be rebuilt, each with the time of its last request.
    pub(crate) rejoining_peers: BTreeMap<u64, u64>,
    pub(crate) refused_applicants: Applicants,
    /// How far this replica lags behind its cluster. `None` for other kinds of member.
    pub(crate) replica_lag: Option<ReplicaLag>,
    #[serde(rename = "standing")]
    pub(crate) rank: Rank,
    /// The member's pod is deleted, and the preStop hook keeps it running.
    pub(crate) is_deleted: bool,
}

/// The hash that a member has computed of its store while no client wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdleHash {
    /// The index of the store's last entry.
    pub(crate) applied: u64,
    pub(crate) hash: u32,
}

/// Whether a member's `RAFT_ROOT_PASSWORD` is root's password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ConfiguredPassword {
    /// Root got this password at the given revision of users and roles.
    InForce {
        revision: u64,
    },
    NotInForce,
}

impl Conditions {
    /// Whether the member has to get the cluster's data from its peers.
    pub(crate) fn is_empty(&self) -> bool {
        self.lacks_data && !self.is_intact
    }

    /// Records whether `peer` refuses growth, so that its replicas refuse too.
    pub(crate) fn note_growth_refusal(&mut self, peer: u64, reported: &Self) {
        if reported.refuses_growth {
            self.peers_refusing_growth.insert(peer);
        } else {
            self.peers_refusing_growth.remove(&peer);
        }
    }

    /// Forgets the applicants that have stopped asking.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        /// How long a peer's request to be rebuilt is remembered. The peer repeats its request
        /// sooner than this, even if the cluster has no quorum.
        const REJOIN_SILENCE_MS: u64 = 30_000;
        self.rejoining_peers.retain(|_, asked_ms| now_ms.abs_diff(*asked_ms) < REJOIN_SILENCE_MS);
        self.refused_applicants.expire(now_ms);
    }

    /// Truncates an error's text for a report, because HTTP/2 limits the size of metadata.
    pub(crate) fn excerpt(error: &impl ToString) -> String {
        const CHARS_MAX: usize = 400;
        error.to_string().chars().take(CHARS_MAX).collect()
    }
}
