//! The periodic corruption check: compares all members' data, and stops a member that differs.
//!
//! The leader starts a check (see [`HashCheckRequest`]). Every member hashes its store as of that
//! entry in the log, slowly, and reports the hash. Unlike in etcd this is on by default, and a
//! member that differs from the majority exits while the others continue.
//!
//! Replicas do not count toward the majority, since they could outvote the voters.
//!
//! A member exits if an automatic alarm names it, or if it finds that its own hash differs from the
//! majority's. The second rule is needed because a check raises no alarm for a replica, for a
//! member whose alarm a client has already raised, or beyond the maximum number of alarms.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, warn};

use crate::kv::{
    ALARMS_MAX, Alarm, AlarmAction, AlarmKind, AlarmRequest, HashCheckRequest, HashCheckScan,
    HashReportRequest, Store,
};
use crate::node::RequestError;
use crate::os::timer::sleep_aligned;
use crate::raft::Index;

use super::read::STEP_KEYS;
use super::{Caller, Error, Server};

/// How often a member polls for a pending hash check, and for a corruption alarm that names it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two steps of hashing the store, which is low-priority work.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// The evidence that this member's data differs from the majority's.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Divergence {
    /// This process has hashed its store, and the majority has reported another hash.
    HashDiffers,
    /// An automatic alarm names this member. The data directory may be correct, because the member
    /// may have been rebuilt since the alarm was raised.
    AlarmOnly,
}

impl Server {
    /// Takes part in hash checks. While this member leads, it also starts a check every `interval`,
    /// if one is given. Returns the evidence once this member's data differs from the majority's.
    pub(crate) async fn wait_for_divergence(&self, interval: Option<Duration>) -> Divergence {
        let (mut began, mut local_report) = (Instant::now(), None);
        loop {
            // Read the alarm before the hashes. One log entry sets both, so the other order could
            // see the alarm and miss the differing hash.
            let has_alarm = self.has_diverged();
            if self.hash_differs(local_report).await {
                return Divergence::HashDiffers;
            }
            if has_alarm {
                return Divergence::AlarmOnly;
            }
            let committed = self.handle().status().commit;
            sleep_aligned(POLL_INTERVAL).await;
            let take_check = || self.handle().take_hash_check();
            if let Some(scan) = self.handle().store_gate().when_open(take_check).await {
                local_report = self.report(scan).await;
            }
            if let Err(error) = self.raise_alarm_at_limit().await {
                warn!(?error, "the members' data differs, but the alarm CORRUPT was not raised");
            }
            let due = interval.is_some_and(|interval| began.elapsed() >= interval);
            if due && self.handle().status().leader_confirmed {
                began = Instant::now();
                let request = HashCheckRequest { members: self.compared_members(committed) };
                if let Err(error) = self.write(&Caller::member(), request).await {
                    warn!(?error, "could not start the periodic corruption check");
                }
            }
        }
    }

    /// On the leader, raises the `CORRUPT` alarm of a check without a majority, if the check could
    /// not because [`ALARMS_MAX`] alarms are active. The new alarm replaces one for an unknown id.
    async fn raise_alarm_at_limit(&self) -> Result<(), Error> {
        let alarms = self.known_alarms();
        let is_due = alarms.len() >= ALARMS_MAX
            && self.handle().status().leader_confirmed
            && !self.handle().status().circumstances.is_corrupt
            && self.handle().read_store(Store::has_no_majority_hash).await;
        if !is_due {
            return Ok(());
        }
        if let Some(alarm) = alarms.into_iter().find(|alarm| !self.is_member(alarm.member)) {
            let clear = AlarmRequest { action: AlarmAction::Clear, alarm, automatic: false };
            self.alarm(&Caller::member(), clear).await?;
        }
        let alarm = Alarm { member: 0, kind: AlarmKind::Corrupt };
        let raise = AlarmRequest { action: AlarmAction::Raise, alarm, automatic: true };
        self.alarm(&Caller::member(), raise).await?;
        Ok(())
    }

    /// The members that take part in a check: all voters, and the learners that have the log up to
    /// `committed`. Counting a learner that is down would enlarge the required majority, and could
    /// hide a difference among the voters.
    fn compared_members(&self, committed: Index) -> Vec<u64> {
        let (members, status) = (self.handle().members(), self.handle().status());
        let keeps_up = |id| status.match_indexes.get(id).is_some_and(|index| *index >= committed);
        let compared = members
            .iter()
            .filter(|member| !member.learner || (!member.replica && keeps_up(&member.id)));
        compared.map(|member| member.id.get()).collect()
    }

    async fn report(&self, check: HashCheckScan) -> Option<HashReportRequest> {
        let HashCheckScan { check, scan } = check;
        let hash = match self.hash(scan).await {
            Ok(hash) => hash?,
            Err(error) => {
                warn!(check, ?error, "could not hash the store for the corruption check");
                return None;
            }
        };
        let member = self.handle().status().node_id.get();
        let request = HashReportRequest { check, member, hash };
        match self.write(&Caller::member(), request).await {
            Ok(_) => debug!(check, hash, "reported the store's hash for the corruption check"),
            Err(_) if self.has_diverged() => {}
            Err(error) => warn!(check, ?error, "could not report the corruption check's hash"),
        }
        Some(request)
    }

    /// Whether a majority has reported another hash than this member did in the same check.
    async fn hash_differs(&self, local_report: Option<HashReportRequest>) -> bool {
        let Some(local_report) = local_report else { return false };
        let agreed = self.handle().read_store(|store| store.agreed_hash(local_report.check)).await;
        agreed.is_some_and(|hash| hash != local_report.hash)
    }

    /// Computes the hash. None if a snapshot has replaced the store in the meantime.
    async fn hash(&self, mut scan: crate::kv::HashScan) -> Result<Option<u32>, Error> {
        loop {
            let step = |store: &Store| {
                if scan.is_of(store) { scan.step(store, STEP_KEYS).map(Some) } else { Ok(None) }
            };
            match self.handle().read_store(step).await? {
                None => return Ok(None),
                Some(true) => return Ok(Some(scan.finish().hash)),
                Some(false) => tokio::time::sleep(STEP_PAUSE).await,
            }
        }
    }

    /// Rejects requests once the corruption check has found that this member's data differs from
    /// the majority's. An alarm that a client raises does not have this effect.
    pub(super) fn refuse_when_corrupt(&self) -> Result<(), Error> {
        if self.has_diverged() { Err(RequestError::Stopped.into()) } else { Ok(()) }
    }

    /// Whether a hash check has raised the `CORRUPT` alarm for this member.
    pub(crate) fn has_diverged(&self) -> bool {
        let is_own = |member| member == self.handle().status().node_id.get();
        self.handle().figures().alarms().into_iter().any(|(alarm, automatic)| {
            automatic && alarm.kind == AlarmKind::Corrupt && is_own(alarm.member)
        })
    }
}
