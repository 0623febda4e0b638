//! A force, a restore and a replacement ask the peers before they act (ADR 56).

use crate::node::survey::{Lineage, Stall};
use crate::start::restore::Plan;
use crate::storage::{Ancestry, Force, Newer, RestorePoint};

use super::*;

const AUTO: &str = "RESTORE=/file RESTORE_BUMP_REVISION=auto";

fn family() -> u64 {
    Identity::configured(&config(INITIAL_MEMBER)).plain_cluster_id
}

/// Member 2 of a cluster with the id 9, which has data and knows member 1.
fn member() -> Report {
    Report {
        cluster_id: 9,
        family: Some(family()),
        origin_ms: 100,
        last: EntryId { term: Term(2), index: Index(30) },
        is_unused: false,
        members: [(id(1), "a:1".into()), (id(2), "b:1".into())].into(),
        started: [id(1)].into(),
        ..Report::inquiry(id(2), "b:1".into())
    }
}

fn answer(report: Report) -> Answer {
    Answer::Report(Box::new(report))
}

fn restoring(hash: u64, revision: i64, report: Report) -> Answer {
    let ancestry = Ancestry { restore: Some(RestorePoint { hash, revision }), forces: Vec::new() };
    answer(Report { ancestry, names_backup: true, ..report })
}

fn starting() -> Report {
    Report { family: Some(family()), ..Report::inquiry(id(2), "b:1".into()) }
}

#[test]
fn only_a_successor_or_a_quorum_of_the_same_history_prevents_a_force() {
    let config = config(&format!("{INITIAL_MEMBER} FORCE_NEW_CLUSTER=1@{:016x}", family()));
    let left = |left| {
        let force = Force { left, by: id(2), first: EntryId::default(), at_ms: 0 };
        Ancestry { restore: None, forces: vec![force] }
    };
    let successor = Report { ancestry: left(family()), ..member() };
    let leader =
        Report { cluster_id: family(), leads: true, voters: [1, 2, 5].map(id).into(), ..member() };
    for (own, caller, expected) in [
        (Ancestry::default(), successor.clone(), "RefuseForce(AlreadyForced"),
        // A member of release 0.4.0 that has joined a forced cluster.
        (Ancestry::default(), member(), "RefuseForce(AlreadyForced"),
        (Ancestry::default(), Report { origin_ms: 200, ..successor }, "Force"),
        (Ancestry::default(), Report { cluster_id: family(), ..member() }, "Force"),
        (left(9), member(), "Force"),
        (
            Ancestry::default(),
            Report { reached: [id(5)].into(), ..leader.clone() },
            "RefuseForce(Force(Quorum",
        ),
        (Ancestry::default(), leader, "Force"),
    ] {
        let lineage = Lineage { origin_ms: 100, family: None, ancestry: own };
        let log = Some(Log {
            members: Configuration::of_voters([1, 2, 3].map(id)),
            lineage,
            ..Log::default()
        });
        let reports = [("unlisted:1", answer(caller))].into();
        check(&config, Case { log, reports, ..case(formed(&config)) }, &[], expected);
    }
}

#[test]
fn initial_members_restore_once_enough_of_them_propose_one_revision() {
    let plan = Plan { saved_revision: 5, point: RestorePoint { hash: 1, revision: 50 } };
    let leading = Report { leads: true, ..member() };
    let formed_empty = Report { cluster_id: family(), revision: 1, ..leading.clone() };
    for (more, peer, expected) in [
        ("", silence(), "Wait(Restoring"),
        ("", restoring(1, 50, starting()), "Record"),
        ("BOOTSTRAP=all", restoring(1, 50, starting()), "Wait(Restoring"),
        ("", restoring(2, 50, starting()), "Wait(Restoring"),
        ("", restoring(1, 60, starting()), "Propose"),
        ("", restoring(1, 40, starting()), "Wait(Restoring"),
        ("", restoring(1, 40, Report { cluster_id: 9, ..starting() }), "Propose"),
        ("", restoring(1, 40, Report { started: [].into(), ..member() }), "Propose"),
        ("", restoring(1, 40, member()), "Fence"),
        ("", answer(leading), "Fence"),
        ("", answer(member()), "Wait(Restoring"),
        ("", answer(formed_empty), "Wait(Restoring"),
    ] {
        let mut case = case(Directory::default());
        case.search.plan = Some(plan);
        check(&config(&format!("{INITIAL_MEMBER} {AUTO} {more}")), case, &[peer], expected);
    }
}

