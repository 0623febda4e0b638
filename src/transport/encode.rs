//! The encoder: converts a [`Message`] to a frame of `raft.v1`.
//!
//! It validates nothing; the receiver's [decoder](super::decode) does.

use std::collections::BTreeSet;

use super::Introduction;
use super::decode::Lane;
use crate::proto::raft as wire;
use crate::raft::message::{Body, LogExtent, Message, Refusal};
use crate::raft::types::{
    Attributes, Configuration, DirectoryId, Entry, EntryId, Index, NodeId, Payload, Proposal,
    RequestId, SnapshotMeta, Term,
};
use crate::raft::{ADDRESS_BYTES_MAX, Change, ChangeError, TargetRole};

/// The bytes added to each frame's size when it counts against a queue's limit.
const FRAME_OVERHEAD_BYTES: usize = 64;

/// An encoded message. The variant determines which stream or call carries it.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// A message that is sent as a separate gRPC call.
    Call(Call),
    /// The reply to a vote request.
    VoteReply(wire::VoteReply),
    /// Entries, on the bulk lane.
    Append(wire::AppendRequest),
    /// A heartbeat, on the control lane.
    Heartbeat(wire::AppendRequest),
    /// The reply to entries, on the stream that they came on.
    AppendReply(wire::AppendReply),
    /// The reply to a heartbeat, on the stream that it came on.
    HeartbeatReply(wire::AppendReply),
    /// A forwarded request, to the leader.
    Forward(wire::ForwardRequest),
    /// The leader's reply to a forwarded request.
    ForwardReply(wire::ForwardReply),
    /// The header of a snapshot. It is never sent without the snapshot's content.
    Snapshot(wire::SnapshotFrame),
}

/// A message that is sent as a separate call.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// A vote request. The peer replies with its vote, or not at all.
    Vote(wire::VoteRequest),
    /// Makes the receiver start an election at once. The reply is empty.
    TimeoutNow(wire::TimeoutNowRequest),
}

