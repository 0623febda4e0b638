//! Users on a real cluster: a login is valid on every member and after crashes and restarts, and a
//! change applies to all later requests. The cluster's own commands need no user.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use raft_node::proto::etcdserverpb::AuthenticateRequest;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;

use crate::common::http::{Answer, Exchange};
use crate::common::{Cluster, Options, PATIENCE, despite_stalls, eventually};

/// A call in JSON, with a token or none.
async fn call(cluster: &mut Cluster, id: u64, path: &str, token: &str, body: &str) -> Answer {
    let addr = cluster.member(id).client_addr.clone();
    let header = format!("Authorization: {token}\r\n");
    let header = if token.is_empty() { "" } else { &header };
    Exchange::begin(&addr, &format!("/v3/{path}"), header, Some(body)).await.whole().await
}

/// Makes a call that must succeed, and returns its response.
pub async fn done(cluster: &mut Cluster, id: u64, path: &str, token: &str, body: &str) -> String {
    let answer = call(cluster, id, path, token, body).await;
    assert_eq!(answer.status, 200, "{path} {body} at {id}: {}", answer.body);
    answer.body
}

/// The token of a user whose password is the name.
pub async fn login(cluster: &mut Cluster, id: u64, name: &str) -> String {
    let body = format!(r#"{{"name":"{name}","password":"{name}"}}"#);
    let answer = done(cluster, id, "auth/authenticate", "", &body).await;
    let (_, token) = answer.split_once(r#""token":""#).expect("a token");
    token.split('"').next().expect("its end").to_owned()
}

/// A cluster that knows `root`, and `ann` who may read and write `a`; and its leader.
async fn with_users(options: Options) -> (Cluster, u64) {
    let mut cluster = Cluster::start(options.env("RAFT_BCRYPT_COST", "4")).await;
    let lead = cluster.settled().await;
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"root"}"#),
        ("auth/user/add", r#"{"name":"ann","password":"ann"}"#),
        ("auth/role/add", r#"{"name":"a"}"#),
        ("auth/role/grant", r#"{"name":"a","perm":{"permType":"READWRITE","key":"YQ=="}}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/user/grant", r#"{"user":"ann","role":"a"}"#),
        ("auth/enable", "{}"),
    ] {
        done(&mut cluster, 1, path, "", body).await;
    }
    (cluster, lead.id)
}

/// Makes a call that must be refused with `status`. As in etcd, a member that has yet to apply an
/// auth change first reports that its auth state is old, and clients retry.
async fn refused(cluster: &mut Cluster, id: u64, path: &str, token: &str, status: u16) {
    eventually(&format!("{path} at {id} to be refused with {status}"), async || {
        let answer = call(cluster, id, path, token, PUT).await;
        assert_ne!(answer.status, 200, "{}", answer.body);
        if answer.body.contains("revision of auth store is old") {
            return Err(answer.body);
        }
        assert_eq!(answer.status, status, "{}", answer.body);
        Ok(())
    })
    .await;
}

const PUT: &str = r#"{"key":"YQ=="}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_and_revocation_apply_on_all_members_and_after_restarts() {
    let (mut cluster, lead) = with_users(Options::default().patient()).await;
    let root = login(&mut cluster, 1, "root").await;
    let ann = login(&mut cluster, 1, "ann").await;
    for id in [1, 2, 3] {
        done(&mut cluster, id, "kv/put", &ann, PUT).await;
        let nobody = call(&mut cluster, id, "kv/put", "", PUT).await;
        assert_eq!(nobody.status, 400, "{}", nobody.body);
    }

    cluster.kill(lead);
    cluster.restart(lead);
    for id in [1, 2, 3] {
        eventually("the member to be ready", async || {
            if cluster.client(id).serves("ready").await { Ok(()) } else { Err(id.to_string()) }
        })
        .await;
        eventually("the token to count again", async || {
            let answer = call(&mut cluster, id, "kv/put", &ann, PUT).await;
            if answer.status == 200 { Ok(()) } else { Err(answer.body) }
        })
        .await;
    }

    let [one, other] = cluster.others(lead)[..] else { panic!("three members") };
    done(&mut cluster, one, "auth/user/revoke", &root, r#"{"name":"ann","role":"a"}"#).await;
    for id in [lead, other] {
        refused(&mut cluster, id, "kv/put", &ann, 403).await;
        refused(&mut cluster, id, "kv/range", &ann, 403).await;
    }
    done(&mut cluster, other, "auth/user/delete", &root, r#"{"name":"ann"}"#).await;
    refused(&mut cluster, one, "kv/put", &ann, 401).await;
}

/// This holds at once, even at a member that has not applied the deletion yet: it refuses nothing
/// before it has a read index, and by then the token is invalid.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_of_a_deleted_user_is_invalid_at_every_member() {
    let (mut cluster, lead) = with_users(Options::default().patient()).await;
    let root = login(&mut cluster, 1, "root").await;
    let [one, other] = cluster.others(lead)[..] else { panic!("three members") };
    for _ in 0..30 {
        let bob = r#"{"name":"bob","password":"bob"}"#;
        done(&mut cluster, other, "auth/user/add", &root, bob).await;
        let token = login(&mut cluster, other, "bob").await;
        done(&mut cluster, other, "auth/user/delete", &root, r#"{"name":"bob"}"#).await;
        refused(&mut cluster, one, "kv/put", &token, 401).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_is_valid_at_member_that_lags_behind_auth_enable() {
    let (mut cluster, lead) = with_users(Options::default().patient()).await;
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
async fn leases_expire_while_authentication_is_on() {
    let (mut cluster, _) = with_users(Options::single()).await;
    let ann = login(&mut cluster, 1, "ann").await;
    done(&mut cluster, 1, "lease/grant", &ann, r#"{"ID":7,"TTL":1}"#).await;
    done(&mut cluster, 1, "kv/put", &ann, r#"{"key":"YQ==","lease":7}"#).await;
    eventually("the key to go with its lease", async || {
        let answer = call(&mut cluster, 1, "kv/range", &ann, PUT).await;
        if answer.body.contains("kvs") { Err(answer.body) } else { Ok(()) }
    })
    .await;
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
        login.expect("it has waited for its turn");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_in_use_survives_its_ttl_and_a_crash() {
    const TTL: Duration = Duration::from_secs(6);
    let options = Options::single().env("RAFT_AUTH_TOKEN_TTL_MS", TTL.as_millis().to_string());
    let (mut cluster, _) = with_users(options).await;
    despite_stalls(async || {
        let (used, idle) =
            (login(&mut cluster, 1, "ann").await, login(&mut cluster, 1, "root").await);
        let began = Instant::now();
        while began.elapsed() <= TTL {
            call(&mut cluster, 1, "kv/put", &used, PUT).await;
            tokio::time::sleep(TTL / 30).await;
        }
        cluster.kill(1);
        cluster.restart(1);
        let answer = eventually("the member to answer", async || {
            let addr = cluster.member(1).client_addr.clone();
            let ready = crate::common::http::request(&addr, "GET", "/readyz").await;
            ready.ok().filter(|ready| ready.status == 200).ok_or("it is not ready")?;
            Ok(call(&mut cluster, 1, "kv/put", &used, PUT).await)
        })
        .await;
        refused(&mut cluster, 1, "kv/put", &idle, 401).await;
        if answer.status == 200 { Ok(()) } else { Err(answer.body) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_logins_retain_no_long_name_or_password() {
    const LOGINS: usize = 150;
    const LONG_BYTES: usize = 1 << 20;
    let mut cluster = Cluster::start(Options::single().env("RAFT_BCRYPT_COST", "31")).await;
    cluster.settled().await;
    let root = r#"{"name":"root","options":{"no_password":true}}"#;
    done(&mut cluster, 1, "auth/user/add", "", root).await;
    done(&mut cluster, 1, "auth/user/grant", "", r#"{"user":"root","role":"root"}"#).await;
    done(&mut cluster, 1, "auth/enable", "", "{}").await;
    let (before, long) = (cluster.member(1).memory_bytes(), "x".repeat(LONG_BYTES));
    let mut auth = AuthClient::new(cluster.client(1).channel());
    for _ in 0..LOGINS {
        // At this cost the hash never finishes, so the call waits for ever.
        let (mut waiting, password) = (auth.clone(), long.clone());
        let login = AuthenticateRequest { name: "unknown".into(), password };
        tokio::spawn(async move { waiting.authenticate(login).await });
        let login =
            auth.authenticate(AuthenticateRequest { name: long.clone(), password: String::new() });
        let refused = tokio::time::timeout(PATIENCE, login).await.expect("it does not wait");
        assert_eq!(refused.expect_err("unknown").code(), tonic::Code::InvalidArgument);
    }
    let grown = cluster.member(1).memory_bytes().saturating_sub(before);
    assert!(grown < (LOGINS * LONG_BYTES / 2) as u64, "{grown} bytes");
}
