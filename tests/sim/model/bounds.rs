//! The bounds of a search: the members, how often each kind of event may happen, and the initial
//! state.

use std::ops::RangeInclusive;

use raft_node::raft::testing::state_encoding::{Permutation, Ticks};
use raft_node::raft::{Change, Config, Configuration, DirectoryId, Entry, NodeId, TargetRole};

/// The election timeout in searches that ignore single ticks. A leader steps down after this many
/// ticks without a response.
const SILENCE_TICKS: u32 = 64;

/// When writes become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPace {
    /// Each write is durable before anything else happens.
    AtOnce,
    /// A write becomes durable as a separate event in any order, or never.
    Deferred,
}

/// The granularity at which elections are searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elections {
    /// Each timeout and each message delivery is a separate step.
    EachMessage,
    /// The whole pre-vote round is one step. Each message of the real vote is a separate step.
    PreVoteAtOnce,
    /// A subset of the members elects a leader in one step. Vote requests to the other members are
    /// lost.
    AtOnce,
}

/// The kinds of events whose number is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Budget {
    Timeouts,
    Proposals,
    Reads,
    Heartbeats,
    Crashes,
    Drops,
    Duplicates,
    LinkLosses,
    Silences,
    Transfers,
    Compactions,
    Changes,
    Losses,
    Ticks,
}

pub const BUDGETS: usize = Budget::Ticks as usize + 1;

/// A change of the membership that may be requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedChange {
    /// Adds a voter, as a learner first.
    Add(u64),
    /// Promotes a learner.
    Promote(u64),
    /// Removes a member.
    Remove(u64),
    /// `Replace(new, old)` adds voter `new` in place of member `old`.
    Replace(u64, u64),
    /// Readmits a member that lost its disk.
    Rejoin(u64),
}

/// The first data directory of every member.
pub const FIRST_DIRECTORY: DirectoryId = DirectoryId(1);

/// The data directory of a member that lost its first one. A member loses its disk at most once.
pub const SECOND_DIRECTORY: DirectoryId = DirectoryId::new(1, 2);

impl RequestedChange {
    /// Converts the request to the core's membership changes.
    pub fn changes(self) -> Vec<Change> {
        vec![match self {
            Self::Add(raw) => Change::Add {
                id: id(raw),
                address: format!("machine{raw}:1"),
                role: TargetRole::Voter { replaces: None },
            },
            Self::Replace(raw, replaced) => Change::Add {
                id: id(raw),
                address: format!("machine{raw}:1"),
                role: TargetRole::Voter { replaces: Some(id(replaced)) },
            },
            Self::Promote(raw) => Change::Promote(id(raw)),
            Self::Remove(raw) => Change::Remove(id(raw)),
            Self::Rejoin(raw) => Change::Rejoin { id: id(raw), directory: SECOND_DIRECTORY },
        }]
    }
}

/// The maximum number of events of each kind.
pub type Budgets = [u8; BUDGETS];

/// A step towards the initial state of the search.
#[derive(Clone, Copy, Debug)]
pub enum SetupStep {
    /// `Elect(candidate, voters)` makes `candidate` the leader with the votes of `voters`.
    Elect(u64, &'static [u64]),
    Tick(u64),
    LinkLost(u64, u64),
    Transfer(u64, u64),
    Propose(u64),
    Compact(u64),
    Change(u64, RequestedChange),
    /// The member loses its disk.
    LoseDisk(u64),
    /// Delivers messages between the two members until none are left.
    Talk(u64, u64),
    /// `Deliver(from, to)` delivers one message.
    Deliver(u64, u64),
    /// Drops all messages in flight.
    Lose,
}

/// The initial state and the bounds of one search.
#[derive(Clone, Debug)]
pub struct Rules {
    pub members: u64,
    pub initial: Configuration,
    /// An optional former leader and its log. If set, the search starts after that member led term
    /// 1, and only that member's disk holds the entries.
    pub logs: Option<(NodeId, Vec<Entry>)>,
    pub disk: DiskPace,
    pub ticks: Ticks,
    pub elections: Elections,
    /// Whether to keep stale messages in flight, although they can no longer have an effect.
    pub keeps_stale: bool,
    /// Whether each append carries at most one entry.
    pub single_entries: bool,
    /// How many votes a candidate gets from other members, when an election is modelled as one
    /// step.
    pub helpers: RangeInclusive<u32>,
    pub terms_max: u64,
    pub in_flight_max: usize,
    pub budgets: Budgets,
    pub opening: Vec<SetupStep>,
    /// The membership changes that may be requested. If the list is not empty, nodes outside
    /// `initial` start without a configuration.
    pub changes: Vec<RequestedChange>,
    /// All permutations of member ids that preserve the initial configuration, for symmetry
    /// reduction. The first is the identity.
    pub permutations: Vec<Permutation>,
}

impl Rules {
    /// Rules for the nodes 1 to `members`, each of which is in `initial` or waits to join.
    pub fn new(members: u64, initial: Configuration) -> Self {
        Self {
            permutations: renamings(members, &initial),
            members,
            initial,
            logs: None,
            disk: DiskPace::AtOnce,
            ticks: Ticks::Ignore,
            elections: Elections::AtOnce,
            keeps_stale: false,
            single_entries: false,
            helpers: 1..=1,
            terms_max: 2,
            in_flight_max: 4,
            budgets: [0; BUDGETS],
            opening: Vec::new(),
            changes: Vec::new(),
        }
    }

    pub fn allow(mut self, budget: Budget, times: u8) -> Self {
        self.budgets[budget as usize] = times;
        self
    }

    pub fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.members).map(id)
    }

    /// Every set of members that may vote for the server at index `at`, each as a bit mask. Used
    /// when a whole election is modelled as one step.
    pub fn helpers(&self, at: usize) -> impl Iterator<Item = u8> {
        let fits = move |set: &u8| *set & 1 << at == 0 && self.helpers.contains(&set.count_ones());
        (0..1 << self.members).filter(fits)
    }

    pub fn config(&self, id: NodeId, directory: DirectoryId) -> Config {
        let election_ticks = match self.ticks {
            Ticks::Count => 2,
            Ticks::Ignore => SILENCE_TICKS,
        };
        Config {
            id,
            directory_id: directory,
            heartbeat_ticks: 1,
            election_ticks_min: election_ticks,
            election_ticks_max: election_ticks,
            leader_lost_delay_ticks_max: 1,
            append_bytes_max: if self.single_entries { 1 } else { 1 << 20 },
            inflight_messages_max: 2,
            inflight_bytes_max: 1 << 20,
            uncommitted_bytes_max: 1 << 20,
            reads_pending_max: 8,
            ready_bytes_max: 1 << 20,
            addresses: std::collections::BTreeMap::new(),
            address_overrides: std::collections::BTreeMap::new(),
            seed: 1,
        }
    }
}

pub fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("members count from 1")
}

fn renamings(members: u64, initial: &Configuration) -> Vec<Permutation> {
    let mut all: Vec<Vec<u64>> = vec![Vec::new()];
    for _ in 0..members {
        let mut longer = Vec::new();
        for names in all {
            let free = (1..=members).filter(|name| !names.contains(name));
            longer.extend(free.map(|name| [names.clone(), vec![name]].concat()));
        }
        all = longer;
    }
    let keeps = |names: &Permutation| {
        let kept = |half: &std::collections::BTreeSet<NodeId>| {
            half.iter().all(|member| half.contains(&id(names.of(*member))))
        };
        kept(&initial.voters) && kept(&initial.outgoing) && kept(&initial.learners)
    };
    all.into_iter().map(Permutation::new).filter(keeps).collect()
}
