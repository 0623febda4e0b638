//! Tests the compose profile `lab`, which runs a whole cluster and its proxy in one container.

use harness::compose::containers::Containers;
use harness::compose::docker::compose;
use harness::{eventually, http};

const PAGE: &str = "127.0.0.1:2378";

/// Removes the lab's container on drop, so that it frees the members' ports even if the test fails.
struct Removal;

impl Drop for Removal {
    fn drop(&mut self) {
        compose(&["--profile", "lab", "rm", "--stop", "--force", "-v", "lab"]).ok();
    }
}

pub async fn in_one_container(containers: &mut Containers) {
    containers.clear().expect("the old containers are removed");
    let _removal = Removal;
    compose(&["--profile", "lab", "up", "-d", "--no-build", "lab"]).expect("the command starts");
    eventually("the lab", async || {
        http::request(PAGE, "GET", "/api/state").await.map_err(|error| error.to_string())
    })
    .await;
    let fault = http::post(PAGE, "/api/faults", r#"{"kind":"kill","target":"node1"}"#).await;
    assert_eq!(fault.status, 200, "{}", fault.body);
    eventually("a write", async || {
        let put = http::post("127.0.0.1:22379", "/v3/kv/put", r#"{"key":"YQ=="}"#).await;
        if put.status == 200 { Ok(()) } else { Err(put.body) }
    })
    .await;
}
