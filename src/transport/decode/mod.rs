//! The decoder: validates a frame of `raft.v1` and converts it to a [`Message`].
//!
//! Malformed frames are refused here. Ids must not be zero, terms and indexes have a maximum,
//! entries must be consecutive, values of enums must be known, and sets have a maximum size. The
//! core checks the meaning of a message. Nothing here does I/O, and no input causes a panic.
//!
//! The size in bytes is checked earlier: the server and the clients refuse a frame larger than
//! [`Config::frame_bytes_max`](super::Config::frame_bytes_max) while they read it.

use crate::proto::raft as wire;
use crate::raft::message::{Body, LogExtent, Message, Refusal};
use crate::raft::types::{
    Entry, EntryId, Index, NUMBER_MAX, NodeId, Payload, Proposal, RequestId, SnapshotMeta, Term,
};
use crate::raft::{CHANGES_MAX, ChangeError, MEMBERS_MAX};
use crate::testpoints::mutate;

use super::Introduction;

pub(crate) use error::Error;
use membership::{change_in, config};

mod error;
mod membership;

/// Maximum number of entries, proposals or refused requests in one frame.
pub(crate) const ITEMS_MAX: usize = 65_536;

/// The lane that a stream belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The connection for votes, heartbeats, `TimeoutNow`, and forwarded requests.
    Control,
    /// For entries.
    Bulk,
}

/// The lane in the first frame of an `AppendEntries` stream.
pub(crate) fn append_lane(frame: &wire::AppendRequest) -> Result<Lane, Error> {
    match &frame.body {
        Some(wire::append_request::Body::Hello(hello)) => lane(hello),
        _ => Err(Error::Missing("hello")),
    }
}

/// The lane in the first frame of a `Forward` stream.
pub(crate) fn forward_lane(frame: &wire::ForwardRequest) -> Result<Lane, Error> {
    match &frame.body {
        Some(wire::forward_request::Body::Hello(hello)) => lane(hello),
        _ => Err(Error::Missing("hello")),
    }
}

/// The attributes of the sender in the first frame of a stream, if they are valid.
pub(crate) fn introduction(frame: &wire::AppendRequest) -> Option<Introduction> {
    let Some(wire::append_request::Body::Hello(hello)) = &frame.body else { return None };
    let is_valid = |text: &str| {
        !text.is_empty()
            && text.len() <= Introduction::BYTES_MAX
            && !text.chars().any(char::is_control)
    };
    (is_valid(&hello.name) && is_valid(&hello.client_address)).then(|| Introduction {
        name: hello.name.clone(),
        client_addr: hello.client_address.clone(),
    })
}

fn lane(hello: &wire::Hello) -> Result<Lane, Error> {
    match wire::Lane::try_from(hello.lane) {
        Ok(wire::Lane::Control) => Ok(Lane::Control),
        Ok(wire::Lane::Bulk) => Ok(Lane::Bulk),
        Ok(wire::Lane::Unspecified) | Err(_) => Err(unknown("lane", hello.lane)),
    }
}

/// Checks the cluster and the receiver in `route`, and returns the sender. Whether the sender is a
/// member is checked later, against the table of peers.
pub(crate) fn sender(
    cluster: u64,
    me: NodeId,
    route: Option<&wire::Route>,
) -> Result<NodeId, Error> {
    let route = route.ok_or(Error::Missing("route"))?;
    let is_ours = route.cluster == cluster;
    mutate!(ClusterUnchecked => let is_ours = true);
    if !is_ours {
        return Err(Error::OtherCluster { theirs: route.cluster, ours: cluster });
    }
    let is_for_me = route.to == me.get();
    mutate!(TargetUnchecked => let is_for_me = true);
    if !is_for_me {
        return Err(Error::Misaddressed { to: route.to, me });
    }
    let from = node_id("sender", route.from)?;
    if from == me {
        return Err(Error::OutOfBounds { what: "sender", value: route.from });
    }
    Ok(from)
}

/// Decodes the frames of one peer.
#[derive(Clone, Copy, Debug)]
pub struct Decoder {
    /// The id of this cluster.
    pub cluster: u64,
    /// The id of this member.
    pub me: NodeId,
    /// The id of the peer. Frames from any other sender are refused.
    pub peer: NodeId,
}

impl Decoder {
    /// Checks the route of a frame.
    pub fn admit(&self, route: Option<&wire::Route>) -> Result<(), Error> {
        let from = sender(self.cluster, self.me, route)?;
        let is_peer = from == self.peer;
        mutate!(SenderUnchecked => let is_peer = true);
        if is_peer { Ok(()) } else { Err(Error::Impostor { from: from.get(), opener: self.peer }) }
    }

