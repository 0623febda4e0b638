//! The parameters of a run: sizes, speeds, limits and the frequency of faults. All are drawn from
//! the seed before the run begins, so that two runs of one seed are identical.

use std::collections::BTreeMap;

use raft_node::node::{EngineConfig, LessorConfig};
use raft_node::raft::{self, DirectoryId, LogCacheLimits, NodeId};
use raft_node::storage::Options;

use crate::faults::{self, Decision, FaultProfile};
use crate::rng::Rng;
use crate::sites::Sites;
use crate::workloads::leases::Keeping;
use crate::workloads::users::Administering;
use crate::workloads::watches::Watching;

/// The independent random streams of a seed.
pub mod stream {
    /// The id of the random number stream for the parameters of the plan.
    pub const PLAN: u64 = 1;
    /// The id of the random number stream for the planned faults.
    pub const FAULTS: u64 = 2;
    /// The id of the random number stream for the network and for all delays.
    pub const SIMULATOR: u64 = 3;
    /// The id of the random number stream for the key-value clients.
    pub const CLIENTS: u64 = 4;
    /// The id of the random number stream for membership changes.
    pub const MEMBERSHIP: u64 = 5;
    /// The id of the random number stream that decides whether the links have a high latency.
    pub const DISTANCE: u64 = 6;
    /// The first of two random number streams for the lease clients.
    pub const LEASES: u64 = 7;
    /// The first of two random number streams for the watchers.
    pub const WATCHES: u64 = 9;
    /// The first of three random number streams for users and their administrators.
    pub const USERS: u64 = 11;
    /// The id of the random number stream for replicas and leader priorities.
    pub const SITES: u64 = 14;
    /// The id of the random number stream for the first disk. Each further disk uses the next
    /// number.
    pub const DISK: u64 = 100;
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed that the plan was drawn from.
    pub seed: u64,
    /// The number of initial members.
    pub members: usize,
    /// The number of machines that may join later; 0 if the membership is fixed.
    pub joiners: usize,
    /// Operators request no removal while the cluster has at most this many voters.
    pub voters_min: usize,
    /// The replicas and the leader priorities. Replicas are included in `joiners`.
    pub sites: Sites,
    /// The duration of the fault phase.
    pub faulty_us: u64,
    /// The planned faults.
    pub decisions: Vec<Decision>,
    /// The length of a tick on a correct clock.
    pub tick_us: u64,
    /// The heartbeat interval.
    pub heartbeat_ticks: u32,
    /// The shortest election timeout.
    pub election_ticks_min: u32,
    /// The longest election timeout.
    pub election_ticks_max: u32,
    /// The size limits.
    pub sizes: Sizes,
    /// The latency and the error rates of the network.
    pub links: Links,
    /// How fast the members work.
    pub pace: Pace,
    /// What the clients do.
    pub workload: Workload,
    /// The parameters of the lease clients.
    pub keeping: Keeping,
    /// What the watchers do.
    pub watching: Watching,
    /// The parameters of the clients that administer users and roles; `None` in runs without auth.
    pub administering: Option<Administering>,
}

/// Size limits. They are often much smaller than in production, so that a run reaches them.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The settings of the log's segment files.
    pub options: Options,
    /// The size of the log cache.
    pub cache_bytes: usize,
    /// The minimum log size that triggers a snapshot.
    pub snapshot_log_bytes: u64,
    /// The maximum size of the entries in one append.
    pub append_bytes: usize,
    /// Appends in flight to one follower.
    pub inflight_messages: usize,
    /// Bytes in flight to one follower.
    pub inflight_bytes: usize,
    /// Uncommitted bytes that a leader accepts.
    pub uncommitted_bytes: usize,
    /// The maximum size of the committed entries in one `Ready`.
    pub ready_bytes: usize,
    /// The maximum number of pending proposals, and of pending reads.
    pub requests: usize,
    /// The size of one piece of a snapshot transfer.
    pub piece_bytes: usize,
}

