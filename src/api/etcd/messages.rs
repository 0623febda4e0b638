//! Streams of responses: each message is created after the client has read the previous one.

use futures_util::future::BoxFuture;
use tonic::Status;

use crate::server::Reservation;

use super::encode::Parts;

/// The messages of one call.
pub(crate) type Messages = Box<dyn Collect>;

/// The next message, with the memory that is reserved for it; `None` after the last.
pub(crate) type NextMessage = Result<Option<(Parts, Option<Reservation>)>, Status>;

/// Collects the messages of one call. After an error there are no more.
pub(crate) trait Collect: Send {
    /// Waits for the next one.
    fn next(&mut self) -> BoxFuture<'_, NextMessage>;
}