    fn message(&self, term: Term, body: Body) -> Message {
        Message { from: self.peer, to: self.me, term, body }
    }

    /// Decodes a vote request.
    pub fn vote_request(&self, frame: &wire::VoteRequest) -> Result<Message, Error> {
        self.admit(frame.route.as_ref())?;
        let term = live_term(frame.term)?;
        let last = entry_id("last", frame.last)?;
        if last.term > term {
            return Err(Error::OutOfBounds { what: "term of last", value: last.term.0 });
        }
        let (pre_vote, transfer) = (frame.pre_vote, frame.transfer);
        Ok(self.message(term, Body::RequestVote { last, pre_vote, transfer }))
    }

    /// Decodes a vote.
    pub fn vote_reply(&self, frame: &wire::VoteReply) -> Result<Message, Error> {
        self.admit(frame.route.as_ref())?;
        let term = any_term(frame.term)?;
        let wire::VoteReply { granted, pre_vote, removed, .. } = *frame;
        let body =
            if removed { Body::Removed { pre_vote } } else { Body::Vote { granted, pre_vote } };
        Ok(self.message(term, body))
    }

    /// Decodes a `TimeoutNow` message.
    pub fn timeout_now(&self, frame: &wire::TimeoutNowRequest) -> Result<Message, Error> {
        self.admit(frame.route.as_ref())?;
        Ok(self.message(live_term(frame.term)?, Body::TimeoutNow))
    }

    /// Decodes entries or a heartbeat.
    pub fn append_request(&self, frame: wire::AppendRequest) -> Result<Message, Error> {
        self.admit(frame.route.as_ref())?;
        let term = live_term(frame.term)?;
        let body = match frame.body.ok_or(Error::Missing("body"))? {
            wire::append_request::Body::Append(append) => append_in(term, append)?,
            wire::append_request::Body::Heartbeat(beat) => {
                let successor = NodeId::new(beat.successor);
                let commit = index("commit", beat.commit)?;
                let committed = index("leader_commit", beat.leader_commit)?;
                let leader_log =
                    LogExtent { committed, last: index("leader_last", beat.leader_last)? };
                Body::Heartbeat { commit, round: beat.round, successor, leader_log }
            }
            wire::append_request::Body::Hello(_) => return Err(Error::Missing("body after hello")),
            wire::append_request::Body::Detour(_) | wire::append_request::Body::Ping(_) => {
                return Err(Error::Missing("message"));
            }
        };
        Ok(self.message(term, body))
    }

    /// Decodes the reply to entries or to a heartbeat.
    pub fn append_reply(&self, frame: &wire::AppendReply) -> Result<Message, Error> {
        self.admit(frame.route.as_ref())?;
        let term = any_term(frame.term)?;
        let body = match frame.body.as_ref().ok_or(Error::Missing("body"))? {
            wire::append_reply::Body::Appended(appended) => {
                Body::Appended { last: index("last", appended.last)? }
            }
            wire::append_reply::Body::Rejected(rejected) => {
                let prev = index("prev", rejected.prev)?;
                let hint = entry_id("hint", rejected.hint)?;
                if hint.index > prev {
                    return Err(Error::OutOfBounds { what: "hint", value: hint.index.0 });
                }
                Body::Rejected { prev, hint }
            }
            wire::append_reply::Body::Heartbeat(reply) => {
                Body::HeartbeatReply { round: reply.round }
            }
            wire::append_reply::Body::Detour(_) | wire::append_reply::Body::Pong(_) => {
                return Err(Error::Missing("message"));
            }
        };
        Ok(self.message(term, body))
    }

    /// Decodes a request that a follower forwards to the leader.
    pub fn forward_request(&self, frame: wire::ForwardRequest) -> Result<Message, Error> {
        self.admit(frame.route.as_ref())?;
        let body = frame.body.ok_or(Error::Missing("body"))?;
        if let wire::forward_request::Body::AskMembers(wire::AskMembers {}) = body {
            // Allow term 0, because a new node without a leader also asks for the members.
            return Ok(self.message(any_term(frame.term)?, Body::AskMembers));
        }
        let term = live_term(frame.term)?;
        let body = match body {
            wire::forward_request::Body::Propose(propose) => {
                Body::Propose { proposals: proposals_in(self.peer, propose.proposals)? }
            }
            wire::forward_request::Body::ReadIndex(read) => {
                Body::ReadIndex { id: request_of(self.peer, read.id)? }
            }
            wire::forward_request::Body::Change(change) => {
                bounded("changes", change.changes.len(), CHANGES_MAX)?;
                let changes = change.changes.into_iter().map(change_in);
                let id = request_of(self.peer, change.id)?;
                Body::Change { id, changes: changes.collect::<Result<_, _>>()? }
            }
            wire::forward_request::Body::Hello(_) => {
                return Err(Error::Missing("body after hello"));
            }
            wire::forward_request::Body::AskMembers(_)
            | wire::forward_request::Body::AskLeaseTimes(_)
            | wire::forward_request::Body::Detour(_) => return Err(Error::Missing("message")),
        };
        Ok(self.message(term, body))
    }

