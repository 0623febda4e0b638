//! The inputs and outputs of [`decide`](super::decide).

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::start::cause::Cause;
use crate::start::description::Description;
use crate::start::directory::Log;
use crate::start::identity::{Bootstrap, Identity};
use crate::start::import::ImportRecord;
use crate::start::join::Applicant;
use crate::start::pod::{ChosenMember, Volume};
use crate::start::round::{Answer, Question, Round};
use crate::storage::Fence;

/// All that a start has found out so far.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub held: Description,
    pub round: Round,
    /// For how long the present phase of the start has waited.
    pub waited: Duration,
    /// False where the caller's program waits for the start, which a rebuild could block for ever.
    pub may_rebuild: bool,
    /// Since [`Step::Identify`].
    pub identity: Option<Identity>,
    /// Since [`Step::Join`] has succeeded, or since the directory was opened.
    pub cluster: Option<Bootstrap>,
    /// Since the directory was opened.
    pub log: Option<Log>,
    /// The fingerprint of the backup in `RAFT_RESTORE`, since it was read.
    pub backup: Option<u64>,
    /// Since [`Step::Force`].
    pub has_forced: bool,
}

#[derive(Clone, Debug)]
pub struct Decision {
    pub step: Step,
    /// To be logged once.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a start has few steps")]
pub enum Step {
    /// Add the answers of these addresses to the round.
    Ask(Question, Vec<HostPort>),
    /// Pause, and begin another round.
    Wait(Cause),
    Refuse(Cause),

    /// Lock and read etcd's directory.
    ReadEtcd,
    /// Turn this member's copy of etcd's data into the first snapshot.
    Import {
        is_alone: bool,
    },
    /// Delete the member's own record of an import, so that a backup can be restored.
    ForgetImport,
    /// Record in a pod that etcd's cluster has removed its member.
    Leave,
    /// Write the record, and be this member from now on.
    Identify(Identity, Record),

    /// Replace the fence.
    Fence(Fence),
    /// Send a request to join to this address.
    Join(Applicant, HostPort),
    /// Read the backup in `RAFT_RESTORE`, and record its fingerprint.
    ReadBackup,
    /// Replay the directory.
    Open(Bootstrap),
    /// Like `Open`, for an empty member that may form a cluster if the survey finds no data.
    Form(Bootstrap),

    /// Write the backup with this fingerprint into the blank directory, and replay it again.
    Restore(u64),
    /// Continue alone as a new cluster, and replay the directory again.
    Force,
    /// Count a refused confirmation, which makes it void, and refuse.
    RefuseForce(Cause),
    Serve,
}

/// What a start writes down before it is a member.
#[derive(Clone, Debug)]
pub enum Record {
    Nothing,
    /// Both copies of the record of an import.
    Import(ImportRecord),
    /// A pod sets this volume aside, and becomes this member.
    Seat(Volume, ChosenMember),
}

/// The result of a rule: a step that ends the decision, or a value for the next rules.
pub(super) type Rule<T = ()> = ControlFlow<Step, T>;

pub(super) struct Rules<'a> {
    pub(super) config: &'a NodeConfig,
    pub(super) facts: &'a Facts,
    pub(super) held: &'a Description,
    pub(super) warnings: Vec<String>,
}

impl<'a> Rules<'a> {
    /// The answers at `addresses`, in their order, once the round has them all.
    pub(super) fn ask(
        &self,
        question: Question,
        addresses: &[HostPort],
    ) -> Rule<Vec<(&'a HostPort, &'a Answer)>> {
        let round = &self.facts.round;
        if round.question.as_ref() != Some(&question) {
            return Break(Step::Ask(question, addresses.to_vec()));
        }
        let missing = addresses.iter().filter(|one| !round.answers.contains_key(*one));
        let missing: Vec<_> = missing.cloned().collect();
        if !missing.is_empty() {
            return Break(Step::Ask(question, missing));
        }
        Continue(addresses.iter().filter_map(|one| round.answers.get_key_value(one)).collect())
    }

    /// Corrects the `identity` that the settings give by the members at the previous start.
    pub(super) fn recall(&self, identity: Identity) -> Identity {
        match &self.held.known {
            Some(known) => known.correct(self.config, identity, self.held.own.has_history),
            None => identity,
        }
    }
}
