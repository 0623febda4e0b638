//! Caches the key counts of recent paginated reads (lists). The cache is local to a member.
//!
//! Each page reports the number of keys from its first key to the end of the range. That count
//! never changes at a fixed revision, so the next page can take the previous page's count and
//! subtract the keys in between.

use std::collections::VecDeque;
use std::sync::Mutex;

use crate::kv::types::RangeRequest;
use crate::os::sync::MutexExt;

use super::key::Key;
use super::revision::Revision;

/// Maximum number of paginated reads in the cache.
const LISTS_MAX: usize = 64;

/// The maximum combined length of `key` and `range_end` for which a range's key count is cached.
const BOUNDS_BYTES_MAX: usize = 4 << 10;

/// The minimum number of keys in a range for its key count to be cached. A smaller range is quick
/// to count, and would evict larger ranges from the cache.
const CACHED_KEYS_MIN: i64 = 2048;

/// The cached key count of one page of a paginated read: the number of keys from `key` to
/// `range_end`, as of revision `as_of`.
#[derive(Debug)]
struct Page {
    as_of: Revision,
    key: Key,
    range_end: Key,
    count: i64,
}

/// The latest page of each paginated read, least recently used first.
#[derive(Debug, Default)]
pub(crate) struct PageCounts(Mutex<VecDeque<Page>>);

impl PageCounts {
    /// Removes the preceding page of this paginated read from the cache, and returns its first key
    /// and its key count. The preceding page has the same revision and range end as `request`, and
    /// the closest first key at or before `request.key`.
    pub(crate) fn take(&self, request: &RangeRequest, as_of: Revision) -> Option<(Key, i64)> {
        let precedes = |page: &Page| {
            page.as_of == as_of
                && page.range_end.as_slice() == request.range_end
                && page.key.as_slice() <= &request.key[..]
        };
        let mut pages = self.0.locked();
        let earlier = pages.iter().enumerate().filter(|(_, page)| precedes(page));
        let (place, _) = earlier.max_by_key(|(_, page)| &page.key)?;
        pages.remove(place).map(|page| (page.key, page.count))
    }

    /// Caches the key count of `request`, if the request is one page of a large paginated read.
    pub(crate) fn insert(&self, request: &RangeRequest, as_of: Revision, count: i64) {
        let RangeRequest { key, range_end, count_only, .. } = request;
        if *count_only || count < CACHED_KEYS_MIN || key.len() + range_end.len() > BOUNDS_BYTES_MAX
        {
            return;
        }
        let page = Page { as_of, key: Key::new(key), range_end: Key::new(range_end), count };
        let mut pages = self.0.locked();
        if pages.len() == LISTS_MAX {
            pages.pop_front();
        }
        pages.push_back(page);
    }
}
