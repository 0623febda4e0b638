//! The inputs and outputs of the decisions.

use std::ops::ControlFlow::{self, Break, Continue};
use std::path::PathBuf;
use std::time::Duration;

use crate::config::NodeConfig;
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

/// What every phase of a start knows.
#[derive(Clone, Debug, Default)]
pub(in crate::start) struct StartFacts {
    pub held: Description,
    pub round: Round,
    /// For how long the phase has waited.
    pub waited: Duration,
    /// Since [`Step::Listen`].
    pub has_listened: bool,
}

/// How far the search for a cluster has come.
#[derive(Clone, Debug, Default)]
pub(in crate::start) struct Search {
    /// False where the caller's program waits for the start, which a rebuild could block for ever.
    pub may_rebuild: bool,
    /// The cluster that has accepted a [`ClusterAct::Join`].
    pub joined: Option<Bootstrap>,
    /// Since [`ClusterAct::ReadBackup`].
    pub plan: Option<Plan>,
    /// Since [`ClusterAct::Record`].
    pub is_plan_recorded: bool,
}

#[derive(Clone, Debug)]
pub(in crate::start) struct Decision<A> {
    pub step: Step<A>,
    /// To be logged once.
    pub warnings: Vec<String>,
}

/// `A` has the acts that only one phase knows.
#[derive(Clone, Debug)]
pub(in crate::start) enum Step<A> {
    /// Add the answers of these addresses to the round.
    Ask(Question, Vec<HostPort>),
    /// Open the peer port for this question, until each member that knows the address has called.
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
    /// Lock and read etcd's directory at this path, and go on with an [`ImportAct`].
    Import(PathBuf),
    /// Delete the member's own record of an import, so that a backup can be restored.
    ForgetImport,
    /// Write the record, and be this member from now on.
    Become(Identity, Record),
}

#[derive(Clone, Debug)]
pub(in crate::start) enum ImportAct {
    /// Turn this member's copy of etcd's data into the first snapshot.
    Install { is_alone: bool },
    /// Start empty in the cluster of another member's import.
    Follow(ImportRecord),
    /// Record in a pod that etcd's cluster has removed its member.
    Leave,
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a start has few steps")]
pub(in crate::start) enum ClusterAct {
    /// Send a request to join to the `join_target`.
    Join { join_target: HostPort, applicant: Applicant, replaces: Option<NodeId> },
    /// Remove the fence and the files of a directory that holds no client's write.
    Clear,
    /// Read the backup in `RAFT_RESTORE`, and make a plan for it.
    ReadBackup,
    /// Show this plan to the other initial members instead, in a new round.
    Propose(Plan),
    /// Set the directory up for this plan.
    Record(Plan),
    /// Replay the directory.
    Open(Bootstrap),
}

#[derive(Clone, Debug)]
pub(in crate::start) enum OpenAct {
    /// Write the backup with this fingerprint into the blank directory, and replay it again.
    Restore(u64),
    /// Record the time at which the code for a force is printed.
    WriteNonce,
    /// Continue alone as a new cluster, and replay the directory again.
    Force,
    /// Count a refused confirmation, which makes it void, and refuse.
    RefuseForce(Cause),
    Serve,
}

/// What a start writes down before it is a member.
#[derive(Clone, Debug)]
pub(in crate::start) enum Record {
    Nothing,
    /// Both copies of the record of an import.
    Import(ImportRecord),
    /// A pod sets this volume aside, and becomes this member.
    VolumeOwner(Volume, ChosenMember),
}

/// The result of a rule: a step that ends the decision, or a value for the next rules.
pub(super) type Rule<A, T = ()> = ControlFlow<Step<A>, T>;

/// Ends the decision with an act of its phase.
pub(super) fn act<A, T>(act: A) -> Rule<A, T> {
    Break(Step::Act(act))
}

pub(super) struct Rules<'a> {
    pub(super) config: &'a NodeConfig,
    pub(super) facts: &'a StartFacts,
    pub(super) held: &'a Description,
    pub(super) warnings: Vec<String>,
}

impl<'a> Rules<'a> {
    pub(super) fn decide<A>(
        config: &'a NodeConfig,
        facts: &'a StartFacts,
        phase: impl FnOnce(&mut Self) -> Rule<A, A>,
    ) -> Decision<A> {
        let mut rules = Self { config, facts, held: &facts.held, warnings: Vec::new() };
        let (Break(step) | Continue(step)) = phase(&mut rules).map_continue(Step::Act);
        Decision { step, warnings: rules.warnings }
    }

    /// The answers at `addresses`, in their order, once the round has them all.
    pub(super) fn ask<A>(
        &self,
        question: Question,
        addresses: &[HostPort],
    ) -> Rule<A, Vec<(&'a HostPort, &'a Answer)>> {
        let Some(answers) = self.facts.round.answers(&question) else {
            return Break(Step::Ask(question, addresses.to_vec()));
        };
        let missing = addresses.iter().filter(|one| !answers.contains_key(*one));
        let missing: Vec<_> = missing.cloned().collect();
        if !missing.is_empty() {
            return Break(Step::Ask(question, missing));
        }
        Continue(addresses.iter().filter_map(|one| answers.get_key_value(one)).collect())
    }

    /// The answer at `address` to a request for its report.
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

    /// Corrects the `identity` that the settings give by the members at the previous start.
    pub(super) fn recall(&self, identity: Identity) -> Identity {
        match &self.held.known {
            Some(known) => known.correct(self.config, identity, self.held.own.has_history),
            None => identity,
        }
    }
}
