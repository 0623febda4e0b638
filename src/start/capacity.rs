//! Checks that imported or restored data fit into a member's quota and memory. The check runs
//! before loading: a member that had stored too much would refuse all writes, or run out of memory
//! at each start.

use bytesize::ByteSize;

use crate::backup::{Footprint, Size};
use crate::config::{Config, MemoryLimit};
use crate::etcd::data_dir::History;
use crate::kv::Sizes;
pub(crate) use crate::node::space::Capacity;
use crate::node::space::Quota;

/// The memory of a member without data.
pub(crate) const IDLE_BYTES: u64 = 16 << 20;
/// The extra memory per key version for sorting the versions during the load.
const LOADING_BYTES_PER_VERSION: u64 = 128;
/// The allocator rounds a block up by at most 1/`ROUNDING_PART` of its size.
const ROUNDING_PART: u64 = 4;
/// The memory to allow per key while the size of etcd's data is measured. This is four times the
/// actual need.
const MEASURING_BYTES_PER_KEY: u64 = 256;
/// The [memory overhead](Sizes::extra_memory) of a short key with a small value, on top of its
/// reported size.
const EXTRA_MEMORY_BYTES_PER_KEY: u64 = 160;

/// The error for data that exceed the member's quota or memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooLarge {
    #[error(
        "the data take {data} in memory without old versions, and the quota is {quota}, so every \
         write would be refused. Nothing was written. Give the member {planned} of memory, and a \
         larger quota (RAFT_QUOTA_BYTES or --quota-backend-bytes); by default the quota follows \
         the memory limit, up to 2 GiB"
    )]
    Quota { data: ByteSize, quota: ByteSize, planned: ByteSize },
    #[error(
        "the data take {data} in memory without old versions, loading them needs {loading}, and \
         the memory limit is {limit}. Nothing was written. Give the member {planned} of memory, \
         or delete keys and compact in etcd first"
    )]
    Memory { data: ByteSize, loading: ByteSize, limit: ByteSize, planned: ByteSize },
}

impl Capacity {
    pub(crate) fn of(config: &Config) -> Self {
        Self { quota: quota(config), memory_bytes: config.memory_limit.bytes() }
    }

    /// The maximum number of keys to hold in memory while measuring the size of the data
    /// ([`Footprint`]).
    pub(crate) fn keys_max(self) -> usize {
        let memory_bytes =
            self.memory_bytes.unwrap_or(MemoryLimit::planned_bytes(self.quota.bytes_max));
        (memory_bytes / MEASURING_BYTES_PER_KEY) as usize
    }

    /// Decides whether old versions are kept or compacted, and fails if even the live data do not
    /// fit. etcd keeps old versions on disk. Here they take memory, and must leave room for writes.
    pub(crate) fn decide(self, footprint: &Footprint) -> Result<History, TooLarge> {
        let Footprint { history, live, .. } = *footprint;
        let quota_bytes =
            self.quota.bytes(&Sizes { extra_memory: extra_memory_bytes(live), ..Sizes::default() });
        if live.bytes > quota_bytes {
            let (data, quota) = (ByteSize(live.bytes), ByteSize(quota_bytes));
            return Err(TooLarge::Quota { data, quota, planned: planned(footprint) });
        }
        let leaves_room = history.bytes <= live.bytes.max(quota_bytes / 2);
        if leaves_room && self.exceeded_limit(history).is_none() {
            return Ok(History::Kept);
        }
        self.check_memory(footprint).map(|()| History::Compacted)
    }

    /// Fails if loading the data would exceed the memory limit, even without old key versions.
    pub(super) fn check_memory(self, footprint: &Footprint) -> Result<(), TooLarge> {
        let Some(limit) = self.exceeded_limit(footprint.peak) else { return Ok(()) };
        Err(TooLarge::Memory {
            data: ByteSize(footprint.live.bytes),
            loading: ByteSize(loading_bytes(footprint.peak)),
            limit: ByteSize(limit),
            planned: planned(footprint),
        })
    }

    fn exceeded_limit(self, size: Size) -> Option<u64> {
        self.memory_bytes.filter(|limit| loading_bytes(size) > *limit)
    }
}

pub(crate) fn quota(config: &Config) -> Quota {
    let four_requests = 4 * config.max_request_bytes as u64;
    let costly_bytes = config.memory_limit.quota_bytes_min(config.quota_bytes, four_requests);
    Quota {
        bytes_min: if config.memory_limit.sets_quota() {
            four_requests.min(costly_bytes)
        } else {
            costly_bytes
        },
        costly_bytes,
        bytes_max: config.quota_bytes,
        fitting_bytes: config.memory_limit.data_bytes_max(),
    }
}

fn extra_memory_bytes(live: Size) -> u64 {
    EXTRA_MEMORY_BYTES_PER_KEY * live.versions + live.key_bytes
}

fn planned(footprint: &Footprint) -> ByteSize {
    ByteSize(planned_bytes(footprint.live).max(loading_bytes(footprint.peak)))
}

