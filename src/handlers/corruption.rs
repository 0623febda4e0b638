//! The periodic corruption check: compares all members' data, and stops a member that differs.
//!
//! The leader starts a check (see [`HashCheckRequest`]). Every member hashes its store as of that
//! entry in the log, slowly, and reports the hash. Unlike in etcd this is on by default, and a
//! member that differs from the majority exits while the others continue.
//!
//! A check writes to the log, so it follows a client's write. In an idle cluster each member hashes
//! its store by itself, and the leader starts a check only if the members report different hashes.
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
    HashReportRequest, HashScan, Store,
};
use crate::node::{IdleHash, RequestError};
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

/// When a member starts a check, and when it hashes its store by itself.
struct Schedule {
    interval: Option<Duration>,
    began: Instant,
    /// Whether an interval has ended since this member's last check.
    is_due: bool,
    revision: i64,
}

/// What a member sees at one poll.
#[derive(Clone, Copy)]
struct Poll {
    now: Instant,
    revision: i64,
    is_leader: bool,
    do_idle_hashes_differ: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    StartCheck,
    HashAlone,
}

impl Schedule {
    fn step(&mut self, poll: Poll) -> Option<Step> {
        let is_written = std::mem::replace(&mut self.revision, poll.revision) != poll.revision;
        let has_interval_ended = poll.now - self.began >= self.interval?;
        if has_interval_ended {
            (self.began, self.is_due) = (poll.now, true);
        }
        if self.is_due && poll.is_leader && (is_written || poll.do_idle_hashes_differ) {
            (self.began, self.is_due) = (poll.now, false);
            return Some(Step::StartCheck);
        }
        (has_interval_ended && !is_written).then_some(Step::HashAlone)
    }
}

impl Server {
    /// Takes part in hash checks. While this member leads, it also starts at most one check in each
    /// `interval`, if one is given. Returns the evidence once this member's data differs from the
    /// majority's.
    pub(crate) async fn wait_for_divergence(&self, interval: Option<Duration>) -> Divergence {
        let mut schedule =
            Schedule { interval, began: Instant::now(), is_due: false, revision: self.revision() };
        let mut local_report = None;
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
            let is_leader = self.handle().status().leader_confirmed;
            let do_idle_hashes_differ =
                is_leader && schedule.is_due && self.do_idle_hashes_differ();
            let (now, revision) = (Instant::now(), self.revision());
            match schedule.step(Poll { now, revision, is_leader, do_idle_hashes_differ }) {
                Some(Step::StartCheck) => {
                    let request = HashCheckRequest { members: self.compared_members(committed) };
                    if let Err(error) = self.write(&Caller::member(), request).await {
                        warn!(?error, "could not start the periodic corruption check");
                    }
                }
                Some(Step::HashAlone) => {
                    let idle_hash = self.hash_alone().await;
                    self.handle().conditions().idle_hash = idle_hash;
                }
                None => {}
            }
        }
    }

    /// Whether two members have hashed the present state, with different results.
    fn do_idle_hashes_differ(&self) -> bool {
        let applied = self.handle().applied_index().0;
        let members = self.overview.iter().flat_map(|overview| overview.view().members);
        let reports = members.filter(|it| it.silent.is_none()).filter_map(|member| member.report);
        let idle_hashes = reports.filter_map(|report| report.conditions.idle_hash);
        let mut hashes = idle_hashes.filter(|idle| idle.applied == applied).map(|idle| idle.hash);
        hashes.next().is_some_and(|first| hashes.any(|hash| hash != first))
    }

    /// A write during this call can give the hash a wrong index. That costs at most a check.
    async fn hash_alone(&self) -> Option<IdleHash> {
        let applied = self.handle().applied_index().0;
        let scan = self.handle().read_store(|store| HashScan::new(0, store)).await.ok()?;
        Some(IdleHash { applied, hash: self.hash(scan).await.ok()?? })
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
    async fn hash(&self, mut scan: HashScan) -> Result<Option<u32>, Error> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each poll: `w` after a write, `d` if idle hashes differ, and `.` otherwise.
    /// The result has `C` for a check, and `h` for a hash. The interval is three polls.
    fn steps(polls: &str, is_leader: bool, interval: Option<Duration>) -> String {
        let (mut now, mut revision) = (Instant::now(), 1);
        let mut schedule = Schedule { interval, began: now, is_due: false, revision };
        let step = |letter| {
            now += POLL_INTERVAL;
            revision += i64::from(letter == 'w');
            let do_idle_hashes_differ = letter == 'd';
            match schedule.step(Poll { now, revision, is_leader, do_idle_hashes_differ }) {
                Some(Step::StartCheck) => 'C',
                Some(Step::HashAlone) => 'h',
                None => '.',
            }
        };
        polls.chars().map(step).collect()
    }

    #[test]
    fn check_writes_only_after_a_write_or_if_idle_members_differ() {
        for (polls, is_leader, expected) in [
            ("wwwwwwwww", true, "..C..C..C"),
            (".........", true, "..h..h..h"),
            ("w........", true, "..h..h..h"),
            ("....ww...", true, "..h.C..h."),
            ("...ddd...", true, "..hC..h.."),
            ("wwwwwwwww", false, "........."),
            ("...ddd...", false, "..h..h..h"),
        ] {
            assert_eq!(steps(polls, is_leader, Some(3 * POLL_INTERVAL)), expected, "{polls}");
            assert_eq!(steps(polls, is_leader, None), ".........");
        }
    }
}
