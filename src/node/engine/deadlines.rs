//! Fails the requests whose deadline has passed, each with the appropriate error.

use crate::node::client::reply::{Replies, Reply};
use crate::testpoints::mutate;

use super::super::error::RequestError;
use super::super::event::Effect;
use super::Engine;
use super::pending::Tick;
use super::reads::ReadWaiter;

impl<T: Replies> Engine<T> {
    /// The deadline for a request that arrives now.
    pub(super) fn deadline(&self) -> Tick {
        self.now + Tick::from(self.config.request_ticks)
    }

    pub(super) fn expire(&mut self) {
        let (in_doubt, without_effect) = match self.seen.leader {
            Some(_) => (RequestError::Timeout, RequestError::TooManyRequests),
            None => (RequestError::LeaderChanged, RequestError::NoLeader),
        };
        mutate!(DoubtDenied => let in_doubt = RequestError::NoLeader);
        for (reply, why) in self.pending_proposals.expired(self.now, in_doubt, without_effect) {
            self.fail([Reply::Proposal(reply)], why);
        }
        for (reply, why) in self.membership.changes.expired(self.now) {
            self.fail([Reply::Done(reply)], why);
        }
        let reads = self.reads.expired(self.now).into_iter().map(ReadWaiter::into_reply);
        let leases = self.leases.awaiting_checkpoint.expired(self.now).into_iter();
        let transfers = self.transfers.expired(self.now).into_iter();
        let late = reads
            .chain(leases.map(|(_, reply)| Reply::LeaseTimes(reply)))
            .chain(transfers.map(|((), reply)| Reply::Done(reply)));
        self.fail(late, RequestError::Timeout);
    }

    /// Fails all of these requests with the same error.
    pub(super) fn fail(&mut self, replies: impl IntoIterator<Item = Reply<T>>, why: RequestError) {
        self.effects.extend(replies.into_iter().map(|reply| Effect::Fail(reply, why)));
    }
}
