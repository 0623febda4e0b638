//! The largest keys and folders directly below a prefix.

use super::{Usage, folder_end};

const KEPT_MAX: usize = 100;

/// The maximum total length of the key and folder names in a usage report. It bounds the report's
/// memory and the size of the response.
const PATHS_BYTES_MAX: usize = 2 << 20;

/// How keys are grouped and ranked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grouping {
    /// The length of the parent prefix. Keys are grouped into folders by the first slash after it.
    /// `None` lists every key separately.
    pub(crate) prefix_bytes: Option<usize>,
    /// Whether keys and folders that still exist rank above those that hold only deleted keys.
    pub(crate) live_first: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Child {
    pub(crate) path: Vec<u8>,
    pub(crate) is_folder: bool,
    pub(crate) usage: Usage,
}

/// Sums the usage of each key or folder below a prefix, and keeps the largest. Versions must be
/// added in key order.
#[derive(Debug)]
pub(crate) struct Children {
    grouping: Grouping,
    current: Child,
    /// The highest-ranked keys and folders directly below the prefix, in descending order.
    pub(crate) largest: Vec<Child>,
    paths_bytes: usize,
    /// The number of all keys and folders directly below the prefix, including those that are not
    /// in `largest`.
    pub(crate) count: u64,
    pub(crate) total: Usage,
}

impl Children {
    pub(crate) fn new(grouping: Grouping) -> Self {
        let (current, total) = (Child::default(), Usage::default());
        Self { grouping, current, largest: Vec::new(), paths_bytes: 0, count: 0, total }
    }

    pub(crate) fn add(&mut self, key: &[u8], usage: Usage) {
        let end = self.grouping.prefix_bytes.and_then(|start| folder_end(key, start));
        let path = &key[..end.unwrap_or(key.len())];
        if path != self.current.path {
            self.flush();
            self.current.path.extend_from_slice(path);
            self.current.is_folder = end.is_some();
        }
        self.current.usage += usage;
    }

    /// Finishes the key or folder that is being summed: ranks it among the largest, and adds it to
    /// the totals.
    pub(crate) fn flush(&mut self) {
        if self.current.path.is_empty() {
            return;
        }
        let live_first = self.grouping.live_first;
        let rank = |Child { usage, .. }: &Child| (live_first && usage.keys > 0, usage.bytes());
        let place = self.largest.partition_point(|kept| rank(kept) >= rank(&self.current));
        if place < KEPT_MAX {
            self.paths_bytes += self.current.path.len();
            self.largest.insert(place, self.current.clone());
        }
        while self.largest.len() > KEPT_MAX || self.paths_bytes > PATHS_BYTES_MAX {
            self.paths_bytes -= self.largest.pop().map_or(0, |child| child.path.len());
        }
        self.count += 1;
        self.total += std::mem::take(&mut self.current.usage);
        self.current.path.clear();
    }
}
