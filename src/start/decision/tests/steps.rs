//! Constructors for the steps that the tests expect.

use crate::net::address::HostPort;

use super::*;

/// An action of any phase.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a test has few steps")]
pub(super) enum Act {
    Import(ImportAct),
    Cluster(ClusterAct),
    Open(OpenAct),
}

/// The result of a test case: the first step that the test does not simulate itself, and whether a
/// warning was logged before that step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decided {
    pub(super) step: Step<Act>,
    pub(super) is_warned: bool,
}

/// Converts a step of one phase to the type that covers all phases.
pub(super) fn map_act<A>(step: Step<A>, wrap: impl FnOnce(A) -> Act) -> Step<Act> {
    match step {
        Step::Ask(question, addresses) => Step::Ask(question, addresses),
        Step::Listen(question) => Step::Listen(question),
        Step::Wait(cause) => Step::Wait(cause),
        Step::Fence(fence) => Step::Fence(fence),
        Step::Refuse(cause) => Step::Refuse(cause),
        Step::Act(act) => Step::Act(wrap(act)),
    }
}

fn without_warning(step: Step<Act>) -> Decided {
    Decided { step, is_warned: false }
}

pub(super) fn warned(mut decided: Decided) -> Decided {
    decided.is_warned = true;
    decided
}

pub(super) fn waits(cause: Cause) -> Decided {
    without_warning(Step::Wait(cause))
}

pub(super) fn refuses(cause: Cause) -> Decided {
    without_warning(Step::Refuse(cause))
}

pub(super) fn fences(fence: Fence) -> Decided {
    without_warning(Step::Fence(fence))
}

pub(super) fn import_act(act: ImportAct) -> Decided {
    without_warning(Step::Act(Act::Import(act)))
}

pub(super) fn cluster_act(act: ClusterAct) -> Decided {
    without_warning(Step::Act(Act::Cluster(act)))
}

pub(super) fn open_act(act: OpenAct) -> Decided {
    without_warning(Step::Act(Act::Open(act)))
}

pub(super) fn serves() -> Decided {
    open_act(OpenAct::Serve)
}

pub(super) fn forces() -> Decided {
    open_act(OpenAct::Force)
}

/// Refuses to force a new cluster, because these two of three voters are reachable.
pub(super) fn finds_quorum(reachable: [u64; 2]) -> Decided {
    let error = NewClusterError::Quorum { there: reachable.map(id).to_vec(), voters: 3 };
    open_act(OpenAct::RefuseForce(Cause::Force(error)))
}

pub(super) fn refuses_force_without_data() -> Decided {
    refuses(Cause::Force(NewClusterError::NoData { directory: "data/node1".into() }))
}

pub(super) fn joins(applicant: Applicant, target: &str) -> Decided {
    cluster_act(ClusterAct::Join { join_target: address(target), applicant, replaces: None })
}

/// Opens the directory of a member that has joined the cluster `cluster_id`.
pub(super) fn opens_joined(cluster_id: u64) -> Decided {
    cluster_act(ClusterAct::Open(Bootstrap::joined(cluster_id, Vec::new())))
}

/// Opens the directory in the cluster of [`INITIAL_MEMBER`].
pub(super) fn opens_initial(formation: Formation) -> Decided {
    cluster_act(ClusterAct::Open(initial_cluster(&config(INITIAL_MEMBER), formation)))
}

/// The cluster of the initial members in `config`.
pub(super) fn initial_cluster(config: &Config, formation: Formation) -> Bootstrap {
    let peers = Identity::configured(config).peer_addresses();
    let first = Configuration::of_voters(peers.iter().map(|(id, _)| *id));
    let cluster_id = config.cluster_id_of(&config.peers);
    Bootstrap { cluster_id, first, peers, restore: None, formation }
}

pub(super) fn not_joined(failures: &[&str]) -> Cause {
    Cause::NotAccepted { is_lost: false, failures: strings(failures), refused: None }
}

pub(super) fn not_rebuilt(failures: &[&str]) -> Cause {
    Cause::NotAccepted { is_lost: true, failures: strings(failures), refused: None }
}

pub(super) fn address(text: &str) -> HostPort {
    text.parse().unwrap()
}

pub(super) fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}