    /// Decodes the leader's reply to a forwarded request.
    pub fn forward_reply(&self, frame: wire::ForwardReply) -> Result<Message, Error> {
        self.admit(frame.route.as_ref())?;
        let term = any_term(frame.term)?;
        let body = match frame.body.ok_or(Error::Missing("body"))? {
            wire::forward_reply::Body::ReadIndex(reply) => Body::ReadIndexReply {
                id: request_of(self.me, reply.id)?,
                index: index("index", reply.index)?,
            },
            wire::forward_reply::Body::Refused(refused) => {
                bounded("refused requests", refused.ids.len(), ITEMS_MAX)?;
                let why = refusal(refused.why)?;
                let ids = refused.ids.into_iter().map(|id| request_of(self.me, Some(id)));
                Body::Refused { ids: ids.collect::<Result<_, _>>()?, why }
            }
            wire::forward_reply::Body::Members(members) => {
                bounded("members", members.ids.len(), MEMBERS_MAX * 3)?;
                let ids = members.ids.into_iter().map(|id| node_id("member", id));
                Body::Members { ids: ids.collect::<Result<_, _>>()? }
            }
            wire::forward_reply::Body::LeaseTimes(_) | wire::forward_reply::Body::Detour(_) => {
                return Err(Error::Missing("message"));
            }
        };
        Ok(self.message(term, body))
    }

    /// Builds the `InstallSnapshot` message that the Raft core gets once a received snapshot is
    /// stored.
    pub(crate) fn installed(&self, term: Term, meta: SnapshotMeta) -> Message {
        self.message(term, Body::InstallSnapshot { meta: Box::new(meta) })
    }
}

/// Decodes the header of a snapshot: the term of the sender, and what the snapshot contains.
pub fn snapshot(header: &wire::SnapshotHeader) -> Result<(Term, SnapshotMeta), Error> {
    let term = live_term(header.term)?;
    let last = entry_id("last", header.last)?;
    if last.index == Index(0) {
        return Err(Error::OutOfBounds { what: "last", value: 0 });
    }
    if last.term > term {
        return Err(Error::OutOfBounds { what: "term of last", value: last.term.0 });
    }
    let config = config(header.config.as_ref().ok_or(Error::Missing("configuration"))?)?;
    Ok((term, SnapshotMeta { last, config }))
}

fn append_in(term: Term, append: wire::Append) -> Result<Body, Error> {
    bounded("entries", append.entries.len(), ITEMS_MAX)?;
    let prev = entry_id("prev", append.prev)?;
    let commit = index("commit", append.commit)?;
    let mut entries = Vec::with_capacity(append.entries.len());
    let mut before = prev;
    for frame in append.entries {
        let entry = entry(frame)?;
        let (found, expected) = (entry.id.index, before.index.next());
        if found != expected {
            return Err(Error::Disorder { what: "entry", before: before.index.0, found: found.0 });
        }
        if entry.id.term < before.term {
            let (before, found) = (before.term.0, entry.id.term.0);
            return Err(Error::Disorder { what: "entry of term", before, found });
        }
        before = entry.id;
        entries.push(entry);
    }
    // No entry may have a term above the leader's. The last entry has the highest term, so only it
    // needs the check.
    if before.term > term {
        return Err(Error::OutOfBounds { what: "term of an entry", value: before.term.0 });
    }
    Ok(Body::Append { prev, entries, commit })
}

fn entry(frame: wire::Entry) -> Result<Entry, Error> {
    let id =
        EntryId { term: live_term(frame.term)?, index: index("index of an entry", frame.index)? };
    let payload = match frame.payload.ok_or(Error::Missing("payload"))? {
        wire::entry::Payload::Noop(wire::Noop {}) => Payload::Noop,
        wire::entry::Payload::Command(proposal) => {
            Payload::Command(Proposal { id: request_id(proposal.id)?, data: proposal.data })
        }
        wire::entry::Payload::Config(frame) => Payload::Config(Box::new(config(&frame)?)),
    };
    Ok(Entry { id, payload })
}

