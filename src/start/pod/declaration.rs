//! What a pod knows of its own and its set's future, without Kubernetes' API (ADR 54).

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::config::Pod;

/// Long enough for a DNS server on a busy node.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The addresses of `host`. None if the DNS fails.
pub(crate) async fn resolve(host: &str) -> Vec<IpAddr> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await.ok().and_then(Result::ok);
    found.into_iter().flatten().map(|address| address.ip()).collect()
}

/// The highest of the `ordinals` whose pod the Service `SET-last` selects.
pub(crate) async fn declared_last(pod: &Pod, mut ordinals: Vec<u64>) -> Option<u64> {
    let declared = resolve(&pod.address.service("last")).await;
    ordinals.sort_unstable();
    while let Some(ordinal) = ordinals.pop().filter(|_| !declared.is_empty()) {
        let addresses = resolve(pod.address.sibling(ordinal)?.host()).await;
        if addresses.iter().any(|address| declared.contains(address)) {
            return Some(ordinal);
        }
    }
    None
}

fn marker(pod: &Pod) -> PathBuf {
    pod.volume.join("deleted")
}

/// The preStop hook tells its member by an empty file, for which a full disk still has room.
pub(crate) fn mark_deleted(pod: &Pod) -> io::Result<()> {
    fs::write(marker(pod), "")
}

pub(crate) fn is_deleted(pod: &Pod) -> bool {
    marker(pod).exists()
}

/// The mark of an earlier container.
pub(super) fn forget_deletion(pod: &Pod) -> io::Result<()> {
    if is_deleted(pod) { fs::remove_file(marker(pod)) } else { Ok(()) }
}
