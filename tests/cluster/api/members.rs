//! Tests of membership and member status through etcd's services and through `NodeRegistration`.

use harness::{Client, Cluster, Options, TIMEOUT, eventually, within};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::node::{Empty, NodeInfo, RequestVoteArgs};
use tonic::Code;

/// A member's name and URLs are in the log, so the others know them while it is down, even after
/// their own restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_down_is_listed_with_its_name_and_urls() {
    let options = Options::default().env("RAFT_LOG", "info,raft_node::app::tasks=debug");
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await;
    let urls: Vec<String> = cluster
        .ids()
        .iter()
        .map(|id| format!("http://{}", cluster.member(*id).client_addr))
        .collect();
    let listed = async |cluster: &Cluster, by: u64| {
        let client = cluster.client(by).clone();
        within(TIMEOUT, "all members to be listed with their names and URLs", async || {
            let request = pb::MemberListRequest { linearizable: true };
            let list = client.timely(client.members().member_list(request)).await;
            let members = list.map_err(|status| status.to_string())?.members;
            let said: Vec<(String, Vec<String>)> =
                members.into_iter().map(|member| (member.name, member.client_ur_ls)).collect();
            let expected: Vec<(String, Vec<String>)> =
                (1..=3).map(|id| (format!("node{id}"), vec![urls[id - 1].clone()])).collect();
            if said == expected { Ok(()) } else { Err(format!("{said:?}")) }
        })
        .await;
    };
    listed(&cluster, lead.id).await;
    // Wait until each member has published its name and URLs in the log. Before that, the list may
    // come from connection handshakes.
    for id in cluster.ids() {
        cluster.member(id).logged("published").await;
    }
    let others = cluster.others(lead.id);
    for id in cluster.ids() {
        cluster.stop(id).await;
    }
    for id in &others {
        cluster.restart(*id);
    }
    cluster.settled_among(&others).await;
    for id in others {
        listed(&cluster, id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_listed_with_their_addresses() {
    let mut cluster = Cluster::start(Options::default()).await;
    for id in cluster.ids() {
        let client = cluster.client(id).clone();
        let request = pb::MemberListRequest { linearizable: true };
        let answer = client.timely(client.members().member_list(request)).await.expect("a list");
        assert_eq!(answer.header.expect("a header").member_id, id);
        let ids: Vec<u64> = answer.members.iter().map(|member| member.id).collect();
        assert_eq!(ids, [1, 2, 3]);
        for member in &answer.members {
            let known = cluster.member(member.id);
            assert_eq!(member.peer_ur_ls, [format!("http://{}", known.peer_addr)]);
            assert!(!member.is_learner);
            if member.id == id {
                assert_eq!(member.name, format!("node{id}"));
                assert_eq!(member.client_ur_ls, [format!("http://{}", known.client_addr)]);
            }
        }
        let nodes = client.timely(client.registration().get_nodes(Empty {})).await.expect("nodes");
        let nodes: Vec<(String, String)> =
            nodes.nodes.into_iter().map(|node| (node.id, node.addr)).collect();
        let expected: Vec<(String, String)> =
            [1, 2, 3].map(|id| (id.to_string(), cluster.member(id).peer_addr.clone())).to_vec();
        assert_eq!(nodes, expected);
    }
}

/// Registration is idempotent across members, but an existing id with a new address is refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_service_adds_nodes_but_refuses_address_changes() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    for (id, addr) in [(1, "node7:5001"), (2, "node7:5001")] {
        let client = cluster.client(id).clone();
        let info = NodeInfo { id: "7".to_owned(), addr: addr.to_owned() };
        let answer = client.timely(client.registration().register_node(info)).await;
        let message = answer.expect("accepted").message;
        assert!(message.contains("node 7") && message.contains(addr), "{message}");
        let found = listed(&client).await.into_iter().find(|member| member.id == 7);
        let found = found.expect("it is a member");
        assert_eq!(found.peer_ur_ls, [format!("http://{addr}")]);
        assert!(found.is_learner, "a new member starts as a learner");
    }
    let client = cluster.client(3).clone();
    let info = NodeInfo { id: "7".to_owned(), addr: "elsewhere:5001".to_owned() };
    let moved = client.timely(client.registration().register_node(info)).await;
    assert_eq!(moved.expect_err("the id is in use").code(), Code::AlreadyExists);
    let lead = cluster.settled().await;
    let client = cluster.client(cluster.others(lead.id)[0]).clone();
    let request = pb::MemberRemoveRequest { id: 7 };
    let gone = client.timely(client.members().member_remove(request)).await;
    gone.expect("a learner can go at any time");
    let info = NodeInfo { id: "7".to_owned(), addr: "node7:5001".to_owned() };
    let back = client.timely(client.registration().register_node(info)).await;
    let back = back.expect_err("a removed id cannot be reused");
    assert_eq!(back.code(), Code::FailedPrecondition);
    assert!(back.message().starts_with("a member of this id was removed"), "{back}");
}

