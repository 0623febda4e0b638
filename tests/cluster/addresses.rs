//! Tests of addresses of members: wrong addresses, new members with an id that is in use, and how
//! an operator corrects both.

use harness::steps::environment::CONFIGURATION;
use harness::{Client, Cluster, Options, TIMEOUT, eventually, free_port};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::node::NodeInfo;
use tonic::{Code, Status};

use crate::environment::PORT_UNAVAILABLE;

/// An address at which nothing listens.
const NOWHERE: &str = "127.0.0.1:9";

async fn update(client: &Client, id: u64, address: &str) -> Result<(), Status> {
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![format!("http://{address}")] };
    client.timely(client.members().member_update(request)).await.map(drop)
}

async fn peer_urls(client: &Client, id: u64) -> Vec<String> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = client.timely(client.members().member_list(request)).await.expect("a list");
    let member = list.members.into_iter().find(|member| member.id == id).expect("a member");
    member.peer_ur_ls
}

/// A second wrong address would cost the quorum, so it is refused until the first is corrected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_address_change_is_refused_while_the_first_moved_member_is_unreachable() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let (first, second) = (cluster.others(lead.id)[0], cluster.others(lead.id)[1]);
    let client = cluster.client(lead.id).clone();
    update(&client, first, NOWHERE).await.expect("the others are a quorum");
    let refused =
        update(&client, second, "127.0.0.1:10").await.expect_err("no quorum would be left");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    client.surely_put("with", "one wrong address").await;

    // A wrong address in the log can still be corrected after all members have restarted.
    for id in cluster.ids() {
        cluster.stop(id).await;
    }
    let right = cluster.member(first).peer_addr.clone();
    for id in cluster.ids() {
        cluster.restart(id);
    }
    let client = cluster.client(second).clone();
    eventually("the address to be corrected", async || {
        update(&client, first, &right).await.map_err(|status| status.to_string())
    })
    .await;
    let lead = cluster.settled().await;
    cluster.caught_up(first, lead.id).await;
    eventually("the others to be a quorum again", async || {
        update(&client, second, NOWHERE).await.map_err(|status| status.to_string())
    })
    .await;
    client.surely_put("and", "again").await;
}

/// `RAFT_PEER_OVERRIDES` takes precedence over a wrong address in the Raft log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_overrides_variable_takes_precedence_over_a_wrong_stored_address() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let moved = cluster.others(lead.id)[0];
    let client = cluster.client(lead.id).clone();
    eventually("the wrong address to be accepted", async || {
        update(&client, moved, NOWHERE).await.map_err(|status| status.to_string())
    })
    .await;
    // The member moves to another machine, whose address only the operator knows.
    cluster.stop(moved).await;
    let elsewhere = format!("127.0.0.1:{}", free_port());
    let member = cluster.member(moved);
    member.set("RAFT_PEER_LISTEN", &elsewhere);
    member.peer_addr.clone_from(&elsewhere);
    for id in cluster.others(moved) {
        cluster.stop(id).await;
        cluster.member(id).set("RAFT_PEER_OVERRIDES", &format!("{moved}={elsewhere}"));
        cluster.restart(id);
        cluster.settled().await;
    }
    cluster.restart(moved);
    let lead = cluster.settled().await;
    cluster.caught_up(moved, lead.id).await;
    let client = cluster.client(lead.id).clone();
    assert_eq!(
        peer_urls(&client, moved).await,
        [format!("http://{NOWHERE}")],
        "the log is unchanged"
    );
    eventually("the address to be corrected", async || {
        update(&client, moved, &elsewhere).await.map_err(|status| status.to_string())
    })
    .await;
    for id in cluster.others(moved) {
        cluster.stop(id).await;
        cluster.member(id).unset("RAFT_PEER_OVERRIDES");
        cluster.restart(id);
        cluster.settled().await;
    }
    let lead = cluster.settled().await;
    cluster.caught_up(moved, lead.id).await;
}

/// The id of a healthy member is claimed twice: by a machine with an empty directory, and through
/// `NodeRegistration`. Neither claim may replace that member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_with_the_id_of_a_healthy_member_is_refused_and_changes_no_address() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let taken = cluster.others(lead.id)[0];
    let client = cluster.client(lead.id).clone();
    let before = peer_urls(&client, taken).await;

    // Start a separate machine that is configured with a used id by mistake.
    cluster.join(9, &[lead.id], &[("RAFT_NODE_ID", &taken.to_string())]);
    let status = cluster.member(9).exit(TIMEOUT).await;
    let log = cluster.member(9).log();
    assert_eq!(peer_urls(&client, taken).await, before, "the member's address must not change");
    assert_eq!(status.code(), Some(CONFIGURATION), "{log}");
    assert!(log.contains("is a member already, at"), "the log must give the reason:\n{log}");

    let info = NodeInfo { id: taken.to_string(), addr: NOWHERE.to_owned() };
    let refused = client.timely(client.registration().register_node(info)).await;
    assert_eq!(refused.expect_err("the id is in use").code(), Code::AlreadyExists);
    assert_eq!(peer_urls(&client, taken).await, before);
    client.surely_put("all", "are there").await;
    assert_eq!(cluster.lead_by(taken).await, Ok(lead), "the leader must not change");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_node_that_cannot_bind_its_port_does_not_become_a_member() {
    let mut cluster = Cluster::start(Options::growing()).await;
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = occupied.local_addr().expect("an address").to_string();
    cluster.join(2, &[1], &[("RAFT_CLIENT_LISTEN", &address)]);
    let status = cluster.member(2).exit(TIMEOUT).await;
    assert_eq!(status.code(), Some(PORT_UNAVAILABLE), "{}", cluster.member(2).log());
    cluster.voters(&[1], 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_node_with_invalid_file_paths_exits_before_it_becomes_a_member() {
    let mut cluster = Cluster::start(Options::growing()).await;
    let tokens = "jwt,sign-method=RS256,pub-key=/nowhere/key.pem";
    let wrong = [("RAFT_AUTH_TOKEN", tokens), ("RAFT_AUDIT_LOG", "/nowhere/audit.json")];
    cluster.join(2, &[1], &wrong);
    let status = cluster.member(2).exit(TIMEOUT).await;
    let log = cluster.member(2).log();
    assert_eq!(status.code(), Some(CONFIGURATION), "{log}");
    assert!(log.contains("/nowhere/key.pem") && log.contains("/nowhere/audit.json"), "{log}");
    cluster.voters(&[1], 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_member_gets_a_low_free_id_when_the_maximum_id_is_taken() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join(u64::MAX, &[1], &[]);
    cluster.voters(&[1, u64::MAX], 1).await;
    let client = cluster.client(1).clone();
    let peer_ur_ls = vec![format!("http://127.0.0.1:{}", free_port())];
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
    let added = client.timely(client.members().member_add(request)).await.expect("an id");
    assert_eq!(added.member.map(|member| member.id), Some(2));
    cluster.remove(u64::MAX, 1).await;
    cluster.ended_as_removed(u64::MAX).await;
}
