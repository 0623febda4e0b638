//! Server-side locks (etcd: `v3lock`), built on `concurrency`. They serve clients whose library
//! does not implement locks.

use bytes::Bytes;

use crate::kv::{DeleteRangeRequest, DeleteRangeResponse, Found};

use super::concurrency::Acquired;
use super::{Caller, Error, Outcome, Server};

impl Server {
    /// Waits for the lock `name`, and returns a key that is attached to `lease`. The client holds
    /// the lock as long as this key exists. A client without a lease gets a 60-second lease that is
    /// not kept alive. A client that disconnects while waiting loses its place in the queue.
    ///
    /// # Errors
    ///
    /// [`Error`]; [`Error::SessionExpired`] if the lease ends while the client waits.
    pub async fn lock(
        &self,
        caller: &Caller,
        name: &[u8],
        lease: i64,
    ) -> Result<Outcome<(i64, Bytes)>, Error> {
        let acquired = self.acquire(caller, name, lease, None).await?;
        let Acquired { place, held_at, .. } = acquired.ok_or(Error::SessionExpired)?;
        Ok(Outcome {
            response: (held_at, place.key),
            term: self.handle().status().term,
            reservation: None,
        })
    }

    /// Releases a lock. `key` is the one that [`Self::lock`] has returned.
    pub async fn unlock(
        &self,
        caller: &Caller,
        key: Bytes,
    ) -> Result<Outcome<DeleteRangeResponse<Found>>, Error> {
        self.delete_range(caller, DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await
    }
}
