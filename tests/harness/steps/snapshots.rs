//! Test helpers that write so much that a lagging member needs a snapshot to catch up.

use crate::{Client, Cluster};

/// The size of each value. It is large, so that few writes make a long log.
const VALUE_BYTES: usize = 128 << 10;

const KEYS: usize = 16;

/// More log than a leader keeps in memory. A follower that misses this much needs a snapshot.
pub const FAR_BEHIND_BYTES: usize = 80 << 20;

/// Overwrites the same keys until `log_bytes` went through the log. The data stays small, so
/// snapshots become due and the log before them is discarded.
pub async fn churn(client: &Client, log_bytes: usize) {
    for count in 0..log_bytes / VALUE_BYTES {
        let key = format!("churn/{}", count % KEYS);
        let mut value = vec![0; VALUE_BYTES];
        value[..8].copy_from_slice(&(count as u64).to_le_bytes());
        client.surely_put(&key, value).await;
    }
}

pub fn got_a_snapshot(cluster: &mut Cluster, id: u64) {
    let log = cluster.member(id).log();
    assert!(log.contains("snapshot"), "member {id} says nothing of a snapshot:\n{log}");
}
