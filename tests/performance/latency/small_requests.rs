//! Tests that a member stays within its memory limit under requests that are small but consume much
//! memory. The limit is set as for [`full_store`](crate::full_store).

use std::fs;

use futures_util::future::join_all;
use harness::steps::leases::{grant, leases};
use harness::steps::watches::{everything, open};
use harness::{Client, Cluster, Options, bulk};
use raft_node::proto::etcdserverpb as pb;
use tonic::Status;

use crate::full_store::{Limit, TIMEOUT, catch_up, save};

fn clients(cluster: &mut Cluster) -> Vec<Client> {
    cluster.ids().into_iter().map(|id| cluster.new_client(id).with_deadline(TIMEOUT)).collect()
}

/// Sends bursts of `count` calls to all members, until the store is full. Returns how many calls
/// succeeded.
async fn until_full(
    clients: &[Client],
    count: usize,
    call: impl AsyncFn(&Client, usize) -> Result<(), Status>,
) -> usize {
    let (mut sent, mut succeeded) = (0, 0);
    loop {
        let calls =
            (sent..sent + count).map(|number| call(&clients[number % clients.len()], number));
        let refusals: Vec<_> = join_all(calls).await.into_iter().filter_map(Result::err).collect();
        sent += count;
        succeeded += count - refusals.len();
        if let Some(other) = refusals.iter().find(|why| !why.message().contains("space exceeded")) {
            panic!("a write: {other}");
        }
        if !refusals.is_empty() {
            return succeeded;
        }
    }
}

async fn compact(client: &Client) {
    let revision = client.get("k").await.expect("a read").header.expect("a header").revision;
    let request = pb::CompactionRequest { revision, physical: true };
    client.timely(client.kv().compact(request)).await.expect("a compaction");
    client.surely_put("k", "small").await;
}

async fn restart_all(limit: &mut Limit, cluster: &mut Cluster) {
    for id in cluster.ids() {
        cluster.kill(id);
        limit.start(cluster.member(id));
    }
    cluster.settled().await;
}

pub async fn kept_values_and_tombstones() {
    let mut limit = Limit::from_environment();
    let mut cluster = limit.cluster(Options::default().long_timeouts()).await;
    for prev_kv in [false, true] {
        let clients = clients(&mut cluster);
        clients[0].surely_put("k", "small").await;
        // Put number 0 writes a large value. The concurrent puts are small requests, but they store
        // that large value again (`ignore_value`).
        let keep = async |client: &Client, number| {
            let value = vec![7; if number == 0 { 1_000_000 } else { 0 }].into();
            let put = pb::PutRequest {
                key: "k".into(),
                value,
                ignore_value: number > 0,
                prev_kv,
                ..Default::default()
            };
            client.timely(client.kv().put(put)).await.map(drop)
        };
        println!("{} puts keep the value", until_full(&clients, 600, keep).await);
        limit.check("puts with ignore_value", &mut cluster);
        restart_all(&mut limit, &mut cluster).await;
        limit.check("the replay of those puts", &mut cluster);
        compact(&cluster.new_client(1).with_deadline(TIMEOUT)).await;
    }

    let clients = clients(&mut cluster);
    let lease = grant(&clients[0], 3600).await;
    let attach = async |client: &Client, number| {
        let put = |at| {
            let put = pb::PutRequest {
                key: format!("{number}/{at}").into(),
                lease,
                ..Default::default()
            };
            bulk::op(pb::request_op::Request::RequestPut(put))
        };
        let txn = pb::TxnRequest { success: (0..128).map(put).collect(), ..Default::default() };
        client.timely(client.kv().txn(txn)).await.map(drop)
    };
    println!("{} keys have one lease", 128 * until_full(&clients, 64, attach).await);
    let _watch = open(&clients[1], everything(0)).await;
    let revoked = leases(&clients[0]).lease_revoke(pb::LeaseRevokeRequest { id: lease }).await;
    revoked.expect("a revocation");
    compact(&clients[0]).await;
    limit.check("the end of a large lease", &mut cluster);
    let fill = async |client: &Client, number: usize| {
        client.put(&number.to_string(), vec![7; 100_000]).await.map(drop)
    };
    println!("{} values fit beside its tombstones", until_full(&clients, 16, fill).await);
    limit.check("a full store beside the tombstones", &mut cluster);
}

pub async fn leases_only() {
    let mut limit = Limit::from_environment();
    let mut cluster = limit.cluster(Options::default().long_timeouts()).await;
    let leader = cluster.settled().await.id;
    let follower = cluster.others(leader)[0];
    let client = cluster.new_client(leader).with_deadline(TIMEOUT);
    let grant = async |client: &Client, _| {
        let request = pb::LeaseGrantRequest { ttl: 3600, id: 0 };
        client.timely(leases(client).lease_grant(request)).await.map(drop)
    };
    println!("{} leases", until_full(&clients(&mut cluster), 600, grant).await);
    limit.check("granting", &mut cluster);

    cluster.kill(follower);
    fs::remove_dir_all(&cluster.member(follower).data_dir).expect("the directory is removed");
    limit.start(cluster.member(follower));
    let files = [1, 2, 3, 4].map(|number| cluster.root().join(format!("{number}.db")));
    let backups = join_all(files.iter().map(|file| save(&client, file)));
    tokio::join!(backups, catch_up(&mut cluster, follower, &client));
    limit.check("four backups and a rebuild", &mut cluster);
    restart_all(&mut limit, &mut cluster).await;
    limit.check("a restart", &mut cluster);
}
