//! Long reads of the store, in steps. A write waits for one step at most, and other requests run
//! between steps.

use tokio::sync::oneshot;

use crate::kv::{
    self, Answer, AnswerLost, AnswerScan, Command, Estimate, Found, RangeRequest, RangeResponse,
    RangeScan, Response, Store, TxnRequest, TxnResponse, TxnScan,
};
use crate::node::Handle;

use super::response_memory::{Reservation, ResponseMemory, SMALL_BYTES};
use super::{ConnectionId, Error};

/// Maximum number of keys examined per acquisition of the store's lock. Such a step takes tens of
/// microseconds.
pub(crate) const STEP_KEYS: usize = 512;

/// A read of the store that runs in several short steps, and accumulates its results.
trait Scan: Sized + Send + 'static {
    type StepError: Into<Error>;
    type Collected: Send + 'static;

    /// Reads some more keys. True if none are left.
    fn step(&mut self, store: &Store) -> Result<bool, Self::StepError>;

    /// The size of the results so far.
    fn held_bytes(&self) -> u64;

    /// Begins to measure the final size of the results.
    fn estimate(&self) -> Estimate;

    /// Whether `collect` is slow because it has to sort.
    fn is_long_to_sort(&self) -> bool;

    /// The result, sorted.
    fn collect(self) -> Self::Collected;
}

impl Scan for RangeScan {
    type StepError = kv::Error;
    type Collected = RangeResponse<Found>;

    fn step(&mut self, store: &Store) -> Result<bool, kv::Error> {
        RangeScan::step(self, store, STEP_KEYS)
    }

    fn held_bytes(&self) -> u64 {
        RangeScan::held_bytes(self)
    }

    fn estimate(&self) -> Estimate {
        RangeScan::estimate(self)
    }

    fn is_long_to_sort(&self) -> bool {
        RangeScan::is_long_to_sort(self)
    }

    fn collect(self) -> RangeResponse<Found> {
        RangeScan::collect(self)
    }
}

impl Scan for TxnScan {
    type StepError = kv::Error;
    type Collected = TxnResponse<Found>;

    fn step(&mut self, store: &Store) -> Result<bool, kv::Error> {
        TxnScan::step(self, store, STEP_KEYS)
    }

    fn held_bytes(&self) -> u64 {
        TxnScan::held_bytes(self)
    }

    fn estimate(&self) -> Estimate {
        TxnScan::estimate(self)
    }

    fn is_long_to_sort(&self) -> bool {
        TxnScan::is_long_to_sort(self)
    }

    fn collect(self) -> TxnResponse<Found> {
        TxnScan::collect(self)
    }
}

impl Scan for AnswerScan {
    type StepError = AnswerLost;
    type Collected = Response<Found>;

    fn step(&mut self, store: &Store) -> Result<bool, AnswerLost> {
        AnswerScan::step(self, store, STEP_KEYS)
    }

    fn held_bytes(&self) -> u64 {
        AnswerScan::held_bytes(self)
    }

    fn estimate(&self) -> Estimate {
        AnswerScan::estimate(self)
    }

    fn is_long_to_sort(&self) -> bool {
        AnswerScan::is_long_to_sort(self)
    }

    fn collect(self) -> Response<Found> {
        AnswerScan::collect(self)
    }
}

/// Reads the store on behalf of one client, within the response memory limit.
pub(super) struct Reader<'a> {
    pub(super) handle: &'a Handle,
    pub(super) memory: &'a ResponseMemory,
    pub(super) client: Option<ConnectionId>,
}

