//! A client of the crate `etcd-client` against an embedded cluster that loses its leader.
//!
//! `etcd-client` needs `protoc` to build, so this is no target of this package. To run it, copy it
//! into one that depends on `raft-node`, `etcd-client` and `tokio`.

use etcd_client::Client;
use raft_node::embed::Cluster;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let follower = cluster.member((leader + 1) % 3).endpoint();
    let mut client = Client::connect([follower], None).await?;
    client.put("greeting", "hello", None).await?;

    cluster.member(leader).kill()?;
    assert_ne!(cluster.leader()?, leader);

    let found = client.get("greeting", None).await?;
    assert_eq!(found.kvs()[0].value_str()?, "hello");
    Ok(())
}
