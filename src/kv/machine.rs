//! The replicated state machine (Raft §2): applies commands to the store and returns their
//! outcomes.

use std::sync::Mutex;

use crate::os::sync::MutexExt;
use crate::testpoints::mutate;

use super::auth::{self, AuthResponse, AuthSwitch, Envelope};
use super::command::Command;
use super::corruption::HashCheck;
use super::error::Error;
use super::figures::StoreFigures;
use super::read::answer::{AT_ONCE_KEYS, Answer};
use super::read::found::Found;
use super::read::hash::{HashCheckScan, HashScan};
use super::read::outline::{Notes, Outline};
use super::store::Store;
use super::types::{
    AlarmResponse, CompactionResponse, HashCheckResponse, HashReportResponse,
    LeaseCheckpointResponse, LeaseGrantResponse, LeaseRevokeResponse, Response,
};
use super::{lease, txn};

/// The position of a command in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// The term of the log entry.
    pub term: u64,
    /// The index of the log entry.
    pub index: u64,
}

/// The owner of the store, and the only way to change it.
///
/// Two machines that apply the same commands in the same order hold equal stores and return equal
/// outcomes. Reads, answers and steps of compaction do not change that.
#[derive(Debug)]
pub struct Machine {
    store: Store,
    applied: u64,
    auth: AuthSwitch,
    figures: StoreFigures,
    /// The scan for the hash check in progress. `None` after `take_hash_check`, and after a
    /// snapshot was loaded.
    hash_check: Mutex<Option<HashCheckScan>>,
}

impl Default for Machine {
    fn default() -> Self {
        Self::new()
    }
}

impl Machine {
    /// A machine with an empty store, before the first command.
    pub fn new() -> Self {
        Self::restore(Store::new(), 0)
    }

    /// A machine that continues from a snapshot of the state after log index `applied` (see
    /// [`SnapshotLoader`](super::SnapshotLoader)).
    pub fn restore(store: Store, applied: u64) -> Self {
        let (auth, figures) = (AuthSwitch::default(), StoreFigures::default());
        auth.follow(&store.auth);
        figures.follow(&store, applied);
        Self { store, applied, auth, figures, hash_check: Mutex::new(None) }
    }

    /// Replaces this machine's state with `other`, and returns the old state. Existing
    /// [`AuthSwitch`] and [`StoreFigures`] handles then show the new state.
    #[must_use = "freeing a large store is slow: drop it outside the lock"]
    pub fn replace(&mut self, other: Self) -> Self {
        let replaced = std::mem::replace(self, other);
        self.auth = replaced.auth.clone();
        self.auth.follow(&self.store.auth);
        self.figures = replaced.figures.clone();
        self.figures.follow(&self.store, self.applied);
        replaced
    }

    /// Frees the store before a call to [`replace`](Self::replace). The store must not be read
    /// between the two calls. The [`AuthSwitch`] and the [`StoreFigures`] keep their values.
    pub(crate) fn free_store(&mut self) {
        self.store = Store::new();
    }

    /// A handle that shows whether authentication is on, without locking this machine.
    pub(crate) fn auth_switch(&self) -> AuthSwitch {
        self.auth.clone()
    }

    /// A handle to the store's statistics. They are refreshed now and by each
    /// [`compact_step`](Self::compact_step), which runs after every batch of commands.
    pub fn figures(&self) -> StoreFigures {
        self.figures.follow(&self.store, self.applied);
        self.figures.clone()
    }

    /// Applies the command at log position `at` without building a response. Use it if no client of
    /// this member is waiting. Returns the store's new revision. An error is the same on every
    /// member and leaves the store unchanged.
    ///
    /// Panics if `at` is not above the last applied index, since a command is applied once.
    pub fn apply(&mut self, at: LogPosition, command: impl Into<Envelope>) -> Result<i64, Error> {
        self.execute(at, &command.into(), None)?;
        Ok(self.store.revision())
    }

    /// Like [`apply`](Self::apply), but also returns the response. If the response has many keys,
    /// the result is [`Answer::Pending`], and the caller reads the keys in steps.
    pub fn apply_and_answer(
        &mut self,
        at: LogPosition,
        command: impl Into<Envelope>,
    ) -> Result<Answer, Error> {
        self.apply_and_answer_within(at, &command.into(), AT_ONCE_KEYS)
    }

    /// Like [`apply_and_answer`](Self::apply_and_answer), but reads up to `keys_max` keys of the
    /// answer at once.
    pub(super) fn apply_and_answer_within(
        &mut self,
        at: LogPosition,
        envelope: &Envelope,
        keys_max: usize,
    ) -> Result<Answer, Error> {
        let mut notes = Notes::default();
        let outline = self.execute(at, envelope, Some(&mut notes))?;
        let Some(outline) = outline else {
            return Ok(Answer::Ready(response_without_keys(&envelope.command, &self.store, notes)));
        };
        Ok(Answer::begin(outline, notes, &self.store, keys_max))
    }