impl Reader<'_> {
    /// Reads a range at one revision.
    pub(super) async fn range(
        &self,
        request: RangeRequest,
    ) -> Result<(RangeResponse<Found>, Option<Reservation>), Error> {
        if request.range_end.is_empty() {
            // A single key is read in one step, so no history has to be pinned.
            let response = self.handle.read_store(|store| store.find(&request)).await?;
            let reservation = self.reserve_unless_small(response.kvs.held_bytes()).await?;
            return Ok((response, reservation));
        }
        let scan = self.handle.read_store(|store| RangeScan::new(request, store)).await?;
        let (scan, mut reservation) = self.run(scan, None).await?;
        let response = self.collected(scan).await;
        shrink(&mut reservation, response.kvs.held_bytes());
        Ok((response, reservation))
    }

    /// Reads the first keys of a range, up to the request's limit, without counting the others.
    pub(super) async fn first_keys(
        &self,
        request: RangeRequest,
    ) -> Result<(RangeResponse<Found>, Option<Reservation>), Error> {
        let begin = |store: &Store| RangeScan::new(request, store);
        let scan = self.handle.read_store(begin).await?.ending_at_limit();
        let (scan, mut reservation) = self.run(scan, None).await?;
        let response = self.collected(scan).await;
        shrink(&mut reservation, response.kvs.held_bytes());
        Ok((response, reservation))
    }

    /// Executes a transaction that only reads, all of it at one revision.
    pub(super) async fn txn(
        &self,
        request: TxnRequest,
    ) -> Result<(TxnResponse<Found>, Option<Reservation>), Error> {
        let scan = self.handle.read_store(|store| TxnScan::new(request, store)).await?;
        let (scan, mut reservation) = self.run(scan, None).await?;
        let response = self.collected(scan).await;
        shrink(&mut reservation, response.held_bytes());
        Ok((response, reservation))
    }

    /// Completes the response to an applied write by reading the keys that it returns.
    /// `reservation` is the result of [`Self::prepare`] for that write.
    pub(super) async fn answer(
        &self,
        answer: Answer,
        reservation: Option<Reservation>,
    ) -> Result<(Response<Found>, Option<Reservation>), Error> {
        let applied = |failure| match failure {
            Error::ResponseTooLarge | Error::TooManyResponses => Error::Unanswered,
            other => other,
        };
        let (response, mut reservation) = match answer {
            Answer::Ready(response) => {
                let held_bytes = response.held_bytes();
                let reservation = match reservation {
                    Some(reservation) if held_bytes <= reservation.bytes() => Some(reservation),
                    outgrown => {
                        drop(outgrown);
                        self.reserve_unless_small(held_bytes).await.map_err(applied)?
                    }
                };
                (response, reservation)
            }
            Answer::Pending(scan) => {
                let (scan, reservation) = self.run(*scan, reservation).await.map_err(applied)?;
                (self.collected(scan).await, reservation)
            }
        };
        shrink(&mut reservation, response.held_bytes());
        Ok((response, reservation))
    }

    /// Estimates the response size of a write before it is proposed. Rejects the write if the
    /// response would be too large, and otherwise reserves memory unless the response is small.
    pub(super) async fn prepare(&self, command: &Command) -> Result<Option<Reservation>, Error> {
        let written_bytes = self.handle.limits().request_bytes_max as u64;
        let mut bytes = 0;
        if command.shows_values() {
            bytes = self.handle.read_store(|store| store.shown_bytes(command)).await;
            // With `ignore_value`, reserve for the largest possible value. The response holds a
            // copy of the existing value, and another write may enlarge that value first.
            if command.keeps_values() {
                bytes = bytes.max(written_bytes);
            }
        }
        if Estimate::is_due(command)
            && let Some(estimate) =
                self.handle.read_store(|store| Estimate::new(command, store)).await
        {
            let estimate = self.measured(estimate).await?;
            if estimate.held_bytes() > SMALL_BYTES {
                // Also reserve the size of a request, because a transaction's response may contain
                // the values that the same transaction writes.
                bytes += estimate.peak_bytes() + written_bytes;
            }
        }
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        self.memory.reserve(self.client, bytes.min(self.memory.bytes_max())).await.map(Some)
    }

    pub(super) fn check(&self, held_bytes: u64) -> Result<(), Error> {
        if held_bytes > self.memory.bytes_max() {
            return Err(Error::ResponseTooLarge);
        }
        Ok(())
    }

    /// Reserves memory for a response that is complete, unless it is small.
    pub(super) async fn reserve_unless_small(
        &self,
        held_bytes: u64,
    ) -> Result<Option<Reservation>, Error> {
        self.check(held_bytes)?;
        if held_bytes <= SMALL_BYTES {
            return Ok(None);
        }
        self.memory.reserve(self.client, held_bytes).await.map(Some)
    }

    /// Runs a scan to its end, unless its results exceed the limit of a response.
    async fn run<S: Scan>(
        &self,
        scan: S,
        mut reservation: Option<Reservation>,
    ) -> Result<(S, Option<Reservation>), Error> {
        let mut scan = Unfinished { scan: Some(scan), memory: self.memory };
        loop {
            let done =
                self.handle.read_store(|store| scan.step(store)).await.map_err(Into::into)?;
            let held_bytes = scan.held_bytes();
            self.check(held_bytes)?;
            if held_bytes > reservation.as_ref().map_or(SMALL_BYTES, Reservation::bytes) {
                // Release the old reservation before waiting for a larger one, to avoid deadlock.
                drop(reservation.take());
                let mut bytes = held_bytes;
                if !done {
                    bytes = bytes.max(self.measured(scan.estimate()).await?.peak_bytes());
                }
                let bytes = bytes.min(self.memory.bytes_max());
                reservation = Some(self.memory.reserve(self.client, bytes).await?);
            }
            if done {
                return Ok((scan.into_inner(), reservation));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Measures the final size of a scan. Fails as soon as it exceeds the response size limit.
    async fn measured(&self, mut estimate: Estimate) -> Result<Estimate, Error> {
        while !self.handle.read_store(|store| estimate.step(store, STEP_KEYS)).await {
            self.check(estimate.held_bytes())?;
            tokio::task::yield_now().await;
        }
        self.check(estimate.held_bytes())?;
        Ok(estimate)
    }

    /// The sorted result of `scan`.
    async fn collected<S: Scan>(&self, scan: S) -> S::Collected {
        if !scan.is_long_to_sort() {
            return scan.collect();
        }
        let (done, sorted) = oneshot::channel();
        self.memory.run_in_background(Box::new(move || drop(done.send(scan.collect()))));
        sorted.await.expect("queued background work always runs")
    }
}

fn shrink(reservation: &mut Option<Reservation>, bytes: u64) {
    if let Some(reservation) = reservation {
        reservation.shrink(bytes);
    }
}

/// A guard around a running scan. If the read is cancelled, large results are freed in the
/// background.
struct Unfinished<'a, S: Scan> {
    scan: Option<S>,
    memory: &'a ResponseMemory,
}

impl<S: Scan> Unfinished<'_, S> {
    fn step(&mut self, store: &Store) -> Result<bool, S::StepError> {
        self.scan.as_mut().expect("only `into_inner` takes the scan").step(store)
    }

    fn held_bytes(&self) -> u64 {
        self.scan.as_ref().map_or(0, Scan::held_bytes)
    }

    fn estimate(&self) -> Estimate {
        self.scan.as_ref().expect("only `into_inner` takes the scan").estimate()
    }

    fn into_inner(mut self) -> S {
        self.scan.take().expect("only `into_inner` takes the scan")
    }
}

