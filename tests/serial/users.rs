//! Tests the lifetime of an auth token.

use std::time::{Duration, Instant};

use harness::steps::users::{PUT, call, login, refused, with_users};
use harness::{Options, despite_stalls, eventually};

pub async fn regularly_used_auth_token_stays_valid_beyond_its_ttl_and_after_a_crash() {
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
            let ready = harness::http::request(&addr, "GET", "/readyz").await;
            ready.ok().filter(|ready| ready.status == 200).ok_or("it is not ready")?;
            Ok(call(&mut cluster, 1, "kv/put", &used, PUT).await)
        })
        .await;
        refused(&mut cluster, 1, "kv/put", &idle, 401).await;
        if answer.status == 200 { Ok(()) } else { Err(answer.body) }
    })
    .await;
}
