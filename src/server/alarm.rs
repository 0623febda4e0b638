//! Alarms: requests of clients to raise, clear and list them, and the alarm that a member raises
//! when the data reaches its quota.
//!
//! Unlike in etcd, the member that raised this alarm, or the leader, clears it once a compaction
//! has freed space, so no operator has to. While more than an eighth of the quota is free, a single
//! request that exceeds the rest is rejected without an alarm.

use std::time::Duration;

use tracing::{info, warn};

use crate::kv::{Alarm, AlarmAction, AlarmKind, AlarmRequest, AlarmResponse, Store};

use super::{Caller, Consistency, Error, Outcome, Server};

/// How often a member checks whether to clear its alarm, or to repeat a failed request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Server {
    /// Raises or clears an alarm.
    pub async fn alarm(
        &self,
        caller: &Caller,
        request: AlarmRequest,
    ) -> Result<Outcome<AlarmResponse>, Error> {
        self.write(caller, request).await
    }

    /// All active alarms, including those that were acknowledged before the call.
    pub async fn alarms(&self) -> Result<Vec<Alarm>, Error> {
        self.wait_for(Consistency::Linearizable).await?;
        Ok(self.known_alarms())
    }

    /// The active alarms as far as this member has applied the log.
    pub fn known_alarms(&self) -> Vec<Alarm> {
        self.handle().with_store(|store| store.alarms().map(|(alarm, _)| alarm).collect())
    }

    /// Whether the data of this member differs from that of the others, or may differ.
    pub fn is_corrupt(&self) -> bool {
        let own = self.handle().status().node_id.get();
        self.handle().with_store(|store| store.is_corrupt(own))
    }

    /// Raises an alarm when a request was rejected because of the quota, and clears alarms that are
    /// no longer needed. Never returns.
    pub async fn keep_alarms(self) {
        let member = self.handle().status().node_id.get();
        let mut refused = false;
        loop {
            let notified = self.handle().over_quota().notified();
            refused |= tokio::time::timeout(POLL_INTERVAL, notified).await.is_ok();
            let Some((action, alarm)) = self.alarm_due(member, refused) else {
                refused = false;
                continue;
            };
            let request = AlarmRequest { action, alarm, automatic: true };
            match self.alarm(&Caller::member(), request).await {
                Ok(_) if action == AlarmAction::Raise => {
                    let largest_prefixes = self.largest_prefixes().await;
                    warn!(
                        quota_bytes = self.handle().quota_bytes(),
                        largest_prefixes,
                        "alarm NOSPACE: the data has reached the quota. Writes are refused until \
                         keys are deleted and history is compacted"
                    );
                }
                Ok(_) => info!(member = alarm.member, kind = ?alarm.kind, "alarm cleared"),
                // It is repeated after the next interval.
                Err(error) => {
                    warn!(?error, "an alarm cannot be raised or cleared yet");
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// The alarm that `member`, which is this one, has to raise or clear. `refused` says whether a
    /// write was rejected because of the quota. A leader also clears the alarms of other members,
    /// which may be down or removed.
    fn alarm_due(&self, member: u64, refused: bool) -> Option<(AlarmAction, Alarm)> {
        let is_near_quota = self.is_near_quota();
        let leads = self.handle().status().leader_confirmed;
        let alarms: Vec<_> = self.handle().with_store(|store| store.alarms().collect());
        let no_space = |(alarm, _): &(Alarm, bool)| alarm.kind == AlarmKind::NoSpace;
        if refused && is_near_quota && !alarms.iter().any(no_space) {
            return Some((AlarmAction::Raise, Alarm { member, kind: AlarmKind::NoSpace }));
        }
        let over = |alarm: Alarm| match alarm.kind {
            AlarmKind::NoSpace => !is_near_quota && (leads || alarm.member == member),
            AlarmKind::Corrupt => leads && alarm.member > 0 && !self.is_member(alarm.member),
        };
        let mut alarms = alarms.into_iter();
        let (alarm, _) = alarms.find(|(alarm, automatic)| *automatic && over(*alarm))?;
        Some((AlarmAction::Clear, alarm))
    }

    fn is_member(&self, id: u64) -> bool {
        self.handle().members().iter().any(|member| member.id.get() == id)
    }

    /// Whether less than an eighth of the quota is left.
    fn is_near_quota(&self) -> bool {
        let quota_bytes = self.handle().quota_bytes();
        self.handle().with_store(Store::size_bytes) > quota_bytes - quota_bytes / 8
    }
}
