//! Runs clients that write and read throughout a test, and then checks their recorded operations.

use std::time::Duration;

use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::mvccpb::KeyValue;

use super::containers::Containers;
use crate::history::Recorder;
use crate::load::{find_all, settle_unclaimed};
use crate::{Client, Load, TIMEOUT, eventually};

/// The pause between two requests of one client. It leaves CPU time for docker and compose.
const PAUSE: Duration = Duration::from_millis(10);

/// The load of all clients on all members.
pub struct Traffic {
    load: Load,
    recorder: Recorder,
}

impl Traffic {
    /// Starts the load at all members, and waits until writes are acknowledged.
    pub async fn start(containers: &Containers) -> Self {
        Self::start_at(containers, &containers.ids()).await
    }

    /// Starts the load at the members `ids`, some of which may join later.
    pub async fn start_at(containers: &Containers, ids: &[u64]) -> Self {
        let clients: Vec<Client> = ids.iter().map(|id| containers.client(*id)).collect();
        let recorder = Recorder::since(empty_store(&clients[0]).await);
        let clients: Vec<Client> =
            clients.iter().map(|client| client.recorded(&recorder)).collect();
        let traffic = Self { load: Load::paced(&clients, PAUSE), recorder };
        traffic.acknowledged(50).await;
        traffic
    }

    /// Waits until `count` more writes are acknowledged.
    pub async fn acknowledged(&self, count: usize) {
        self.load.acknowledged(count).await;
    }

    /// Asserts that no acknowledged write is lost, no linearizable read was stale, and all members
    /// hold the same data. Returns the longest time without an acknowledged write.
    pub async fn judge(self, containers: &Containers) -> Duration {
        let history = self.load.stop().await.history;
        let mut held: Option<(u64, Held)> = None;
        for id in containers.ids() {
            let client = containers.client(id);
            find_all(&client, &history).await;
            let data = held_by(&client).await;
            let (first, wanted) = held.get_or_insert_with(|| (id, data.clone()));
            assert_eq!(*wanted, data, "members {first} and {id} hold different data");
        }
        let (writes, acked, reads) = history.counts();
        let gap = history.longest_gap();
        println!("    {acked} of {writes} writes acknowledged, {reads} reads, longest gap {gap:?}");
        let some = containers.client(containers.ids()[0]).recorded(&self.recorder);
        settle_unclaimed(&some, &self.recorder).await;
        self.recorder.told().assert_linearizable();
        gap
    }
}

/// Empties the store, as the checkers assume, and returns its revision.
async fn empty_store(client: &Client) -> i64 {
    let everything = pb::DeleteRangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..pb::DeleteRangeRequest::default()
    };
    // Use a long deadline. A deletion that timed out in the client might still be applied later,
    // and would delete the writes of the load.
    let client = client.with_deadline(TIMEOUT);
    let answer = eventually("the store to be emptied", async || {
        let answer = client.timely(client.kv().delete_range(everything.clone())).await;
        answer.map_err(|status| status.to_string())
    })
    .await;
    answer.header.expect("every answer has a header").revision
}

/// A member's own revision and data.
type Held = (i64, Vec<KeyValue>);

/// Returns a member's local data once it is stable, that is, equal before and after a linearizable
/// read. The data may change at first, because writes whose clients gave up may still be in flight.
async fn held_by(client: &Client) -> Held {
    eventually(&format!("the data of member {} to stop changing", client.id), async || {
        let before = local_data(client).await?;
        client.get("any").await.map_err(|error| error.to_string())?;
        let after = local_data(client).await?;
        if before == after { Ok(after) } else { Err("still changing".to_owned()) }
    })
    .await
}

async fn local_data(client: &Client) -> Result<Held, String> {
    let everything = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        serializable: true,
        ..pb::RangeRequest::default()
    };
    let answer = client.range(everything).await.map_err(|error| error.to_string())?;
    Ok((answer.header.expect("every answer has a header").revision, answer.kvs))
}
