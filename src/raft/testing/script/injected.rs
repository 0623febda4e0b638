//! Parses the forged messages that test scripts inject.

use std::error::Error;

use goldenscript::ArgumentConsumer;

use super::super::super::{
    Body, Configuration, Entry, EntryId, Index, Payload, SnapshotMeta, Term,
};
use super::super::id;
use super::{entry_id, list, numbers};

/// Parses the message of a `step` command, in one of these forms:
///
/// - `VoteRequest last=1@1 [transfer]`, `PreVoteRequest last=1@1`
/// - `Vote granted|refused`, `PreVote granted|refused`
/// - `Append prev=1@1 terms=1,2 commit=0`, `Appended last=3`, `Rejected prev=3 hint=1@1`
/// - `Heartbeat commit=0 round=0 [for=1]`, `HeartbeatReply round=0`
/// - `InstallSnapshot last=1@1`, `TimeoutNow`, `Removed`, `AskMembers`, `Members ids=1,2`
pub(super) fn parse_body(args: &mut ArgumentConsumer<'_>) -> Result<Body, Box<dyn Error>> {
    let kind = args.next_pos().ok_or("missing message kind")?;
    let number = |args: &mut ArgumentConsumer<'_>, key: &str| -> Result<u64, Box<dyn Error>> {
        Ok(args.take_key(key).unwrap_or("0").parse()?)
    };
    Ok(match kind {
        "Vote" | "PreVote" => {
            Body::Vote { granted: args.next_pos() == Some("granted"), pre_vote: kind == "PreVote" }
        }
        "VoteRequest" | "PreVoteRequest" => Body::RequestVote {
            last: entry_id(args.take_key("last").unwrap_or("0@0"))?,
            pre_vote: kind == "PreVoteRequest",
            transfer: args.next_pos() == Some("transfer"),
        },
        "Append" => {
            let prev = entry_id(args.take_key("prev").unwrap_or("0@0"))?;
            let terms = numbers(args.take_key("terms").unwrap_or(""))?;
            let entries = terms.iter().zip(1..).map(|(term, nth)| Entry {
                id: EntryId { term: Term(*term), index: Index(prev.index.0.wrapping_add(nth)) },
                payload: Payload::Noop,
            });
            let commit = Index(number(args, "commit")?);
            Body::Append { prev, entries: entries.collect(), commit }
        }
        "Appended" => Body::Appended { last: Index(number(args, "last")?) },
        "Rejected" => Body::Rejected {
            prev: Index(number(args, "prev")?),
            hint: entry_id(args.take_key("hint").unwrap_or("0@0"))?,
        },
        "Heartbeat" => Body::Heartbeat {
            commit: Index(number(args, "commit")?),
            round: number(args, "round")?,
            successor: args.take_key("for").map(str::parse).transpose()?.map(id),
            leader_log: crate::raft::LogExtent::default(),
        },
        "HeartbeatReply" => Body::HeartbeatReply { round: number(args, "round")? },
        "TimeoutNow" => Body::TimeoutNow,
        "AskMembers" => Body::AskMembers,
        "Removed" => Body::Removed { pre_vote: true },
        "Members" => Body::Members { ids: list(args.take_key("ids").unwrap_or(""))? },
        "InstallSnapshot" => {
            let last = entry_id(args.take_key("last").ok_or("missing last=")?)?;
            let voters = list(args.take_key("voters").unwrap_or("1,2,3"))?;
            let config = Configuration::of_voters(voters);
            Body::InstallSnapshot { meta: Box::new(SnapshotMeta { last, config }) }
        }
        other => return Err(format!("unknown message {other}").into()),
    })
}
