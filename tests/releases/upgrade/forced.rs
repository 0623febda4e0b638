//! Tests the upgrade of a cluster that an earlier release created with `RAFT_FORCE_NEW_CLUSTER`.

use std::fs;
use std::path::PathBuf;

use harness::{Options, TIMEOUT, eventually};

use crate::scenarios::of_the_earlier_release;

const FORCE: &str = "RAFT_FORCE_NEW_CLUSTER";

/// Member 1 starts a new cluster with `RAFT_FORCE_NEW_CLUSTER`. Member 2 is upgraded, and joins
/// that cluster. Then member 3 returns with its old data and the old release, while member 1 is
/// down. Member 2 must make member 3 exit.
pub async fn upgraded_member_stops_old_machine(earlier: PathBuf) {
    let (mut cluster, current) = of_the_earlier_release(&earlier, Options::default()).await;
    cluster.client(3).surely_put("key", "value").await;
    cluster.client(1).sure_value("key").await;
    for id in cluster.ids() {
        cluster.kill(id);
    }
    let survivor = cluster.member(1);
    survivor.set(FORCE, "true");
    survivor.start();
    survivor.exit(TIMEOUT).await;
    let log = survivor.log();
    let (_, rest) = log.split_once("alone with RAFT_FORCE_NEW_CLUSTER=").expect(&log);
    survivor.set(FORCE, rest.split(['.', ' ', '"']).next().expect("a code"));
    cluster.restart(1);
    cluster.settled_among(&[1]).await;

    fs::remove_dir_all(&cluster.member(2).data_dir).expect("removed");
    cluster.member(2).program = current;
    cluster.restart(2);
    cluster.settled_among(&[1, 2]).await;
    let record = cluster.member(2).data_dir.join("ancestry");
    eventually("the record", async || record.metadata().map_err(|why| why.to_string())).await;
    cluster.kill(1);
    cluster.restart(3);
    assert_eq!(cluster.member(3).exit(TIMEOUT).await.code(), Some(74));
    cluster.member(3).logged("continues alone as a new cluster").await;

    cluster.kill(2);
    cluster.member(2).program = earlier;
    cluster.restart(1);
    cluster.restart(2);
    assert_eq!(cluster.client(2).sure_value("key").await, Some(b"value".to_vec()));
}