impl<S: Scan> Drop for Unfinished<'_, S> {
    fn drop(&mut self) {
        if let Some(scan) = self.scan.take().filter(|scan| scan.held_bytes() > SMALL_BYTES) {
            self.memory.run_in_background(Box::new(move || drop(scan)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, RwLock};

    use super::*;
    use crate::kv::{
        AuthRequest, DeleteRangeRequest, LogPosition, Machine, PutRequest, RequestOp, SortOrder,
        SortTarget,
    };

    /// The total response memory. One response may use half, and an eighth is kept for medium
    /// responses.
    const MEMORY_BYTES: u64 = 8 << 20;

    /// A store and its reader.
    struct Node {
        machine: Arc<RwLock<Machine>>,
        handle: Handle,
        memory: ResponseMemory,
    }

    impl Node {
        fn new() -> Self {
            let machine = Arc::new(RwLock::new(Machine::new()));
            let (handle, _) = Handle::for_tests(Arc::clone(&machine), vec![]);
            let memory = ResponseMemory::new(MEMORY_BYTES, std::sync::mpsc::sync_channel(1).0);
            Self { machine, handle, memory }
        }

        fn apply(&self, command: Command) -> Answer {
            let mut machine = self.machine.write().expect("not poisoned");
            let index = machine.applied() + 1;
            machine
                .apply_and_answer(LogPosition { term: 1, index }, command)
                .expect("a valid command")
        }

        /// Writes `keys` keys with values of the given size.
        fn fill(&self, keys: usize, value_bytes: usize) {
            for number in 0..keys {
                let (key, value) = (format!("{number:04}").into(), vec![b'v'; value_bytes].into());
                self.apply(Command::Put(PutRequest { key, value, ..PutRequest::default() }));
            }
        }

        fn reader(&self) -> Reader<'_> {
            Reader { handle: &self.handle, memory: &self.memory, client: None }
        }
    }

    fn all() -> RangeRequest {
        RangeRequest { key: "0".into(), range_end: "a".into(), ..RangeRequest::default() }
    }

    fn deletion() -> Command {
        let RangeRequest { key, range_end, .. } = all();
        Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true })
    }

    fn reserved_bytes(reservation: Option<Reservation>) -> u64 {
        reservation.expect("the response is not small").bytes()
    }

    #[tokio::test(start_paused = true)]
    async fn response_reserves_only_the_memory_that_it_needs() {
        let node = Node::new();
        node.fill(2000, 1024);
        let reader = node.reader();
        let sent = node.memory.reserve(None, node.memory.bytes_max()).await;
        assert!(sent.is_ok() && node.memory.available_bytes() < node.memory.bytes_max());
        let last_written = RangeRequest {
            sort_order: SortOrder::Descend,
            sort_target: SortTarget::Mod,
            limit: 100,
            ..all()
        };
        let page = RangeRequest { limit: 500, ..all() };
        for request in [all(), page, last_written] {
            let (response, reservation) = reader.range(request).await.expect("enough memory");
            assert_eq!(reserved_bytes(reservation), response.kvs.held_bytes());
        }
        let success = vec![RequestOp::Range(all())];
        let txn = TxnRequest { success, ..TxnRequest::default() };
        let (response, reservation) = reader.txn(txn).await.expect("enough memory");
        assert_eq!(reserved_bytes(reservation), response.held_bytes());
        let reservation = reader.prepare(&deletion()).await.expect("enough memory");
        let answer = node.apply(deletion());
        let (response, reservation) =
            reader.answer(answer, reservation).await.expect("enough memory");
        assert_eq!(reserved_bytes(reservation), response.held_bytes());
    }

    #[tokio::test(start_paused = true)]
    async fn write_reserves_memory_for_its_response_before_it_is_proposed() {
        let node = Node::new();
        node.fill(2, 40_000);
        let put = |prev_kv| PutRequest { key: "0000".into(), prev_kv, ..PutRequest::default() };
        let get = |key: &'static str| {
            RequestOp::Range(RangeRequest { key: key.into(), ..Default::default() })
        };
        let txn =
            |success, failure| Command::Txn(TxnRequest { success, failure, compare: Vec::new() });
        let delete = DeleteRangeRequest { key: "0001".into(), prev_kv: true, ..Default::default() };
        let large = PutRequest { key: "new".into(), value: vec![0; 40_000].into(), ..put(false) };
        let kept = PutRequest { key: "new".into(), ignore_value: true, ..put(true) };
        for (command, tens_of_kb) in [
            (Command::Put(put(false)), 0),
            (Command::Put(put(true)), 4),
            (Command::DeleteRange(delete), 4),
            (txn(vec![RequestOp::Put(put(true)), get("0001")], vec![]), 8),
            (txn(vec![RequestOp::Put(put(false))], vec![get("0000")]), 0),
            (txn(vec![RequestOp::Put(large), get("new")], vec![]), 4),
            (Command::Put(kept), 6),
        ] {
            let reservation = node.reader().prepare(&command).await.expect("enough memory");
            assert_eq!(
                reservation.map_or(0, |reserved| reserved.bytes()) / 10_000,
                tens_of_kb,
                "{command:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn role_list_response_reserves_memory_only_when_it_is_large() {
        let (node, list) = (Node::new(), Command::Auth(AuthRequest::RoleList));
        for (name_bytes, is_reserved) in [(10, false), (100_000, true)] {
            node.apply(Command::Auth(AuthRequest::RoleAdd { name: "r".repeat(name_bytes) }));
            let before = node.reader().prepare(&list).await.expect("enough memory");
            assert_eq!(before.is_some(), is_reserved);
            let answered = node.reader().answer(node.apply(list.clone()), before).await;
            let (_, kept) = answered.expect("enough memory");
            assert_eq!(kept.is_some_and(|kept| kept.bytes() > name_bytes as u64), is_reserved);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_reads_succeed_when_their_total_size_exceeds_the_memory_budget() {
        let node = Node::new();
        node.fill(3000, 1024);
        let reader = node.reader();
        let read = || async { reader.range(all()).await.map(drop) };
        let outcomes = tokio::join!(read(), read(), read(), read());
        assert_eq!(outcomes, (Ok(()), Ok(()), Ok(()), Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn memory_reservation_grows_when_a_response_exceeds_its_estimate() {
        // Cover both forms of a write's result: deleting 100 keys yields `Answer::Ready`, and
        // deleting 600 yields `Answer::Pending`.
        for keys in [100, 600] {
            let node = Node::new();
            node.fill(keys, 1024);
            let reader = node.reader();
            let reservation = reader.prepare(&deletion()).await.expect("enough memory");
            let before = reservation.as_ref().map_or(0, Reservation::bytes);
            node.fill(keys, 4096);
            let answer = node.apply(deletion());
            let (response, reservation) =
                reader.answer(answer, reservation).await.expect("enough memory");
            assert!(response.held_bytes() > before, "{keys} keys");
            assert_eq!(reserved_bytes(reservation), response.held_bytes());
        }
    }
}
