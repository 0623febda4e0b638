//! Tests that no acknowledged write is lost when members join and leave under client load.

use harness::{Cluster, Load, Options, TIMEOUT, eventually, http};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::node::NodeInfo;
use tonic::Code;

const CONFIGURATION: i32 = 78;

/// Each dead machine is replaced by a new one, one at a time, with one command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_initial_members_are_replaced_by_new_machines() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        traffic.acknowledged(50).await;
        cluster.kill(old);
        let by: Vec<u64> = (old + 1..new).collect();
        cluster.join(new, &by, &[("RAFT_REPLACES", &old.to_string())]);
        let members: Vec<u64> = (old + 1..=new).collect();
        cluster.voters(&members, new).await;
        cluster.settled().await;
        cluster.client(new).surely_put("replaced", old.to_string()).await;
    }
    traffic.stop().await.judge(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_removal_commits_even_if_the_quorum_needs_the_member_being_removed() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.join(4, &[1], &[]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    let lead = cluster.settled().await;
    let down = *cluster.others(lead.id).iter().find(|id| **id != 4).expect("another");
    cluster.kill(down);
    let staying: Vec<u64> = cluster.others(down).into_iter().filter(|id| *id != 4).collect();
    cluster.remove(4, staying[0]).await;
    cluster.ended_as_removed(4).await;
    cluster.settled().await;
    cluster.client(staying[1]).surely_put("two", "of three").await;
    cluster.restart(down);
    cluster.settled().await;
}

/// A cluster in which members 4 and 5 have replaced 2 and 3, which are down.
pub async fn two_replaced() -> Cluster {
    let mut cluster = Cluster::start(Options::default()).await;
    for (old, new, members) in [(2, 4, [1, 3, 4]), (3, 5, [1, 4, 5])] {
        cluster.kill(old);
        cluster.join(new, &[1], &[("RAFT_REPLACES", &old.to_string())]);
        cluster.voters(&members, 1).await;
    }
    cluster.settled().await;
    cluster
}

/// The removed members 2 and 3 are a majority of their `RAFT_PEERS`, so they could form a cluster.
/// Member 1, the only other entry in that list, must notify them of their removal first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_members_with_empty_directories_form_no_cluster_of_their_own() {
    let mut cluster = two_replaced().await;
    // Wait until member 1 no longer dials the removed members. Until then it would refuse them for
    // their empty directories rather than for their removal.
    let addr = cluster.member(1).client_addr.clone();
    eventually("member 1 to dial only the two new members", async || {
        let metrics = http::get(&addr, "/metrics").await.body;
        let dialled = metrics.matches("etcd_network_active_peers{").count();
        if dialled == 2 { Ok(()) } else { Err(format!("{dialled} peers")) }
    })
    .await;
    for old in [2, 3] {
        std::fs::remove_dir_all(&cluster.member(old).data_dir).expect("remove the data");
        // Use long election timeouts, so that even on a busy machine the removed members learn of
        // their removal before they can hold an election.
        cluster.member(old).set("RAFT_ELECTION_TIMEOUT_MIN_MS", "8000");
        cluster.member(old).set("RAFT_ELECTION_TIMEOUT_MAX_MS", "9000");
        cluster.restart(old);
    }
    for old in [2, 3] {
        cluster.ended_as_removed(old).await;
    }
}

