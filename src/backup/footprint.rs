//! Measures how much memory a database would need, without loading it.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::kv::Store;

use super::reader::{Error, Reader, Source};
use super::{check, schema};

/// A count of key versions, and their size for the purposes of the quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) versions: u64,
    pub(crate) bytes: u64,
    /// The part of `bytes` that keys take up. It is counted separately because the store's index
    /// holds a second copy of each key.
    pub(crate) key_bytes: u64,
}

impl Size {
    fn of_one(bytes: u64) -> Self {
        Self { versions: 1, bytes, key_bytes: 0 }
    }

    fn add(&mut self, other: Self) {
        self.versions += other.versions;
        self.bytes += other.bytes;
        self.key_bytes += other.key_bytes;
    }
}

/// The size of a database's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    /// The size including all history.
    pub(crate) history: Size,
    /// The size without history.
    pub(crate) live: Size,
    /// An upper bound on the largest size that the live data had at any revision. Loading the
    /// database temporarily needs this much memory, even if the history is dropped.
    pub(crate) peak: Size,
    pub(crate) keys: u64,
    pub(crate) leases: u64,
    pub(crate) users: u64,
    pub(crate) revision: i64,
    /// A checksum of the keys, leases, users and roles. It does not change if etcd merely opens the
    /// file.
    pub(crate) checksum: u32,
}

impl Footprint {
    /// Measures the database in `source`. Tracks about `keys_max` keys in memory at a time, so a
    /// file with more keys is read in several passes.
    pub(crate) fn of<S: Source + ?Sized>(source: &S, keys_max: usize) -> Result<Self, Error> {
        let (mut total, is_complete) = Self::of_share(source, (0, 1), keys_max)?;
        if !is_complete {
            let shares = total.history.versions.div_ceil(keys_max as u64);
            total.live = Size::default();
            total.peak = Size::default();
            total.keys = 0;
            for number in 0..shares {
                let (share, _) = Self::of_share(source, (number, shares), usize::MAX)?;
                total.live.add(share.live);
                total.peak.add(share.peak);
                total.keys += share.keys;
            }
        }
        total.add_tables(source)?;
        Ok(total)
    }

    /// Counts an item of `bytes` that compaction does not remove, such as a lease or a user.
    pub(crate) fn add(&mut self, bytes: u64) {
        for size in [&mut self.history, &mut self.live, &mut self.peak] {
            size.add(Size::of_one(bytes));
        }
    }

    /// Measures the key versions in the database. To bound memory, the keys are hashed into
    /// `shares` partitions, and the `live` and `peak` sizes count only the partition with index
    /// `number`. Also returns whether those two sizes are complete, which requires that the
    /// partition has at most `keys_max` keys.
    fn of_share<S: Source + ?Sized>(
        source: &S,
        (number, shares): (u64, u64),
        keys_max: usize,
    ) -> Result<(Self, bool), Error> {
        let reader = Reader::open(source)?;
        let buckets = reader.buckets()?;
        let revision = check::meta(&reader, &buckets)?.compacted.max(1);
        let keys = buckets
            .get(schema::KEYS.as_bytes())
            .ok_or(Error::Content("the `key` bucket is missing"))?;
        let mut found = Self { revision, ..Self::default() };
        let mut is_complete = true;
        let mut sizes = HashMap::<u64, u64>::new();
        reader.walk(keys, &mut |at, value| {
            found.add_to_checksum(at, &value);
            let (main, _, is_deletion) = schema::parse_revision(at)?;
            found.revision = found.revision.max(main);
            let Some(kv) = schema::parse_change(value)? else { return Ok(()) };
            let bytes = Store::version_bytes(&kv.key, &kv.value, kv.lease != 0);
            let key_bytes = kv.key.len() as u64;
            found.history.add(Size { key_bytes, ..Size::of_one(bytes) });
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&kv.key);
            is_complete &= sizes.len() <= keys_max;
            if is_complete && hash % shares == number {
                let (replaced, added) = if is_deletion {
                    (sizes.remove(&hash), 0)
                } else {
                    (sizes.insert(hash, bytes), bytes)
                };
                found.live.bytes = found.live.bytes + added - replaced.unwrap_or(0);
                found.live.versions = sizes.len() as u64;
                found.live.key_bytes = (found.live.key_bytes + key_bytes * u64::from(!is_deletion))
                    .saturating_sub(replaced.map_or(0, |_| key_bytes));
                found.peak.key_bytes = found.peak.key_bytes.max(found.live.key_bytes);
                found.peak.bytes = found.peak.bytes.max(found.live.bytes);
                found.peak.versions = found.peak.versions.max(found.live.versions);
            }
            Ok(())
        })?;
        found.keys = found.live.versions;
        Ok((found, is_complete))
    }

    fn add_tables<S: Source + ?Sized>(&mut self, source: &S) -> Result<(), Error> {
        let reader = Reader::open(source)?;
        let buckets = reader.buckets()?;
        for name in [schema::LEASES, schema::USERS, schema::ROLES] {
            let Some(bucket) = buckets.get(name.as_bytes()) else { continue };
            reader.walk(bucket, &mut |key, value| {
                self.add_to_checksum(key, &value);
                self.add(Store::version_bytes(key, &value, false));
                self.leases += u64::from(name == schema::LEASES);
                self.users += u64::from(name == schema::USERS);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn add_to_checksum(&mut self, key: &[u8], value: &[u8]) {
        self.checksum = crc32c::crc32c_append(crc32c::crc32c_append(self.checksum, key), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An etcd database with overwritten keys, deleted keys, a lease and users.
    const DATABASE: &[u8] = include_bytes!("../etcd/data_dir/testdata/member/snap/db");

    #[test]
    fn memory_estimate_of_a_backup_is_the_same_in_one_pass_or_several() {
        let whole = Footprint::of(DATABASE, usize::MAX).expect("reads");
        assert_eq!((whole.keys, whole.leases, whole.users, whole.revision), (5, 1, 3, 15));
        assert!(whole.live.bytes < whole.peak.bytes && whole.peak.bytes < whole.history.bytes);
        assert!((1..whole.history.key_bytes).contains(&whole.live.key_bytes));
        for keys_max in 1..8 {
            let shared = Footprint::of(DATABASE, keys_max).expect("reads");
            assert_eq!(Footprint { peak: whole.peak, ..shared }, whole, "{keys_max}");
            assert!(shared.peak.bytes >= whole.peak.bytes);
        }
    }
}