    /// Executes a command. If `notes` is given, records there the data needed for the response, and
    /// returns the response's outline for a put, deletion or transaction. Other commands return
    /// `None`; [`response_without_keys`] builds their response.
    fn execute(
        &mut self,
        at: LogPosition,
        envelope: &Envelope,
        notes: Option<&mut Notes>,
    ) -> Result<Option<Outline>, Error> {
        let command = &envelope.command;
        let applied = self.applied;
        assert!(at.index > applied, "cannot apply index {}: already applied {applied}", at.index);
        self.applied = at.index;
        if let Some(refusal) = self.store.refusal(command) {
            return Err(refusal);
        }
        let permitted = self.store.permits_command(&envelope.origin, command);
        mutate!(PermissionUnapplied => let permitted = Ok(()));
        permitted?;
        let store = &mut self.store;
        match command {
            Command::Put(request) => txn::put(store, request, notes),
            Command::DeleteRange(request) => txn::delete_range(store, request, notes),
            Command::Txn(request) => txn::apply(store, request, notes),
            Command::Compact(request) => store.compact(request.revision).map(|()| None),
            Command::LeaseGrant(request) => lease::grant(store, request).map(|()| None),
            Command::LeaseRevoke(request) => lease::revoke(store, request, at.term).map(|()| None),
            Command::LeaseCheckpoint(request) => {
                lease::checkpoint(store, request, at.term).map(|()| None)
            }
            Command::HashCheck(request) => {
                let scan = HashScan::new(0, store)?;
                store.hash_check = Some(HashCheck::new(request, at.index));
                self.hash_check = Mutex::new(Some(HashCheckScan { check: at.index, scan }));
                Ok(None)
            }
            Command::HashReport(request) => {
                if let Some(check) = &mut store.hash_check {
                    check.report(*request, &mut store.alarms);
                }
                Ok(None)
            }
            Command::Alarm(request) => {
                let alarms = store.alarms.apply(*request)?;
                if let Some(notes) = notes {
                    notes.alarms = alarms;
                }
                Ok(None)
            }
            Command::Auth(request) => {
                let answer = auth::administer(&mut store.auth, request)?;
                self.auth.follow(&store.auth);
                if let Some(notes) = notes {
                    notes.auth = answer;
                }
                Ok(None)
            }
        }
    }

    /// Frees the memory of compacted history, examining up to `budget` changes at roughly a
    /// microsecond each. Returns true if nothing is left to do for now. Only memory use is
    /// affected.
    pub fn compact_step(&mut self, budget: usize) -> bool {
        let is_done = self.store.compact_step(budget);
        self.figures.follow(&self.store, self.applied);
        is_done
    }

    /// Revokes the pins of the readers that block physical compaction. Returns false if there are
    /// none.
    pub(crate) fn revoke_oldest_pins(&mut self) -> bool {
        self.store.revoke_oldest_pins()
    }

    /// Takes the scan that computes this member's hash for the corruption check in progress.
    /// Returns `None` if the scan was already taken, or if a snapshot was loaded after the check
    /// began. In the latter case this member reports no hash.
    pub(crate) fn take_hash_check(&self) -> Option<HashCheckScan> {
        self.hash_check.locked().take()
    }

    /// The store, for reading.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The log index of the last applied command.
    pub fn applied(&self) -> u64 {
        self.applied
    }
}

/// The response to a command that reads no keys. `store` is the state after it.
fn response_without_keys(command: &Command, store: &Store, notes: Notes) -> Response<Found> {
    let revision = store.revision();
    match command {
        Command::Compact(_) => Response::Compact(CompactionResponse { revision }),
        Command::LeaseGrant(request) => Response::LeaseGrant(LeaseGrantResponse {
            revision,
            id: request.id,
            ttl_s: request.granted_ttl_s(),
        }),
        Command::LeaseRevoke(_) => Response::LeaseRevoke(LeaseRevokeResponse { revision }),
        Command::LeaseCheckpoint(_) => {
            Response::LeaseCheckpoint(LeaseCheckpointResponse { revision })
        }
        Command::HashCheck(_) => Response::HashCheck(HashCheckResponse { revision }),
        Command::HashReport(_) => Response::HashReport(HashReportResponse { revision }),
        Command::Alarm(_) => Response::Alarm(AlarmResponse { revision, alarms: notes.alarms }),
        Command::Auth(_) => {
            let auth_revision = store.auth.revision();
            Response::Auth(AuthResponse { revision, auth_revision, answer: notes.auth })
        }
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => {
            unreachable!("`response_without_keys` was called for a put, deletion or transaction")
        }
    }
}