/// The learner is removed while it is down. It must still learn of its removal after its restart,
/// although it requests no votes and so gets no vote response that reports the removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manually_added_learner_stays_a_learner_and_exits_when_removed() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let address = format!("127.0.0.1:{}", harness::free_port());
    let client = cluster.client(lead.id).clone();
    let request =
        pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{address}")], is_learner: true };
    let added = client.timely(client.members().member_add(request)).await.expect("added");
    assert_eq!(added.member.expect("the new one").id, 4);
    cluster.join(4, &[lead.id], &[("RAFT_PEER_LISTEN", &address)]);
    let lead = cluster.settled_among(&[1, 2, 3]).await;
    cluster.client(lead.id).surely_put("k", "v").await;
    cluster.caught_up(4, lead.id).await;
    let learner = cluster.client(4).clone();
    let status = learner.status().await.expect("the status");
    assert!(status.is_learner, "a learner must not be promoted automatically");
    for refused in [
        learner.put("through", "the learner").await.map(drop),
        learner.value("k").await.map(drop),
        learner
            .timely(learner.members().member_list(pb::MemberListRequest::default()))
            .await
            .map(drop),
    ] {
        let refused = refused.expect_err("a learner refuses this call");
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
        assert_eq!(refused.message(), "etcdserver: rpc not supported for learner");
    }
    let local_read = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    assert_eq!(learner.range(local_read).await.expect("a serializable read").count, 1);
    assert!(!learner.serves("ready").await, "a learner must not report ready");
    cluster.kill(4);
    cluster.remove(4, lead.id).await;
    cluster.restart(4);
    cluster.ended_as_removed(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_moves_to_another_address() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(50).await;
    let lead = cluster.settled().await;
    let mover = cluster.others(lead.id)[0];
    let port = harness::free_port();
    let address = format!("127.0.0.1:{port}");
    let client = cluster.client(lead.id).clone();
    let request =
        || pb::MemberUpdateRequest { id: mover, peer_ur_ls: vec![format!("http://{address}")] };
    eventually("the new address to be known", async || {
        let update = client.members().member_update(request()).await;
        update.map_err(|status| status.to_string())
    })
    .await;
    cluster.stop(mover).await;
    let member = cluster.member(mover);
    member.set("RAFT_PEER_LISTEN", &address);
    member.peer_addr.clone_from(&address);
    cluster.restart(mover);
    let lead = cluster.settled().await;
    cluster.caught_up(mover, lead.id).await;
    // After a restart, the other members must not fall back to the old address in `RAFT_PEERS`.
    for id in cluster.others(mover) {
        cluster.stop(id).await;
        cluster.restart(id);
        cluster.settled().await;
    }
    traffic.acknowledged(50).await;
    traffic.stop().await.judge(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_joins_while_one_voter_is_down() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    let lead = cluster.settled().await;
    let down = cluster.others(lead.id)[1];
    cluster.kill(down);
    let up = cluster.others(down);
    // The first join target is down, so the new member must try the next.
    cluster.join(4, &[down, up[0], up[1]], &[]);
    cluster.voters(&[1, 2, 3, 4], up[0]).await;
    traffic.acknowledged(50).await;
    cluster.restart(down);
    cluster.settled().await;
    cluster.caught_up(down, 4).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// The partitioned member has missed the join, so it must accept a leader that it does not know.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_joins_during_a_partition_is_accepted_as_leader_after_it_heals() {
    let mut cluster = Cluster::start(Options::default().linked()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(50).await;
    let lead = cluster.settled().await;
    let lonely = cluster.others(lead.id)[0];
    cluster.net().silence(lonely);
    let majority = cluster.others(lonely);
    cluster.settled_among(&majority).await;
    cluster.join(4, &majority, &[]);
    cluster.voters(&[1, 2, 3, 4], majority[0]).await;
    let members: Vec<u64> = majority.iter().copied().chain([4]).collect();
    cluster.lead_with(4, &members).await;
    cluster.net().heal();
    cluster.settled().await;
    traffic.acknowledged(50).await;
    traffic.stop().await.judge(&mut cluster).await;
}

/// The member is registered through `NodeRegistration` before it first starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_registered_in_advance_joins_the_cluster_when_it_first_starts() {
    let mut cluster = Cluster::start(Options::default()).await;
    let address = format!("127.0.0.1:{}", harness::free_port());
    let client = cluster.client(1).clone();
    let info = NodeInfo { id: "4".to_owned(), addr: address.clone() };
    client.timely(client.registration().register_node(info)).await.expect("registered");
    cluster.join(4, &[2], &[("RAFT_PEER_LISTEN", &address)]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.settled().await;
    cluster.client(4).surely_put("before", "v").await;
    // A restart does not need a reachable join target.
    cluster.kill(4);
    cluster.member(4).set("RAFT_JOIN", "127.0.0.1:1");
    cluster.restart(4);
    let lead = cluster.settled().await;
    cluster.caught_up(4, lead.id).await;
    assert_eq!(cluster.client(4).sure_value("before").await, Some(b"v".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_with_removed_id_is_refused() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.kill(3);
    cluster.remove(3, 1).await;
    std::fs::remove_dir_all(&cluster.member(3).data_dir).expect("remove the data");
    let asked = cluster.member(1).peer_addr.clone();
    cluster.member(3).unset("RAFT_PEERS");
    cluster.member(3).set("RAFT_JOIN", &asked);
    cluster.restart(3);
    let status = cluster.member(3).exit(TIMEOUT).await;
    let log = cluster.member(3).log();
    assert_eq!(status.code(), Some(CONFIGURATION), "{log}");
    assert!(log.contains("a member of this id was removed"), "{log}");
    assert!(log.contains("RAFT_NODE_ID=4"), "{log}");
    assert!(!cluster.member(3).data_dir.join("identity").exists(), "no identity may be written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_at_a_dead_members_address_is_advised_to_reuse_that_members_id() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("key", "value").await;
    cluster.kill(3);
    let peer = cluster.member(1).peer_addr.clone();
    let client = cluster.member(1).client_addr.clone();
    let member = cluster.member(3);
    std::fs::remove_dir_all(&member.data_dir).expect("remove the data");
    member.unset("RAFT_PEERS");
    member.set("RAFT_PEER_ADVERTISE", &member.peer_addr.clone());
    member.set("RAFT_NODE_ID", "4");
    member.set("RAFT_REPLACES", "3");
    member.set("RAFT_JOIN", &client);
    member.start();
    member.logged("is not a raft-node peer port").await;
    member.kill();

    member.set("RAFT_JOIN", &peer);
    member.start();
    assert_eq!(member.exit(TIMEOUT).await.code(), Some(CONFIGURATION));
    member.logged("unset RAFT_PEERS and RAFT_REPLACES, set RAFT_NODE_ID=3").await;
    member.set("RAFT_NODE_ID", "3");
    member.unset("RAFT_REPLACES");
    member.start();
    assert_eq!(cluster.client(3).sure_value("key").await, Some(b"value".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_bootstrap_setting_stops_a_joining_node_but_only_warns_an_existing_member() {
    const REMEDY: &str = "Set RAFT_BOOTSTRAP=never";
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join(2, &[1], &[("RAFT_BOOTSTRAP_SHARED", "true"), ("RAFT_BOOTSTRAP", "all")]);
    let status = cluster.member(2).exit(TIMEOUT).await;
    let log = cluster.member(2).log();
    assert!(status.code() == Some(CONFIGURATION) && log.contains(REMEDY), "{log}");

    cluster.member(2).set("RAFT_BOOTSTRAP", "never");
    cluster.restart(2);
    cluster.voters(&[1, 2], 1).await;
    cluster.stop(2).await;

    cluster.member(2).set("RAFT_BOOTSTRAP", "all");
    cluster.restart(2);
    cluster.member(2).logged("WARN the members in RAFT_PEERS would form a new cluster").await;
    cluster.client(2).surely_put("key", "value").await;
}
