//! Two independent checkers of whether the whole store was linearizable.
//!
//! `revisions` takes the order from the store's own revisions, and checks that it explains every
//! response in full (strict serializability of the whole store, in O(n log n)). `register` ignores
//! revisions and searches for an order for each key, so it also detects a store whose revisions are
//! consistently wrong. Both are deterministic, and use nothing of the production store but its
//! request and response types. The model of the keys is that of the store's own tests
//! (`kv::testing`).

#![allow(dead_code, unused_imports, reason = "each test binary uses its part")]

mod accounts;
pub mod history;
mod model;
pub mod register;
pub mod revisions;
mod search;
mod timeline;

pub use accounts::{Accounts, Sender};
pub use history::{
    Answer, ClientId, Freshness, History, Operation, OperationId, Outcome, Request, Time,
};

/// The result of a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An order exists that explains the whole history.
    Linearizable,
    /// No such order exists. Contains the evidence for a human reader.
    Violation(String),
    /// The search gave up without a result. This must never count as a pass.
    Undecided(String),
}

/// The evidence of a violation is truncated to this length, so that it stays readable.
const EVIDENCE_CHARS_MAX: usize = 6000;

impl Verdict {
    fn violation(what: String) -> Self {
        match what.char_indices().nth(EVIDENCE_CHARS_MAX) {
            Some((cut, _)) => Self::Violation(format!("{} …", &what[..cut])),
            None => Self::Violation(what),
        }
    }

    /// Fails with the evidence unless the history is known to be linearizable.
    #[track_caller]
    pub fn expect_linearizable(self) {
        match self {
            Self::Linearizable => {}
            Self::Violation(what) => panic!("not linearizable: {what}"),
            Self::Undecided(why) => panic!("undecided: {why}"),
        }
    }
}