fn proposals_in(origin: NodeId, frames: Vec<wire::Proposal>) -> Result<Vec<Proposal>, Error> {
    bounded("proposals", frames.len(), ITEMS_MAX)?;
    if frames.is_empty() {
        return Err(Error::Missing("proposal"));
    }
    let mut proposals: Vec<Proposal> = Vec::with_capacity(frames.len());
    for frame in frames {
        let id = request_of(origin, frame.id)?;
        if let Some(before) = proposals.last().filter(|p| p.id.sequence >= id.sequence) {
            let (before, found) = (before.id.sequence, id.sequence);
            return Err(Error::Disorder { what: "proposal", before, found });
        }
        proposals.push(Proposal { id, data: frame.data });
    }
    Ok(proposals)
}

fn bounded(what: &'static str, count: usize, max: usize) -> Result<(), Error> {
    if count <= max { Ok(()) } else { Err(Error::TooMany { what, count, max }) }
}

fn node_id(what: &'static str, raw: u64) -> Result<NodeId, Error> {
    NodeId::new(raw).ok_or(Error::OutOfBounds { what, value: raw })
}

fn number(what: &'static str, raw: u64) -> Result<u64, Error> {
    if raw <= NUMBER_MAX { Ok(raw) } else { Err(Error::OutOfBounds { what, value: raw }) }
}

fn index(what: &'static str, raw: u64) -> Result<Index, Error> {
    number(what, raw).map(Index)
}

/// Decodes the term of any node. It is 0 before the first election.
fn any_term(raw: u64) -> Result<Term, Error> {
    number("term", raw).map(Term)
}

/// Decodes the term of a leader, a candidate or an entry, which is never 0.
fn live_term(raw: u64) -> Result<Term, Error> {
    if raw == 0 { Err(Error::OutOfBounds { what: "term", value: 0 }) } else { any_term(raw) }
}

/// Decodes the id of an entry, or of the position before the first entry.
fn entry_id(what: &'static str, frame: Option<wire::EntryId>) -> Result<EntryId, Error> {
    let frame = frame.ok_or(Error::Missing(what))?;
    let id = EntryId { term: any_term(frame.term)?, index: index(what, frame.index)? };
    if (id.term == Term(0)) == (id.index == Index(0)) {
        return Ok(id);
    }
    Err(Error::OutOfBounds { what, value: frame.index })
}

fn request_id(frame: Option<wire::RequestId>) -> Result<RequestId, Error> {
    let frame = frame.ok_or(Error::Missing("request id"))?;
    Ok(RequestId { origin: node_id("origin", frame.origin)?, sequence: frame.sequence })
}

/// Decodes a request id, and checks that its origin is `origin`. A request is forwarded at most
/// once, so no other origin is valid.
fn request_of(origin: NodeId, frame: Option<wire::RequestId>) -> Result<RequestId, Error> {
    let id = request_id(frame)?;
    if id.origin == origin {
        return Ok(id);
    }
    Err(Error::OutOfBounds { what: "origin", value: id.origin.get() })
}

fn refusal(raw: i32) -> Result<Refusal, Error> {
    match wire::Refusal::try_from(raw) {
        Ok(wire::Refusal::NotLeader) => Ok(Refusal::NotLeader),
        Ok(wire::Refusal::Transferring) => Ok(Refusal::Transferring),
        Ok(wire::Refusal::Busy) => Ok(Refusal::Busy),
        Ok(wire::Refusal::ChangeUnderWay) => Ok(Refusal::Change(ChangeError::InProgress)),
        Ok(wire::Refusal::ChangeUnsettled) => Ok(Refusal::Change(ChangeError::LeaderNotReady)),
        Ok(wire::Refusal::ChangeExists) => Ok(Refusal::Change(ChangeError::Exists)),
        Ok(wire::Refusal::ChangeWasRemoved) => Ok(Refusal::Change(ChangeError::WasRemoved)),
        Ok(wire::Refusal::ChangeUnknown) => Ok(Refusal::Change(ChangeError::Unknown)),
        Ok(wire::Refusal::ChangeNotLearner) => Ok(Refusal::Change(ChangeError::NotLearner)),
        Ok(wire::Refusal::ChangeNotCaughtUp) => Ok(Refusal::Change(ChangeError::NotCaughtUp)),
        Ok(wire::Refusal::ChangeNoQuorum) => Ok(Refusal::Change(ChangeError::NoQuorum)),
        Ok(wire::Refusal::ChangeTooMany) => Ok(Refusal::Change(ChangeError::TooMany)),
        Ok(wire::Refusal::ChangeInTouch) => Ok(Refusal::Change(ChangeError::InTouch)),
        Ok(wire::Refusal::ChangeNothing) => Ok(Refusal::Change(ChangeError::NoChange)),
        Ok(wire::Refusal::Unspecified) | Err(_) => Err(unknown("refusal", raw)),
    }
}

fn unknown(what: &'static str, raw: i32) -> Error {
    Error::OutOfBounds { what, value: u64::from(raw.cast_unsigned()) }
}

#[cfg(test)]
mod tests;