async fn listed(client: &Client) -> Vec<pb::Member> {
    let request = pb::MemberListRequest { linearizable: true };
    client.timely(client.members().member_list(request)).await.expect("a list").members
}

fn url(address: &str) -> Vec<String> {
    vec![format!("http://{address}")]
}

/// The errors must have etcd's texts, because etcd's clients match on them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_added_and_removed_as_in_etcd() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let client = cluster.client(cluster.others(lead.id)[0]).clone();
    let add = async |address: &str, is_learner| {
        let request = pb::MemberAddRequest { peer_ur_ls: url(address), is_learner };
        client.timely(client.members().member_add(request)).await
    };
    let refused = async |address: &str, is_learner| {
        let status = add(address, is_learner).await.expect_err("refused");
        (status.code(), status.message().to_owned())
    };
    let added = add("node4:5001", true).await.expect("room for a learner");
    assert_eq!(added.header.expect("a header").revision, 0);
    let member = added.member.expect("the new one");
    assert_eq!((member.id, member.is_learner, member.name.as_str()), (4, true, ""));
    assert_eq!((member.peer_ur_ls, member.client_ur_ls.len()), (url("node4:5001"), 0));
    assert_eq!(added.members.len(), 4);
    for (address, is_learner, code, text) in [
        ("node4:5001", false, Code::FailedPrecondition, "Peer URLs already exists"),
        ("nowhere", false, Code::InvalidArgument, "given member URLs are invalid"),
        ("node5:5001", true, Code::FailedPrecondition, "too many learner members in cluster"),
    ] {
        let expected = (code, format!("etcdserver: {text}"));
        assert_eq!(refused(address, is_learner).await, expected, "{address}");
    }
    let voter = add("node5:5001", false).await.expect("room for a voter").member;
    let voter = voter.expect("the new one");
    assert_eq!((voter.id, voter.is_learner), (5, true), "a new voter starts as a learner");

    let promote = async |id| {
        let answer = client.members().member_promote(pb::MemberPromoteRequest { id }).await;
        answer.expect_err("refused").message().to_owned()
    };
    let only = "etcdserver: can only promote a learner member";
    assert_eq!(promote(1).await, only);
    assert_eq!(promote(4).await, format!("{only} which is in sync with leader"));
    assert_eq!(promote(9).await, "etcdserver: member not found");
    let update = async |id, address: &str| {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: url(address) };
        client.timely(client.members().member_update(request)).await
    };
    let moved = update(4, "node6:5001").await.expect("an update").members;
    let moved = moved.iter().find(|member| member.id == 4).expect("it is there");
    assert_eq!((&moved.peer_ur_ls, moved.is_learner), (&url("node6:5001"), true));
    let taken = update(5, "node6:5001").await.expect_err("taken");
    assert_eq!(taken.message(), "etcdserver: Peer URLs already exists");
    let unknown = update(9, "node9:5001").await.expect_err("unknown");
    assert_eq!(
        (unknown.code(), unknown.message()),
        (Code::NotFound, "etcdserver: member not found")
    );

    for id in [4, 5] {
        let request = pb::MemberRemoveRequest { id };
        let left = client.timely(client.members().member_remove(request)).await.expect("gone");
        assert!(left.members.iter().all(|member| member.id != id));
        let twice = client.timely(client.members().member_remove(request)).await;
        let twice = twice.expect_err("it is gone");
        assert_eq!(twice.message(), "etcdserver: member not found");
    }
    let next = add("node4:5001", false).await.expect("room again").member.expect("the new one");
    assert_eq!(next.id, 6, "an id must never be reused");
    assert_eq!(listed(&client).await.len(), 4);
    assert_eq!(cluster.settled().await, lead, "the leader must not change");
}

