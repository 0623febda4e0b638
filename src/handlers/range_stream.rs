//! Reads a range in chunks (etcd 3.7's `RangeStream`). A stream needs memory for only one chunk,
//! whatever the size of the range.
//!
//! All chunks have the revision of the first. History is pinned only while a chunk is read, so a
//! slow client does not prevent compaction. If the revision is compacted between two chunks, the
//! stream fails.
//!
//! As in etcd, a stream is always sorted by key and cannot filter by revision. Other orders and
//! filters would need the whole range at once.

use bytes::Bytes;

use crate::kv::{Access, Found, RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::raft::Term;

use super::{Caller, Consistency, Error, ReadPermit, Reservation, Server};

/// The number of keys in the first chunk, as in etcd.
const FIRST_CHUNK_KEYS: usize = 10;

/// A chunk has at most this many times the keys of the one before, because few keys say little
/// about the size of the next. The second chunk can complete a page of Kubernetes, 500 keys.
const GROWTH_MAX: usize = 50;

/// A range being read in chunks.
pub(crate) struct RangeStream {
    server: Server,
    caller: Caller,
    permit: ReadPermit,
    /// The request for the remaining keys. Its start key and limit are updated after each chunk.
    rest: RangeRequest,
    /// Whether the request has a limit.
    limited: bool,
    chunk_keys: usize,
    streamed_keys: i64,
    /// The store's revision when the first chunk was read. It goes into the response header.
    header: Option<i64>,
    ended: bool,
}

/// A chunk of a range.
#[derive(Debug)]
pub(crate) struct RangeChunk {
    /// The keys. In the last chunk, `more` and `count` are those of the whole range.
    pub(crate) response: RangeResponse<Found>,
    /// Whether this is the last chunk.
    pub(crate) last: bool,
    /// The term in which the chunk was read.
    pub(crate) term: Term,
    /// Memory reserved for the chunk, released on drop. Small chunks have no reservation.
    pub(crate) reservation: Option<Reservation>,
}

impl Server {
    /// Begins to read a range in chunks.
    ///
    /// # Errors
    ///
    /// [`Error`]; [`Error::StreamedSort`] and [`Error::StreamedFilter`] if the request needs the
    /// whole range at once.
    pub(crate) async fn range_stream(
        &self,
        caller: &Caller,
        request: RangeRequest,
        consistency: Consistency,
    ) -> Result<RangeStream, Error> {
        request.validate()?;
        match (request.sort_order, request.sort_target) {
            (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key) => {}
            (SortOrder::Ascend | SortOrder::Descend, _) => return Err(Error::StreamedSort),
        }
        if request.has_filters() {
            return Err(Error::StreamedFilter);
        }
        self.wait_for(consistency).await?;
        let permit = self.authorize(caller, Access::Range(&request)).await?;
        Ok(RangeStream {
            server: self.clone(),
            caller: caller.clone(),
            permit,
            limited: request.limit > 0,
            rest: RangeRequest {
                sort_order: SortOrder::None,
                sort_target: SortTarget::Key,
                ..request
            },
            chunk_keys: FIRST_CHUNK_KEYS,
            streamed_keys: 0,
            header: None,
            ended: false,
        })
    }
}

impl RangeStream {
    /// The next chunk. None after the last.
    ///
    /// # Errors
    ///
    /// [`Error`], which ends the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<RangeChunk>, Error> {
        if self.ended {
            return Ok(None);
        }
        let (mut response, reservation) = loop {
            match self.read().await {
                // Retry with fewer keys: these values are larger than those of earlier chunks.
                Err(Error::ResponseTooLarge) if self.chunk_keys > 1 => self.chunk_keys /= 2,
                read => break read?,
            }
        };
        self.server.ensure_still_permitted(self.permit)?;
        let header = *self.header.get_or_insert(response.revision);
        if self.rest.revision <= 0 {
            self.rest.revision = header;
        }
        response.revision = header;
        // The chunk has counted from its own first key.
        response.count += self.streamed_keys;
        self.advance(&response);
        self.ended = !response.more || (self.limited && self.rest.limit == 0);
        let term = self.server.handle().status().term;
        Ok(Some(RangeChunk { response, last: self.ended, term, reservation }))
    }

    /// Reads one chunk. A count or a single key always takes just one chunk.
    ///
    /// The chunk that reaches the limit is an ordinary page, which counts the rest of the range.
    /// Kubernetes opens a stream for each page of a list, and a page reuses the count of the last.
    async fn read(&self) -> Result<(RangeResponse<Found>, Option<Reservation>), Error> {
        let reader = self.server.reader(&self.caller);
        let request = self.rest.clone();
        let chunk_keys = i64::try_from(self.chunk_keys).unwrap_or(i64::MAX);
        let reaches_limit = self.limited && request.limit <= chunk_keys;
        if request.count_only || request.range_end.is_empty() || reaches_limit {
            return reader.range(request).await;
        }
        reader.first_keys(RangeRequest { limit: chunk_keys, ..request }).await
    }

    /// Moves past the last key of `chunk`, and adjusts the number of keys per chunk so that the
    /// next chunk is about as large as the request size limit.
    fn advance(&mut self, chunk: &RangeResponse<Found>) {
        let keys = chunk.kvs.len();
        let keys = i64::try_from(keys).unwrap_or(i64::MAX);
        self.streamed_keys += keys;
        if self.limited {
            self.rest.limit -= keys;
        }
        if let Some(last) = chunk.kvs.last_key() {
            let mut next = Vec::with_capacity(last.len() + 1);
            next.extend_from_slice(last);
            next.push(0);
            self.rest.key = Bytes::from(next);
        }
        let request_bytes_max = self.server.handle().limits().request_bytes_max as u64;
        let bytes_aim = request_bytes_max.min(self.server.response_memory().bytes_max() / 4);
        if let Some(key_bytes) = chunk.kvs.held_bytes().checked_div(keys.cast_unsigned()) {
            let fitting = usize::try_from(bytes_aim / key_bytes).unwrap_or(usize::MAX);
            self.chunk_keys = fitting.clamp(1, self.chunk_keys.saturating_mul(GROWTH_MAX));
        }
    }
}
