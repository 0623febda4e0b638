//! Tracks whether this member's clients may have seen newer data than its own store has.
//!
//! Example: a lagging member forwards a read, which shows revision 71. Then it loses its last link.
//! Its own store is at revision 6, and must answer no read until it has caught up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::time::sleep;

use crate::handlers::Server;
use crate::node::{Handle, RequestError};

use super::POLL_INTERVAL;

/// Counts the answers that clients got at this member, but not from its present store. Clones share
/// the counts.
#[derive(Clone, Default)]
pub(in super::super) struct Shown(Arc<Counts>);

#[derive(Default)]
struct Counts {
    answers: AtomicU64,
    /// How many of these answers the store is known to have reached.
    reached: AtomicU64,
    has_grown: Notify,
}

impl Shown {
    /// Counts an answer, before its client gets it.
    pub(super) fn count(&self) {
        self.0.answers.fetch_add(1, Ordering::SeqCst);
        self.0.has_grown.notify_one();
    }

    /// Whether a client may have seen data that the store lacks.
    pub(in super::super) fn is_ahead(&self) -> bool {
        self.0.reached.load(Ordering::SeqCst) < self.0.answers.load(Ordering::SeqCst)
    }

    /// Waits until the store has reached all answers so far.
    pub(in super::super) async fn catch_up(&self, handle: &Handle) -> Result<(), RequestError> {
        let answers = self.0.answers.load(Ordering::SeqCst);
        handle.read_index().await?;
        self.0.reached.fetch_max(answers, Ordering::SeqCst);
        Ok(())
    }

    /// Catches up whenever the member can, so that its reads need no quorum when one is lost.
    pub(super) async fn follow(&self, server: &Server) {
        loop {
            while self.is_ahead() {
                if server.diverts_calls() || self.catch_up(server.handle()).await.is_err() {
                    sleep(POLL_INTERVAL).await;
                }
            }
            self.0.has_grown.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Event;

    #[tokio::test]
    async fn only_a_successful_read_index_that_began_after_an_answer_reaches_it() {
        for (outcome, is_answered_meanwhile, is_ahead) in [
            (Ok(()), false, false),
            (Ok(()), true, true),
            (Err(RequestError::NoLeader), false, true),
        ] {
            let (handle, mut ends) = Handle::for_tests(Arc::default(), Vec::new());
            let shown = Shown::default();
            assert!(!shown.is_ahead());
            shown.count();
            let node = async {
                let Some(Event::Read { reply }) = ends.requests.recv().await else { return };
                if is_answered_meanwhile {
                    shown.count();
                }
                reply.send(outcome).expect("the reader waits");
            };
            assert_eq!(tokio::join!(shown.catch_up(&handle), node).0, outcome);
            assert_eq!(shown.is_ahead(), is_ahead, "{outcome:?} {is_answered_meanwhile}");
        }
    }
}