/// The behaviour of the network without injected faults. Probabilities are per million.
#[derive(Clone, Copy, Debug)]
pub struct Links {
    /// The minimum latency of a message.
    pub latency_us: u64,
    /// Additional random latency.
    pub jitter_us: u64,
    /// Whether messages may overtake each other.
    pub reorder: bool,
    /// The probability that a message is lost.
    pub lose: u32,
    /// The probability that a message arrives twice.
    pub duplicate: u32,
    /// The probability that a frame is corrupted.
    pub corrupt: u32,
    /// The probability that an intact message is encoded and decoded, to test the codec.
    pub encode: u32,
    /// The keepalive timeout, after which a silent connection counts as dead.
    pub keepalive_us: u64,
}

/// How fast members work.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The duration of a sync.
    pub sync_us: u64,
    /// The time to create a blank segment.
    pub spare_us: u64,
    /// The time to apply a slice of entries.
    pub apply_us: u64,
    /// The time to save a chunk of a snapshot.
    pub save_us: u64,
    /// The probability, per million, that the driver waits for more events before it flushes.
    pub coalesce: u32,
}

/// What the clients do.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The number of clients.
    pub clients: usize,
    /// The mean pause between two bursts of one client.
    pub pause_us: u64,
    /// The mean number of requests in a burst.
    pub burst: u64,
    /// The mean pause between two requests of a burst.
    pub think_us: u64,
    /// How long a client waits for an answer.
    pub timeout_us: u64,
    /// The number of distinct keys.
    pub keys: u64,
    /// The longest value.
    pub value_bytes: u64,
    /// The percentage of reads.
    pub reads: u64,
    /// The maximum number of requests in total.
    pub requests_max: usize,
}

/// The duration of a run, in simulated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// For a test: about a minute.
    Short,
    /// Five to ten minutes, for a sweep over many seeds.
    Long,
}

/// Restrictions that shorten a plan. They are used to shrink a failing run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    /// The indexes of the planned faults to keep; `None` keeps all.
    pub keep: Option<Vec<usize>>,
    /// Overrides the duration of the fault phase.
    pub faulty_us: Option<u64>,
    /// Overrides the maximum number of requests.
    pub requests_max: Option<usize>,
}

impl Plan {
    /// The plan of `seed`.
    pub fn draw(seed: u64, length: Length, cut: &Cut) -> Self {
        let mut rng = Rng::new(seed, stream::PLAN);
        let fixed = rng.pick(&[3, 3, 3, 3, 3, 4, 5, 5, 5, 7]);
        let mut membership = Rng::new(seed, stream::MEMBERSHIP);
        let changing = membership.one_in(2).then(|| Changing::draw(&mut membership, length));
        let members = changing.as_ref().map_or(fixed, |changing| changing.members);
        let layout = Sites::draw(seed);
        let joiners = changing.as_ref().map_or(0, |changing| changing.joiners) + layout.replicas;
        let places = (members + joiners) as u64;
        let faulty_us = match length {
            Length::Short => rng.between(30, 60) * 1_000_000,
            Length::Long => rng.between(300, 600) * 1_000_000,
        };
        let every_us = match length {
            Length::Short => rng.between(300, 3000) * 1000,
            Length::Long => rng.between(1000, 10_000) * 1000,
        };
        let heartbeat_ticks = rng.pick(&[1, 1, 2, 2, 3, 5]);
        let heartbeat_us = rng.pick(&[50_000, 50_000, 50_000, 100_000]);
        let election_ticks_min = heartbeat_ticks * rng.between(2, 4) as u32 + 1;
        let election_ticks_max = election_ticks_min + rng.between(1, 8) as u32;
        let mut sizes = sizes(&mut rng);
        // Keep normal latencies well below the election timeout. Otherwise they would act as
        // faults, and the run could not check recovery.
        let timeout_us = heartbeat_us / u64::from(heartbeat_ticks) * u64::from(election_ticks_min);
        let mut links = links(&mut rng, timeout_us / 15);
        let pace = pace(&mut rng, timeout_us / 20);
        let workload = workload(&mut rng, length);
        let mut distance = Rng::new(seed, stream::DISTANCE);
        if distance.one_in(8) {
            go_far(&mut distance, timeout_us, &mut links, &mut sizes);
        }
        let mut faults = Rng::new(seed, stream::FAULTS);
        let profile = FaultProfile::draw(&mut faults);
        let mut decisions = profile.decide(&mut faults, places, faulty_us, every_us);
        if faults.one_in(4) {
            decisions.insert(0, Decision::at_first_start(&mut faults, places));
        }
        if let Some(changing) = &changing {
            let every_us = changing.every_us;
            decisions.extend(faults::changes(&mut membership, places, faulty_us, every_us));
        }
        decisions.extend(layout.additions());
        decisions.sort_by_key(|decision| decision.at_us);
        let plan = Self {
            seed,
            members,
            joiners,
            voters_min: changing.map_or(members, |changing| changing.voters_min),
            sites: layout,
            faulty_us,
            decisions,
            tick_us: heartbeat_us / u64::from(heartbeat_ticks),
            heartbeat_ticks,
            election_ticks_min,
            election_ticks_max,
            sizes,
            links,
            pace,
            workload,
            keeping: Keeping::draw(seed),
            watching: Watching::draw(seed),
            administering: Administering::draw(seed),
        };
        plan.cut(cut)
    }

