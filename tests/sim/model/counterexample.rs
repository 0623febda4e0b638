//! Prints a counterexample step by step.

use std::fmt::Write as _;

use raft_node::raft::{Body, Entry, EntryId, HardState, Message, NodeId, Payload};
use raft_node::testpoints::{self, Mutant};

use crate::model::bounds::Rules;
use crate::model::intern::Interner;
use crate::model::search::Counterexample;
use crate::model::server::Server;
use crate::model::setup;
use crate::model::system_state::{Action, SystemState};

/// Describes each step, the state before the last one, and the violated invariant.
pub fn report(rules: &Rules, example: &Counterexample) -> String {
    report_with_mutant(rules, example, None)
}

/// Like `report`, with a mutant enabled.
pub fn report_with_mutant(
    rules: &Rules,
    example: &Counterexample,
    mutant: Option<Mutant>,
) -> String {
    testpoints::set_mutant(mutant);
    let text = retrace(rules, example);
    testpoints::set_mutant(None);
    text
}

fn retrace(rules: &Rules, example: &Counterexample) -> String {
    let interner = Interner::new(rules.clone());
    let mut text = String::new();
    let _ = writeln!(text, "opening: {:?}", rules.opening);
    if let Ok(mut system) = setup::play(&interner) {
        for (step, action) in example.actions.iter().enumerate() {
            let _ = writeln!(text, "{:3}. {}", step + 1, describe(&system, *action));
            match system.after(*action, &interner) {
                Ok(Some((next, _))) => system = next,
                Ok(None) | Err(_) => break,
            }
        }
        let _ = write!(text, "before the last step:\n{}", describe_state(&system));
    }
    let _ = writeln!(text, "broken: {}", example.violation.property);
    let _ = writeln!(text, "  {}", example.violation.detail);
    text
}

/// Describes the initial state of a search.
pub fn describe_initial_state(rules: &Rules) -> String {
    match setup::play(&Interner::new(rules.clone())) {
        Ok(system) => format!("after {:?}\n{}", rules.opening, describe_state(&system)),
        Err(violation) => format!("{violation:?}"),
    }
}

fn describe_state(system: &SystemState) -> String {
    let servers = system.servers.iter().map(|part| server(&part.server));
    let in_flight =
        system.net.iter().map(|packet| format!("in flight: {}", message(&packet.message)));
    servers.chain(in_flight).fold(String::new(), |text, line| text + "  " + &line + "\n")
}

fn describe(system: &SystemState, action: Action) -> String {
    let in_flight = |at: u8| message(&system.net[usize::from(at)].message);
    let id = |at: u8| at + 1;
    match action {
        Action::Deliver(at) => format!("arrives: {}", in_flight(at)),
        Action::Duplicate(at) => format!("arrives, and a copy stays in flight: {}", in_flight(at)),
        Action::Drop(at) => format!("is lost: {}", in_flight(at)),
        Action::Timeout(at) => format!("{}: election timeout", id(at)),
        Action::Tick(at) => format!("{}: tick", id(at)),
        Action::Heartbeat(at) => format!("{}: heartbeat", id(at)),
        Action::Silence(at) => format!("{}: times out without responses from a quorum", id(at)),
        Action::PreVote(at, with) => format!("{} has pre-votes of {}", id(at), set(with)),
        Action::Elect(at, with) => format!("{} leads by votes of {}", id(at), set(with)),
        Action::Propose(at) => format!("{}: proposal", id(at)),
        Action::Read(at) => format!("{}: read", id(at)),
        Action::DiskDone(at) => format!("{}: a write is durable", id(at)),
        Action::Crash(at, done) => {
            format!("{}: crash and restart, with {done} writes done", id(at))
        }
        Action::LinkLost(at, peer) => format!("{}: connection to {} broke", id(at), id(peer)),
        Action::Transfer(at, to) => format!("{}: leadership transfer to {}", id(at), id(to)),
        Action::Change(at, change) => format!("{}: change {change} of the membership", id(at)),
        Action::LoseDisk(at) => format!("{}: the disk is lost", id(at)),
        Action::Rejoin(at, other) => {
            format!("{}: rejoins with an empty disk, in the term of {}", id(at), id(other))
        }
        Action::Compact(at) => format!("{}: snapshot and log compaction", id(at)),
    }
}

fn set(bits: u8) -> String {
    let ids = (0..8).filter(|at| bits & 1 << at != 0).map(|at| (at + 1).to_string());
    ids.collect::<Vec<_>>().join(" and ")
}

fn message(message: &Message) -> String {
    let Message { from, to, term, body } = message;
    let body = match body {
        Body::Append { prev, entries, commit } => {
            format!("append after {prev} {} commit {commit}", log(entries))
        }
        other => format!("{other:?}"),
    };
    format!("{from} to {to} in term {term}: {body}")
}

fn server(server: &Server) -> String {
    let Server { id, node, durable, planned, writes, .. } = server;
    let vote = node.status().vote.map(NodeId::get);
    let HardState { term, vote: voted, commit } = durable.hard_state;
    let memory = format!("after {} {}", planned.base.last, log(&planned.entries));
    let disk = format!("after {} {}", durable.base.last, log(&durable.entries));
    format!(
        "{id}: {:?} of term {}, vote {vote:?}, log {memory}, commit {}\n     \
         on disk term {term}, vote {:?}, log {disk}, commit {commit}, {} writes under way",
        node.role(),
        node.term(),
        node.committed(),
        voted.map(NodeId::get),
        writes.len(),
    )
}

fn log(entries: &[Entry]) -> String {
    let describe_entry = |entry: &Entry| {
        let EntryId { term, index } = entry.id;
        let what = match &entry.payload {
            Payload::Noop => String::new(),
            Payload::Command(proposal) => {
                format!(" request {} of {}", proposal.id.sequence, proposal.id.origin)
            }
            Payload::Config(config) => format!(" {:?}", config.members()),
        };
        format!("{index}@{term}{what}")
    };
    format!("[{}]", entries.iter().map(describe_entry).collect::<Vec<_>>().join(", "))
}
