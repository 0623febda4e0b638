//! Tests the crate `etcd-client` against a cluster whose leader is killed during the calls.
//!
//!     rust ENDPOINT...
//!
//! The program prints "kill the leader", and then waits for a line on its standard input.

use std::fmt::Debug;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, Error, EventType, GetOptions, LockOptions, PutOptions, Txn, TxnOp,
    WatchOptions,
};

/// A generous timeout for operations that should finish almost at once.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Retries `call` until it succeeds, because calls fail while there is no leader.
async fn eventually<T>(what: &str, mut call: impl AsyncFnMut() -> Result<T, Error>) -> T {
    let mut last = None;
    let tries = async {
        loop {
            match call().await {
                Ok(answer) => return answer,
                Err(error) => last = Some(error),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    match tokio::time::timeout(TIMEOUT, tries).await {
        Ok(answer) => answer,
        Err(_) => panic!("waited too long for {what}: {last:?}"),
    }
}

async fn soon<T: Debug>(what: &str, answer: impl Future<Output = T>) -> T {
    let answer = tokio::time::timeout(TIMEOUT, answer).await;
    answer.unwrap_or_else(|_| panic!("waited too long for {what}"))
}

fn kill_leader() {
    println!("kill the leader");
    std::io::stdin().read_line(&mut String::new()).expect("an answer");
}

/// Checks puts, paged reads, transactions and deletions.
async fn keys(client: &mut Client) -> Result<(), Error> {
    for n in 0..10 {
        client.put(format!("page/{n}"), n.to_string(), None).await?;
    }
    let page = GetOptions::new().with_prefix().with_limit(3);
    let answer = client.get("page/", Some(page)).await?;
    assert!(answer.more() && answer.count() == 10 && answer.kvs().len() == 3, "{answer:?}");

    let swap = |from: &str, to: &str| {
        Txn::new()
            .when([Compare::value("swapped", CompareOp::Equal, from)])
            .and_then([TxnOp::put("swapped", to, None)])
            .or_else([TxnOp::get("swapped", None)])
    };
    client.put("swapped", "a", None).await?;
    assert!(client.txn(swap("a", "b")).await?.succeeded());
    assert!(!client.txn(swap("a", "c")).await?.succeeded());

    let previous = PutOptions::new().with_prev_key();
    let answer = client.put("swapped", "d", Some(previous)).await?;
    assert_eq!(answer.prev_key().map(|kv| kv.value()), Some(&b"b"[..]));
    let deleted = client.delete("swapped", None).await?;
    assert_eq!(deleted.deleted(), 1);
    Ok(())
}

/// Checks that a lock survives a failover, and that revoking a lease removes its keys and locks.
async fn leases(client: &mut Client) -> Result<(), Error> {
    let lease = client.lease_grant(30, None).await?.id();
    client.put("leased", "", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keeper, mut kept) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    let answer = soon("a keep-alive", kept.message()).await?.expect("the stream is open");
    assert_eq!((answer.id(), answer.ttl()), (lease, 30));

    let held = client.lock("lock", Some(LockOptions::new().with_lease(lease))).await?;
    let held = held.key().to_vec();
    // Give the second client its own lease, so that a retry keeps its place in the lock's queue.
    let next = LockOptions::new().with_lease(client.lease_grant(300, None).await?.id());
    let (mut other, options) = (client.clone(), next.clone());
    let waiting = tokio::spawn(async move { other.lock("lock", Some(options)).await });
    kill_leader();
    let owned = eventually("the lock's key", async || client.get(held.clone(), None).await).await;
    assert_eq!(owned.count(), 1, "the holder keeps its lock through the leader's death");
    eventually("the end of the lease", async || match client.lease_revoke(lease).await {
        // `NotFound` counts as success, because an earlier attempt may have revoked the lease.
        Err(Error::GRpcStatus(status)) if status.code() == tonic::Code::NotFound => Ok(()),
        other => other.map(drop),
    })
    .await;
    let gone = eventually("the leased key", async || client.get("leased", None).await).await;
    assert_eq!(gone.count(), 0);
    // Retry the second client's request if it failed when the leader was killed.
    if soon("the next to hold the lock", waiting).await.expect("no panic").is_err() {
        eventually("the lock", async || client.lock("lock", Some(next.clone())).await).await;
    }
    Ok(())
}

/// Checks that a watcher that resumes after its last revision sees each change exactly once across
/// a failover.
async fn watches(client: &mut Client) {
    const CHANGES: i64 = 60;
    let first = eventually("a write", async || client.put("watched", "0", None).await).await;
    let first = first.header().expect("a header").revision();
    let mut writer = client.clone();
    let writing = async {
        for n in 1..=CHANGES {
            if n == CHANGES / 2 {
                tokio::task::spawn_blocking(kill_leader).await.expect("no panic");
            }
            // Compare the key's version, so that a retry of the write is idempotent.
            eventually("a write", async || {
                let expected = Compare::version("watched", CompareOp::Equal, n);
                let write = TxnOp::put("watched", n.to_string(), None);
                writer.txn(Txn::new().when([expected]).and_then([write])).await
            })
            .await;
        }
    };
    tokio::join!(writing, watching(client, first, CHANGES));
}

/// Watches from revision `first`, and expects the values `0..=last` in order.
async fn watching(client: &mut Client, first: i64, last: i64) {
    let (mut next, mut seen) = (first, 0);
    while seen <= last {
        let from = WatchOptions::new().with_start_revision(next);
        let Ok(mut stream) = client.watch("watched", Some(from)).await else { continue };
        while let Ok(Some(answer)) = soon("an event", stream.message()).await {
            for event in answer.events() {
                let kv = event.kv().expect("every event has its key");
                assert_eq!(event.event_type(), EventType::Put);
                assert_eq!(
                    kv.value(),
                    seen.to_string().as_bytes(),
                    "an event was missed or repeated"
                );
                seen += 1;
                next = kv.mod_revision() + 1;
            }
            if seen > last {
                break;
            }
        }
    }
}

/// Checks the election, membership and maintenance services.
async fn other_services(client: &mut Client, members: usize) -> Result<(), Error> {
    let lease = client.lease_grant(30, None).await?.id();
    let won = client.campaign("office", "one", lease).await?;
    let leader = client.leader("office").await?;
    assert_eq!(leader.kv().map(|kv| kv.value()), Some(&b"one"[..]));
    let office = won.leader().cloned();
    let resigned = etcd_client::ResignOptions::new().with_leader(office.expect("it was elected"));
    client.resign(Some(resigned)).await?;
    assert_eq!(client.member_list().await?.members().len(), members);
    assert!(!client.status().await?.version().is_empty());
    let mut snapshot = client.snapshot().await?;
    let mut bytes = 0;
    while let Some(part) = soon("a part of the snapshot", snapshot.message()).await? {
        bytes += part.blob().len();
    }
    assert!(bytes > 0);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    let mut client = Client::connect(&endpoints, None).await?;
    keys(&mut client).await?;
    other_services(&mut client, endpoints.len()).await?;
    leases(&mut client).await?;
    watches(&mut client).await;
    Ok(())
}