    fn cut(mut self, cut: &Cut) -> Self {
        if let Some(keep) = &cut.keep {
            self.decisions = keep.iter().map(|at| self.decisions[*at].clone()).collect();
        }
        if let Some(faulty_us) = cut.faulty_us {
            self.faulty_us = faulty_us;
            self.decisions.retain(|decision| decision.at_us < faulty_us);
        }
        if let Some(requests_max) = cut.requests_max {
            self.workload.requests_max = requests_max;
        }
        self
    }

    /// The longest election timeout.
    pub fn election_us(&self) -> u64 {
        u64::from(self.election_ticks_max) * self.tick_us
    }

    /// How many machines there are.
    pub fn places(&self) -> usize {
        self.members + self.joiners
    }

    /// Whether the run has membership changes.
    pub fn changing(&self) -> bool {
        self.joiners > 0
    }

    /// The configured addresses of the initial members.
    pub fn first_addresses(&self) -> BTreeMap<NodeId, String> {
        let id = |at: usize| NodeId::new(at as u64 + 1).expect("ids start at 1");
        (0..self.members).map(|at| (id(at), address(at, 0))).collect()
    }

    /// The engine settings for one start of a member.
    pub fn engine(
        &self,
        (id, directory): (NodeId, DirectoryId),
        restarts: u64,
        seed: u64,
        addresses: BTreeMap<NodeId, String>,
    ) -> EngineConfig {
        let sizes = &self.sizes;
        let ticks = |us: u64| us.div_ceil(self.tick_us) as u32;
        EngineConfig {
            raft: raft::Config {
                id,
                directory_id: directory,
                heartbeat_ticks: self.heartbeat_ticks,
                election_ticks_min: self.election_ticks_min,
                election_ticks_max: self.election_ticks_max,
                leader_lost_delay_ticks_max: ticks(20_000),
                addresses,
                address_overrides: BTreeMap::new(),
                append_bytes_max: sizes.append_bytes,
                inflight_messages_max: sizes.inflight_messages,
                inflight_bytes_max: sizes.inflight_bytes,
                // Scale the limit by the cluster size, because every member submits proposals.
                uncommitted_bytes_max: sizes.uncommitted_bytes * self.members,
                reads_pending_max: sizes.requests,
                ready_bytes_max: sizes.ready_bytes,
                seed,
            },
            first_sequence: (restarts << 40) + 1,
            request_ticks: ticks(7_000_000),
            queue_ticks: 2 * self.election_ticks_max,
            disk_stall_ticks: 2 * self.election_ticks_max,
            proposals_max: sizes.requests,
            proposal_bytes_max: 1 << 20,
            reads_max: sizes.requests,
            log_cache_limits: LogCacheLimits {
                bytes_max: sizes.cache_bytes,
                lagging_bytes_max: 4 * sizes.cache_bytes,
            },
            snapshot_log_bytes_min: sizes.snapshot_log_bytes,
            lessor: LessorConfig {
                tick_us: self.tick_us,
                extension_ticks: self.election_ticks_max,
                checkpoint_interval_s: self.keeping.checkpoint_interval_s,
            },
        }
    }
}

/// The address number `which` of machine `at`. Each machine has several addresses.
pub fn address(at: usize, which: usize) -> String {
    format!("machine{at}:{}", 5001 + which)
}

/// The parameters of a run with membership changes.
struct Changing {
    members: usize,
    joiners: usize,
    voters_min: usize,
    /// The mean interval between two membership requests.
    every_us: u64,
}

