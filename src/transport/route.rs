//! Chooses the stream for a message when several are open.
//!
//! Two members have up to two connections of each lane between them, one dialled by each, and each
//! stream carries frames in both directions. A fault may break only some of them: a port may be
//! unreachable, a firewall may drop idle connections, or a network path may work in one direction
//! only. So a message takes another stream if the preferred one is not open.
//!
//! Replies and forwarded requests prefer the connection on which the peer's last frame arrived. So
//! requests reach the leader as long as its heartbeats arrive.
//!
//! These are pure functions, so the simulated network uses them too.

use crate::raft::message::Body;
use crate::testpoints::mutate;

/// The side that dialled a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialled {
    /// This member.
    Here,
    /// The peer.
    There,
}

impl Dialled {
    fn other(self) -> Self {
        match self {
            Self::Here => Self::There,
            Self::There => Self::Here,
        }
    }
}

/// The streams between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Heartbeats, on the control connection.
    Beats,
    /// Requests to the leader, on the control connection.
    Requests,
    /// Entries, on the bulk connection.
    Entries,
}

/// A stream, and the side that opened its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Path {
    /// The stream.
    pub stream: Stream,
    /// Which of the two members dialled the stream's connection.
    pub dialled: Dialled,
}

/// A category of messages for routing. The category determines which streams may carry a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A vote request or `TimeoutNow`. It is sent as a separate gRPC call if this member's control
    /// connection is open.
    Call,
    /// The reply to a vote request.
    Vote,
    /// A heartbeat.
    Heartbeat,
    /// The reply to a heartbeat.
    HeartbeatReply,
    /// Entries.
    Entries,
    /// The reply to entries.
    EntriesReply,
    /// A request forwarded to the leader, a lease request, or a request for the member list.
    Request,
    /// The reply to a request.
    Answer,
}

impl Kind {
    /// The kind of `body`; none for a snapshot, which has a connection of its own.
    pub fn of(body: &Body) -> Option<Self> {
        Some(match body {
            Body::RequestVote { .. } | Body::TimeoutNow => Self::Call,
            Body::Vote { .. } | Body::Removed { .. } => Self::Vote,
            Body::Heartbeat { .. } => Self::Heartbeat,
            Body::HeartbeatReply { .. } => Self::HeartbeatReply,
            Body::Append { .. } => Self::Entries,
            Body::Appended { .. } | Body::Rejected { .. } => Self::EntriesReply,
            Body::Propose { .. }
            | Body::ReadIndex { .. }
            | Body::Change { .. }
            | Body::AskMembers => Self::Request,
            Body::ReadIndexReply { .. } | Body::Refused { .. } | Body::Members { .. } => {
                Self::Answer
            }
            Body::InstallSnapshot { .. } => return None,
        })
    }

    /// The paths that this kind of message may take, in order of preference. `heard` is the
    /// connection on which the peer's last frame arrived.
    pub fn paths(self, heard: Dialled) -> [Path; 4] {
        let ([first, second], preferred) = match self {
            Self::Call | Self::Heartbeat => ([Stream::Beats, Stream::Requests], Dialled::Here),
            Self::Vote | Self::HeartbeatReply => ([Stream::Beats, Stream::Requests], heard),
            Self::Entries => ([Stream::Entries, Stream::Requests], Dialled::Here),
            // Fall back to the heartbeat stream, because the acknowledgement of a snapshot may have
            // to be sent while no stream for entries is open.
            Self::EntriesReply => ([Stream::Entries, Stream::Beats], heard),
            Self::Request | Self::Answer => ([Stream::Requests, Stream::Entries], heard),
        };
        let path = |stream, dialled| Path { stream, dialled };
        mutate!(RequestsByOwnDial if self == Self::Request
            => return [path(first, Dialled::Here); 4]);
        let other = preferred.other();
        [path(first, preferred), path(first, other), path(second, preferred), path(second, other)]
    }

    /// Returns the most preferred path for which `open` is true.
    pub fn choose(self, heard: Dialled, open: impl Fn(Path) -> bool) -> Option<Path> {
        self.paths(heard).into_iter().find(|path| open(*path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [Kind; 8] = [
        Kind::Call,
        Kind::Vote,
        Kind::Heartbeat,
        Kind::HeartbeatReply,
        Kind::Entries,
        Kind::EntriesReply,
        Kind::Request,
        Kind::Answer,
    ];

    #[test]
    fn one_control_connection_suffices_for_all_messages_except_snapshots() {
        for kind in KINDS {
            for heard in [Dialled::Here, Dialled::There] {
                for dialled in [Dialled::Here, Dialled::There] {
                    let open =
                        |path: Path| path.dialled == dialled && path.stream != Stream::Entries;
                    assert!(
                        kind.choose(heard, open).is_some(),
                        "{kind:?} where {dialled:?} dialled"
                    );
                }
            }
        }
    }

    #[test]
    fn requests_and_replies_prefer_the_connection_that_the_peer_used_last() {
        let path = Kind::Request.choose(Dialled::There, |_| true);
        assert_eq!(path, Some(Path { stream: Stream::Requests, dialled: Dialled::There }));
        let path = Kind::HeartbeatReply.choose(Dialled::Here, |_| true);
        assert_eq!(path, Some(Path { stream: Stream::Beats, dialled: Dialled::Here }));
    }

    #[test]
    fn entries_and_requests_never_fall_back_to_the_heartbeat_stream() {
        for kind in [Kind::Entries, Kind::Request, Kind::Answer] {
            let paths = kind.paths(Dialled::There);
            assert!(paths.iter().all(|path| path.stream != Stream::Beats), "{kind:?}: {paths:?}");
        }
    }
}
