//! The rolling upgrade of a cluster that has logins, and neither TLS nor a secret between members.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::steps::users::login;
use harness::{Client, Cluster, Options, eventually};
use raft_node::proto::etcdserverpb as pb;
use tokio::sync::watch;

fn signed<T>(message: T, token: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    request
}

/// Writes a new key at each member in turn until `stops`, and publishes the acknowledged keys.
async fn write(
    clients: Vec<Client>,
    token: String,
    acknowledged: watch::Sender<Vec<String>>,
    stops: Arc<AtomicBool>,
) {
    for (number, client) in clients.iter().cycle().enumerate() {
        if stops.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("key{number}");
        let put = signed(pb::PutRequest { key: key.clone().into(), ..<_>::default() }, &token);
        if client.timely(client.kv().put(put)).await.is_ok() {
            acknowledged.send_modify(|keys| keys.push(key));
        }
    }
}

pub async fn upgrade_under_load(earlier: PathBuf) {
    let options = Options::default().env("RAFT_ROOT_PASSWORD", "root").env("RAFT_BCRYPT_COST", "4");
    let mut cluster = Cluster::prepare(options).await;
    let current = cluster.member(1).program.clone();
    for id in cluster.ids() {
        cluster.member(id).program.clone_from(&earlier);
        cluster.restart(id);
    }
    eventually("the cluster to form", async || {
        cluster.client(1).serves("ready").await.then_some(()).ok_or_else(String::new)
    })
    .await;
    let token = login(&mut cluster, 1, "root").await;
    let (published, acknowledged) = watch::channel(Vec::new());
    let stops = Arc::new(AtomicBool::new(false));
    let clients = cluster.clients().to_vec();
    let writer = tokio::spawn(write(clients, token.clone(), published, Arc::clone(&stops)));
    for id in cluster.ids() {
        cluster.stop(id).await;
        cluster.member(id).program.clone_from(&current);
        cluster.restart(id);
        let wanted = acknowledged.borrow().len() + 50;
        eventually(&format!("writes with member {id} upgraded"), async || {
            let has_progressed = acknowledged.borrow().len() >= wanted;
            let is_ready = cluster.client(id).serves("ready").await;
            (has_progressed && is_ready).then_some(()).ok_or_else(String::new)
        })
        .await;
    }
    stops.store(true, Ordering::Relaxed);
    writer.await.expect("the writer ends");

    let acknowledged = acknowledged.borrow().clone();
    for client in cluster.clients() {
        let all = pb::RangeRequest { key: "key".into(), range_end: "kez".into(), ..<_>::default() };
        let stored = eventually("a read", async || {
            let read = client.timely(client.kv().range(signed(all.clone(), &token))).await;
            read.map_err(|status| status.to_string())
        })
        .await;
        let is_stored = |key: &&String| stored.kvs.iter().any(|kv| kv.key == key.as_bytes());
        assert_eq!(acknowledged.iter().find(|key| !is_stored(key)), None);
    }
}
