//! Batches concurrent commands into one driver event.
//!
//! If each caller woke the driver, the driver would send and write the first command of a burst
//! while the others are still being decoded. The batcher is a task on the callers' runtime, so it
//! runs after the whole burst is decoded. It uses no timer, so a single command is not delayed.

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::node::event::Event;

use super::reply::{ProposalReply, ReplyChannels};

/// An encoded command, and the caller that waits for its outcome.
pub(crate) type Waiting = (Bytes, ProposalReply);

/// Maximum number of commands in one event.
const BATCH_MAX: usize = 128;

/// Forwards commands to the driver until the driver exits or all command senders are dropped.
pub(crate) async fn run(
    mut commands: mpsc::Receiver<Waiting>,
    driver: mpsc::Sender<Event<ReplyChannels>>,
) {
    let mut batch = Vec::new();
    while commands.recv_many(&mut batch, BATCH_MAX).await > 0 {
        if driver.send(Event::ProposeAll(std::mem::take(&mut batch))).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn commands_reach_the_driver_in_order_in_bounded_batches() {
        let (commands, queued) = mpsc::channel(200);
        let (driver, mut events) = mpsc::channel(8);
        for number in 0..200_u8 {
            commands.try_send((vec![number].into(), oneshot::channel().0)).expect("there is room");
        }
        drop(commands);
        run(queued, driver).await;
        for expected in [0..128, 128..200] {
            let Some(Event::ProposeAll(batch)) = events.recv().await else { panic!("a batch") };
            assert!(batch.iter().map(|(data, _)| data[0]).eq(expected));
        }
    }
}
