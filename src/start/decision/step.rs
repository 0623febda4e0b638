//! The inputs and outputs of the functions that decide the next startup step.

use std::ops::ControlFlow::{self, Break, Continue};
use std::path::PathBuf;
use std::time::Duration;

use crate::config::Config;
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::raft::NodeId;
use crate::start::cause::Cause;
use crate::start::description::Description;
use crate::start::identity::{Bootstrap, Identity};
use crate::start::import::ImportRecord;
use crate::start::join::Applicant;
use crate::start::pod::{ChosenMember, Volume};
use crate::start::restore::Plan;
use crate::start::round::{Answer, Question, Round};
use crate::storage::Fence;

/// The inputs that all phases of a start share.
#[derive(Clone, Debug, Default)]
pub(in crate::start) struct StartFacts {
    pub(crate) held: Description,
    /// The hash of the file in `RAFT_RESTORE`, if that file could be read when the start began.
    pub(crate) backup_hash: Option<u64>,
    pub(crate) round: Round,
    /// The time since 1970.
    pub(crate) unix_time: Duration,
    /// How long the current startup phase has been waiting.
    pub(crate) waited: Duration,
    /// Whether this phase has completed a [`Step::Listen`].
    pub(crate) has_listened: bool,
}

/// The progress of the second startup phase, which finds the member's cluster.
#[derive(Clone, Debug, Default)]
pub(in crate::start) struct Search {
    /// Whether a lost directory may be rebuilt. False if a calling program blocks on the start,
    /// because a rebuild can wait for ever.
    pub(crate) may_rebuild: bool,
    /// The cluster that has accepted a [`ClusterAct::Join`].
    pub(crate) joined: Option<Bootstrap>,
    /// The restore plan. Set by [`ClusterAct::ReadBackup`].
    pub(crate) plan: Option<Plan>,
    /// Whether [`ClusterAct::Record`] has written the restore plan to the data directory.
    pub(crate) is_plan_recorded: bool,
}

#[derive(Clone, Debug)]
pub(in crate::start) struct Decision<A> {
    pub(crate) step: Step<A>,
    /// Warnings for the operator. The driver logs each only once per phase.
    pub(crate) warnings: Vec<String>,
}

/// The next step of a start. `A` is the type of the actions that are specific to one phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::start) enum Step<A> {
    /// Send the question to these addresses, and record the answers for the next decision.
    Ask(Question, Vec<HostPort>),
    /// Open the peer port to answer this kind of question, and wait long enough for running members
    /// to contact this one.
    Listen(Question),
    /// Pause, and begin another round.
    Wait(Cause),
    /// Write or replace the fence.
    Fence(Fence),
    Refuse(Cause),
    Act(A),
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a start has few steps")]
pub(in crate::start) enum IdentifyAct {
    /// Lock and read etcd's directory at this path. An [`ImportAct`] follows.
    Import(PathBuf),
    /// Delete the member's own record of an import, so that a backup can be restored.
    ForgetImport,
    /// Write the [`Record`] to disk, and end the first startup phase with this identity.
    Become(Identity, Record),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::start) enum ImportAct {
    /// Turn this member's copy of etcd's data into the first snapshot.
    Install { is_alone: bool },
    /// Start empty, and receive the data from the member that imported them.
    Follow(ImportRecord),
    /// Record on the pod's volume that the pod's member was removed from etcd's cluster.
    Leave,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a start has few steps")]
pub(in crate::start) enum ClusterAct {
    /// Send a join request to the member at `join_target`.
    Join { join_target: HostPort, applicant: Applicant, replaces: Option<NodeId> },
    /// Unfence the data directory and delete its files. If a replay finds a client's write or
    /// damage, record a late write instead.
    Clear,
    /// Read the backup in `RAFT_RESTORE`, and make a plan for it.
    ReadBackup,
    /// Replace the restore plan with this one, and propose it to the other members in a new round.
    Propose(Plan),
    /// Clear the directory, and record this restore plan in it.
    Record(Plan),
    /// Replay the directory.
    Open(Bootstrap),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::start) enum OpenAct {
    /// Restore the backup with this fingerprint into the blank data directory, and then reload the
    /// directory.
    Restore(u64),
    /// Record the current time as the nonce of the confirmation code for `RAFT_FORCE_NEW_CLUSTER`.
    WriteNonce,
    /// Continue alone as a new cluster, and replay the directory again.
    Force,
    /// Invalidate the confirmation code, and refuse the start.
    RefuseForce(Cause),
    Serve,
}

/// What the driver writes to disk once the member's identity is decided.
#[derive(Clone, Debug)]
pub(in crate::start) enum Record {
    Nothing,
    /// The import record, which is written to both the data directory and etcd's directory.
    Import(ImportRecord),
    /// In a pod: move any old data directory aside, and record the chosen member on the volume.
    VolumeOwner(Volume, ChosenMember),
}

/// The result of one startup rule. `Break` holds the step to take, and skips the remaining rules.
/// `Continue` passes a value on to them.
pub(super) type Rule<A, T = ()> = ControlFlow<Step<A>, T>;

/// Returns `act` as the next step of the start, so that no further rules are tried.
pub(super) fn act<A, T>(act: A) -> Rule<A, T> {
    Break(Step::Act(act))
}

pub(super) struct Rules<'a> {
    pub(super) config: &'a Config,
    pub(super) facts: &'a StartFacts,
    pub(super) held: &'a Description,
    pub(super) warnings: Vec<String>,
}

