//! What one step of a server must and must not do (figure 2, §5.1). The invariants of the whole
//! cluster are checked in `ghost`.

use raft_node::raft::testing::durable::Durable;
use raft_node::raft::testing::invariants::{
    Checked, Watermarks, check, hard_state_advances, revealed_is_durable,
};
use raft_node::raft::{Body, Entry, Message, Payload, Role};

use crate::model::server::{Input, Reaction, Server};

/// Checks that a message is sent only after the term, vote or entries that it reports are on the
/// sender's disk.
pub fn of_a_message(durable: &Durable, message: &Message) -> Checked {
    revealed_is_durable(&durable.hard_state, durable.last(), message)
}

/// Checks that the server applies only locally durable entries, and applies them in order.
pub fn of_an_apply(server: &Server, entry: &Entry) -> Checked {
    let durable = server.durable.entry(entry.id.index) == Some(entry);
    check(durable, "only what is durable is applied", || {
        format!("{} applies {entry:?}", server.id)
    })?;
    let next = server.node.applied_index().next();
    check(entry.id.index == next, "entries are applied in order, without gaps", || {
        format!("{} applies {entry:?} where {next} is next", server.id)
    })
}

/// Checks that a leader knows the commit index before it allows a read.
pub fn of_a_grant(server: &Server) -> Checked {
    let node = &server.node;
    let own_term =
        node.role() != Role::Leader || node.term_at(node.committed()) == Some(node.term());
    check(own_term, "no read before the first commit of the term", || {
        format!("{} has committed {} in term {}", server.id, node.committed(), node.term())
    })
}

/// Runs the checks that apply after every step of a server.
pub fn of_a_step(before: &Server, input: &Input, after: &Reaction) -> Checked {
    monotone(before, input, &after.server)?;
    log_in_memory(&after.server)?;
    leader(before, input, after)?;
    if let Input::Timeout = input {
        campaigns(before, after)?;
    }
    if let Input::Message(message) = input {
        message_obeyed(before, message, after)?;
        vote_given(before, message, after)?;
    }
    Ok(())
}

/// Checks that durable state regresses only when the disk is lost, and in-memory state only on a
/// restart.
fn monotone(before: &Server, input: &Input, after: &Server) -> Checked {
    if matches!(input, Input::LoseDisk) {
        return Ok(());
    }
    hard_state_advances(&before.durable.hard_state, &after.durable.hard_state)?;
    if matches!(input, Input::Crash(_) | Input::Rejoin(_)) {
        return Ok(());
    }
    Watermarks::of(&before.node).advance(&after.node)
}

/// Checks that the in-memory log and membership equal what the disk will hold once all pending
/// writes are done.
fn log_in_memory(server: &Server) -> Checked {
    let Server { node, planned, .. } = server;
    let same = node.last_index() == planned.last().index
        && planned.entries.iter().all(|entry| {
            entry.id.index < node.first_index()
                || node.term_at(entry.id.index) == Some(entry.id.term)
        });
    check(same, "the log in memory matches the log being written", || {
        format!("{node:?} but {planned:?}")
    })?;
    check(node.membership() == planned.configuration(), "the membership matches the log", || {
        format!("{:?} is in force under {planned:?}", node.membership())
    })
}

/// Checks that a leader's log ends in its own term, that the leader only appends, and that it
/// accepts no proposal during a leadership transfer.
fn leader(before: &Server, input: &Input, after: &Reaction) -> Checked {
    let (old, new) = (&before.node, &after.server.node);
    if new.role() != Role::Leader {
        return Ok(());
    }
    check(after.server.last().term == new.term(), "a leader's log ends in its term", || {
        format!("{} leads term {} with {:?}", after.server.id, new.term(), after.server.last())
    })?;
    if old.role() != Role::Leader || old.term() != new.term() {
        return Ok(());
    }
    let (had, has) = (&before.planned, &after.server.planned);
    let kept = had.entries.iter().all(|entry| {
        entry.id.index <= has.base.last.index || has.entry(entry.id.index) == Some(entry)
    });
    check(kept, "leaders only append", || format!("{had:?} became {has:?}"))?;
    let is_transferring = old.status().transferring_to.is_some();
    let took = has.entries.iter().any(|entry| {
        entry.id.index > had.last().index && matches!(entry.payload, Payload::Command(_))
    });
    check(
        !(is_transferring && took),
        "no proposal is accepted during a leadership transfer",
        || format!("{} accepted a proposal on {input:?}", before.id),
    )
}