/// The memory that a member needs while it loads data of this size.
pub(crate) fn loading_bytes(size: Size) -> u64 {
    let bytes = size.bytes + size.key_bytes;
    IDLE_BYTES + bytes + bytes / ROUNDING_PART + LOADING_BYTES_PER_VERSION * size.versions
}

/// The memory to plan for serving data of this size.
pub(crate) fn planned_bytes(size: Size) -> u64 {
    loading_bytes(size).max(MemoryLimit::planned_bytes(size.bytes + extra_memory_bytes(size)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Decides for `sizes` = [live, peak, history]. All arguments are in MiB, with one key version
    /// per MiB.
    fn decide(quota: u64, memory: Option<u64>, sizes: [u64; 3]) -> Result<History, TooLarge> {
        let [live, peak, history] =
            sizes.map(|mib| Size { versions: mib, bytes: mib * MIB, key_bytes: 0 });
        let capacity =
            Capacity { quota: Quota::fixed(quota * MIB), memory_bytes: memory.map(|m| m * MIB) };
        capacity.decide(&Footprint { history, live, peak, ..Footprint::default() })
    }

    #[test]
    fn import_drops_old_key_versions_when_only_the_live_data_fit_in_memory() {
        let over_quota = TooLarge::Quota {
            data: ByteSize(33 * MIB),
            quota: ByteSize(32 * MIB),
            planned: ByteSize(4 * 33 * (MIB + EXTRA_MEMORY_BYTES_PER_KEY)),
        };
        let loading = ByteSize(IDLE_BYTES + 90 * (MIB + MIB / 4 + LOADING_BYTES_PER_VERSION));
        let over_memory = TooLarge::Memory {
            data: ByteSize(10 * MIB),
            loading,
            limit: ByteSize(128 * MIB),
            planned: loading,
        };
        for (quota, memory, sizes, expected) in [
            (32, Some(128), [10, 10, 16], Ok(History::Kept)),
            (32, Some(128), [10, 10, 17], Ok(History::Compacted)),
            (32, Some(128), [32, 32, 32], Ok(History::Kept)),
            (32, Some(128), [32, 32, 900], Ok(History::Compacted)),
            (32, Some(128), [33, 33, 33], Err(over_quota)),
            (32, None, [33, 33, 33], Err(over_quota)),
            (4096, Some(128), [10, 10, 89], Ok(History::Kept)),
            (4096, Some(128), [10, 10, 90], Ok(History::Compacted)),
            (4096, Some(128), [10, 90, 90], Err(over_memory)),
            (4096, None, [10, 90, 90], Ok(History::Kept)),
        ] {
            assert_eq!(decide(quota, memory, sizes), expected, "{quota} {memory:?} {sizes:?}");
        }
    }

    #[test]
    fn backup_as_large_as_the_default_quota_passes_the_memory_check() {
        for limit in ["32Mi", "128Mi", "384Mi", "512Mi", "3200Mi", "8Gi"] {
            let config = Config::from_pairs([("RAFT_MEMORY_LIMIT_BYTES", limit)]).unwrap();
            let peak = Size {
                versions: config.quota_bytes / 1024,
                bytes: config.quota_bytes,
                key_bytes: 0,
            };
            let footprint = Footprint { peak, ..Footprint::default() };
            assert_eq!(Capacity::of(&config).check_memory(&footprint), Ok(()), "{limit}");
        }
    }

    #[test]
    fn small_keys_need_more_memory_than_large_values_of_the_same_total_size() {
        let config = Config::from_pairs([("RAFT_MEMORY_LIMIT_BYTES", "512Mi")]).unwrap();
        let fits = |mib: u64, version_bytes: u64| {
            let live = Size { versions: mib * MIB / version_bytes, bytes: mib * MIB, key_bytes: 0 };
            let footprint = Footprint { history: live, live, peak: live, ..Footprint::default() };
            Capacity::of(&config).decide(&footprint).is_ok()
        };
        assert_eq!([fits(200, 2200), fits(200, 140), fits(128, 140)], [true, false, true]);
    }

    #[test]
    fn memory_estimate_for_loading_counts_key_bytes_twice() {
        let config = Config::from_pairs([("RAFT_MEMORY_LIMIT_BYTES", "512Mi")]).unwrap();
        let fits = |key_mib: u64| {
            let peak = Size { versions: 250_000, bytes: 256 * MIB, key_bytes: key_mib * MIB };
            Capacity::of(&config).check_memory(&Footprint { peak, ..Footprint::default() }).is_ok()
        };
        assert_eq!([fits(20), fits(220)], [true, false]);
    }

    #[test]
    fn error_for_data_too_large_to_import_states_their_size_and_the_limit() {
        let quota = decide(32, Some(128), [40; 3]).unwrap_err().to_string();
        assert!(["40.0 MiB", "32.0 MiB", "160.0 MiB"].iter().all(|size| quota.contains(size)));
        let memory = decide(4096, Some(128), [96; 3]).unwrap_err().to_string();
        assert!(["96.0 MiB", "136.0 MiB", "128.0 MiB"].iter().all(|size| memory.contains(size)));
    }
}
