//! The archive's task in a member. Clock, bucket and leadership are arguments, so the simulation
//! runs this code as it is.
//!
//! A leader finds where to continue ([`resume`]), and then uploads segments ([`ship`]) while it
//! writes bases, verifies and deletes ([`upkeep`]). A follower only lists the archive
//! ([`observe`]), so that every member can say what is restorable.

mod observe;
mod resume;
mod ship;
mod upkeep;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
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

/// The time between the linearizable reads that bound the times of entries.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum pause after a failed upload.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Upload intervals between two listings of the whole history: 10 minutes by default.
const INTERVALS_PER_ROUND: u32 = 120;

/// What the uploader needs of consensus.
#[expect(async_fn_in_trait, reason = "the archive runs on one thread")]
pub trait Member {
    /// Waits until the term in which the member leads differs from `known`, and returns that term.
    async fn leadership_change(&self, known: Option<u64>) -> Option<u64>;

    /// Waits until all entries committed before the call are applied. False without a quorum.
    async fn catch_up(&self) -> bool;

    /// The data directories of the other members.
    fn peers(&self) -> Vec<Writer>;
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
    /// Maximum size of the copy of the store that a verification builds.
    pub replay_bytes: u64,
}

/// The last segment of a history.
#[derive(Clone, Copy, Debug)]
struct Tip {
    history: History,
    label: Label,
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
    /// The term in which this member, as leader, has proven that `tip` is part of its own log.
    shipping_term: Cell<Option<u64>>,
    inspection: RefCell<Inspection>,
    base_needed: Notify,
    verify_due: Cell<Option<Instant>>,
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
            shipping_term: Cell::new(None),
            inspection: RefCell::default(),
            base_needed: Notify::new(),
            verify_due: Cell::new(None),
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
        let Some(term) = leader_term else {
            self.health.borrow_mut().step_down();
            if self.shipping_term.get().is_some() {
                // There may be no successor. A member that stops within the pause flushes again.
                self.note(Job::Upload, self.flush().await);
                sleep(self.settings.interval).await;
                self.shipping_term.set(None);
            }
            return self.observe().await;
        };
        self.shipping_term.set(None);
        let mut may_continue = true;
        loop {
            let Some(history) = self.note(Job::Upload, self.resume(may_continue).await) else {
                sleep(self.retry_pause()).await;
                continue;
            };
            self.shipping_term.set(Some(term));
            tokio::select! {
                biased;
                () = self.ship() => may_continue = false,
                never = self.keep_up(history) => match never {},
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

    fn retry_pause(&self) -> Duration {
        self.settings.interval.min(RETRY_PAUSE_MAX)
    }
}
