//! The model that computes the expected responses for the `revisions` checker. It adds users, roles
//! and permissions to the key model of the store's own tests (`kv::testing`). The checker's search
//! can execute a request in any past state, and can push and pop revisions.
//!
//! Deliberately absent: leases and alarms. Histories with them are not checked.

use raft_node::kv::testing::{self, Change, Execution, Leases};
use raft_node::kv::{AuthAnswer, AuthRequest, AuthResponse, Command, Error, Response};

use super::accounts::Accounts;
use super::history::{Answer, Operation, Request};

/// A state of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    /// The revision of the last change.
    pub revision: i64,
    /// The compacted revision, or -1.
    pub compacted: i64,
    /// How often users, roles or authentication were changed.
    pub accounts: usize,
}

impl State {
    /// The state of a store without keys and users at revision `base`.
    pub fn first(base: i64) -> Self {
        Self { revision: base, compacted: -1, accounts: 0 }
    }
}

/// The effect of a request in a given state.
pub struct Outcome {
    /// The answer.
    pub answer: Answer,
    /// The changes of the next revision, in order. Empty if the request changes no keys.
    pub changes: Vec<Change>,
    /// Whether the request changes users or roles.
    pub administers: bool,
}

/// The empty set of leases: checked histories contain none.
static NO_LEASES: Leases = Leases::new();

/// The keys at every revision, and users and roles after each change of them.
#[derive(Clone, Debug)]
pub struct Model {
    /// The keys.
    pub keys: testing::Model,
    /// The initial users and roles, followed by their state after each change.
    accounts: Vec<Accounts>,
}

impl Model {
    /// A store without keys and users at revision `base`.
    pub fn new(base: i64) -> Self {
        Self { keys: testing::Model::new(base), accounts: vec![Accounts::default()] }
    }

    /// The latest users and roles.
    pub fn accounts(&self) -> &Accounts {
        self.accounts.last().expect("the initial accounts are never removed")
    }

    /// Records the users and roles after a change, and returns the number of changes so far.
    pub fn push_accounts(&mut self, accounts: Accounts) -> usize {
        self.accounts.push(accounts);
        self.accounts.len() - 1
    }

    /// The outcome of an operation that executes in `state`.
    pub fn outcome(&self, state: State, operation: &Operation) -> Outcome {
        let accepted = self.accept(state, operation);
        let outcome = accepted.and_then(|()| self.execute(state, &operation.request));
        outcome.unwrap_or_else(|error| Outcome {
            answer: Answer::Refused { error, revision: Some(state.revision) },
            changes: Vec::new(),
            administers: false,
        })
    }

    /// Whether an operation is valid and permitted.
    fn accept(&self, state: State, operation: &Operation) -> Result<(), Error> {
        // Validation comes before the permission check.
        match &operation.request {
            Request::Write(command) => testing::validate(command)?,
            Request::Range(range, _) => testing::validate_key(&range.key)?,
            Request::ReadTxn(txn, _) => testing::validate_txn(txn)?,
        }
        self.accounts[state.accounts].permit(&operation.sender, &operation.request)
    }

    fn execute(&self, state: State, request: &Request) -> Result<Outcome, Error> {
        let mut execution = self.keys.execute(state.revision, state.compacted, &NO_LEASES);
        let answer = match request {
            Request::Write(Command::Auth(request)) => return self.administer(state, request),
            Request::Write(command) => Answer::Written(write(&mut execution, command)?),
            Request::Range(range, _) => Answer::Range(execution.range(range)?),
            Request::ReadTxn(txn, _) => Answer::ReadTxn(execution.txn(txn)?),
        };
        let changes = execution.into_changes();
        let is_write = matches!(request, Request::Write(_));
        assert!(is_write || changes.is_empty(), "the read-only {request:?} changed keys");
        Ok(Outcome { answer, changes, administers: false })
    }

    fn administer(&self, state: State, request: &AuthRequest) -> Result<Outcome, Error> {
        let before = &self.accounts[state.accounts];
        let mut accounts = before.clone();
        accounts.change(request)?;
        let response = AuthResponse {
            revision: state.revision,
            auth_revision: accounts.revision(),
            answer: AuthAnswer::Done,
        };
        Ok(Outcome {
            answer: Answer::Written(Response::Auth(response)),
            changes: Vec::new(),
            administers: accounts != *before,
        })
    }
}

fn write(execution: &mut Execution<'_>, command: &Command) -> Result<Response, Error> {
    match command {
        Command::Put(put) => execution.put(put).map(Response::Put),
        Command::DeleteRange(delete) => Ok(Response::DeleteRange(execution.delete_range(delete))),
        Command::Txn(txn) => execution.txn(txn).map(Response::Txn),
        Command::Compact(compaction) => execution.compact(*compaction).map(Response::Compact),
        Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::HashCheck(_)
        | Command::HashReport(_)
        | Command::Auth(_) => {
            panic!("histories with leases and alarms are not checked: {command:?}")
        }
    }
}
