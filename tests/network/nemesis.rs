//! All faults at the same time: members are killed, stopped and frozen; links are cut, one-way,
//! flapping, slow and lossy; ports cannot be dialled; and a machine joins and leaves. Afterwards
//! the clients' history is checked, and no process may have exited that was not stopped.
//!
//! A short run is part of the other tests; `NETWORK_NEMESIS_SECONDS=300` makes it longer. At most
//! one process is down or frozen at a time, so that a quorum is left. The faults of the network
//! have no such limit.

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use harness::{Client, Cluster, Load, Options};
use raft_node::proto::etcdserverpb as pb;
use tokio::task::JoinHandle;

use crate::namespaces::Namespaces;
use crate::wire::{Cut, Way};

const SECONDS_SHORT: u64 = 20;
/// In runs at least this long the clients slow down, so that their history can still be checked.
const SECONDS_LONG: u64 = 60;
const FIRST_MEMBERS: u64 = 3;
/// The number of member ids and namespaces. Each joining member needs a new id.
const MEMBERS_MAX: u8 = 12;
const STEP: Duration = Duration::from_millis(100);
const SIGTERM: i32 = 15;

/// Injects random faults under load, and then checks the clients' history.
pub async fn everything() {
    let seconds = std::env::var("NETWORK_NEMESIS_SECONDS").ok();
    let seconds = seconds.map_or(SECONDS_SHORT, |seconds| seconds.parse().expect("seconds"));
    let pause = Duration::from_millis(if seconds < SECONDS_LONG { 10 } else { 100 });
    let namespaces = Namespaces::new(MEMBERS_MAX);
    let cluster = Cluster::start(namespaces.options(Options::default())).await;
    let traffic = Load::paced(cluster.clients(), pause);
    let mut nemesis = Nemesis {
        namespaces,
        cluster,
        began: Instant::now(),
        heals: Vec::new(),
        down: None,
        joiner: Joiner::Nobody { last: FIRST_MEMBERS },
        faults: 0,
    };
    while nemesis.began.elapsed() < Duration::from_secs(seconds) {
        nemesis.heal().await;
        nemesis.move_joiner().await;
        if rand::random_range(0..5) == 0 {
            nemesis.inject();
        }
        nemesis.assert_no_exit();
        tokio::time::sleep(STEP).await;
    }
    let faults = nemesis.faults;
    let (mut cluster, _namespaces) = nemesis.end().await;
    cluster.settled().await;
    println!("{faults} faults in {seconds} s");
    traffic.stop().await.judge(&mut cluster).await;
}

struct Nemesis {
    namespaces: Namespaces,
    cluster: Cluster,
    began: Instant,
    heals: Vec<(Instant, Heal)>,
    /// The member whose process is down or frozen.
    down: Option<u64>,
    joiner: Joiner,
    faults: u32,
}

enum Heal {
    Network,
    Start(u64),
    Thaw(u64),
    /// Waits for the exit of a member that got SIGTERM, and restarts it.
    Return(u64),
    /// Toggles a member's flapping link. The second field is the number of toggles that remain.
    Flap(u64, u32),
}

/// The state of the extra member that joins and is then removed.
enum Joiner {
    Nobody { last: u64 },
    Joining { id: u64 },
    Member { id: u64 },
    Leaving { id: u64, asked: JoinHandle<()> },
}

impl Nemesis {
    fn log(&self, what: &str) {
        println!("{:7.3} s  {what}", self.began.elapsed().as_secs_f64());
    }

    fn later(&mut self, most_ms: u64, heal: Heal) {
        let wait = Duration::from_millis(rand::random_range(100..most_ms));
        self.heals.push((Instant::now() + wait, heal));
    }

    fn any() -> u64 {
        rand::random_range(1..=FIRST_MEMBERS)
    }

    fn inject(&mut self) {
        let id = Self::any();
        self.faults += 1;
        match rand::random_range(0..10) {
            0..=3 => self.fail_process(id),
            kind => self.fail_network(id, kind),
        }
    }

    fn fail_process(&mut self, id: u64) {
        if self.down.is_some() {
            return;
        }
        self.down = Some(id);
        match rand::random_range(0..3) {
            0 => {
                self.log(&format!("kill {id}"));
                self.cluster.kill(id);
                self.later(2000, Heal::Start(id));
            }
            1 => {
                self.log(&format!("stop {id}"));
                self.cluster.member(id).terminate();
                self.later(1000, Heal::Return(id));
            }
            _ => {
                self.log(&format!("freeze {id}"));
                self.cluster.member(id).freeze();
                self.later(1500, Heal::Thaw(id));
            }
        }
    }

    fn fail_network(&mut self, id: u64, kind: u32) {
        let wire = &self.namespaces.wire;
        let what = match kind {
            4 => {
                wire.change_to(id, |way| way.cut = Cut::All);
                wire.change_from(id, |way| way.cut = Cut::All);
                "is cut off"
            }
            5 => {
                wire.change_from(id, |way| way.cut = Cut::All);
                "cannot send packets"
            }
            6 => {
                let cut = if rand::random() { Cut::Dialled } else { Cut::Rejected };
                wire.change_to(id, |way| way.cut = cut);
                "cannot be dialled"
            }
            7 => {
                wire.set_all(Way { lost_of_1000: 30, ..Way::default() });
                "and all others lose packets"
            }
            8 => {
                let delay = Duration::from_millis(rand::random_range(5..60));
                wire.set_all(Way { delay, ..Way::default() });
                "and all others are slow"
            }
            _ => {
                self.later(300, Heal::Flap(id, 6));
                "flaps"
            }
        };
        self.log(&format!("{id} {what}"));
        self.later(3000, Heal::Network);
    }

