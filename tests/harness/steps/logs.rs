//! Searches in the log of a member.

use std::time::Duration;

use crate::{Cluster, within};

/// The lines of a member's log that hold all of `words`.
pub fn lines(cluster: &mut Cluster, id: u64, words: &[&str]) -> Vec<String> {
    let log = cluster.member(id).log();
    let holds = |line: &&str| words.iter().all(|word| line.contains(word));
    log.lines().filter(holds).map(str::to_owned).collect()
}

/// Waits until a line of a member's log contains all of `words`, and returns the last such line.
pub async fn logged(cluster: &mut Cluster, id: u64, words: &[&str]) -> String {
    within(Duration::from_secs(30), &format!("{words:?} in the log of {id}"), async || {
        lines(cluster, id, words).pop().ok_or_else(|| cluster.member(id).log())
    })
    .await
}
