//! `put`, `get` and `leader`: a minimal client to try a cluster on a machine without `etcdctl`.

use crate::shared::{output, runtime};
use clap::Args;
use raft_node::cli::client::{Client, Connection};
use raft_node::proto::etcdserverpb::kv_client::KvClient;
use raft_node::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use raft_node::proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest};
use std::error::Error;

/// `put`'s arguments.
#[derive(Args)]
pub struct PutArgs {
    // This argument needs its own clap id, because the TLS flag `--key` has the id `key`.
    #[arg(id = "KEY")]
    key: String,
    value: String,
    #[command(flatten)]
    connection: Connection,
}

/// `get`'s arguments.
#[derive(Args)]
pub struct GetArgs {
    #[arg(id = "KEY")]
    key: String,
    #[command(flatten)]
    connection: Connection,
}

/// `raft-drill put`.
pub fn put(PutArgs { key, value, connection }: PutArgs) -> Result<(), String> {
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    print(&connection, async |client| {
        let call = async |channel, request| KvClient::new(channel).put(request).await;
        let written = client.call(request, call).await;
        client.check("write the key", written).await?;
        Ok("OK".to_owned())
    })
}

/// `raft-drill get`.
pub fn get(GetArgs { key, connection }: GetArgs) -> Result<(), String> {
    let request = RangeRequest { key: key.clone().into(), ..RangeRequest::default() };
    print(&connection, async |client| {
        let call = async |channel, request| {
            KvClient::new(channel).max_decoding_message_size(usize::MAX).range(request).await
        };
        let found = client.read(request, call).await;
        let found = client.check("read the key", found).await?;
        let pair = found.kvs.first().ok_or_else(|| format!("there is no key {key:?}"))?;
        Ok(String::from_utf8_lossy(&pair.value).into_owned())
    })
}

/// `raft-drill leader`.
pub fn leader(connection: &Connection) -> Result<(), String> {
    print(connection, async |client| {
        let list = client.members().await;
        let list = client.check("list the members", list).await?;
        let call = async |channel, request| MaintenanceClient::new(channel).status(request).await;
        let status = client.read(StatusRequest::default(), call).await;
        let status = client.check("read the status", status).await?;
        let leader = list.members.iter().find(|member| member.id == status.leader);
        Ok(format!("{} leads in term {}", leader.ok_or("no leader")?.name, status.raft_term))
    })
}

/// Connects to the first member that serves, runs `ask`, and prints its result.
fn print(
    connection: &Connection,
    ask: impl AsyncFnOnce(&mut Client<'_>) -> Result<String, Box<dyn Error>>,
) -> Result<(), String> {
    let access = connection.access(None)?;
    let answer = runtime::runtime().block_on(async { ask(&mut access.connect().await?).await });
    answer.map(|answer| output::line(&answer)).map_err(|why| why.to_string())
}
