//! Tests the README's quick start, with processes instead of containers.

use std::process::Command;

use harness::{Cluster, Options, eventually};

/// The output of a command that must succeed.
fn printed(command: &mut Command) -> String {
    let output = command.output().expect("the program is built");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

async fn node1_leads(cluster: &mut Cluster) -> u64 {
    eventually("node1 to lead", async || {
        let lead = cluster.settled().await;
        if lead.id == 1 { Ok(lead.term) } else { Err(format!("{lead:?}")) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quick_start_key_is_readable_under_a_new_leader_after_node1_stops() {
    let mut cluster = Cluster::prepare(Options::default().long_timeouts()).await;
    cluster.member(1).set("RAFT_PREFERRED_LEADER", "true");
    for id in cluster.ids() {
        cluster.member(id).start();
    }
    let term = node1_leads(&mut cluster).await;
    assert_eq!(printed(cluster.member(1).command().args(["health", "leader"])), "SERVING");
    cluster.client(1).surely_put("greeting", "hello").await;

    cluster.stop(1).await;
    let next = cluster.settled().await;
    assert!(next.id != 1 && next.term > term, "{next:?} followed term {term}");
    for id in [2, 3] {
        assert_eq!(printed(cluster.member(id).command().arg("health")), "SERVING");
    }
    assert_eq!(cluster.client(3).sure_value("greeting").await, Some(b"hello".to_vec()));

    cluster.restart(1);
    assert!(node1_leads(&mut cluster).await > next.term);
}