impl<'a> Rules<'a> {
    pub(super) fn decide<A>(
        config: &'a Config,
        facts: &'a StartFacts,
        phase: impl FnOnce(&mut Self) -> Rule<A, A>,
    ) -> Decision<A> {
        let mut rules = Self { config, facts, held: &facts.held, warnings: Vec::new() };
        let (Break(step) | Continue(step)) = phase(&mut rules).map_continue(Step::Act);
        Decision { step, warnings: rules.warnings }
    }

    /// Returns the answers from `addresses`, in their order. If some addresses have not been asked
    /// yet, returns early with a [`Step::Ask`] for them.
    pub(super) fn ask<A>(
        &self,
        question: Question,
        addresses: &[HostPort],
    ) -> Rule<A, Vec<(&'a HostPort, &'a Answer)>> {
        let Some(answers) = self.facts.round.answers(&question) else {
            return Break(Step::Ask(question, addresses.to_vec()));
        };
        let missing = addresses.iter().filter(|address| !answers.contains_key(*address));
        let missing: Vec<_> = missing.cloned().collect();
        if !missing.is_empty() {
            return Break(Step::Ask(question, missing));
        }
        Continue(addresses.iter().filter_map(|address| answers.get_key_value(address)).collect())
    }

    /// Asks the member at `address` for its survey report.
    pub(super) fn inquire<A>(
        &self,
        identity: &Identity,
        address: &HostPort,
    ) -> Rule<A, &'a Answer> {
        let question = Question::Reports { inquiry: Box::new(identity.inquiry()), listens: false };
        let (_, answer) = self.ask(question, std::slice::from_ref(address))?[0];
        Continue(answer)
    }

    /// The reports of the members that have answered `question`, or have called meanwhile.
    pub(super) fn reports(&self, question: &Question) -> Vec<&'a Report> {
        let answers = self.facts.round.answers(question).into_iter().flatten();
        answers.filter_map(|(_, answer)| answer.report()).collect()
    }

    /// Merges the member list that the previous start saved, if any, into `identity`.
    pub(super) fn recall(&self, identity: Identity) -> Identity {
        match &self.held.known {
            Some(known) => known.correct(self.config, identity, self.held.own.has_history),
            None => identity,
        }
    }
}
