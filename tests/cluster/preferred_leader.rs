//! Tests that a member with `RAFT_PREFERRED_LEADER` takes leadership after its start and after an
//! absence, but does not undo an operator's leadership transfer. `RAFT_LEADER_PRIORITY` ranks
//! several members.

use std::time::Duration;

use harness::cluster::Lead;
use harness::{Cluster, Options, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::raft::leadership_client::LeadershipClient;
use raft_node::proto::raft::{Route, TransferRequest};
use tonic::Code;

const SERVICE: &str = "preferred-leader";

/// Twice the time that a preferred leader waits before it requests a leadership transfer.
const LONG_ENOUGH: Duration = Duration::from_secs(4);

/// Starts members 2 and 3 and, once they have a leader, the preferred member 1.
async fn start(options: Options) -> (Cluster, Lead) {
    let mut cluster = Cluster::prepare(options.formed_by_a_majority()).await;
    cluster.member(1).set("RAFT_PREFERRED_LEADER", "true");
    for id in [2, 3] {
        cluster.member(id).start();
    }
    let before = cluster.settled_among(&[2, 3]).await;
    cluster.member(1).start();
    (cluster, before)
}

async fn preference_settled(cluster: &mut Cluster) -> Lead {
    eventually("member 1 to expect no transfer", async || {
        cluster.client(1).serves(SERVICE).await.then_some(()).ok_or("not yet".to_owned())
    })
    .await;
    cluster.settled().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preferred_leader_takes_over_at_start_but_not_after_a_manual_transfer() {
    let (mut cluster, before) = start(Options::default().long_timeouts()).await;
    assert_eq!(preference_settled(&mut cluster).await, Lead { id: 1, term: before.term + 1 });
    assert!(!cluster.client(2).serves(SERVICE).await, "only a preferred leader knows the service");

    cluster.lead_with(2, &[1, 2, 3]).await;
    let moved = cluster.settled().await;
    let header = cluster.client(2).status().await.expect("a status").header.expect("a header");
    let route = Some(Route { cluster: header.cluster_id, from: 3, to: 2 });
    let mut leader = LeadershipClient::new(cluster.client(2).peer_channel());
    let refused = leader.transfer(TransferRequest { route }).await.expect_err("3 is not preferred");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    let mut unasked = tonic::Request::new(TransferRequest { route });
    unasked.metadata_mut().insert("raft-transferee", 1.into());
    let refused = leader.transfer(unasked).await.expect_err("no operator has asked 3");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    tokio::time::sleep(LONG_ENOUGH).await;
    assert_eq!(preference_settled(&mut cluster).await, moved);

    cluster.stop(1).await;
    cluster.member(1).start();
    assert_eq!(preference_settled(&mut cluster).await, Lead { id: 1, term: moved.term + 1 });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preferred_member_leads_again_after_a_freeze() {
    let (mut cluster, _) = start(Options::default()).await;
    let led_after = async |cluster: &mut Cluster, term: u64| {
        eventually("member 1 to lead", async || match cluster.lead_by(2).await? {
            lead if lead.id == 1 && lead.term > term => Ok(lead),
            lead => Err(format!("{lead:?}")),
        })
        .await
    };
    let first = led_after(&mut cluster, 0).await;
    cluster.member(1).freeze();
    let meanwhile = cluster.replaced(first).await;
    cluster.member(1).thaw();
    led_after(&mut cluster, meanwhile.term).await;
}

async fn until_led_by(cluster: &Cluster, id: u64, term_min: u64) -> Lead {
    eventually(&format!("member {id} to lead"), async || match cluster.lead_by(id).await? {
        lead if lead.id == id && lead.term >= term_min => Ok(lead),
        lead => Err(format!("{lead:?}")),
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_to_the_voter_with_the_highest_priority() {
    let mut cluster = Cluster::prepare(Options::default().formed_by_a_majority()).await;
    for (id, priority) in [(1, "0"), (2, "5"), (3, "9")] {
        cluster.member(id).set("RAFT_LEADER_PRIORITY", priority);
    }
    for id in [1, 2] {
        cluster.restart(id);
    }
    let first = until_led_by(&cluster, 2, 0).await;
    cluster.restart(3);
    let second = until_led_by(&cluster, 3, first.term).await;
    cluster.kill(3);
    until_led_by(&cluster, 2, second.term).await;

    // Move leadership to member 1, which has priority 0. Member 2 does not reclaim leadership after
    // a manual transfer, so member 1 must transfer it back unasked.
    let client = cluster.client(2).clone();
    let before = eventually("member 1 to take over", async || {
        let lead = until_led_by(&cluster, 2, 0).await;
        let request = pb::MoveLeaderRequest { target_id: 1 };
        let moved = client.timely(client.maintenance().move_leader(request)).await;
        moved.map(|_| lead).map_err(|status| status.to_string())
    })
    .await;
    until_led_by(&cluster, 2, before.term + 2).await;
    cluster.member(1).logged("has priority 0, and transfers leadership").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_priorities_cause_no_leadership_transfer() {
    let options = Options::default().long_timeouts().env("RAFT_LEADER_PRIORITY", "7");
    let mut cluster = Cluster::start(options).await;
    let first = cluster.settled().await;
    for id in cluster.ids() {
        eventually(&format!("member {id} to expect no transfer"), async || {
            cluster.client(id).serves(SERVICE).await.then_some(()).ok_or_else(String::new)
        })
        .await;
    }
    assert_eq!(cluster.settled().await, first);
}
