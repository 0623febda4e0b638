//! Reports space usage by prefix, and the change history of a key, from the local store.

use bytesize::ByteSize;

use crate::kv::usage::{Children, Grouping, KeyChange, Prefixes, Usage, UsageScan};
use crate::kv::{Access, RangeRequest};
use crate::node::RequestError;

use super::read::STEP_KEYS;
use super::{Caller, Consistency, Error, ReadPermit, Server};

/// Maximum number of changes of a key in one response.
const CHANGES_MAX: usize = 1000;

const LOGGED_PREFIXES: usize = 3;

impl Server {
    /// The sizes of the keys in `range`, which `caller` must be permitted to read.
    pub(crate) async fn usage(
        &self,
        caller: &Caller,
        range: RangeRequest,
        grouping: Grouping,
    ) -> Result<Children, Error> {
        let permit = self.permit_local_read(caller, &range).await?;
        let mut children = Children::new(grouping);
        self.scan_usage(range, |key, usage| children.add(key, usage)).await?;
        children.flush();
        self.ensure_still_permitted(permit)?;
        Ok(children)
    }

    /// The last changes of `key`, the newest first.
    pub(crate) async fn changes_of(
        &self,
        caller: &Caller,
        key: bytes::Bytes,
        limit: usize,
    ) -> Result<Vec<KeyChange>, Error> {
        let range = RangeRequest { key, ..RangeRequest::default() };
        let permit = self.permit_local_read(caller, &range).await?;
        let changes = self
            .handle
            .read_store(|store| store.changes_of(&range.key, limit.min(CHANGES_MAX)))
            .await;
        self.ensure_still_permitted(permit)?;
        Ok(changes)
    }

    /// The key prefixes that use the most space, with their sizes, formatted for a log line.
    pub(super) async fn largest_prefixes(&self) -> Option<String> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let mut prefixes = Prefixes::default();
        self.scan_usage(all, |key, usage| prefixes.add(key, usage.bytes())).await.ok()?;
        let largest = prefixes.largest(LOGGED_PREFIXES).into_iter();
        let named: Vec<_> =
            largest.map(|(prefix, bytes)| format!("{prefix} {}", ByteSize(bytes))).collect();
        Some(named.join(", "))
    }

    async fn permit_local_read(
        &self,
        caller: &Caller,
        range: &RangeRequest,
    ) -> Result<ReadPermit, Error> {
        range.validate()?;
        self.wait_for(Consistency::Serializable).await?;
        self.authorize(caller, Access::Range(range)).await
    }

    async fn scan_usage(
        &self,
        range: RangeRequest,
        mut visit: impl FnMut(&[u8], Usage),
    ) -> Result<(), Error> {
        let mut scan =
            self.handle.read_store(|store| UsageScan::new(store, range.key, range.range_end)).await;
        loop {
            match self.handle.read_store(|store| scan.step(store, STEP_KEYS, &mut visit)).await {
                Ok(true) => return Ok(()),
                Ok(false) => tokio::task::yield_now().await,
                // A snapshot has replaced the store. Return an error that clients retry.
                Err(_) => return Err(RequestError::LeaderChanged.into()),
            }
        }
    }
}
