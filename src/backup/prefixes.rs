//! Finds the key prefixes that take the most space in a database file.

use crate::kv::Store;
use crate::kv::usage::Prefixes;

use super::reader::{Error, Reader, Source};
use super::schema;

/// The `count` largest prefixes, each with the bytes that its key versions count against the quota.
pub(crate) fn largest_prefixes<S: Source + ?Sized>(
    source: &S,
    count: usize,
) -> Result<Vec<(String, u64)>, Error> {
    let reader = Reader::open(source)?;
    let mut prefixes = Prefixes::default();
    if let Some(keys) = reader.buckets()?.get(schema::KEYS.as_bytes()) {
        reader.walk(keys, &mut |_, value| {
            if let Some(kv) = schema::parse_change(value)? {
                prefixes.add(&kv.key, Store::version_bytes(&kv.key, &kv.value, kv.lease != 0));
            }
            Ok(())
        })?;
    }
    Ok(prefixes.largest(count))
}
