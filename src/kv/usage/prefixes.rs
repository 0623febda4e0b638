//! Finds the few key prefixes that account for most of a store's size. Keys may be added in any
//! order.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::folder_end;

/// Limits on the tracked folders. Keys in a folder beyond these limits count toward its parent.
const DEPTH_MAX: usize = 3;
const PREFIX_BYTES_MAX: usize = 128;
const FOLDERS_PER_LEVEL_MAX: usize = 16 << 10;

/// The usage report lists a folder's subfolders separately only if the largest `DOMINANT_MAX` of
/// them hold over half of the folder's bytes.
const DOMINANT_MAX: usize = 3;

/// The bytes in each folder.
#[derive(Debug, Default)]
pub(crate) struct Prefixes {
    levels: [BTreeMap<Vec<u8>, u64>; DEPTH_MAX],
    outside_bytes: u64,
}

impl Prefixes {
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64) {
        let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
        let mut counted = 0;
        for level in &mut self.levels {
            let Some(end) = folder_end(key, counted) else { break };
            if let Some(sum) = level.get_mut(&key[..end]) {
                *sum += bytes;
            } else if level.len() < FOLDERS_PER_LEVEL_MAX {
                level.insert(key[..end].to_vec(), bytes);
            } else {
                break;
            }
            counted = end;
        }
        if counted == 0 {
            self.outside_bytes += bytes;
        }
    }

    /// Up to `count` prefixes that do not overlap, the largest first, as printable ASCII.
    pub(crate) fn largest(&self, count: usize) -> Vec<(String, u64)> {
        let mut found = Vec::new();
        if self.outside_bytes > 0 {
            found.push((&b"(other keys)"[..], self.outside_bytes));
        }
        let mut folders = self.below(b"", 0);
        for depth in 1..=DEPTH_MAX {
            for (prefix, bytes) in std::mem::take(&mut folders) {
                let inner = self.below(prefix, depth);
                let dominant: u64 = inner.iter().take(DOMINANT_MAX).map(|(_, bytes)| bytes).sum();
                let direct = bytes - inner.iter().map(|(_, bytes)| bytes).sum::<u64>();
                // Report the subfolders instead of their parent only if they hold at least 90 % of
                // its bytes. Keys directly in the parent then disappear from the report.
                if dominant > bytes / 2 && direct <= bytes / 10 {
                    folders.extend(inner);
                } else {
                    found.push((prefix, bytes));
                }
            }
        }
        found.sort_by_key(|(_, bytes)| Reverse(*bytes));
        found.truncate(count);
        found
            .into_iter()
            .map(|(prefix, bytes)| (prefix.escape_ascii().to_string(), bytes))
            .collect()
    }

    fn below(&self, prefix: &[u8], depth: usize) -> Vec<(&[u8], u64)> {
        let Some(level) = self.levels.get(depth) else { return Vec::new() };
        let inner = level.range(prefix.to_vec()..).take_while(|(path, _)| path.starts_with(prefix));
        let mut inner: Vec<_> = inner.map(|(path, bytes)| (&path[..], *bytes)).collect();
        inner.sort_by_key(|(_, bytes)| Reverse(*bytes));
        inner
    }
}
