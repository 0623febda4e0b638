//! Faults of members, and what must be true during and after each.
//!
//! All tests have the same steps: a fault hits a member under load, the others continue, all
//! members report their health correctly, and the member returns, catches up and causes no
//! election. Only the preferred leader gets leadership back, by one transfer.

use std::time::{Duration, Instant};

use harness::cluster::Lead;
use harness::compose::containers::{Containers, PREFERRED};
use harness::compose::health::{self, Truth};
use harness::compose::traffic::Traffic;
use harness::despite_stalls;
use raft_node::proto::node::{Empty, Signal};
use tonic::Code;

/// A fault of one member.
pub struct Fault {
    hit: fn(&Containers, u64),
    undo: fn(&Containers, u64),
    /// Docker's state of the container during the fault, and its exit code.
    state: (&'static str, &'static str),
    /// Whether its clients still reach it.
    reachable: bool,
}

/// `docker stop`, and `docker start`.
pub const STOP: Fault = Fault {
    hit: |containers, id| containers.docker("stop", id),
    undo: |containers, id| containers.docker("start", id),
    state: ("exited", "0"),
    reachable: false,
};

/// `docker pause`, and `docker unpause`.
pub const PAUSE: Fault = Fault {
    hit: |containers, id| containers.docker("pause", id),
    undo: |containers, id| containers.docker("unpause", id),
    state: ("paused", "0"),
    reachable: false,
};

/// `docker network disconnect`, and `docker network connect`.
pub const CUT: Fault = Fault {
    hit: Containers::cut,
    undo: Containers::mend,
    state: ("running", "0"),
    reachable: true,
};

/// A member that cannot serve refuses within this time, instead of keeping its clients waiting.
const REFUSAL_MAX: Duration = Duration::from_secs(1);

impl Fault {
    /// The others elect a leader.
    pub async fn of_the_leader(&self, containers: &Containers) {
        despite_stalls(async || {
            let lead = containers.settled().await;
            let (new, calm) = self.inject_and_heal(containers, lead.id).await;
            assert!(new.term > lead.term, "{lead:?} was lost, and {new:?} leads");
            calm
        })
        .await;
    }

    /// The others notice nothing.
    pub async fn of_a_follower(&self, containers: &Containers) {
        despite_stalls(async || {
            let lead = containers.settled().await;
            let follower = containers.others(lead.id)[0];
            let (still, calm) = self.inject_and_heal(containers, follower).await;
            calm?;
            let what = || format!("{still:?} followed on {lead:?} without {follower}");
            (still == lead).then_some(()).ok_or_else(what)
        })
        .await;
    }

    /// Returns the leader after the fault, and whether it outlasted the member's return. An
    /// unexpected election is an error; a wrong health report, a lost write or a stale read panics.
    async fn inject_and_heal(
        &self,
        containers: &Containers,
        victim: u64,
    ) -> (Lead, Result<(), String>) {
        let traffic = Traffic::start(containers).await;
        (self.hit)(containers, victim);
        let others = containers.others(victim);
        let lead = containers.led(&others).await;
        traffic.acknowledged(100).await;
        health::tell_the_lead(containers, &others).await;
        let state = containers.inspect(victim, "{{.State.Status}} {{.State.ExitCode}}");
        assert_eq!(state, format!("{} {}", self.state.0, self.state.1));
        if self.reachable {
            is_cut_off(containers, victim).await;
        } else {
            health::is_silent(containers, victim).await;
        }
        let before = containers.led(&others).await;
        (self.undo)(containers, victim);
        containers.docker_says(&containers.ids(), "healthy").await;
        containers.caught_up(victim, before.id).await;
        traffic.acknowledged(100).await;
        containers.handed_over().await;
        let after = containers.led(&containers.ids()).await;
        health::tell_the_lead(containers, &containers.ids()).await;
        traffic.judge(containers).await;
        let what = || format!("{after:?} followed on {before:?} when {victim} returned");
        let handed_back = Lead { id: PREFERRED, term: before.term + 1 };
        let expected = if victim == PREFERRED { handed_back } else { before };
        (lead, (after == expected).then_some(()).ok_or_else(what))
    }
}

/// A member without its peers is alive, says that it is not ready and does not lead, reads its own
/// data, and refuses everything that needs a majority, soon and with etcd's error.
async fn is_cut_off(containers: &Containers, id: u64) {
    health::tells(containers, id, Truth { ready: false, leads: false }).await;
    let client = containers.client(id);
    let start = Instant::now();
    let write = client.put("any", "value").await.expect_err("a write without majority");
    assert_eq!(write.code(), Code::Unavailable, "{write}");
    let read = client.get("any").await.expect_err("a linearizable read without majority");
    assert_eq!(read.code(), Code::Unavailable, "{read}");
    let took = start.elapsed();
    assert!(took < 2 * REFUSAL_MAX, "the refusals took {took:?}: {write}, {read}");
    client.get_local("any").await.expect("its own data can be read");
    let beat = client.timely(client.registration().send_heart_beat(Signal { flag: true })).await;
    assert!(!beat.expect("an answer").flag, "member {id} is in touch with no leader");
    let nodes = client.timely(client.registration().get_nodes(Empty {})).await;
    assert_eq!(nodes.expect("an answer").nodes.len(), 3);
}
