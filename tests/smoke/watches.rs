//! Tests that watches continue across a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use harness::steps::watches::{TIMEOUT, everything, open};
use harness::{Client, Cluster, Load, Options};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The events of one revision: each key with its new value, or with `None` if it was deleted.
type Change = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// Watches all keys at one member until revision `last` has arrived. Resumes the watch whenever its
/// stream breaks.
fn follow(
    client: Client,
    mut last: watch::Receiver<Option<i64>>,
) -> JoinHandle<BTreeMap<i64, Change>> {
    tokio::spawn(async move {
        let mut received: BTreeMap<i64, Change> = BTreeMap::new();
        loop {
            let reached = |received: &BTreeMap<i64, Change>, last: Option<i64>| {
                let upto = received.last_key_value().map_or(1, |(revision, _)| *revision);
                last.is_some_and(|last| upto >= last)
            };
            let from = received.last_key_value().map_or(2, |(revision, _)| revision + 1);
            let Ok(mut stream) = open(&client, everything(from)).await else {
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            };
            loop {
                if reached(&received, *last.borrow_and_update()) {
                    return received;
                }
                let response = tokio::select! {
                    response = stream.message() => response,
                    changed = last.changed() => {
                        changed.expect("the test keeps the sender until the watchers end");
                        continue;
                    }
                };
                let Ok(Some(response)) = response else { break };
                assert!(!response.canceled, "{response:?}");
                let mut revisions = Vec::new();
                for event in response.events {
                    let kv = event.kv.expect("an event has a key");
                    let before = received.last_key_value().map_or(1, |(revision, _)| *revision);
                    let now = kv.mod_revision;
                    let goes_on = revisions.last() == Some(&now);
                    assert!(
                        now == before + 1 || now == before && goes_on,
                        "{now} after {before}: a revision was skipped, repeated or split"
                    );
                    revisions.push(now);
                    let is_put = event.r#type == 0;
                    let change = (kv.key.to_vec(), is_put.then(|| kv.value.to_vec()));
                    received.entry(now).or_default().push(change);
                }
                // The header must name the revision of the last event, since this watch covers all
                // keys. The exception is the `created` response, which names the store's revision.
                let header = response.header.expect("a header").revision;
                let upto = received.last_key_value().map_or(1, |(revision, _)| *revision);
                assert!(header == upto || response.created, "{header}, {upto}");
            }
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_get_every_event_once_in_order_across_failover() {
    let mut cluster = Cluster::start(Options::default()).await;
    let (last_sender, last) = watch::channel(None);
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
    last_sender.send_replace(Some(response.kvs[0].mod_revision));
    let mut all = Vec::new();
    for watcher in watchers {
        let received =
            tokio::time::timeout(TIMEOUT, watcher).await.expect("the events arrive in time");
        all.push(received.expect("no watcher saw a duplicate or a gap"));
    }
    let upto = response.kvs[0].mod_revision;
    let received: Vec<BTreeMap<i64, Change>> = all
        .into_iter()
        .map(|received| received.into_iter().filter(|(at, _)| *at <= upto).collect())
        .collect();
    assert!(received.iter().all(|changes| *changes == received[0]), "the members' events differ");
    for (key, value, revision) in outcome.history.acked() {
        let change = received[0].get(&revision);
        let written = change.is_some_and(|change| {
            change.iter().any(|(at, put)| at == key && put.as_deref() == Some(value))
        });
        assert!(written, "the acknowledged write of revision {revision} has no event");
    }
    outcome.judge(&mut cluster).await;
}
