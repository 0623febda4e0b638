//! Measures what a database would take in memory, without loading it.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::kv::Store;

use super::reader::{Error, Reader, Source};
use super::{check, schema};

/// A number of versions of keys, and their size as the quota counts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) versions: u64,
    pub(crate) bytes: u64,
    /// The part of `bytes` that is keys, which the index holds a second time.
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
    /// With all of its history.
    pub(crate) history: Size,
    /// Without history.
    pub(crate) live: Size,
    /// The most that was live at one revision, or more. A reader holds that much on its way.
    pub(crate) peak: Size,
    pub(crate) keys: u64,
    pub(crate) leases: u64,
    pub(crate) users: u64,
    pub(crate) revision: i64,
    /// Of the keys, leases, users and roles. It stays the same if etcd only opens the file.
    pub(crate) checksum: u32,
}

impl Footprint {
    /// Keeps the sizes of about `keys_max` keys in memory, and reads the file several times if it
    /// has more.
    pub(crate) fn of<S: Source + ?Sized>(source: &S, keys_max: usize) -> Result<Self, Error> {
        let (mut total, is_whole) = Self::of_share(source, (0, 1), keys_max)?;
        if !is_whole {
            let shares = total.history.versions.div_ceil(keys_max as u64);
            (total.live, total.peak, total.keys) = (Size::default(), Size::default(), 0);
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

    /// Adds something that compaction does not remove.
    pub(crate) fn add(&mut self, bytes: u64) {
        for size in [&mut self.history, &mut self.live, &mut self.peak] {
            size.add(Size::of_one(bytes));
        }
    }

    /// Reads the bucket of keys. Only the keys whose hash falls into share `number` count as live.
    /// False if there were more of those than `keys_max`.
    fn of_share<S: Source + ?Sized>(
        source: &S,
        (number, shares): (u64, u64),
        keys_max: usize,
    ) -> Result<(Self, bool), Error> {
        let reader = Reader::open(source)?;
        let buckets = reader.buckets()?;
        let revision = check::meta(&reader, &buckets)?.compacted.max(1);
        let keys = buckets.get(schema::KEYS.as_bytes()).ok_or(Error::Content("it has no keys"))?;
        let (mut found, mut is_whole) = (Self { revision, ..Self::default() }, true);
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
            is_whole &= sizes.len() <= keys_max;
            if is_whole && hash % shares == number {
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
        Ok((found, is_whole))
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

    /// It has overwritten and deleted keys, a lease and users.
    const DATABASE: &[u8] = include_bytes!("../etcd/data_dir/testdata/member/snap/db");

    #[test]
    fn keys_and_sizes_do_not_depend_on_the_memory_for_measuring() {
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
