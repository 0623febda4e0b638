//! The member's task that writes the archive. The clock, the bucket and the leadership are
//! injected, so the simulation runs this code unchanged.
//!
//! A leader finds where to continue ([`resume`]), and then uploads segments ([`ship`]). Meanwhile
//! it writes base snapshots ([`bases`]), verifies and deletes objects ([`upkeep`]), and looks for
//! other clusters ([`other_writers`]). A follower only lists the archive ([`observe`]), so that
//! every member can report what is restorable.
//!
//! A list request costs as much as an upload. So routine listings start at the newest base snapshot
//! or later, and a whole history is listed less often the longer the retention period is.

mod bases;
mod observe;
mod other_writers;
mod resume;
mod ship;
mod spool;
mod upkeep;

use std::cell::RefCell;
use std::fs::File;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::kv::Machine;
use crate::telemetry::metrics::ArchiveMetrics;

use super::bucket::Bucket;
use super::error::Error;
use super::feed::Feed;
use super::format::name::{History, Label, Writer};
use super::objects::Archive;

use observe::{Health, Job};
use resume::Inspection;
use ship::Shipped;
pub use spool::DiskRoom;

/// The interval of the linearizable reads that give entries a lower bound for their commit time.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum pause after a failed upload.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time between two rounds of archive maintenance, in upload intervals: 10 minutes by default.
const INTERVALS_PER_ROUND: u32 = 120;
/// How often the whole history is listed per retention period: once a day by default.
const WHOLE_LISTINGS_PER_RETENTION: u32 = 7;
/// An idle cluster uploads an empty segment this often. It lets a restore distinguish a period
/// without writes from a period whose writes were never uploaded.
const HEARTBEAT: Duration = Duration::from_mins(1);

/// The uploader's interface to the member in which it runs.
#[expect(async_fn_in_trait, reason = "the archive runs on one thread")]
pub trait Member {
    /// Waits until the member's leadership differs from `known`, and returns the new value: the
    /// term if the member leads, otherwise `None`.
    async fn leadership_change(&self, known: Option<u64>) -> Option<u64>;

    /// Waits until all entries committed before the call are applied. Returns false without a
    /// quorum.
    async fn catch_up(&self) -> bool;

    /// The ids under which the other members write to the archive.
    fn peers(&self) -> Vec<Writer>;

    /// Creates a temporary file on the member's disk. It has no name, so even a crash frees its
    /// space.
    fn spool_file(&self) -> Option<File>;

    /// The free and the reserved space on the member's disk.
    fn disk_room(&self) -> DiskRoom;
}

/// The settings of an uploader.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The id of the member's cluster.
    pub cluster_id: u64,
    /// The writer id of the member's data directory.
    pub writer: Writer,
    /// The time between two segments.
    pub interval: Duration,
    /// How far back a restore can go.
    pub retention: Duration,
    /// The time between two verifications.
    pub verify_interval: Duration,
    /// The memory limit for the temporary store into which a verification replays the archive. The
    /// same limit applies to base snapshot parts that await upload.
    pub replay_bytes: u64,
}

impl Settings {
    fn round(&self) -> Duration {
        self.interval * INTERVALS_PER_ROUND
    }

    /// The time between two listings of the whole history.
    fn whole_listing_interval(&self) -> Duration {
        self.retention / WHOLE_LISTINGS_PER_RETENTION
    }

    /// The idle time after which an empty segment is uploaded. Retention measures ages by the
    /// timestamps of segments, so a short retention period shortens this interval.
    fn heartbeat(&self) -> Duration {
        HEARTBEAT.min(self.retention / 4)
    }
}

/// The last segment of a history.
#[derive(Clone, Copy, Debug)]
struct Tip {
    history: History,
    label: Label,
    /// When this member uploaded or listed the segment.
    seen: Instant,
}

/// The uploader's current role.
#[derive(Debug)]
enum State {
    /// The member is not the leader, and only lists the archive.
    Observing,
    /// The member leads, and is looking for the history that matches its log.
    Resuming,
    /// The member uploads log segments to the archive. As the leader of `term`, it has verified
    /// that the archive's last segment is part of its own log. It stays in this state for one
    /// upload interval after losing leadership, for a final upload.
    Shipping { term: u64, inspection: Inspection },
}

