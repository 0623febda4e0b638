//! Counts the keys that clients have in etcd's v2 store. They are not imported.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::messages::{Entry, V2Request};
use super::snapshot::Snapshot;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Node,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    path: String,
    /// The folder's children. `None` if this node is a key rather than a folder.
    children: Option<BTreeMap<String, Node>>,
}

/// Estimates the number of keys after applying `entries` to `snapshot`. Write conditions and expiry
/// are ignored.
pub(super) fn count(snapshot: &Snapshot, entries: &[Entry]) -> usize {
    let mut keys = BTreeSet::new();
    let store = serde_json::from_slice::<Store>(&snapshot.v2_store).ok();
    // Count only folder `1`, which holds the clients' keys. Folder `0` holds the members.
    let mut nodes: Vec<_> =
        store.and_then(|store| store.root.children?.remove("1")).into_iter().collect();
    while let Some(Node { path, children }) = nodes.pop() {
        if let Some(children) = children {
            nodes.extend(children.into_values());
        } else {
            keys.insert(path);
        }
    }
    for entry in entries {
        let Some(V2Request { method, path, .. }) = entry.v2_write() else { continue };
        let path = String::from_utf8_lossy(&path).into_owned();
        match &method[..] {
            b"DELETE" => {
                let below = format!("{path}/")..format!("{path}0");
                keys.extract_if(below, |_| true).for_each(drop);
                keys.remove(&path);
            }
            b"POST" => keys.extend([format!("{path}/{}", entry.index)]),
            _ => keys.extend([path]),
        }
    }
    keys.len()
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn v2_keys_are_counted_from_the_snapshot_and_the_log() {
        let snapshot = Snapshot {
            v2_store: r#"{"Root": {"Path": "/", "Children": {
                "0": {"Path": "/0", "Children": {"version": {"Path": "/0/version"}}},
                "1": {"Path": "/1", "Children": {"a": {"Path": "/1/a", "Children": {
                    "b": {"Path": "/1/a/b", "Children": null}}}}}}}}"#
                .into(),
            ..Snapshot::default()
        };
        let entry = |(method, path): (&'static str, &'static str)| {
            let request = V2Request { method: method.into(), path: path.into(), value: "".into() };
            Entry { data: request.encode_to_vec().into(), ..Entry::default() }
        };
        let requests = [
            ("PUT", "/0/members/1/attributes"),
            ("QGET", "/1/read"),
            ("PUT", "/1/ab"),
            ("POST", "/1/a"),
            ("DELETE", "/1/a"),
        ];
        let entries = requests.map(entry);
        let counts = [0, 2, 3, 4, 5].map(|applied| count(&snapshot, &entries[..applied]));
        assert_eq!(counts, [1, 1, 2, 3, 1]);
    }
}
