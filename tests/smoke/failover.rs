//! Tests of the first election, of a leader crash, and of a leader that loses its quorum.

use harness::{Client, Cluster, Load, Options, TIMEOUT, eventually, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_when_leaders_crash_and_restart() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    for _ in 0..3 {
        traffic.acknowledged(100).await;
        let old = cluster.settled().await;
        cluster.kill(old.id);
        let new = cluster.settled().await;
        assert!(new.id != old.id && new.term > old.term, "{old:?} was followed by {new:?}");
        traffic.acknowledged(100).await;
        cluster.restart(old.id);
        cluster.settled().await;
        cluster.caught_up(old.id, new.id).await;
    }
    traffic.acknowledged(100).await;
    traffic.stop().await.judge(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_forms_in_any_start_order() {
    let mut cluster = Cluster::prepare(Options::default()).await;
    cluster.member(2).start();
    let alone = cluster.client(2).clone();
    eventually("a lone member to be alive", async || {
        if alone.serves("").await { Ok(()) } else { Err("not serving".to_owned()) }
    })
    .await;
    assert!(!alone.serves("ready").await, "one member of three must not be ready");
    assert!(alone.with_deadline(TIMEOUT).put("k", "v").await.is_err());
    cluster.member(3).start();
    cluster.member(1).start();
    cluster.settled().await;
    cluster.client(3).surely_put("k", "v").await;
    assert_eq!(cluster.client(1).sure_value("k").await, Some(b"v".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minority_refuses_writes_and_linearizable_reads() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("k", "before").await;
    let lead = cluster.settled().await;
    let others = cluster.others(lead.id);
    for id in &others {
        cluster.kill(*id);
    }
    let alone = cluster.client(lead.id).clone();
    steps_down(&alone).await;
    let client = alone.with_deadline(TIMEOUT);
    let write = client.put("k", "lost").await.expect_err("no majority");
    let read = client.get("k").await.expect_err("no majority");
    for status in [&write, &read] {
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status:?}");
        assert_eq!(status.message(), "etcdserver: no leader", "a refusal, and no timeout");
    }
    let local = alone.get_local("k").await.expect("a serializable read needs no quorum");
    assert_eq!(&local.kvs[0].value[..], b"before");
    for id in others {
        cluster.restart(id);
    }
    cluster.settled().await;
    for id in cluster.ids() {
        cluster.client(id).surely_put("k", "after").await;
    }
}

/// Waits until a leader without a quorum reports that it has stepped down.
async fn steps_down(leader: &Client) {
    within(TIMEOUT, "the leader to step down", async || {
        let status = leader.status().await.map_err(|status| status.to_string())?;
        if leader.serves("leader").await || leader.serves("ready").await || status.leader != 0 {
            return Err(format!("the member reports leader {}", status.leader));
        }
        Ok(())
    })
    .await;
    assert!(leader.serves("").await, "the member must still report itself alive");
}