/// A voter may be removed only if the remaining reachable voters are a quorum. The test transfers
/// leadership first, so that the dead member counts as unreachable at once: the new leader has
/// never had contact with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_cost_the_quorum_is_refused() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let others = cluster.others(lead.id);
    cluster.kill(others[1]);
    let client = cluster.client(lead.id).clone();
    let transfer = pb::MoveLeaderRequest { target_id: others[0] };
    client.timely(client.maintenance().move_leader(transfer)).await.expect("a transfer");
    cluster.settled().await;
    let client = cluster.client(others[0]).clone();
    let remove = async |id| {
        client.timely(client.members().member_remove(pb::MemberRemoveRequest { id })).await
    };
    let refused = remove(lead.id).await.expect_err("one of two voters is no quorum");
    let told = (refused.code(), refused.message());
    assert_eq!(told, (Code::Unavailable, "etcdserver: unhealthy cluster"));
    remove(others[1]).await.expect("the dead member can be removed");
    client.surely_put("k", "v").await;
}

/// The expected error is etcd's "not enough started members", rather than "unhealthy cluster".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_voter_cannot_be_removed() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1);
    let request = pb::MemberRemoveRequest { id: 1 };
    let refused = client.timely(client.members().member_remove(request)).await;
    let refused = refused.expect_err("nobody would be left");
    let text = "etcdserver: re-configuration failed due to not enough started members";
    assert_eq!((refused.code(), refused.message()), (Code::FailedPrecondition, text));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_service_refuses_vote_requests_while_there_is_a_leader() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    for id in cluster.ids() {
        let client = cluster.client(id).clone();
        // Every vote must be refused. Each of these reasons suffices: the leader is alive, the
        // voter's log is not empty, the term is stale, or the candidate is not a member.
        for (candidate, term) in [("2", i32::MAX), ("2", 0), ("9", i32::MAX), ("me", 1)] {
            let args = RequestVoteArgs { candidate_id: candidate.to_owned(), candidate_term: term };
            let reply = client.timely(client.registration().request_vote(args)).await;
            assert!(!reply.expect("an answer").vote_granted, "{candidate} in term {term}");
        }
    }
    assert_eq!(cluster.settled().await, lead, "no such request disturbs the leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_service_grants_no_vote_when_raft_bootstrap_is_set_to_never() {
    for (bootstrap, is_granted) in [("never", false), ("majority", true)] {
        let mut cluster =
            Cluster::prepare(Options::default().env("RAFT_BOOTSTRAP", bootstrap)).await;
        cluster.restart(1);
        let client = cluster.client(1).clone();
        eventually("the member to know its peers", async || {
            let nodes = client.timely(client.registration().get_nodes(Empty {})).await;
            let nodes = nodes.map_err(|status| status.to_string())?.nodes;
            if nodes.len() == 3 { Ok(()) } else { Err(format!("{nodes:?}")) }
        })
        .await;
        eventually("the expected vote", async || {
            let args = RequestVoteArgs { candidate_id: "2".to_owned(), candidate_term: 9 };
            let reply = client.timely(client.registration().request_vote(args)).await;
            let reply = reply.expect("an answer");
            if reply.vote_granted == is_granted { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_service_reports_a_lost_leader_in_its_heartbeat() {
    let mut cluster = Cluster::start(Options::default()).await;
    let lead = cluster.settled().await;
    let follower = cluster.others(lead.id)[0];
    for id in cluster.others(follower) {
        cluster.kill(id);
    }
    let client = cluster.client(follower).clone();
    within(TIMEOUT, "the follower to report the loss of its leader", async || {
        if client.in_touch().await.map_err(|status| status.to_string())? {
            Err("in touch".to_owned())
        } else {
            Ok(())
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_any_printable_name_is_listed_and_shown_under_that_name() {
    const NAME: &str = r#"../büro "1" <b>\"#;
    let mut cluster = Cluster::start(Options::single().env("RAFT_NODE_NAME", NAME)).await;
    let client = cluster.client(1).clone();
    let listed =
        client.timely(client.members().member_list(pb::MemberListRequest::default())).await;
    assert_eq!(listed.expect("a list").members[0].name, NAME);
    assert_eq!(cluster.status_page(1).await["name"], NAME);
}
