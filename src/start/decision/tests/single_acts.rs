//! Tests that a member asks its peers before it forces a new cluster, restores a backup or replaces
//! a member (ADR 56).

use crate::kv::raised_revision;
use crate::node::survey::{Lineage, Stall};
use crate::start::restore::Plan;
use crate::storage::{Ancestry, Force, Newer, RestorePoint};

use super::*;

const AUTO: &str = "RESTORE=/file";

fn family() -> u64 {
    Identity::configured(&config(INITIAL_MEMBER)).plain_cluster_id
}

/// The report of member 2 in cluster 9. The member has data, and knows that member 1 has run.
fn member() -> Report {
    Report {
        cluster_id: 9,
        family: Some(family()),
        founded_ms: 100,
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
fn forcing_a_new_cluster_is_refused_when_the_old_one_has_a_quorum_or_was_forced() {
    let config = config(&format!("{INITIAL_MEMBER} FORCE_NEW_CLUSTER=1@{:016x}", family()));
    let left = |left| {
        let force = Force { left, by: id(2), first: EntryId::default(), at_ms: 0 };
        Ancestry { restore: None, forces: vec![force] }
    };
    let successor = Report { ancestry: left(family()), ..member() };
    let leader =
        Report { cluster_id: family(), leads: true, voters: [1, 2, 5].map(id).into(), ..member() };
    let already_forced = open_act(OpenAct::RefuseForce(Cause::AlreadyForced("b:1".into())));
    for (own, caller, expected) in [
        (Ancestry::default(), successor.clone(), already_forced.clone()),
        // The caller is in a forced cluster, but its directory has no record of the force.
        (Ancestry::default(), member(), already_forced),
        (Ancestry::default(), Report { founded_ms: 200, ..successor }, forces()),
        (Ancestry::default(), Report { cluster_id: family(), ..member() }, forces()),
        (left(9), member(), forces()),
        (
            Ancestry::default(),
            Report { reached: [id(5)].into(), ..leader.clone() },
            finds_quorum([2, 5]),
        ),
        (Ancestry::default(), leader, forces()),
    ] {
        let lineage = Lineage { founded_ms: 100, family: None, ancestry: own };
        let log = Some(Log {
            members: Configuration::of_voters([1, 2, 3].map(id)),
            lineage,
            ..Log::default()
        });
        let reports = [("unlisted:1", answer(caller))].into();
        check(&config, Case { log, reports, ..case(formed(&config)) }, &[], &expected);
    }
}

#[test]
fn backup_is_restored_once_enough_initial_members_propose_the_same_revision() {
    let plan = Plan { saved_revision: 5, point: RestorePoint { hash: 1, revision: 50 } };
    let leading = Report { leads: true, ..member() };
    let formed_empty = Report { cluster_id: family(), revision: 1, ..leading.clone() };
    let proposes = |revision| {
        cluster_act(ClusterAct::Propose(Plan { point: RestorePoint { hash: 1, revision }, ..plan }))
    };
    let down = "that member is down, or still starting: see its log";
    let other_backup = "that member has a different backup file or revision bump";
    let other_revision =
        "that member proposes another revision: compare the clocks, and see its log";
    let has_data = "that member still has its data directory";
    // Member 3 is down in every row. `second` is the reason why member 2 has not agreed to the
    // restore, if any.
    let waits_because = |second: Option<&str>| {
        let second = second.map(|why| format!("b:1: {why}"));
        let failures = second.into_iter().chain([format!("c:1: {down}")]).collect();
        waits(Cause::Restoring { failures })
    };
    let rejoins = fences(Fence {
        reason: FenceReason::Emptied,
        contacts: strings(&["b:1"]),
        reporter: Some(storage::Reporter { id: id(2), address: "b:1".into(), newer: Newer::There }),
    });
    for (more, peer, expected) in [
        ("", silence(), waits_because(Some(down))),
        ("BOOTSTRAP=majority", restoring(1, 50, starting()), cluster_act(ClusterAct::Record(plan))),
        ("", restoring(1, 50, starting()), waits_because(None)),
        ("", restoring(2, 50, starting()), waits_because(Some(other_backup))),
        ("", restoring(1, 60, starting()), proposes(60)),
        ("", restoring(1, 40, starting()), waits_because(Some(other_revision))),
        ("", restoring(1, 40, Report { cluster_id: 9, ..starting() }), proposes(40)),
        ("", restoring(1, 40, Report { started: [].into(), ..member() }), proposes(40)),
        ("", restoring(1, 40, member()), rejoins.clone()),
        ("", answer(leading), rejoins),
        ("", answer(member()), waits_because(Some(has_data))),
        ("", answer(formed_empty), waits_because(Some(has_data))),
    ] {
        let mut case = case(Directory::default());
        case.search.plan = Some(plan);
        check(&config(&format!("{INITIAL_MEMBER} {AUTO} {more}")), case, &[peer], &expected);
    }
}

#[test]
fn restore_waits_while_a_peer_proposes_a_revision_over_a_minute_ahead_of_the_clock() {
    let now = Duration::from_hours(500_000);
    let plan_at = |time| Plan {
        saved_revision: 5,
        point: RestorePoint { hash: 1, revision: raised_revision(5, time) },
    };
    let adopts = |time| cluster_act(ClusterAct::Propose(plan_at(time)));
    let refuses = || waits(Cause::ClockAhead { id: id(2), address: "b:1".into() });
    let has_restored = Report { cluster_id: 9, ..starting() };
    for (peer, lead_s, is_adopted) in [
        // The peer has started an hour after this member.
        (starting(), 0, true),
        (starting(), 60, true),
        (starting(), 61, false),
        (starting(), 365 * 86_400, false),
        // The peer can no longer change its revision.
        (has_restored, 3600, true),
    ] {
        let peer_time = now + Duration::from_secs(lead_s);
        let mut case = case(Directory::default());
        case.facts.unix_time = now;
        case.search.plan = Some(plan_at(now.saturating_sub(Duration::from_hours(1))));
        let answer = restoring(1, plan_at(peer_time).point.revision, peer);
        let expected = if is_adopted { adopts(peer_time) } else { refuses() };
        check(&config(&format!("{INITIAL_MEMBER} {AUTO}")), case, &[answer], &expected);
    }
}

#[test]
fn empty_member_stops_waiting_for_a_rebuild_when_its_peer_is_also_restoring() {
    let reporter =
        Some(storage::Reporter { id: id(2), address: "b:1".into(), newer: Newer::There });
    let fence = Some(Fence { reason: FenceReason::Emptied, contacts: Vec::new(), reporter });
    for (more, peer, expected) in [
        (AUTO, restoring(1, 50, starting()), cluster_act(ClusterAct::Clear)),
        ("", restoring(1, 50, starting()), warned(waits(not_rebuilt(&["c:1: down"])))),
        (AUTO, restoring(1, 50, member()), warned(waits(not_rebuilt(&["c:1: down"])))),
        (AUTO, silence(), warned(waits(not_rebuilt(&["b:1: down", "c:1: down"])))),
    ] {
        let own = Directory { fence: fence.clone(), ..Directory::default() };
        check(&config(&format!("{INITIAL_MEMBER} {more}")), case(own), &[peer], &expected);
    }
}

#[test]
fn restore_is_refused_when_the_member_has_already_formed_an_empty_cluster() {
    for (more, revision, expected) in
        [(AUTO, 1, refuses(Cause::RestoreIgnored)), (AUTO, 2, warned(serves())), ("", 1, serves())]
    {
        let config = config(&format!("{INITIAL_MEMBER} {more}"));
        let lineage = Lineage { family: Some(family()), ..Lineage::default() };
        let log = Some(Log { revision, lineage, ..Log::default() });
        check(&config, Case { log, ..case(formed(&config)) }, &[], &expected);
    }
}

#[test]
fn start_error_lists_the_remaining_restore_steps_when_a_backup_is_configured() {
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
            "BOOTSTRAP=all",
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
fn only_an_initial_member_is_told_how_to_form_a_cluster_instead_of_waiting() {
    let advice = |variables: &str| Cause::Stalled(Stall::NoData).explain(&config(variables));
    assert!(advice(&format!("{INITIAL_MEMBER} BOOTSTRAP=never")).contains("remove RAFT_BOOTSTRAP"));
    assert!(!advice(JOINER).contains("RAFT_BOOTSTRAP"));
}

#[test]
fn joining_node_replaces_a_member_only_if_that_member_is_unreachable() {
    let join_target = Report { id: id(1), ..member() };
    let reaches_second = Report { reached: [id(2)].into(), ..join_target.clone() };
    let replaces_second = cluster_act(ClusterAct::Join {
        join_target: address("a:1"),
        applicant: Applicant::Voter,
        replaces: Some(id(2)),
    });
    for (join_target, replaced, expected) in [
        (&join_target, silence(), replaces_second.clone()),
        (&join_target, answer(Report { cluster_id: 8, ..member() }), replaces_second),
        (&join_target, answer(member()), warned(joins(Applicant::Voter, "a:1"))),
        (&join_target, Answer::Yes, warned(joins(Applicant::Voter, "a:1"))),
        (&reaches_second, silence(), waits(Cause::ReplacedMemberRuns(id(2)))),
    ] {
        let reports = [("a:1", answer(join_target.clone())), ("b:1", replaced)].into();
        let case = Case { reports, ..case(Directory::default()) };
        check(&config(&format!("{JOINER} REPLACES=2")), case, &[cluster(None, &[])], &expected);
    }
}

#[test]
fn process_with_a_backup_asks_for_a_place_only_in_a_cluster_that_began_with_that_backup() {
    let refused = |is_known| refuses(Cause::OtherOrigin { at: address("a:1"), is_known });
    let began_empty = || answer(Report { cluster_id: family(), ..member() });
    let has_run = Report { cluster_id: family(), started: [id(4)].into(), ..member() };
    let asks = || joins(Applicant::Voter, "a:1");
    let unanswered = waits(not_joined(&["a:1: no answer on how its cluster began"]));
    for (hash, listed, origin, expected) in [
        (Some(1), None, restoring(1, 50, member()), asks()),
        (Some(2), None, restoring(1, 50, member()), refused(true)),
        (None, None, restoring(1, 50, member()), refused(false)),
        (None, None, began_empty(), refused(true)),
        (Some(1), None, silence(), unanswered),
        // `etcdctl member add` is not enough, but a member that has lost its disk is rebuilt.
        (Some(1), Some(4), began_empty(), refused(true)),
        (Some(1), Some(4), answer(has_run.clone()), asks()),
        (Some(1), None, answer(has_run), refused(true)),
    ] {
        let mut case = Case { reports: [("a:1", origin)].into(), ..case(Directory::default()) };
        case.facts.backup_hash = hash;
        let config = config(&format!("NODE_ID=4 PEER_ADVERTISE=d:1 JOIN=a:1 {AUTO}"));
        check(&config, case, &[cluster(listed, &[])], &expected);
    }
}

#[test]
fn process_with_a_backup_is_first_told_how_to_run_a_drill_and_never_how_to_take_a_place() {
    let declined = |why| Cause::Declined(address("a:1"), Declined { why, text: String::new() });
    let refused = Some((address("a:1"), Why::OtherAddress(id(4))));
    for (cause, advises_place) in [
        (declined(Why::IdInUse), true),
        (declined(Why::IdSpent(id(5))), true),
        (Cause::NotAccepted { is_lost: true, failures: Vec::new(), refused }, true),
        (Cause::Unlisted, true),
        (Cause::Stalled(Stall::LeftOut("a:1".into())), true),
        (Cause::Restoring { failures: Vec::new() }, false),
        (not_joined(&[]), false),
    ] {
        for (more, is_drill) in [(AUTO, true), ("", false)] {
            let config = config(&format!("{JOINER} {more}"));
            let text = cause.remedy(&config).render(&config);
            let names_place = text.contains("RAFT_NODE_ID") || text.contains("etcdctl member");
            assert_eq!(text.starts_with("If this is a drill"), is_drill, "{text}");
            assert_eq!(names_place, advises_place && !is_drill, "{text}");
        }
    }
}

#[test]
fn only_a_sole_initial_member_that_may_bootstrap_could_form_a_cluster_alone() {
    let launched_alone = format!(
        "NODE_ID=auto NODE_NAME=a ETCD_DATA_DIR=/e DATA_DIR=/e/r PEERS={}=a:1",
        member_id("a")
    );
    for (variables, could_form, refuses) in [
        ("", true, true),
        ("NODE_ID=1 PEERS=1=a:1 JOIN=b:1", true, true),
        (&launched_alone, true, false),
        ("NODE_ID=1 PEERS=1=a:1 JOIN=b:1 BOOTSTRAP=never", false, false),
        (INITIAL_MEMBER, false, false),
        (JOINER, false, false),
        (POD, false, false),
    ] {
        let config = config(variables);
        let found = (could_form_alone(&config), refuses_growth(&config));
        assert_eq!(found, (could_form, refuses), "{variables}");
    }
}
