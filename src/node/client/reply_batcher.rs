//! Replies to commands that were applied together.
//!
//! The state machine applies hundreds of commands at once. If its thread woke the callers, each
//! wake-up would cost a system call, and each caller would send its response separately. Instead, a
//! task on the callers' runtime wakes them all, so the responses of one connection leave together.

use tokio::sync::mpsc;

use crate::node::error::RequestError;

use super::reply::{Applied, ProposalReply};

/// The callers of commands, each with the outcome of its command.
pub type ReplyBatch<T = ProposalReply> = Vec<(T, Result<Applied, RequestError>)>;

/// Sends the replies until the state machine is gone.
pub(crate) async fn run(mut batches: mpsc::UnboundedReceiver<ReplyBatch>) {
    while let Some(batch) = batches.recv().await {
        send(batch);
    }
}

/// Sends the replies of one batch.
pub(crate) fn send(batch: ReplyBatch) {
    for (reply, outcome) in batch {
        // Ignore a send error, because the caller might have stopped waiting.
        let _ = reply.send(outcome);
    }
}
