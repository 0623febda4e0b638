//! The core's values in the compact form of the golden scripts.

use std::collections::BTreeSet;
use std::fmt::Write;

use crate::raft::replication::progress::ProgressState;

use super::super::role::RoleState;
use super::super::{
    Body, Configuration, Entry, Message, NodeId, Payload, Persist, RaftNode, RequestId, Role,
    SoftState,
};

/// Formats a member as `n1`, and `None` as `-`.
pub(crate) fn who(id: Option<NodeId>) -> String {
    id.map_or_else(|| "-".to_owned(), |id| format!("n{id}"))
}

/// Formats a request id: `n1/7` is request 7 of member 1.
pub(crate) fn request(id: RequestId) -> String {
    format!("n{}/{}", id.origin, id.sequence)
}

/// Formats an entry: `2@1 "a"` is the command `a` at index 2, in term 1.
pub(crate) fn entry(entry: &Entry) -> String {
    let content = match &entry.payload {
        Payload::Noop => "noop".to_owned(),
        Payload::Command(proposal) => format!("\"{}\"", String::from_utf8_lossy(&proposal.data)),
        Payload::Config(config) => configuration(config),
    };
    format!("{} {content}", entry.id)
}

/// Formats a configuration, such as `voters 1+2+4 and 1+2+3, learner 5 (to vote for n2)`. The
/// outgoing voters follow `and`, and learner 5 will replace member 2.
pub(crate) fn configuration(config: &Configuration) -> String {
    let list = |ids: &BTreeSet<NodeId>| {
        let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
        ids.join("+")
    };
    let mut text = format!("voters {}", list(&config.voters));
    if config.is_joint() {
        write!(text, " and {}", list(&config.outgoing)).expect("infallible");
    }
    for learner in &config.learners {
        let aim = match config.promoting.get(learner) {
            None => "",
            Some(None) => " (to vote)",
            Some(Some(replaced)) => &format!(" (to vote for n{replaced})"),
        };
        write!(text, ", learner {learner}{aim}").expect("infallible");
    }
    for (id, directory) in &config.directories {
        write!(text, ", disk {} of {id}", directory.random()).expect("infallible");
    }
    if !config.removed.is_empty() {
        write!(text, ", removed {}", list(&config.removed)).expect("infallible");
    }
    text
}

/// Formats entries as `[2@1 "a", 3@1 "b"]`. A long list is shortened in the middle.
pub(crate) fn entries(list: &[Entry]) -> String {
    let shown: Vec<String> = match list {
        [first, _, .., _, end] if list.len() > 4 => {
            vec![entry(first), format!("… {} more …", list.len() - 2), entry(end)]
        }
        _ => list.iter().map(entry).collect(),
    };
    format!("[{}]", shown.join(", "))
}

/// Formats a message, such as `n1→n2 t3 Heartbeat commit 2 round 0`.
pub(crate) fn message(message: &Message) -> String {
    let Message { from, to, term, body } = message;
    format!("n{from}→n{to} t{term} {}", self::body(body))
}

fn body(body: &Body) -> String {
    match body {
        Body::RequestVote { last, pre_vote, transfer } => {
            let kind = if *pre_vote { "PreVoteRequest" } else { "VoteRequest" };
            let reason = if *transfer { " by transfer" } else { "" };
            format!("{kind} last {last}{reason}")
        }
        Body::Vote { granted, pre_vote } => {
            let kind = if *pre_vote { "PreVote" } else { "Vote" };
            format!("{kind} {}", if *granted { "granted" } else { "refused" })
        }
        Body::Append { prev, entries, commit } => {
            format!("Append prev {prev} {} commit {commit}", self::entries(entries))
        }
        Body::Appended { last } => format!("Appended {last}"),
        Body::Rejected { prev, hint } => format!("Rejected prev {prev} hint {hint}"),
        Body::Heartbeat { commit, round, successor, leader_log: _ } => {
            let target = successor.map_or(String::new(), |to| format!(" for n{to}"));
            format!("Heartbeat commit {commit} round {round}{target}")
        }
        Body::HeartbeatReply { round } => format!("HeartbeatReply round {round}"),
        Body::InstallSnapshot { meta } => format!("InstallSnapshot {}", meta.last),
        Body::TimeoutNow => "TimeoutNow".to_owned(),
        Body::Propose { proposals } => {
            let ids: Vec<String> = proposals.iter().map(|proposal| request(proposal.id)).collect();
            format!("Propose {}", ids.join(" "))
        }
        Body::ReadIndex { id } => format!("ReadIndex {}", request(*id)),
        Body::ReadIndexReply { id, index } => {
            format!("ReadIndexReply {} at {index}", request(*id))
        }
        Body::Change { id, changes } => format!("Change {} {changes:?}", request(*id)),
        Body::Removed { pre_vote: _ } => "Removed".to_owned(),
        Body::AskMembers => "AskMembers".to_owned(),
        Body::Members { ids } => {
            let ids: Vec<String> = ids.iter().map(|id| format!("n{id}")).collect();
            format!("Members {}", ids.join(" "))
        }
        Body::Refused { ids, why } => {
            let ids: Vec<String> = ids.iter().map(|id| request(*id)).collect();
            format!("Refused {} {why:?}", ids.join(" "))
        }
    }
}

/// Formats a disk write, such as `write #2: term 1 vote n1 commit 0 [1@1 noop]`.
pub(crate) fn batch(batch: &Persist) -> String {
    let Persist { seq, hard_state, snapshot, entries, messages_after: _ } = batch;
    let mut text = format!("write #{}: term {}", seq.0, hard_state.term);
    write!(text, " vote {} commit {}", who(hard_state.vote), hard_state.commit)
        .expect("infallible");
    if let Some(meta) = snapshot {
        write!(text, " snapshot {}", meta.last).expect("infallible");
    }
    if !entries.is_empty() {
        write!(text, " {}", self::entries(entries)).expect("infallible");
    }
    text
}

/// Formats a change of role, term or leader, such as `candidate → leader, term 2, leader n1`.
pub(crate) fn transition(before: Role, now: SoftState) -> String {
    let change = if before == now.role {
        now.role.as_str().to_owned()
    } else {
        format!("{} → {}", before.as_str(), now.role.as_str())
    };
    format!("{change}, term {}, leader {}", now.term, who(now.leader))
}

/// Formats a node's status as one line.
pub(crate) fn status(node: &RaftNode) -> String {
    let status = node.status();
    format!(
        "{} term {} vote {} leader {} last {} persisted {} commit {} applied {}",
        status.role.as_str(),
        status.term,
        who(status.vote),
        who(status.leader),
        status.last,
        status.persisted,
        status.commit,
        status.applied,
    )
}

/// One line for each follower of a leader.
pub(crate) fn peers(node: &RaftNode) -> Vec<String> {
    let RoleState::Leader(leader) = &node.role else { return Vec::new() };
    let peers = leader.peers.iter().map(|(id, progress)| {
        let state = match progress.state() {
            ProgressState::Probe { unanswered: Some(_) } => "probe (paused)",
            ProgressState::Probe { unanswered: None } => "probe",
            ProgressState::Replicate(_) => "replicate",
            ProgressState::Snapshot { .. } => "snapshot",
        };
        format!("n{id} {state} matched {} next {}", progress.matched(), progress.next())
    });
    peers.collect()
}