/// The size of `message` in a queue, in bytes.
pub(crate) fn size_bytes(message: &Message) -> usize {
    let content = match &message.body {
        Body::Append { entries, .. } => entries.iter().map(Entry::size_bytes).sum(),
        Body::Propose { proposals } => {
            proposals.iter().map(|p| p.data.len() + FRAME_OVERHEAD_BYTES).sum()
        }
        Body::Refused { ids, .. } => ids.len() * FRAME_OVERHEAD_BYTES,
        Body::Members { ids } => ids.len() * size_of::<u64>(),
        Body::Change { changes, .. } => changes.len() * (FRAME_OVERHEAD_BYTES + ADDRESS_BYTES_MAX),
        Body::RequestVote { .. }
        | Body::Vote { .. }
        | Body::Appended { .. }
        | Body::Rejected { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatReply { .. }
        | Body::InstallSnapshot { .. }
        | Body::TimeoutNow
        | Body::Removed { .. }
        | Body::AskMembers
        | Body::ReadIndex { .. }
        | Body::ReadIndexReply { .. } => 0,
    };
    content + FRAME_OVERHEAD_BYTES
}

/// Encodes `message` as a frame of `cluster`.
pub fn encode(cluster: u64, message: Message) -> Frame {
    let Message { from, to, term, body } = message;
    let envelope = Envelope { route: Some(route(cluster, from, to)), term: term.0 };
    match body {
        Body::RequestVote { last, pre_vote, transfer } => {
            envelope.request_vote(last, pre_vote, transfer)
        }
        Body::Vote { granted, pre_vote } => envelope.vote(granted, pre_vote),
        Body::Append { prev, entries, commit } => envelope.append(prev, entries, commit),
        Body::Appended { last } => envelope.appended(last),
        Body::Rejected { prev, hint } => envelope.rejected(prev, hint),
        Body::Heartbeat { commit, round, successor, leader_log } => {
            envelope.heartbeat(commit, round, successor, leader_log)
        }
        Body::HeartbeatReply { round } => envelope.heartbeat_reply(round),
        Body::InstallSnapshot { meta } => envelope.snapshot(&meta),
        Body::TimeoutNow => envelope.timeout_now(),
        Body::Propose { proposals } => envelope.propose(proposals),
        Body::ReadIndex { id } => envelope.read_index(id),
        Body::ReadIndexReply { id, index } => envelope.read_index_reply(id, index),
        Body::Refused { ids, why } => envelope.refused(ids, why),
        Body::Change { id, changes } => envelope.change(id, changes),
        Body::Removed { pre_vote } => envelope.removed(pre_vote),
        Body::AskMembers => envelope.ask_members(),
        Body::Members { ids } => envelope.members(&ids),
    }
}

/// The header of every frame; each method adds one kind of content.
struct Envelope {
    route: Option<wire::Route>,
    term: u64,
}

impl Envelope {
    fn request_vote(self, last: EntryId, pre_vote: bool, transfer: bool) -> Frame {
        let Self { route, term } = self;
        let last = Some(entry_id_out(last));
        Frame::Call(Call::Vote(wire::VoteRequest { route, term, last, pre_vote, transfer }))
    }

    fn vote(self, granted: bool, pre_vote: bool) -> Frame {
        let Self { route, term } = self;
        Frame::VoteReply(wire::VoteReply { route, term, granted, pre_vote, removed: false })
    }

    fn removed(self, pre_vote: bool) -> Frame {
        let Self { route, term } = self;
        let granted = false;
        Frame::VoteReply(wire::VoteReply { route, term, granted, pre_vote, removed: true })
    }

    fn timeout_now(self) -> Frame {
        let Self { route, term } = self;
        Frame::Call(Call::TimeoutNow(wire::TimeoutNowRequest { route, term }))
    }

    fn append(self, prev: EntryId, entries: Vec<Entry>, commit: Index) -> Frame {
        let Self { route, term } = self;
        let prev = entry_id_out(prev);
        let entries = entries.into_iter().map(entry_out).collect();
        let append = wire::Append { prev: Some(prev), commit: commit.0, entries };
        let body = Some(wire::append_request::Body::Append(append));
        Frame::Append(wire::AppendRequest { route, term, body })
    }

    fn heartbeat(
        self,
        commit: Index,
        round: u64,
        successor: Option<NodeId>,
        leader_log: LogExtent,
    ) -> Frame {
        let Self { route, term } = self;
        let successor = successor.map_or(0, NodeId::get);
        let beat = wire::Heartbeat {
            commit: commit.0,
            round,
            successor,
            leader_commit: leader_log.committed.0,
            leader_last: leader_log.last.0,
        };
        let body = Some(wire::append_request::Body::Heartbeat(beat));
        Frame::Heartbeat(wire::AppendRequest { route, term, body })
    }

    fn append_reply(self, body: wire::append_reply::Body) -> wire::AppendReply {
        let Self { route, term } = self;
        wire::AppendReply { route, term, body: Some(body) }
    }

    fn appended(self, last: Index) -> Frame {
        let body = wire::append_reply::Body::Appended(wire::Appended { last: last.0 });
        Frame::AppendReply(self.append_reply(body))
    }

    fn rejected(self, prev: Index, hint: EntryId) -> Frame {
        let hint = Some(entry_id_out(hint));
        let body = wire::append_reply::Body::Rejected(wire::Rejected { prev: prev.0, hint });
        Frame::AppendReply(self.append_reply(body))
    }

    fn heartbeat_reply(self, round: u64) -> Frame {
        let body = wire::append_reply::Body::Heartbeat(wire::HeartbeatReply { round });
        Frame::HeartbeatReply(self.append_reply(body))
    }

    fn snapshot(self, meta: &SnapshotMeta) -> Frame {
        let header = snapshot_header(Term(self.term), meta);
        let body = Some(wire::snapshot_frame::Body::Header(header));
        Frame::Snapshot(wire::SnapshotFrame { route: self.route, body })
    }

    fn forward(self, body: wire::forward_request::Body) -> Frame {
        let Self { route, term } = self;
        Frame::Forward(wire::ForwardRequest { route, term, body: Some(body) })
    }

    fn propose(self, proposals: Vec<Proposal>) -> Frame {
        let proposals = proposals.into_iter().map(proposal_out).collect();
        self.forward(wire::forward_request::Body::Propose(wire::Propose { proposals }))
    }

    fn read_index(self, id: RequestId) -> Frame {
        let id = Some(request_id_out(id));
        self.forward(wire::forward_request::Body::ReadIndex(wire::ReadIndex { id }))
    }

    fn change(self, id: RequestId, changes: Vec<Change>) -> Frame {
        let id = Some(request_id_out(id));
        let changes = changes.into_iter().map(change_out).collect();
        self.forward(wire::forward_request::Body::Change(wire::ChangeRequest { id, changes }))
    }

    fn ask_members(self) -> Frame {
        self.forward(wire::forward_request::Body::AskMembers(wire::AskMembers {}))
    }

    fn members(self, ids: &[NodeId]) -> Frame {
        let ids = ids.iter().map(|id| id.get()).collect();
        self.forward_reply(wire::forward_reply::Body::Members(wire::Members { ids }))
    }

    fn forward_reply(self, body: wire::forward_reply::Body) -> Frame {
        let Self { route, term } = self;
        Frame::ForwardReply(wire::ForwardReply { route, term, body: Some(body) })
    }

    fn read_index_reply(self, id: RequestId, index: Index) -> Frame {
        let reply = wire::ReadIndexReply { id: Some(request_id_out(id)), index: index.0 };
        self.forward_reply(wire::forward_reply::Body::ReadIndex(reply))
    }

    fn refused(self, ids: Vec<RequestId>, why: Refusal) -> Frame {
        let ids = ids.into_iter().map(request_id_out).collect();
        let refused = wire::Refused { ids, why: refusal_out(why).into() };
        self.forward_reply(wire::forward_reply::Body::Refused(refused))
    }
}

/// The header of a snapshot that a leader of `term` sends.
pub fn snapshot_header(term: Term, meta: &SnapshotMeta) -> wire::SnapshotHeader {
    wire::SnapshotHeader {
        term: term.0,
        last: Some(entry_id_out(meta.last)),
        config: Some(config_out(&meta.config)),
    }
}

/// The route of a frame: its cluster, sender and receiver.
pub fn route(cluster: u64, from: NodeId, to: NodeId) -> wire::Route {
    wire::Route { cluster, from: from.get(), to: to.get() }
}

/// The first frame of an `AppendEntries` stream.
pub(crate) fn append_hello(route: wire::Route, lane: Lane) -> wire::AppendRequest {
    let body = Some(wire::append_request::Body::Hello(hello(lane)));
    wire::AppendRequest { route: Some(route), term: 0, body }
}

/// The first frame of a `Forward` stream.
pub(crate) fn forward_hello(route: wire::Route) -> wire::ForwardRequest {
    let body = Some(wire::forward_request::Body::Hello(hello(Lane::Control)));
    wire::ForwardRequest { route: Some(route), term: 0, body }
}

/// A frame that the peer answers at once, to measure the round-trip time.
pub(crate) fn ping(number: u64) -> wire::AppendRequest {
    let body = Some(wire::append_request::Body::Ping(number));
    wire::AppendRequest { body, ..Default::default() }
}

/// The answer to a ping.
pub(crate) fn pong(number: u64) -> wire::AppendReply {
    let body = Some(wire::append_reply::Body::Pong(number));
    wire::AppendReply { body, ..Default::default() }
}

fn hello(lane: Lane) -> wire::Hello {
    let lane = match lane {
        Lane::Control => wire::Lane::Control,
        Lane::Bulk => wire::Lane::Bulk,
    };
    wire::Hello { lane: lane.into(), name: String::new(), client_address: String::new() }
}

/// Adds the attributes of this member to the first frame of a stream.
pub(crate) fn introduced(
    mut frame: wire::AppendRequest,
    introduction: &Introduction,
) -> wire::AppendRequest {
    if let Some(wire::append_request::Body::Hello(hello)) = &mut frame.body {
        hello.name.clone_from(&introduction.name);
        hello.client_address.clone_from(&introduction.client_addr);
    }
    frame
}

fn change_out(change: Change) -> wire::Change {
    let change = match change {
        Change::Add { id, address, role } => {
            let (votes, replaces) = match role {
                TargetRole::Learner => (false, None),
                TargetRole::Voter { replaces } => (true, replaces),
            };
            let replaces = replaces.map_or(0, NodeId::get);
            wire::change::Change::Add(wire::Addition { id: id.get(), address, votes, replaces })
        }
        Change::Promote(id) => wire::change::Change::Promote(id.get()),
        Change::Remove(id) => wire::change::Change::Remove(id.get()),
        Change::UpdateAddress { id, address } => {
            wire::change::Change::UpdateAddress(wire::Address { id: id.get(), address })
        }
        Change::Rejoin { id, directory } => wire::change::Change::Rejoin(wire::Directory {
            id: id.get(),
            directory_id: directory.0,
        }),
        Change::Publish { id, attributes } => {
            wire::change::Change::Publish(attributes_out((&id, &attributes)))
        }
    };
    wire::Change { change: Some(change) }
}

fn refusal_out(why: Refusal) -> wire::Refusal {
    match why {
        Refusal::Change(ChangeError::InProgress) => wire::Refusal::ChangeUnderWay,
        Refusal::Change(ChangeError::LeaderNotReady) => wire::Refusal::ChangeUnsettled,
        Refusal::Change(ChangeError::Exists) => wire::Refusal::ChangeExists,
        Refusal::Change(ChangeError::WasRemoved) => wire::Refusal::ChangeWasRemoved,
        Refusal::Change(ChangeError::Unknown) => wire::Refusal::ChangeUnknown,
        Refusal::Change(ChangeError::NotLearner) => wire::Refusal::ChangeNotLearner,
        Refusal::Change(ChangeError::NotCaughtUp) => wire::Refusal::ChangeNotCaughtUp,
        Refusal::Change(ChangeError::NoQuorum) => wire::Refusal::ChangeNoQuorum,
        Refusal::Change(ChangeError::InTouch) => wire::Refusal::ChangeInTouch,
        Refusal::Change(ChangeError::TooMany) => wire::Refusal::ChangeTooMany,
        Refusal::Change(ChangeError::NoChange) => wire::Refusal::ChangeNothing,
        Refusal::NotLeader => wire::Refusal::NotLeader,
        Refusal::Transferring => wire::Refusal::Transferring,
        Refusal::Busy => wire::Refusal::Busy,
    }
}

fn entry_id_out(id: EntryId) -> wire::EntryId {
    wire::EntryId { term: id.term.0, index: id.index.0 }
}

fn request_id_out(id: RequestId) -> wire::RequestId {
    wire::RequestId { origin: id.origin.get(), sequence: id.sequence }
}

fn proposal_out(proposal: Proposal) -> wire::Proposal {
    wire::Proposal { id: Some(request_id_out(proposal.id)), data: proposal.data }
}

fn attributes_out((id, attributes): (&NodeId, &Attributes)) -> wire::Attributes {
    let (name, client_address) = (attributes.name.clone(), attributes.client_addr.clone());
    wire::Attributes { id: id.get(), name, client_address }
}

fn config_out(config: &Configuration) -> wire::Configuration {
    let raw = |ids: &BTreeSet<NodeId>| ids.iter().map(|id| id.get()).collect();
    let promotion = |(id, replaces): (&NodeId, &Option<NodeId>)| wire::Promotion {
        id: id.get(),
        replaces: replaces.map_or(0, NodeId::get),
    };
    let address = |(id, address): (&NodeId, &String)| wire::Address {
        id: id.get(),
        address: address.clone(),
    };
    let directory = |(id, directory): (&NodeId, &DirectoryId)| wire::Directory {
        id: id.get(),
        directory_id: directory.0,
    };
    wire::Configuration {
        voters: raw(&config.voters),
        outgoing: raw(&config.outgoing),
        learners: raw(&config.learners),
        promoting: config.promoting.iter().map(promotion).collect(),
        removed: raw(&config.removed),
        removed_upto: config.removed_upto,
        addresses: config.addresses.iter().map(address).collect(),
        attributes: config.attributes.iter().map(attributes_out).collect(),
        request: config.request.map(request_id_out),
        directories: config.directories.iter().map(directory).collect(),
    }
}

fn entry_out(entry: Entry) -> wire::Entry {
    let payload = match entry.payload {
        Payload::Noop => wire::entry::Payload::Noop(wire::Noop {}),
        Payload::Command(proposal) => wire::entry::Payload::Command(proposal_out(proposal)),
        Payload::Config(config) => wire::entry::Payload::Config(config_out(&config)),
    };
    wire::Entry { term: entry.id.term.0, index: entry.id.index.0, payload: Some(payload) }
}
