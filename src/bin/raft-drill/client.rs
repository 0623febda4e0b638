//! `put`, `get` and `leader`: enough of a client to try a cluster without `etcdctl`. The image has
//! no other.

use crate::grpc::{self, ENDPOINT, Endpoint, Link};
use crate::{bulk, output};
use clap::Args;
use prost::Message;
use raft_node::proto::etcdserverpb::{
    MemberListRequest, MemberListResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    StatusRequest, StatusResponse,
};
use std::time::Duration;

const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Longer than a member waits for the outcome of a request, so that its error is shown.
const DEADLINE: Duration = Duration::from_secs(10);

/// Selects the member to ask.
#[derive(Args)]
pub struct Members {
    /// Client endpoints of the members; the first reachable one is used
    #[arg(long, value_delimiter = ',', default_value = ENDPOINT, value_name = "HOST:PORT,…")]
    endpoints: Vec<Endpoint>,
}

/// `put`'s arguments.
#[derive(Args)]
pub struct PutArgs {
    // The clap id `key` is taken by the certificate's key.
    #[arg(id = "KEY")]
    key: String,
    value: String,
    #[command(flatten)]
    members: Members,
}

/// `get`'s arguments.
#[derive(Args)]
pub struct GetArgs {
    #[arg(id = "KEY")]
    key: String,
    #[command(flatten)]
    members: Members,
}

/// `raft-drill put`.
pub fn put(PutArgs { key, value, members }: PutArgs) -> Result<(), String> {
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    members.print(async |link| {
        let _: PutResponse = call(link, grpc::PUT, &request).await?;
        Ok("OK".to_owned())
    })
}

/// `raft-drill get`.
pub fn get(GetArgs { key, members }: GetArgs) -> Result<(), String> {
    let request = RangeRequest { key: key.clone().into(), ..RangeRequest::default() };
    members.print(async |link| {
        let found: RangeResponse = call(link, grpc::RANGE, &request).await?;
        let pair = found.kvs.first().ok_or_else(|| format!("there is no key {key:?}"))?;
        Ok(String::from_utf8_lossy(&pair.value).into_owned())
    })
}

/// `raft-drill leader`.
pub fn leader(members: &Members) -> Result<(), String> {
    members.print(async |link| {
        // Linearizable, so it waits for the end of an election.
        let request = MemberListRequest { linearizable: true };
        let list: MemberListResponse = call(link, grpc::MEMBER_LIST, &request).await?;
        let status: StatusResponse = call(link, grpc::STATUS, &StatusRequest::default()).await?;
        let leader = list.members.iter().find(|member| member.id == status.leader);
        Ok(format!("{} leads in term {}", leader.ok_or("no leader")?.name, status.raft_term))
    })
}

impl Members {
    /// Prints what `ask` gets from the first member that can be reached.
    fn print(&self, ask: impl AsyncFnOnce(&Link) -> Result<String, String>) -> Result<(), String> {
        bulk::runtime().block_on(async {
            let mut failures = Vec::new();
            for endpoint in &self.endpoints {
                let link = Link::open(endpoint.clone());
                match link.connected(CONNECT_WITHIN).await {
                    Ok(()) => return ask(&link).await.map(|answer| output::line(&answer)),
                    Err(why) => failures.push(format!("{endpoint}: {why}")),
                }
            }
            Err(failures.join("; "))
        })
    }
}

async fn call<A: Message + Default>(
    link: &Link,
    path: &'static str,
    request: &impl Message,
) -> Result<A, String> {
    link.unary(path, request, DEADLINE).await.map_err(|why| format!("{}: {why}", link.endpoint()))
}
