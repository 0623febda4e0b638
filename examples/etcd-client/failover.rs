//! A client of the crate `etcd-client` against an embedded cluster that loses its leader.
//!
//! This file is not a cargo target here, because `etcd-client` needs `protoc` to build. To run it,
//! copy it into a package that depends on `raft-node`, `etcd-client` and `tokio`.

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
