//! Reads and writes of keys.
//!
//! Writes go through the log. Reads, and transactions that only read, wait for a read index;
//! serializable ones do not wait.

use std::time::Duration;

use crate::kv::{
    self, Access, CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    Found, PutRequest, PutResponse, RangeRequest, RangeResponse, Store, TxnRequest, TxnResponse,
    WriteRequest,
};
use crate::node::Applied;

use super::read::Reader;
use super::{Caller, Consistency, Error, Outcome, Server};

/// A physical compaction polls until the compacted history is freed. These are the poll interval
/// and the maximum number of polls.
const SWEEP_POLL_INTERVAL: Duration = Duration::from_millis(5);
const SWEEP_POLLS_MAX: usize = 1000;

impl Server {
    /// Reads keys.
    ///
    /// # Errors
    ///
    /// Any [`Error`]. A failed read has no effect.
    pub async fn range(
        &self,
        caller: &Caller,
        request: RangeRequest,
        consistency: Consistency,
    ) -> Result<Outcome<RangeResponse<Found>>, Error> {
        if consistency == Consistency::Linearizable {
            self.admit()?;
        }
        request.validate()?;
        self.wait_for(consistency).await?;
        let permit = self.authorize(caller, Access::Range(&request)).await?;
        let (response, reservation) = self.reader(caller).range(request).await?;
        self.ensure_still_permitted(permit)?;
        Ok(Outcome { response, term: self.handle.status().term, reservation })
    }

    /// Writes a key.
    pub async fn put(
        &self,
        caller: &Caller,
        request: PutRequest,
    ) -> Result<Outcome<PutResponse>, Error> {
        request.validate()?;
        self.write(caller, request).await
    }

    /// Deletes keys.
    pub async fn delete_range(
        &self,
        caller: &Caller,
        request: DeleteRangeRequest,
    ) -> Result<Outcome<DeleteRangeResponse<Found>>, Error> {
        request.validate()?;
        self.write(caller, request).await
    }

    /// Executes a transaction. `consistency` applies to read-only transactions. Others are always
    /// linearizable.
    pub async fn txn(
        &self,
        caller: &Caller,
        request: TxnRequest,
        consistency: Consistency,
    ) -> Result<Outcome<TxnResponse<Found>>, Error> {
        request.validate_within(self.txn_ops_max)?;
        if !request.is_read_only() {
            return self.write(caller, request).await;
        }
        self.wait_for(consistency).await?;
        let permit = self.authorize(caller, Access::Txn(&request)).await?;
        let (response, reservation) = self.reader(caller).txn(request).await?;
        self.ensure_still_permitted(permit)?;
        Ok(Outcome { response, term: self.handle.status().term, reservation })
    }

    /// Compacts the history. If `physical`, also waits until this member has freed its memory. A
    /// reader may still need some history, so the wait is bounded, and a timeout is not an error.
    pub async fn compact(
        &self,
        caller: &Caller,
        request: CompactionRequest,
        physical: bool,
    ) -> Result<Outcome<CompactionResponse>, Error> {
        let outcome = self.write(caller, request).await?;
        for _ in 0..SWEEP_POLLS_MAX {
            if !physical || !self.handle.read_store(Store::compaction_pending).await {
                break;
            }
            tokio::time::sleep(SWEEP_POLL_INTERVAL).await;
        }
        self.wait_for_clearing().await;
        Ok(outcome)
    }

    pub(super) fn reader(&self, caller: &Caller) -> Reader<'_> {
        Reader { handle: &self.handle, memory: &self.response_memory, client: caller.connection }
    }

    /// Proposes a request, and collects its response.
    pub(super) async fn write<R: WriteRequest>(
        &self,
        caller: &Caller,
        request: R,
    ) -> Result<Outcome<R::Response>, Error> {
        let mut command = request.into();
        loop {
            let envelope = self.attributed(caller, command).await?;
            let copy = caller.is_missing_from(&envelope.origin).then(|| envelope.command.clone());
            let reader = self.reader(caller);
            let reservation = reader.prepare(&envelope.command).await?;
            let Applied { answer, term, .. } = self.handle.propose(envelope).await?;
            // Retry if the command was proposed without its user because this member did not yet
            // know that authentication is on. The rejected command had no effect, and the
            // credentials can be verified now.
            if let Some(copy) = copy
                && matches!(answer, Err(kv::Error::UserEmpty))
                && self.handle.auth().revision().is_some()
            {
                command = copy;
                continue;
            }
            self.refuse_when_corrupt()?;
            let (response, reservation) = reader.answer(answer?, reservation).await?;
            return Ok(Outcome { response: R::from_response(response), term, reservation });
        }
    }
}
