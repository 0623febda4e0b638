//! Alarms. Clients can raise, clear and list them, and a member raises NOSPACE when the data
//! reaches its quota.
//!
//! Unlike in etcd, an automatic NOSPACE alarm is cleared without an operator once a compaction has
//! freed space. The rules are in `node::space`.

use std::time::Duration;

use tokio::time::{sleep, timeout, timeout_at};
use tracing::{info, warn};

use crate::kv::{Alarm, AlarmAction, AlarmKind, AlarmRequest, AlarmResponse};
use crate::node::space::Raiser;
use crate::os::timer::next_multiple;
use crate::raft::NodeId;

use super::{Caller, Consistency, Error, Outcome, Server};

/// How often a member checks its space usage, or retries a failed alarm request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a member checks its space usage while an alarm blocks writes.
const ALARMED_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a compaction request that has freed space waits for the alarm to be cleared.
const CLEARING_TIMEOUT: Duration = Duration::from_secs(2);

impl Server {
    /// Raises or clears an alarm.
    pub async fn alarm(
        &self,
        caller: &Caller,
        request: AlarmRequest,
    ) -> Result<Outcome<AlarmResponse>, Error> {
        self.write(caller, request).await
    }

    /// Lists the active alarms with a linearizable read.
    pub async fn alarms(&self) -> Result<Vec<Alarm>, Error> {
        self.wait_for(Consistency::Linearizable).await?;
        Ok(self.known_alarms())
    }

    /// The active alarms in this member's applied state, which may be stale.
    pub fn known_alarms(&self) -> Vec<Alarm> {
        self.handle().figures().alarms().into_iter().map(|(alarm, _)| alarm).collect()
    }

    /// Raises NOSPACE when this member is full, clears alarms that are no longer needed, and limits
    /// the compacted history that long reads pin. Never returns.
    pub async fn keep_alarms(self) {
        let (handle, mut has_refused) = (self.handle(), false);
        loop {
            let pause = if handle.space().level().has_alarm {
                ALARMED_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            };
            let refusal = handle.space().refused().notified();
            has_refused |= timeout_at(next_multiple(pause), refusal).await.is_ok();
            handle.space().sweep();
            if handle.store_gate().when_open(|| handle.free_held_history(false)).await {
                warn!("aborted a backup or long read because it pinned too much compacted history");
            }
            if self.alarm_due(has_refused).is_none() {
                has_refused = false;
            } else if let Err(error) = self.change_alarm(has_refused).await {
                warn!(?error, "could not raise or clear an alarm; retrying");
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn change_alarm(&self, has_refused: bool) -> Result<(), Error> {
        // Catch up before deciding: a member that is still replaying the log sees outdated sizes.
        self.handle().read_index().await?;
        let Some((action, alarm)) = self.alarm_due(has_refused) else { return Ok(()) };
        self.alarm(&Caller::member(), AlarmRequest { action, alarm, automatic: true }).await?;
        if action == AlarmAction::Clear {
            info!(member = alarm.member, kind = ?alarm.kind, "alarm cleared");
            return Ok(());
        }
        let level = self.handle().space().level();
        let largest_prefixes = self.largest_prefixes().await;
        warn!(
            data_bytes = level.sizes.used,
            member = alarm.member,
            quota_bytes = level.limit.bytes,
            largest_prefixes,
            "alarm NOSPACE: the data has reached the smallest quota of any member, so writes are \
             refused. Delete keys and compact the history, or give the named member a larger \
             quota or more memory"
        );
        Ok(())
    }

    /// The alarm that this member has to raise or clear now, if any. A NOSPACE alarm names the
    /// member with the smallest quota. Learners other than replicas never raise NOSPACE.
    fn alarm_due(&self, has_refused: bool) -> Option<(AlarmAction, Alarm)> {
        let (status, level) = (self.handle().status(), self.handle().space().level());
        let member = level.limit.peer.unwrap_or(status.node_id).get();
        let leads = status.leader_confirmed;
        if status.leader.is_none() || status.lacks_data || status.halted_before.is_some() {
            return None;
        }
        if level.raises_alarm(has_refused) && (status.replica || !status.learner) {
            return Some((AlarmAction::Raise, Alarm { member, kind: AlarmKind::NoSpace }));
        }
        let is_over = |alarm: Alarm| match alarm.kind {
            AlarmKind::NoSpace => level.clears_alarm(self.raiser(alarm.member), leads),
            AlarmKind::Corrupt => leads && alarm.member > 0 && !self.is_member(alarm.member),
        };
        let alarms = self.handle().figures().alarms();
        let (alarm, _) =
            alarms.into_iter().find(|(alarm, automatic)| *automatic && is_over(*alarm))?;
        Some((AlarmAction::Clear, alarm))
    }

    fn raiser(&self, member: u64) -> Raiser {
        match NodeId::new(member).filter(|_| self.is_member(member)) {
            None => Raiser::Absent,
            Some(id) if id == self.handle().status().node_id => Raiser::Itself,
            Some(id) => self.overview.as_ref().map_or(Raiser::Present, |known| known.raiser(id)),
        }
    }

    pub(super) fn is_member(&self, id: u64) -> bool {
        self.handle().members().iter().any(|member| member.id.get() == id)
    }

    /// Waits briefly for an automatic NOSPACE alarm to be cleared, if a compaction has freed space,
    /// so that the client's next write succeeds.
    pub(super) async fn wait_for_clearing(&self) {
        let is_clearing = || {
            let level = self.handle().space().level();
            let is_automatic =
                |(alarm, automatic): (Alarm, bool)| automatic && alarm.kind == AlarmKind::NoSpace;
            level.has_alarm
                && (level.sizes.is_shrinking || level.has_headroom())
                && self.handle().figures().alarms().into_iter().any(is_automatic)
        };
        let cleared = async {
            while is_clearing() {
                sleep(ALARMED_POLL_INTERVAL).await;
            }
        };
        drop(timeout(CLEARING_TIMEOUT, cleared).await);
    }
}
