//! The committed log, for the checkers: the result of each command, and the permissions at each
//! position.

use std::collections::BTreeMap;

use harness::checkers::{Accounts, Sender};
use raft_node::kv::{Command, Envelope, Error, KeySet, LogPosition, Machine};

/// The committed commands, and the state that results from applying them.
#[derive(Debug, Default)]
pub struct Log {
    machine: Machine,
    /// Each command with the store's revision after it, except those that were denied permission.
    pub commands: Vec<(i64, Command)>,
    /// For each revision, the index of the log entry that created it.
    revisions: BTreeMap<i64, u64>,
    /// The users and roles after each entry that changed them, by log index. Initially there are
    /// none.
    accounts: BTreeMap<u64, Accounts>,
}

impl Log {
    /// Applies and records the next committed command.
    pub fn push(&mut self, at: LogPosition, envelope: Envelope) {
        let command = envelope.command.clone();
        // Leave out commands that fail the auth check. Other errors are regular results.
        if let Err(
            Error::PermissionDenied
            | Error::OldAuthRevision
            | Error::UserEmpty
            | Error::UserNotFound,
        ) = self.machine.apply(at, envelope)
        {
            return;
        }
        let revision = self.machine.store().revision();
        self.revisions.entry(revision).or_insert(at.index);
        if let Command::Auth(request) = &command {
            let mut accounts = self.accounts_at(at.index);
            if accounts.change(request).is_ok() {
                self.accounts.insert(at.index, accounts);
            }
        }
        self.commands.push((revision, command));
    }

    fn accounts_at(&self, index: u64) -> Accounts {
        let last = self.accounts.range(..=index).next_back();
        last.map_or_default(|(_, accounts)| accounts.clone())
    }

    /// Whether `sender` was allowed to watch `keys` at some time between the creation of `revision`
    /// and the log index `upto`.
    pub fn permits_watch(&self, sender: &Sender, keys: &KeySet, revision: i64, upto: u64) -> bool {
        let from = self.revisions.get(&revision).copied().unwrap_or_default();
        let later = self.accounts.range(from..=from.max(upto)).map(|(_, accounts)| accounts);
        self.accounts_at(from).permit_watch(sender, keys)
            || later.into_iter().any(|accounts| accounts.permit_watch(sender, keys))
    }
}