/// Checks that every voter of the committed configuration campaigns on an election timeout. That
/// includes a voter that an uncommitted change removes, since it may be needed as leader (thesis
/// §4.2.2).
fn campaigns(before: &Server, after: &Reaction) -> Checked {
    let (old, new) = (&before.node, &after.server.node);
    let needed = old.membership_at(old.committed()).is_voter(before.id);
    let able = old.may_vote()
        && old.applied_index() >= old.first_index().prev()
        && old.role() != Role::Leader;
    check(!(needed && able) || new.role() != Role::Follower, "voters campaign", || {
        format!("{} does not campaign, and remains a {:?}", before.id, new.role())
    })
}

/// Checks that a follower without a leader grants its vote to the first eligible candidate with an
/// up-to-date log. It must do so even before it learns that it is a voter itself (etcd#10998).
fn vote_given(before: &Server, message: &Message, after: &Reaction) -> Checked {
    let Body::RequestVote { last, pre_vote, .. } = message.body else { return Ok(()) };
    let old = &before.node;
    let may_lead = old.membership().is_voter(message.from)
        || (last > before.last() && old.has_standing(message.from));
    let due = message.term > old.term()
        && (old.role() == Role::Follower && (old.leader().is_none() || before.cut_off))
        && before.writes.is_empty()
        && old.may_vote()
        && !old.membership().removed.contains(&message.from)
        && (may_lead && last >= before.last());
    let grants_vote = |reply: &Message| {
        reply.to == message.from && reply.body == Body::Vote { granted: true, pre_vote }
    };
    let given = if pre_vote {
        after.sent.iter().any(grants_vote)
    } else {
        after.server.node.status().vote == Some(message.from)
    };
    check(!due || given, "votes are not withheld", || format!("{message:?} to {:?}", old.status()))
}

/// Checks the handling of a message's term (§5.1), and which candidates may be supported (thesis
/// §4.2.3, §9.6).
fn message_obeyed(before: &Server, message: &Message, after: &Reaction) -> Checked {
    let (old, new) = (&before.node, &after.server.node);
    let detail = || format!("{message:?} to {:?}", old.status());
    let is_pre_vote_request = matches!(message.body, Body::RequestVote { pre_vote: true, .. });
    let grant = matches!(message.body, Body::Vote { granted: true, pre_vote: true });
    let term_rose = new.term() > old.term();
    check(
        !(is_pre_vote_request && term_rose),
        "a pre-vote request does not change the term",
        detail,
    )?;
    if message.term < old.term() && !grant && !matches!(message.body, Body::Refused { .. }) {
        check(
            old.status() == new.status(),
            "a message from an earlier term has no effect",
            detail,
        )?;
    }
    let of_no_term = matches!(
        message.body,
        Body::TimeoutNow | Body::AskMembers | Body::Members { .. } | Body::Removed { .. }
    );
    let imposes_term = !matches!(message.body, Body::RequestVote { .. })
        && !of_no_term
        && !grant
        && old.membership().members().contains(&message.from);
    if imposes_term && message.term > old.term() {
        check(new.term() >= message.term, "a higher term is adopted", detail)?;
    }
    if let Body::RequestVote { transfer: false, pre_vote, .. } = message.body {
        let in_leader_lease = match old.role() {
            Role::Leader => true,
            Role::Follower => old.leader().is_some() && before.hears,
            Role::PreCandidate | Role::Candidate => false,
        };
        let grants_vote = |reply: &Message| {
            reply.to == message.from && reply.body == Body::Vote { granted: true, pre_vote }
        };
        let is_new_vote = old.status().vote != Some(message.from) || message.term > old.term();
        let helped = after.sent.iter().any(grants_vote) && (pre_vote || is_new_vote);
        let refused = !helped && !term_rose;
        check(refused || !in_leader_lease, "the leader lease refuses candidates", detail)?;
    }
    Ok(())
}