/// The task that writes the archive on the leader, and monitors it on followers.
pub struct Uploader<B, M> {
    archive: Archive<B>,
    member: M,
    machine: Arc<RwLock<Machine>>,
    feed: Arc<Feed>,
    settings: Settings,
    metrics: ArchiveMetrics,
    tip: watch::Sender<Option<Tip>>,
    /// The current role. Only [`play_role`](Self::play_role) changes the variant.
    state: RefCell<State>,
    base_needed: Notify,
    /// The archive's known health. Status reports and the periodic maintenance read it.
    health: RefCell<Health>,
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    /// An uploader for the entries that the applier of `machine` appends to `feed`.
    pub fn new(
        archive: Archive<B>,
        member: M,
        machine: Arc<RwLock<Machine>>,
        feed: Arc<Feed>,
        settings: Settings,
        metrics: ArchiveMetrics,
    ) -> Self {
        Self {
            health: RefCell::new(Health::new(feed.now_ms())),
            archive,
            member,
            machine,
            feed,
            settings,
            metrics,
            tip: watch::Sender::new(None),
            state: RefCell::new(State::Observing),
            base_needed: Notify::new(),
        }
    }

    /// Runs the uploader forever. The future can be dropped safely at any point.
    pub async fn run(&self) -> ! {
        tokio::select! {
            biased;
            never = self.follow_leadership() => never,
            never = self.confirm_regularly() => never,
            never = self.report_regularly() => never,
        }
    }

    async fn follow_leadership(&self) -> ! {
        let mut term = None;
        loop {
            term = tokio::select! {
                biased;
                next = self.member.leadership_change(term) => next,
                never = self.play_role(term) => match never {},
            };
        }
    }

    async fn play_role(&self, leader_term: Option<u64>) -> ! {
        self.health.borrow_mut().change_role();
        let Some(term) = leader_term else {
            // A former leader uploads its remaining entries, because no new leader might be
            // elected. It stays in the `Shipping` state for one more upload interval, so that it
            // can make a final upload if it shuts down during that time.
            if self.shipping_term().is_some()
                && self.note(Job::Upload, self.ship_applied().await) != Some(Shipped::TakenOver)
            {
                sleep(self.settings.interval).await;
            }
            self.state.replace(State::Observing);
            self.observe().await
        };
        let mut may_continue = true;
        loop {
            self.state.replace(State::Resuming);
            let Some(tip) = self.note(Job::Upload, self.resume(may_continue).await) else {
                sleep(self.retry_pause()).await;
                continue;
            };
            self.state.replace(State::Shipping { term, inspection: Inspection::after(tip) });
            tokio::select! {
                biased;
                () = self.ship_until_taken_over() => may_continue = false,
                never = self.run_upkeep(tip.history) => match never {},
                never = self.watch_other_writers(tip.history) => match never {},
            }
        }
    }

    async fn confirm_regularly(&self) -> ! {
        loop {
            // Ignore a failure: without a quorum, the previous lower bound for commit times stays
            // valid.
            let _ = self.confirm().await;
            sleep(CONFIRM_INTERVAL).await;
        }
    }

    /// Makes a linearizable read. Its start time becomes the lower bound for the commit time of all
    /// entries that this member has not applied yet.
    async fn confirm(&self) -> Result<(), Error> {
        let began_ms = self.feed.now_ms();
        if !self.member.catch_up().await {
            return Err(Error::Unavailable("this member cannot reach a quorum".to_owned()));
        }
        self.feed.confirm(began_ms);
        Ok(())
    }

    fn tip(&self) -> Option<Tip> {
        *self.tip.borrow()
    }

    fn set_tip(&self, history: History, label: Label) {
        self.tip.send_replace(Some(Tip { history, label, seen: Instant::now() }));
    }

    fn shipping_term(&self) -> Option<u64> {
        match *self.state.borrow() {
            State::Shipping { term, .. } => Some(term),
            State::Observing | State::Resuming => None,
        }
    }

    fn retry_pause(&self) -> Duration {
        self.settings.interval.min(RETRY_PAUSE_MAX)
    }
}
