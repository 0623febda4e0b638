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
    /// Whether clients can still reach the member during the fault.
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
    undo: Containers::reconnect,
    state: ("running", "0"),
    reachable: true,
};

/// A member that cannot serve refuses within this time, instead of keeping its clients waiting.
const REFUSAL_MAX: Duration = Duration::from_secs(1);

impl Fault {
    /// Injects the fault into the leader. The other members must elect a new leader.
    pub async fn of_the_leader(&self, containers: &Containers) {
        despite_stalls(async || {
            let lead = containers.settled().await;
            let (new, rejoin_result) = self.inject_and_heal(containers, lead.id).await;
            assert!(new.term > lead.term, "the term did not rise from {lead:?} to {new:?}");
            rejoin_result
        })
        .await;
    }

    /// Injects the fault into a follower. The leader and the term must not change.
    pub async fn of_a_follower(&self, containers: &Containers) {
        despite_stalls(async || {
            let lead = containers.settled().await;
            let follower = containers.others(lead.id)[0];
            let (still, rejoin_result) = self.inject_and_heal(containers, follower).await;
            rejoin_result?;
            let what = || format!("the fault of follower {follower} changed {lead:?} to {still:?}");
            (still == lead).then_some(()).ok_or_else(what)
        })
        .await;
    }

    /// Returns the leader during the fault, and an error if the victim's return caused an
    /// unexpected election. Panics on a wrong health report, a lost write or a stale read.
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
        health::probes_report_leader(containers, &others).await;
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
        containers.no_transfer_pending().await;
        let after = containers.led(&containers.ids()).await;
        health::probes_report_leader(containers, &containers.ids()).await;
        traffic.judge(containers).await;
        let what = || format!("unexpected {after:?} after {victim} returned; before: {before:?}");
        let transferred_back = Lead { id: PREFERRED, term: before.term + 1 };
        let expected = if victim == PREFERRED { transferred_back } else { before };
        (lead, (after == expected).then_some(()).ok_or_else(what))
    }
}

/// Asserts the behaviour of a partitioned member. It reports itself alive, but not ready and not
/// leading. It serves serializable reads, and promptly refuses requests that need a quorum.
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
    assert!(!beat.expect("an answer").flag, "partitioned member {id} reports a leader");
    let nodes = client.timely(client.registration().get_nodes(Empty {})).await;
    assert_eq!(nodes.expect("an answer").nodes.len(), 3);
}
