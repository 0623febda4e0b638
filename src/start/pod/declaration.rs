//! How a pod learns the desired size of its set (from the DNS) and its own deletion (from a marker
//! file), without the Kubernetes API (ADR 54).

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::config::Pod;

/// The timeout of a DNS lookup, long enough for a DNS server on a busy node.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Resolves `host`. Returns an empty list if the lookup fails.
pub(crate) async fn resolve(host: &str) -> Vec<IpAddr> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await.ok().and_then(Result::ok);
    found.into_iter().flatten().map(|address| address.ip()).collect()
}

/// Looks up in DNS which pod should be the last of the `StatefulSet`. The Service `<set name>-last`
/// points at that pod. Returns the highest of the `ordinals` that matches.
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

/// Signals from the `preStop` hook to the member that the pod is being deleted. The marker is an
/// empty file, so that this works on a full disk.
pub(crate) fn mark_deleted(pod: &Pod) -> io::Result<()> {
    fs::write(marker(pod), "")
}

pub(crate) fn is_deleted(pod: &Pod) -> bool {
    marker(pod).exists()
}

/// Removes a deletion marker that an earlier container left on the volume.
pub(super) fn forget_deletion(pod: &Pod) -> io::Result<()> {
    if is_deleted(pod) { fs::remove_file(marker(pod)) } else { Ok(()) }
}