    async fn heal(&mut self) {
        let now = Instant::now();
        let (due, kept): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.heals).into_iter().partition(|(at, _)| *at <= now);
        self.heals = kept;
        for (_, heal) in due {
            match heal {
                Heal::Network | Heal::Flap(_, 0) => self.namespaces.wire.heal(),
                Heal::Flap(id, more) => {
                    let cut = if more.is_multiple_of(2) { Cut::All } else { Cut::Nothing };
                    self.namespaces.wire.change_to(id, |way| way.cut = cut);
                    self.later(300, Heal::Flap(id, more - 1));
                }
                Heal::Start(id) => {
                    self.cluster.restart(id);
                    self.down = None;
                }
                Heal::Thaw(id) => {
                    self.cluster.member(id).thaw();
                    self.down = None;
                }
                Heal::Return(id) => {
                    let status = self.cluster.member(id).exit(Duration::from_secs(20)).await;
                    // Accept death by SIGTERM: a process that has just started has no handler yet.
                    let died_of_signal = status.signal() == Some(SIGTERM);
                    let stopped = status.code() == Some(0) || died_of_signal;
                    assert!(stopped, "member {id} did not stop cleanly: {status}");
                    self.cluster.restart(id);
                    self.down = None;
                }
            }
        }
    }

    /// Advances the extra member by one stage: it joins, becomes a voter, and is removed. Then the
    /// next one joins.
    async fn move_joiner(&mut self) {
        let by = self.cluster.client(Self::any()).clone();
        let nobody = Joiner::Nobody { last: 0 };
        self.joiner = match std::mem::replace(&mut self.joiner, nobody) {
            Joiner::Nobody { last } if last < u64::from(MEMBERS_MAX) => {
                let id = last + 1;
                self.log(&format!("{id} joins"));
                self.cluster.join(id, &[1, 2, 3], &[]);
                Joiner::Joining { id }
            }
            Joiner::Joining { id } if votes(&by, id).await => {
                self.log(&format!("{id} votes"));
                Joiner::Member { id }
            }
            Joiner::Member { id } if rand::random_range(0..20) == 0 => {
                self.log(&format!("{id} is being removed"));
                Joiner::Leaving {
                    id,
                    asked: tokio::spawn(remove(self.cluster.clients().to_vec(), id)),
                }
            }
            Joiner::Leaving { id, asked } if asked.is_finished() => {
                asked.await.expect("the removal task does not panic");
                self.log(&format!("{id} was removed"));
                self.cluster.ended_as_removed(id).await;
                Joiner::Nobody { last: id }
            }
            same => same,
        };
    }

    /// Asserts that no process exited without being stopped.
    fn assert_no_exit(&mut self) {
        let leaving = match &self.joiner {
            Joiner::Leaving { id, .. } => Some(*id),
            Joiner::Nobody { .. } | Joiner::Joining { .. } | Joiner::Member { .. } => None,
        };
        for id in self.cluster.ids() {
            if Some(id) != self.down && Some(id) != leaving && self.cluster.member(id).runs() {
                self.cluster.member(id).assert_runs();
            }
        }
    }

    /// Heals all faults, and finishes all membership changes.
    async fn end(mut self) -> (Cluster, Namespaces) {
        while let Some((at, _)) = self.heals.iter().max_by_key(|(at, _)| *at) {
            tokio::time::sleep(at.saturating_duration_since(Instant::now())).await;
            self.heal().await;
        }
        self.namespaces.wire.heal();
        let deadline = Instant::now() + Duration::from_mins(1);
        while matches!(self.joiner, Joiner::Joining { .. } | Joiner::Leaving { .. }) {
            assert!(Instant::now() < deadline, "a change of the membership does not end");
            self.move_joiner().await;
            tokio::time::sleep(STEP).await;
        }
        self.assert_no_exit();
        (self.cluster, self.namespaces)
    }
}

/// Whether `client`'s member says that `id` is a voter.
async fn votes(client: &Client, id: u64) -> bool {
    let client = client.with_deadline(Duration::from_millis(500));
    let request = pb::MemberListRequest { linearizable: true };
    let list = client.timely(client.members().member_list(request)).await;
    list.is_ok_and(|list| list.members.iter().any(|member| member.id == id && !member.is_learner))
}

/// Asks the members in turn to remove member `id`, until it has been removed.
async fn remove(clients: Vec<Client>, id: u64) {
    let first: Vec<Client> =
        clients.into_iter().filter(|client| client.id <= FIRST_MEMBERS).collect();
    for client in first.iter().cycle() {
        let client = client.with_deadline(Duration::from_secs(2));
        let request = pb::MemberRemoveRequest { id };
        match client.timely(client.members().member_remove(request)).await {
            // `NotFound` counts as success, because an earlier attempt may have removed the member.
            Err(status) if status.code() != tonic::Code::NotFound => {
                tokio::time::sleep(STEP).await;
            }
            Ok(_) | Err(_) => return,
        }
    }
}