impl Changing {
    fn draw(rng: &mut Rng, length: Length) -> Self {
        let (joiners, every_ms) = match length {
            Length::Short => (rng.between(2, 5), rng.between(1000, 5000)),
            Length::Long => (rng.between(4, 10), rng.pick(&[3000, 8000, 20_000, 40_000])),
        };
        Self {
            members: rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5]),
            joiners: joiners as usize,
            voters_min: rng.pick(&[1, 2, 3, 3]),
            every_us: every_ms * 1000,
        }
    }
}

fn sizes(rng: &mut Rng) -> Sizes {
    let segment_bytes = rng.pick(&[4096, 8192, 16384, 65536]);
    Sizes {
        options: Options {
            segment_bytes,
            urgent_segment_bytes: rng.pick(&[2048, 4096]),
            recycled_max: rng.below(3) as usize,
            large_sync_bytes: segment_bytes / 32,
        },
        cache_bytes: rng.pick(&[200, 1000, 5000, 1 << 20]),
        snapshot_log_bytes: rng.pick(&[500, 2000, 10_000, 50_000, 1 << 30]),
        append_bytes: rng.pick(&[1, 300, 2000, 1 << 20]),
        inflight_messages: rng.pick(&[1, 2, 8, 256]),
        inflight_bytes: rng.pick(&[1, 1000, 16 << 20]),
        uncommitted_bytes: rng.pick(&[300, 2000, 1 << 20]),
        ready_bytes: rng.pick(&[1, 500, 1 << 20]),
        requests: rng.pick(&[2, 8, 4096]),
        piece_bytes: rng.pick(&[1000, 8000, 65536]),
    }
}

fn links(rng: &mut Rng, most_us: u64) -> Links {
    let mut some = |most: u64| if rng.one_in(3) { 0 } else { rng.below(most) as u32 };
    let (lose, duplicate) = (some(60_000), some(60_000));
    let (corrupt, encode) = (some(300), some(20_000));
    Links {
        latency_us: rng.pick(&[50, 200, 1000, 10_000]).min(most_us),
        jitter_us: rng.pick(&[10, 200, 2000, 20_000]).min(most_us),
        reorder: rng.one_in(2),
        lose,
        duplicate,
        corrupt,
        encode,
        keepalive_us: rng.between(500, 3000) * 1000,
    }
}

/// Simulates distant members: a round trip takes up to 85 % of an election timeout, so a follower's
/// read can exceed the timeout. Also enlarges the in-flight windows to suit that latency.
fn go_far(rng: &mut Rng, timeout_us: u64, links: &mut Links, sizes: &mut Sizes) {
    let round_trip_us = timeout_us * rng.pick(&[30, 60, 85]) / 100;
    links.latency_us = round_trip_us * 45 / 100;
    links.jitter_us = round_trip_us * 5 / 100;
    sizes.cache_bytes = 1 << 20;
    sizes.append_bytes = 1 << 20;
    sizes.inflight_messages = 256;
    sizes.inflight_bytes = 16 << 20;
    sizes.uncommitted_bytes = 1 << 20;
    sizes.ready_bytes = 1 << 20;
    sizes.requests = 4096;
}

fn pace(rng: &mut Rng, most_us: u64) -> Pace {
    Pace {
        sync_us: rng.pick(&[100, 500, 2000, 10_000]).min(most_us),
        spare_us: rng.pick(&[1000, 50_000, 500_000]),
        apply_us: rng.pick(&[10, 200, 5000]),
        save_us: rng.pick(&[100, 5000, 100_000]),
        coalesce: rng.pick(&[0, 50_000, 300_000]),
    }
}

fn workload(rng: &mut Rng, length: Length) -> Workload {
    let (low, high) = match length {
        Length::Short => (2, 8),
        Length::Long => (10, 60),
    };
    Workload {
        clients: rng.between(2, 6) as usize,
        pause_us: rng.between(low, high) * 1_000_000,
        burst: rng.between(3, 40),
        think_us: rng.pick(&[100, 5000, 50_000]),
        timeout_us: rng.between(300, 8000) * 1000,
        keys: rng.between(1, 12),
        value_bytes: rng.pick(&[8, 100, 1500]),
        reads: rng.between(10, 70),
        requests_max: usize::MAX,
    }
}
