//! The archive's task in a member. Clock, bucket and leadership are arguments, so the simulation
//! runs this code as it is.
//!
//! A leader finds where to continue ([`resume`]), and then uploads segments ([`ship`]) while it
//! writes bases ([`bases`]), verifies and deletes ([`upkeep`]), and looks for other clusters
//! ([`other_writers`]). A follower only lists the archive ([`observe`]), so that every member can say
//! what is restorable.
//!
//! A listing costs as much as an upload. So the regular listings begin at the newest base or
//! later, and the time between two listings of a whole history grows with the retention.

mod bases;
mod observe;
mod other_writers;
mod resume;
mod ship;
mod spool;
mod upkeep;

use std::cell::RefCell;
use std::convert::Infallible;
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

/// The time between the linearizable reads that bound the times of entries.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum pause after a failed upload.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Upload intervals between two rounds of the upkeep: 10 minutes by default.
const INTERVALS_PER_ROUND: u32 = 120;
/// Listings of the whole history within one retention: one a day by default.
const WHOLE_LISTINGS_PER_RETENTION: u32 = 7;
/// An idle cluster uploads an empty segment this often. Without it, a restore could not tell a time
/// without writes from a time whose writes were never uploaded.
const HEARTBEAT: Duration = Duration::from_mins(1);

/// What the uploader needs of its member.
#[expect(async_fn_in_trait, reason = "the archive runs on one thread")]
pub trait Member {
    /// Waits until the term in which the member leads differs from `known`, and returns that term.
    async fn leadership_change(&self, known: Option<u64>) -> Option<u64>;

    /// Waits until all entries committed before the call are applied. False without a quorum.
    async fn catch_up(&self) -> bool;

    /// The data directories of the other members.
    fn peers(&self) -> Vec<Writer>;

    /// An empty file on the member's disk. It has no name, so even a crash frees its space.
    fn spool_file(&self) -> Option<File>;

    /// The space on that disk.
    fn disk_room(&self) -> DiskRoom;
}

/// The settings of an uploader.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The member's cluster.
    pub cluster_id: u64,
    /// The member's data directory.
    pub writer: Writer,
    /// The time between two segments.
    pub interval: Duration,
    /// How far back a restore can go.
    pub retention: Duration,
    /// The time between two verifications.
    pub verify_interval: Duration,
    /// Maximum memory for a verification's copy of the store, or for the parts of a base.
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

    /// The time after which an empty segment is due. The retention is measured in these steps.
    fn heartbeat(&self) -> Duration {
        HEARTBEAT.min(self.retention / 4)
    }
}

/// The last segment of a history.
#[derive(Clone, Copy, Debug)]
struct Tip {
    history: History,
    label: Label,
    /// When this member learnt of it.
    seen: Instant,
}

/// What a member does for the archive.
#[derive(Debug)]
enum State {
    /// It does not lead.
    Observing,
    /// It leads, and does not know yet which history continues its log.
    Resuming,
    /// It has proven, as the leader of `term`, that the tip is part of its own log. The state
    /// outlasts the leadership by one interval, for a last upload.
    Shipping { term: u64, inspection: Inspection },
}

/// The task.
pub struct Uploader<B, M> {
    archive: Archive<B>,
    member: M,
    machine: Arc<RwLock<Machine>>,
    feed: Arc<Feed>,
    settings: Settings,
    metrics: ArchiveMetrics,
    tip: watch::Sender<Option<Tip>>,
    /// Only [`play_role`](Self::play_role) changes the variant.
    state: RefCell<State>,
    base_needed: Notify,
    /// For reports, and for the upkeep's decisions.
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

    /// Runs until it is dropped, which is safe at any point.
    pub async fn run(&self) -> Infallible {
        tokio::select! {
            biased;
            never = self.follow_leadership() => never,
            never = self.confirm_regularly() => never,
            never = self.report_regularly() => never,
        }
    }

    async fn follow_leadership(&self) -> Infallible {
        let mut term = None;
        loop {
            term = tokio::select! {
                biased;
                next = self.member.leadership_change(term) => next,
                never = self.play_role(term) => match never {},
            };
        }
    }

    async fn play_role(&self, leader_term: Option<u64>) -> Infallible {
        self.health.borrow_mut().change_role();
        let Some(term) = leader_term else {
            // There may be no successor. A member that stops within the pause flushes again.
            if self.shipping_term().is_some()
                && self.note(Job::Upload, self.ship_applied().await) != Some(Shipped::TakenOver)
            {
                sleep(self.settings.interval).await;
            }
            self.state.replace(State::Observing);
            return self.observe().await;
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
                never = self.keep_up(tip.history) => match never {},
                never = self.watch_other_writers(tip.history) => match never {},
            }
        }
    }

    async fn confirm_regularly(&self) -> Infallible {
        loop {
            // Without a quorum, the last bound stays true.
            let _ = self.confirm().await;
            sleep(CONFIRM_INTERVAL).await;
        }
    }

    async fn confirm(&self) -> Result<(), Error> {
        let began_ms = self.feed.now_ms();
        if !self.member.catch_up().await {
            return Err(Error::Unavailable("this member reaches no quorum".to_owned()));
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