#[test]
fn only_a_reporter_that_restores_lifts_the_fence_of_an_empty_member() {
    let reporter =
        Some(storage::Reporter { id: id(2), address: "b:1".into(), newer: Newer::There });
    let fence = Some(Fence { reason: FenceReason::Emptied, contacts: Vec::new(), reporter });
    for (more, peer, expected) in [
        (AUTO, restoring(1, 50, starting()), "Clear"),
        ("", restoring(1, 50, starting()), "warned Wait"),
        (AUTO, restoring(1, 50, member()), "warned Wait"),
        (AUTO, silence(), "warned Wait"),
    ] {
        let own = Directory { fence: fence.clone(), ..Directory::default() };
        check(&config(&format!("{INITIAL_MEMBER} {more}")), case(own), &[peer], expected);
    }
}

#[test]
fn only_a_cluster_without_keys_is_refused_for_an_ignored_restore() {
    for (more, revision, expected) in
        [(AUTO, 1, "Refuse(RestoreIgnored"), (AUTO, 2, "warned Serve"), ("", 1, "Serve")]
    {
        let config = config(&format!("{INITIAL_MEMBER} {more}"));
        let lineage = Lineage { family: Some(family()), ..Lineage::default() };
        let log = Some(Log { revision, lineage, ..Log::default() });
        check(&config, Case { log, ..case(formed(&config)) }, &[], expected);
    }
}

#[test]
fn restoring_member_names_the_missing_step() {
    let unaccepted = Cause::NotAccepted { is_lost: true, failures: Vec::new(), refused: None };
    for (variables, cause, step) in [
        (
            INITIAL_MEMBER.to_owned(),
            Cause::Stalled(Stall::InitialMembers(Vec::new())),
            "set RAFT_PEERS to",
        ),
        (JOINER.to_owned(), unaccepted.clone(), "set RAFT_PEERS to"),
        (
            format!("{INITIAL_MEMBER} BOOTSTRAP=never"),
            Cause::Stalled(Stall::NoData),
            "BOOTSTRAP=majority",
        ),
        (
            format!("{INITIAL_MEMBER} FORCE_NEW_CLUSTER=2@0000000000000007"),
            unaccepted.clone(),
            "unset RAFT_FORCE_NEW_CLUSTER",
        ),
        (INITIAL_MEMBER.to_owned(), unaccepted, "move the contents"),
    ] {
        let text = cause.explain(&config(&format!("{variables} {AUTO}")));
        assert!(text.contains(step) && !text.contains("restore a backup"), "{text}");
        assert!(cause.explain(&config(&variables)).contains("restore a backup"));
    }
}

#[test]
fn only_a_member_that_does_not_answer_is_replaced() {
    let join_target = Report { id: id(1), ..member() };
    let hearing = Report { reached: [id(2)].into(), ..join_target.clone() };
    for (join_target, replaced, expected) in [
        (&join_target, silence(), "Join(Voter, a:1, Some(2))"),
        (&join_target, answer(Report { cluster_id: 8, ..member() }), "Join(Voter, a:1, Some(2))"),
        (&join_target, answer(member()), "warned Join(Voter, a:1, None)"),
        (&join_target, Answer::Yes, "warned Join(Voter, a:1, None)"),
        (&hearing, silence(), "Wait(ReplacedMemberRuns"),
    ] {
        let reports = [("a:1", answer(join_target.clone())), ("b:1", replaced)].into();
        let case = Case { reports, ..case(Directory::default()) };
        check(&config(&format!("{JOINER} REPLACES=2")), case, &[cluster(None, &[])], expected);
    }
}
