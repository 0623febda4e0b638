//! Tests of the console in a real browser, which chromedriver controls.

mod actions;
mod advice;
mod failover;
mod keys;
mod kubernetes;
mod lab;
mod leases;
mod logs;
mod undo;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::steps::browser::Browser;
use harness::{Cluster, Options, http};
use serde_json::{Value, json};

/// Starts a browser and a cluster. Also returns the client address of member 1.
async fn start(options: Options) -> (Browser, Cluster, String) {
    let mut cluster = Cluster::start(options).await;
    let addr = cluster.member(1).client_addr.clone();
    (Browser::start().await, cluster, addr)
}

async fn single() -> (Browser, Cluster, String) {
    start(Options::single()).await
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Calls the JSON gateway, asserts success, and returns the response.
async fn call(addr: &str, path: &str, request: Value) -> Value {
    let answer = http::post(addr, &format!("/v3/{path}"), &request.to_string()).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.body);
    serde_json::from_str(&answer.body).expect("JSON")
}

/// Enables authentication with the users `root` and `ann`, both with the password `secret`. `ann`
/// may only read the prefix `/app/`.
async fn enable_users(addr: &str) {
    let perm = json!({"permType": "READ", "key": base64("/app/"), "range_end": base64("/app0")});
    for (user, role) in [("root", "root"), ("ann", "app")] {
        call(addr, "auth/user/add", json!({"name": user, "password": "secret"})).await;
        call(addr, "auth/role/add", json!({"name": role})).await;
        call(addr, "auth/user/grant", json!({"user": user, "role": role})).await;
    }
    call(addr, "auth/role/grant", json!({"name": "app", "perm": perm})).await;
    call(addr, "auth/enable", json!({})).await;
}
