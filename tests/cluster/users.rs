//! Tests of users on a real cluster: a login is valid on every member and after crashes and
//! restarts, and a change applies to all later requests. The cluster's own commands need no user.

use futures_util::future::join_all;
use harness::http::Exchange;
use harness::steps::console::doctor_says;
use harness::steps::users::{PUT, call, done, login, refused, with_users};
use harness::{Cluster, Options, TIMEOUT, eventually};
use raft_node::proto::etcdserverpb::AuthenticateRequest;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;

/// Even a member that has not yet applied the user's deletion must report an invalid token. Before
/// a member refuses a request, it catches up to a read index, and so applies the deletion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_of_a_deleted_user_is_invalid_at_every_member() {
    let (mut cluster, lead) = with_users(Options::default().long_timeouts()).await;
    let root = login(&mut cluster, 1, "root").await;
    let [follower, other] = cluster.others(lead)[..] else { panic!("three members") };
    for _ in 0..30 {
        let bob = r#"{"name":"bob","password":"bob"}"#;
        done(&mut cluster, other, "auth/user/add", &root, bob).await;
        let token = login(&mut cluster, other, "bob").await;
        done(&mut cluster, other, "auth/user/delete", &root, r#"{"name":"bob"}"#).await;
        refused(&mut cluster, follower, "kv/put", &token, 401).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_is_accepted_by_a_member_that_has_not_yet_applied_auth_enable() {
    let (mut cluster, lead) = with_users(Options::default().long_timeouts()).await;
    let late = cluster.others(lead)[0];
    let addr = cluster.member(late).client_addr.clone();
    let mut root = login(&mut cluster, lead, "root").await;
    for _ in 0..20 {
        done(&mut cluster, late, "auth/disable", &root, "{}").await;
        done(&mut cluster, lead, "kv/range", "", PUT).await;
        cluster.member(late).freeze();
        done(&mut cluster, lead, "auth/enable", "", "{}").await;
        root = login(&mut cluster, lead, "root").await;
        let header = format!("Authorization: {root}\r\n");
        let mut put = Exchange::begin(&addr, "/v3/kv/put", &header, Some(PUT)).await;
        let mut watch = Exchange::begin(&addr, "/v3/watch", &header, None).await;
        watch.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
        cluster.member(late).thaw();
        let answer = put.whole().await;
        assert_eq!(answer.status, 200, "{}", answer.body);
        watch.until("created").await;
        done(&mut cluster, lead, "kv/put", &root, PUT).await;
        watch.until("events").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousand_concurrent_logins_succeed() {
    let (mut cluster, _) = with_users(Options::single()).await;
    let connections: Vec<_> = (0..50).map(|_| cluster.new_client(1).channel()).collect();
    let logins = connections.iter().cycle().take(1000).map(async |channel| {
        let login = AuthenticateRequest { name: "ann".into(), password: "ann".into() };
        AuthClient::new(channel.clone()).authenticate(login).await
    });
    for login in join_all(logins).await {
        login.expect("a queued login succeeds");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_logins_do_not_hold_oversized_names_or_passwords_in_memory() {
    const LOGINS: usize = 150;
    const LONG_BYTES: usize = 1 << 20;
    let mut cluster = Cluster::start(Options::single().env("RAFT_BCRYPT_COST", "31")).await;
    cluster.settled().await;
    let root = r#"{"name":"root","options":{"no_password":true}}"#;
    done(&mut cluster, 1, "auth/user/add", "", root).await;
    done(&mut cluster, 1, "auth/user/grant", "", r#"{"user":"root","role":"root"}"#).await;
    done(&mut cluster, 1, "auth/enable", "", "{}").await;
    let before = cluster.member(1).memory_bytes();
    let long = "x".repeat(LONG_BYTES);
    let mut auth = AuthClient::new(cluster.client(1).channel());
    for _ in 0..LOGINS {
        // With bcrypt cost 31 the hash never finishes, so this login stays pending.
        let (mut waiting, password) = (auth.clone(), long.clone());
        let login = AuthenticateRequest { name: "unknown".into(), password };
        tokio::spawn(async move { waiting.authenticate(login).await });
        let login =
            auth.authenticate(AuthenticateRequest { name: long.clone(), password: String::new() });
        let refused = tokio::time::timeout(TIMEOUT, login).await.expect("it does not wait");
        assert_eq!(refused.expect_err("unknown").code(), tonic::Code::InvalidArgument);
    }
    let grown = cluster.member(1).memory_bytes().saturating_sub(before);
    assert!(grown < (LOGINS * LONG_BYTES / 2) as u64, "{grown} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_root_password_is_reported_until_it_is_in_force() {
    let (mut cluster, _) = with_users(Options::single()).await;
    cluster.stop(1).await;
    cluster.member(1).set("RAFT_ROOT_PASSWORD", "new");
    cluster.restart(1);
    cluster.member(1).logged("is not in force: root has another password").await;
    doctor_says(cluster.member(1), 1, "The configured root password is not in force").await;

    let root = login(&mut cluster, 1, "root").await;
    done(&mut cluster, 1, "auth/user/changepw", &root, r#"{"name":"root","password":"new"}"#).await;
    cluster.member(1).logged("the configured root password is in force").await;
    doctor_says(cluster.member(1), 0, "sees nothing that needs attention").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_password_closes_a_cluster_that_began_open_and_keeps_it_closed() {
    let options = Options::default().long_timeouts().env("RAFT_BCRYPT_COST", "4");
    let mut cluster = Cluster::start(options).await;
    done(&mut cluster, 1, "kv/put", "", PUT).await;
    done(&mut cluster, 1, "auth/user/add", "", r#"{"name":"root","password":"planted"}"#).await;
    cluster.stop(1).await;
    cluster.member(1).set("RAFT_ROOT_PASSWORD", "root");
    cluster.restart(1);
    let is_closed = async |cluster: &mut Cluster| {
        eventually("a refusal for lack of a user", async || {
            let refusal = cluster.client(1).get_local("a").await.expect_err("nobody is served");
            let is_final = refusal.message().contains("user name is empty");
            is_final.then_some(()).ok_or_else(|| refusal.to_string())
        })
        .await;
    };
    is_closed(&mut cluster).await;
    refused(&mut cluster, 2, "kv/range", "", 400).await;

    let root = login(&mut cluster, 1, "root").await;
    assert!(done(&mut cluster, 1, "kv/range", &root, PUT).await.contains(r#""count":"1""#));
    let refusal = call(&mut cluster, 1, "auth/disable", &root, "{}").await.body;
    assert!(refusal.contains("restart every member without RAFT_ROOT_PASSWORD"), "{refusal}");
    // Member 2 has no password, so it accepts the command. Member 1 undoes it, and does not bring
    // back the password that root has retired.
    let renewed = r#"{"name":"root","password":"new"}"#;
    done(&mut cluster, 2, "auth/user/changepw", &root, renewed).await;
    let root = done(&mut cluster, 2, "auth/authenticate", "", renewed).await;
    let root: serde_json::Value = serde_json::from_str(&root).expect("JSON");
    done(&mut cluster, 2, "auth/disable", root["token"].as_str().expect("a token"), "{}").await;
    eventually("authentication to be on again", async || {
        let status = call(&mut cluster, 2, "auth/status", "", "{}").await.body;
        status.contains(r#""enabled":true"#).then_some(()).ok_or(status)
    })
    .await;
    is_closed(&mut cluster).await;
    done(&mut cluster, 1, "auth/authenticate", "", renewed).await;
}
