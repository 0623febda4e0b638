//! Detours: frames that travel on a stream of another kind, because their own stream is not open.
//!
//! The frame is wrapped in an otherwise empty frame of the carrying stream's type. The inner frame
//! is complete, and includes its own route.

use super::decode::{Decoder, Error};
use super::encode::{Call, Frame};
use crate::proto::raft as wire;
use crate::proto::raft::detour::Frame as Detoured;
use crate::raft::message::Message;
use crate::raft::types::Term;

/// Maximum number of leases in one request. No member sends more.
const LEASES_MAX: usize = 4096;

/// Wraps `frame` in an `AppendRequest`. `None` for a snapshot, which needs its own connection.
pub(crate) fn on_append_requests(frame: Frame) -> Option<wire::AppendRequest> {
    match frame {
        Frame::Append(frame) | Frame::Heartbeat(frame) => Some(frame),
        other => {
            let body = wire::append_request::Body::Detour(Box::new(detour(other)?));
            Some(wire::AppendRequest { body: Some(body), ..Default::default() })
        }
    }
}

/// Wraps `frame` in an `AppendReply`. `None` for a snapshot, which needs its own connection.
pub(crate) fn on_append_replies(frame: Frame) -> Option<wire::AppendReply> {
    match frame {
        Frame::AppendReply(frame) | Frame::HeartbeatReply(frame) => Some(frame),
        other => {
            let body = wire::append_reply::Body::Detour(Box::new(detour(other)?));
            Some(wire::AppendReply { body: Some(body), ..Default::default() })
        }
    }
}

/// Wraps `frame` in a `ForwardRequest`. `None` for a snapshot, which needs its own connection.
pub(crate) fn on_forward_requests(frame: Frame) -> Option<wire::ForwardRequest> {
    match frame {
        Frame::Forward(frame) => Some(frame),
        other => {
            let body = wire::forward_request::Body::Detour(Box::new(detour(other)?));
            Some(wire::ForwardRequest { body: Some(body), ..Default::default() })
        }
    }
}

/// Wraps `frame` in a `ForwardReply`. `None` for a snapshot, which needs its own connection.
pub(crate) fn on_forward_replies(frame: Frame) -> Option<wire::ForwardReply> {
    match frame {
        Frame::ForwardReply(frame) => Some(frame),
        other => {
            let body = wire::forward_reply::Body::Detour(Box::new(detour(other)?));
            Some(wire::ForwardReply { body: Some(body), ..Default::default() })
        }
    }
}

fn detour(frame: Frame) -> Option<wire::Detour> {
    let frame = match frame {
        Frame::Call(Call::Vote(frame)) => Detoured::VoteRequest(frame),
        Frame::Call(Call::TimeoutNow(frame)) => Detoured::TimeoutNow(frame),
        Frame::VoteReply(frame) => Detoured::VoteReply(frame),
        Frame::Append(frame) | Frame::Heartbeat(frame) => Detoured::Append(frame.into()),
        Frame::AppendReply(frame) | Frame::HeartbeatReply(frame) => {
            Detoured::AppendReply(frame.into())
        }
        Frame::Forward(frame) => Detoured::Forward(frame.into()),
        Frame::ForwardReply(frame) => Detoured::ForwardReply(frame.into()),
        Frame::Snapshot(_) => return None,
    };
    Some(wire::Detour { frame: Some(frame) })
}

/// The content of a frame that a peer sent.
#[derive(Debug)]
pub(crate) enum Received {
    /// A message of Raft.
    Message(Message),
    /// A lease request, and its sender's term.
    LeaseRequest(wire::AskLeaseTimes, Term),
    /// The reply to a lease request.
    LeaseReply(wire::LeaseTimesAnswer),
}

/// A frame that a stream carries.
pub(crate) trait Streamed: Send + 'static {
    /// Decodes the frame's content. If the frame only wraps a frame of another stream (a detour),
    /// decodes that inner frame.
    fn read(self, decoder: &Decoder) -> Result<Received, Error>;

    /// The ping's number, if the frame is a ping. The receiver answers pings at once.
    fn ping(&self) -> Option<u64> {
        None
    }

    /// The number of the answered ping, if the frame is a pong.
    fn pong(&self) -> Option<u64> {
        None
    }
}

impl Streamed for wire::AppendRequest {
    fn read(self, decoder: &Decoder) -> Result<Received, Error> {
        match self.body {
            Some(wire::append_request::Body::Detour(detour)) => detoured(decoder, *detour),
            _ => decoder.append_request(self).map(Received::Message),
        }
    }

    fn ping(&self) -> Option<u64> {
        match self.body {
            Some(wire::append_request::Body::Ping(number)) => Some(number),
            _ => None,
        }
    }
}

impl Streamed for wire::AppendReply {
    fn read(self, decoder: &Decoder) -> Result<Received, Error> {
        match self.body {
            Some(wire::append_reply::Body::Detour(detour)) => detoured(decoder, *detour),
            _ => decoder.append_reply(&self).map(Received::Message),
        }
    }

    fn pong(&self) -> Option<u64> {
        match self.body {
            Some(wire::append_reply::Body::Pong(number)) => Some(number),
            _ => None,
        }
    }
}

impl Streamed for wire::ForwardRequest {
    fn read(self, decoder: &Decoder) -> Result<Received, Error> {
        match self.body {
            Some(wire::forward_request::Body::Detour(detour)) => detoured(decoder, *detour),
            _ => forward_request(decoder, self),
        }
    }
}

impl Streamed for wire::ForwardReply {
    fn read(self, decoder: &Decoder) -> Result<Received, Error> {
        match self.body {
            Some(wire::forward_reply::Body::Detour(detour)) => detoured(decoder, *detour),
            _ => forward_reply(decoder, self),
        }
    }
}

fn detoured(decoder: &Decoder, detour: wire::Detour) -> Result<Received, Error> {
    let message = match detour.frame.ok_or(Error::Missing("frame"))? {
        Detoured::VoteRequest(frame) => decoder.vote_request(&frame),
        Detoured::VoteReply(frame) => decoder.vote_reply(&frame),
        Detoured::TimeoutNow(frame) => decoder.timeout_now(&frame),
        // These decoders refuse a frame that wraps yet another frame, so wrapping cannot nest.
        Detoured::Append(frame) => decoder.append_request(*frame),
        Detoured::AppendReply(frame) => decoder.append_reply(&frame),
        Detoured::Forward(frame) => return forward_request(decoder, *frame),
        Detoured::ForwardReply(frame) => return forward_reply(decoder, *frame),
    };
    message.map(Received::Message)
}

fn forward_request(decoder: &Decoder, frame: wire::ForwardRequest) -> Result<Received, Error> {
    match frame.body {
        Some(wire::forward_request::Body::AskLeaseTimes(request)) => {
            decoder.admit(frame.route.as_ref())?;
            let (count, max) = (request.questions.len(), LEASES_MAX);
            if count > max {
                return Err(Error::TooMany { what: "leases", count, max });
            }
            Ok(Received::LeaseRequest(request, Term(frame.term)))
        }
        _ => decoder.forward_request(frame).map(Received::Message),
    }
}

fn forward_reply(decoder: &Decoder, frame: wire::ForwardReply) -> Result<Received, Error> {
    match frame.body {
        Some(wire::forward_reply::Body::LeaseTimes(reply)) => {
            decoder.admit(frame.route.as_ref())?;
            Ok(Received::LeaseReply(reply))
        }
        _ => decoder.forward_reply(frame).map(Received::Message),
    }
}
