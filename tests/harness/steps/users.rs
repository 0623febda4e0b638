//! Test helpers that start a cluster with users, and make JSON calls with the users' tokens.

use crate::http::{Answer, Exchange};
use crate::{Cluster, Options, eventually};

pub const PUT: &str = r#"{"key":"YQ=="}"#;

/// Calls the JSON gateway of member `id`. An empty `token` sends no `Authorization` header.
pub async fn call(cluster: &mut Cluster, id: u64, path: &str, token: &str, body: &str) -> Answer {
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

/// Logs in as `name`, with the name as the password, and returns the token.
pub async fn login(cluster: &mut Cluster, id: u64, name: &str) -> String {
    let body = format!(r#"{{"name":"{name}","password":"{name}"}}"#);
    let answer = done(cluster, id, "auth/authenticate", "", &body).await;
    let (_, token) = answer.split_once(r#""token":""#).expect("a token");
    token.split('"').next().expect("a closing quote").to_owned()
}

/// Starts a cluster with authentication and two users: `root`, and `ann`, who may read and write
/// the key `a`. Returns the cluster and its leader's id.
pub async fn with_users(options: Options) -> (Cluster, u64) {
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
pub async fn refused(cluster: &mut Cluster, id: u64, path: &str, token: &str, status: u16) {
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
