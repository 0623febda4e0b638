//! Reply channels, each of which carries the single reply to a request.
//!
//! Each kind of request has its own type of channel, so that a reply cannot go to the caller of
//! another kind. In the simulation, a request number replaces the channel.

use std::fmt::Debug;
use std::time::Instant;

use tokio::sync::oneshot;

use crate::kv;
use crate::node::engine::lessor::LeaseTime;
use crate::node::error::RequestError;
use crate::raft::{Index, Term};

/// The outcome of an applied command.
#[derive(Debug)]
pub struct Applied {
    /// The state machine's result. Errors are deterministic too: every member gets the same one.
    pub answer: Result<kv::Answer, kv::Error>,
    /// The index of the command's log entry.
    pub index: Index,
    /// The term of the command's log entry.
    pub term: Term,
    /// When the state machine began to apply the batch with this command, if that is known.
    pub batch_began: Option<Instant>,
}

/// The types of reply channels: those of the real node, of the simulator, or of a test.
pub trait Replies: Debug {
    /// The channel for a command. It carries the state machine's result.
    type Proposal: Debug;
    /// The channel for a request whose reply has no value: a read index, a leadership transfer or a
    /// membership change.
    type Done: Debug;
    /// The channel for a request for the remaining times of leases.
    type LeaseTimes: Debug;
}

/// A reply channel of any kind, for a request that failed.
#[derive(Debug)]
pub enum Reply<T: Replies> {
    /// For a command.
    Proposal(T::Proposal),
    /// The reply channel of a read index request, a leadership transfer or a membership change.
    Done(T::Done),
    /// The reply channel of a request for the remaining times of leases.
    LeaseTimes(T::LeaseTimes),
}

/// The reply types of the real node: channels to the callers.
#[derive(Clone, Copy, Debug)]
pub enum ReplyChannels {}

/// The channel on which the caller of a command waits.
pub type ProposalReply = oneshot::Sender<Result<Applied, RequestError>>;

impl Replies for ReplyChannels {
    type Proposal = ProposalReply;
    type Done = oneshot::Sender<Result<(), RequestError>>;
    type LeaseTimes = oneshot::Sender<Result<Vec<Option<LeaseTime>>, RequestError>>;
}

impl Reply<ReplyChannels> {
    /// Sends the error to the caller, if the caller is still waiting.
    pub(crate) fn fail(self, why: RequestError) {
        match self {
            Self::Proposal(reply) => {
                let _ = reply.send(Err(why));
            }
            Self::Done(reply) => {
                let _ = reply.send(Err(why));
            }
            Self::LeaseTimes(reply) => {
                let _ = reply.send(Err(why));
            }
        }
    }
}

/// Tests use numbers in place of channels.
impl Replies for u32 {
    type Proposal = Self;
    type Done = Self;
    type LeaseTimes = Self;
}

impl<T: Replies<Proposal = T, Done = T, LeaseTimes = T>> Reply<T> {
    /// Unwraps the reply channel. Available if all kinds of request use the same channel type.
    pub fn into_inner(self) -> T {
        match self {
            Self::Proposal(reply) | Self::Done(reply) | Self::LeaseTimes(reply) => reply,
        }
    }
}
