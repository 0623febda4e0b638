//! Derives the plan of a history from a seed: etcd's settings, the steps, and the ending.

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// One step of a test plan, such as a fault or a membership change. Random requests are sent after
/// each step.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Adds a learner, which may never start, and tries to add a second one.
    AddLearner,
    AddVoter,
    Promote,
    /// Gives a member another peer URL.
    Update,
    Remove,
    /// A voter is cut off, and gets writes that it cannot commit.
    Partition,
    /// A leader is partitioned until it is so far behind that it needs a snapshot.
    Snapshot,
    /// `kill -9` for one member.
    Crash,
    CrashAll,
    /// Turns authentication on or off.
    Auth,
    /// Raises the `NOSPACE` alarm, sends some requests, and clears the alarm.
    Alarm,
    /// A lease with a key expires.
    Expiry,
}

pub const STEPS: [Step; 12] = [
    Step::AddLearner,
    Step::AddVoter,
    Step::Promote,
    Step::Update,
    Step::Remove,
    Step::Partition,
    Step::Snapshot,
    Step::Crash,
    Step::CrashAll,
    Step::Auth,
    Step::Alarm,
    Step::Expiry,
];

/// The situation in which etcd's members are stopped. All endings except `Sigterm` use `kill -9`.
#[derive(Clone, Copy, Debug)]
pub enum Ending {
    UnderLoad,
    /// The leader is cut off, with writes that it cannot commit.
    Partitioned,
    /// Right after [`Step::Snapshot`].
    AfterSnapshot,
    /// etcd is stopped while one voter is already down, and has missed requests and a membership
    /// change.
    Lagging,
    Idle,
    Sigterm,
}

const ENDINGS: [Ending; 6] = [
    Ending::UnderLoad,
    Ending::Partitioned,
    Ending::AfterSnapshot,
    Ending::Lagging,
    Ending::Idle,
    Ending::Sigterm,
];

impl Ending {
    /// Whether this ending leaves unacknowledged writes that the next leader may commit or discard.
    pub fn is_open(self) -> bool {
        matches!(self, Self::UnderLoad | Self::Partitioned)
    }
}

/// The steps that can also run after the migration. The other steps depend on etcd's peer protocol
/// or its limits.
const LATER_STEPS: [Step; 7] = [
    Step::Promote,
    Step::Update,
    Step::Remove,
    Step::Crash,
    Step::CrashAll,
    Step::Auth,
    Step::Expiry,
];

/// The state in which the members are reverted to etcd.
#[derive(Clone, Copy, Debug)]
pub enum Return {
    /// `kill -9` right after a request, before the members have recorded that it is committed.
    Killed,
    /// Like `Killed`, but a former leader is already down, with uncommitted writes in its log.
    Diverged,
    /// Like `Killed`, but one voter is already down and has missed requests.
    Lagging,
    Sigterm,
    Backup,
}

const RETURNS: [Return; 5] =
    [Return::Diverged, Return::Backup, Return::Killed, Return::Lagging, Return::Sigterm];

/// etcd's default `--snapshot-count`. No history is long enough to reach it.
const NO_SNAPSHOTS: u64 = 100_000;

#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent choices")]
pub struct Plan {
    pub seed: u64,
    /// The number of members at the start.
    pub members: usize,
    /// Whether authentication is on at the start.
    pub has_auth: bool,
    /// Whether the history has doubtful requests: requests whose outcome differs between etcd's
    /// members or releases.
    pub has_doubts: bool,
    /// Whether the last request before etcd is stopped has different outcomes on different members.
    pub ends_in_doubt: bool,
    pub snapshot_count: u64,
    /// How long etcd's database may stay behind its log.
    pub batch_interval: &'static str,
    pub steps: Vec<Step>,
    pub ending: Ending,
    /// Whether the members have `--wal-dir`.
    pub has_wal_dir: bool,
    /// The steps after the migration.
    pub later_steps: Vec<Step>,
    pub revert: Return,
}

impl Plan {
    /// Builds the plan for `seed`. Every fifth seed has all steps, and every fourth allows requests
    /// with an uncertain outcome (`has_doubts`). Consecutive seeds cycle through the ways of
    /// stopping etcd.
    pub fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let is_complete = seed.is_multiple_of(5);
        let ends_in_doubt = seed % 8 == 7;
        let is_lazy = seed.is_multiple_of(10) || ends_in_doubt || rng.random_ratio(1, 3);
        let mut steps = STEPS.to_vec();
        steps.shuffle(&mut rng);
        if !is_complete {
            steps.truncate(rng.random_range(1..=5));
        }
        Self {
            seed,
            members: if rng.random() { 1 } else { 3 },
            has_auth: is_complete || rng.random(),
            has_doubts: seed % 4 == 3,
            ends_in_doubt,
            snapshot_count: if is_lazy { NO_SNAPSHOTS } else { rng.random_range(5..60) },
            batch_interval: if is_lazy || rng.random() { "1h" } else { "100ms" },
            steps,
            ending: ENDINGS[seed as usize % ENDINGS.len()],
            has_wal_dir: seed % 3 != 1,
            later_steps: (0..2)
                .map(|_| LATER_STEPS[rng.random_range(0..LATER_STEPS.len())])
                .collect(),
            // With this formula, the six default seeds cover every kind of revert.
            revert: RETURNS[(seed + seed / 10) as usize % RETURNS.len()],
        }
    }

    /// Whether etcd's database certainly lags behind its log at the end. That needs a plan without
    /// snapshots, because a snapshot brings the database up to date.
    pub fn leaves_entries_to_replay(&self) -> bool {
        matches!(self.ending, Ending::UnderLoad) && self.snapshot_count == NO_SNAPSHOTS
    }

    /// Whether the plan may run `member update` on a learner. etcd's releases apply that change
    /// differently.
    pub fn may_update_a_learner(&self) -> bool {
        let updates = self.steps.iter().any(|step| matches!(step, Step::Update));
        updates || matches!(self.ending, Ending::Lagging)
    }

    /// Whether the plan raises the `NOSPACE` alarm. etcd's releases differ in how they treat a
    /// nested put during that alarm.
    pub fn has_alarm(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Alarm))
    }

    pub fn is_complete(&self) -> bool {
        self.steps.len() == STEPS.len()
    }
}
