//! Test helpers for clusters with TLS, and for the tools that connect to them.

use std::process::{Command, Output};

use crate::{Cluster, eventually};

/// Starts all members.
pub async fn started(mut cluster: Cluster) -> Cluster {
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.settled().await;
    cluster
}

/// The client address and the peer address of member 1.
pub fn addresses(cluster: &mut Cluster) -> (String, String) {
    let member = cluster.member(1);
    (member.client_addr.clone(), member.peer_addr.clone())
}

pub fn run(command: &mut Command) -> (bool, String) {
    let Output { status, stdout, stderr } = command.output().expect("a program");
    let text = [stdout, stderr].concat();
    (status.success(), String::from_utf8_lossy(&text).into_owned())
}

/// Waits for a line in a member's log.
pub async fn logs(cluster: &mut Cluster, id: u64, words: &str) {
    eventually(&format!("member {id} to log {words:?}"), async || {
        let log = cluster.member(id).log();
        if log.contains(words) { Ok(()) } else { Err("the log has no such line".to_owned()) }
    })
    .await;
}
