//! Watches across a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use harness::steps::watches::{TIMEOUT, everything, open};
use harness::{Client, Cluster, Load, Options};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A change, by its revision: the keys that it put, with their values, or deleted.
type Change = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// Watches all keys at one member, resuming after each break, until it has seen revision `last`.
fn follow(
    client: Client,
    mut last: watch::Receiver<Option<i64>>,
) -> JoinHandle<BTreeMap<i64, Change>> {
    tokio::spawn(async move {
        let mut told: BTreeMap<i64, Change> = BTreeMap::new();
        loop {
            let reached = |told: &BTreeMap<i64, Change>, last: Option<i64>| {
                let upto = told.last_key_value().map_or(1, |(revision, _)| *revision);
                last.is_some_and(|last| upto >= last)
            };
            let from = told.last_key_value().map_or(2, |(revision, _)| revision + 1);
            let Ok(mut stream) = open(&client, everything(from)).await else {
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            };
            loop {
                if reached(&told, *last.borrow_and_update()) {
                    return told;
                }
                let response = tokio::select! {
                    response = stream.message() => response,
                    changed = last.changed() => {
                        changed.expect("the test says what is last before it ends");
                        continue;
                    }
                };
                let Ok(Some(response)) = response else { break };
                assert!(!response.canceled, "{response:?}");
                let mut revisions = Vec::new();
                for event in response.events {
                    let kv = event.kv.expect("an event has a key");
                    let before = told.last_key_value().map_or(1, |(revision, _)| *revision);
                    let (now, goes_on) =
                        (kv.mod_revision, revisions.last() == Some(&kv.mod_revision));
                    assert!(
                        now == before + 1 || now == before && goes_on,
                        "{now} after {before}: every revision, once, whole and in order"
                    );
                    revisions.push(now);
                    let is_put = event.r#type == 0;
                    let change = (kv.key.to_vec(), is_put.then(|| kv.value.to_vec()));
                    told.entry(now).or_default().push(change);
                }
                // Every revision has an event for this watch. `created` names the store's revision,
                // which may be before or after what this watcher has.
                let header = response.header.expect("a header").revision;
                let upto = told.last_key_value().map_or(1, |(revision, _)| *revision);
                assert!(header == upto || response.created, "{header}, {upto}");
            }
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_get_every_event_once_in_order_across_failover() {
    let mut cluster = Cluster::start(Options::default()).await;
    let (said, last) = watch::channel(None);
    let watchers: Vec<_> =
        cluster.clients().iter().map(|client| follow(client.clone(), last.clone())).collect();
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(300).await;
    let lead = cluster.settled().await;
    cluster.kill(lead.id);
    traffic.acknowledged(300).await;
    cluster.restart(lead.id);
    cluster.settled().await;
    traffic.acknowledged(300).await;
    let lead = cluster.settled().await;
    cluster.stop(lead.id).await;
    traffic.acknowledged(300).await;
    cluster.restart(lead.id);
    cluster.settled().await;
    let outcome = traffic.stop().await;
    let id = cluster.ids()[0];
    cluster.client(id).surely_put("the last", "").await;
    let response = cluster.client(id).get("the last").await.expect("there is a leader");
    said.send_replace(Some(response.kvs[0].mod_revision));
    let mut all = Vec::new();
    for watcher in watchers {
        let told = tokio::time::timeout(TIMEOUT, watcher).await.expect("they are told in time");
        all.push(told.expect("no watcher was told anything twice, or nothing"));
    }
    let upto = response.kvs[0].mod_revision;
    let told: Vec<BTreeMap<i64, Change>> = all
        .into_iter()
        .map(|told| told.into_iter().filter(|(at, _)| *at <= upto).collect())
        .collect();
    assert!(told.iter().all(|one| *one == told[0]), "all members tell the same");
    for (key, value, revision) in outcome.history.acked() {
        let change = told[0].get(&revision);
        let written = change.is_some_and(|change| {
            change.iter().any(|(at, put)| at == key && put.as_deref() == Some(value))
        });
        assert!(written, "the write of revision {revision} was acknowledged, and not told");
    }
    outcome.judge(&mut cluster).await;
}
