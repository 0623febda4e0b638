//! Tests of the survey rules that need a second cluster or hand-made reports. `tests/sim/starts`
//! tests whole members.

use std::collections::BTreeMap;

use crate::raft::{Configuration, DirectoryId, EntryId, Index, Term};
use crate::storage::{FenceReason, Newer};

use super::meeting::Meeting;
use super::relation::{Observations, relation};
use super::response::{self, Response};
use super::*;

const CALLED: ReportSource = ReportSource::Called { origin: "10.0.0.9:5001" };

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("positive")
}

/// The report of a member with data in a cluster of three, founded at `founded_ms`. `directories`
/// are the directory ids that it has recorded for members 1 to 3; 0 stands for none.
fn report(member: u64, founded_ms: u64, directories: [u64; 3]) -> Report {
    let (survey, local) = survey(member, founded_ms, directories);
    survey.report(&local)
}

fn survey(member: u64, founded_ms: u64, directories: [u64; 3]) -> (Survey, Local) {
    let address = |member| format!("node{member}:5001");
    let known = (1..).zip(directories).filter(|(_, directory)| *directory != 0);
    let met: BTreeMap<_, _> =
        known.map(|(at, directory)| (id(at), DirectoryId(directory))).collect();
    let config = Configuration::of_voters([1, 2, 3].map(id));
    let last = EntryId { term: Term(1), index: Index(9) };
    let members = (1..=3).map(|at| (id(at), address(at))).collect();
    let log = LogView {
        last,
        peers: BTreeMap::clone(&members),
        members,
        config: config.clone(),
        committed_config: config,
        ..LogView::default()
    };
    let settings = Settings {
        id: id(member),
        address: address(member),
        cluster_id: 7,
        is_initial_member: true,
        is_launched: false,
        backup: None,
        imported: None,
        directory: met[&id(member)],
        process: member,
        lineage: Lineage { founded_ms, family: Some(7), ..Lineage::default() },
        initial: BTreeSet::new(),
        configured: (1..=3).map(address).collect(),
        formation: Formation::Majority,
        hanging_call_ms: 2000,
        forms_at_once: false,
    };
    (
        Survey::new(settings, &log),
        Local { now_ms: 0, log, met, is_store_unused: false, revision: 9 },
    )
}

/// Why `own` stops when `sender` answers at its listed address.
fn reason_to_stop(own: &Report, sender: &Report) -> Option<FenceReason> {
    let own = Report { targets: [sender.id].into(), ..own.clone() };
    let meeting = Meeting { own: &own, sender, asked: Some(&sender.address) };
    let settings = survey(1, 100, [11, 12, 13]).0.settings;
    let relation = relation(&meeting, &settings, Observations::default());
    match response::to_witness(relation, own.is_unused) {
        Response::Stop(reason) => Some(reason),
        _ => None,
    }
}

/// Each member's reason to stop, given the other's report.
fn stops(first: &Report, second: &Report) -> [Option<FenceReason>; 2] {
    [reason_to_stop(first, second), reason_to_stop(second, first)]
}

const FIRST_YIELDS: [Option<FenceReason>; 2] = [Some(FenceReason::Superseded), None];

#[test]
fn younger_cluster_stops_when_two_histories_conflict() {
    let old = report(3, 100, [11, 12, 13]);
    for (new, case) in [
        (report(1, 200, [21, 22, 0]), "the new history has not met the old member"),
        (report(1, 50, [21, 22, 0]), "the new history's clock is behind"),
        (report(1, 200, [21, 22, 23]), "each knows the other by another directory"),
    ] {
        assert_eq!(stops(&new, &old), FIRST_YIELDS, "{case}");
    }
    let (joined, unmet) = (report(2, 200, [21, 22, 0]), report(3, 100, [11, 0, 13]));
    assert_eq!(stops(&joined, &unmet), FIRST_YIELDS, "they differ on member 1");
}

#[test]
fn cluster_imported_from_etcd_ignores_a_member_left_from_an_earlier_import() {
    for (imported_index, has_leader, is_stopped) in
        [(9, false, false), (8, false, true), (9, true, true)]
    {
        let (mut new, local) = survey(1, 200, [21, 22, 0]);
        new.settings.imported = Some(EntryId { term: Term(1), index: Index(imported_index) });
        let old = Report { has_leader, ..report(3, 100, [11, 12, 13]) };
        new.on_report(&local, ReportSource::Asked("node3:5001"), &old);
        assert_eq!(new.verdict().is_some(), is_stopped, "{imported_index} {has_leader:?}");
    }
}

#[test]
fn no_member_stops_when_data_directory_ids_differ_within_one_cluster_history() {
    let away = report(3, 100, [11, 12, 13]);
    let rebuilt = report(1, 200, [DirectoryId::new(1, 21).0, 12, 0]);
    let met_another = report(2, 150, [21, 12, 13]);
    for other in [rebuilt, met_another] {
        assert_eq!(stops(&away, &other), [None; 2]);
    }
}

#[test]
fn old_cluster_stops_once_the_restored_cluster_has_a_quorum() {
    let old = report(3, 100, [11, 12, 13]);
    let restored = Report { cluster_id: 8, ..report(1, 200, [21, 22, 0]) };
    assert_eq!(stops(&old, &restored), [None; 2]);
    let restored = Report { has_leader: true, ..restored };
    assert_eq!(stops(&old, &restored), [Some(FenceReason::Replaced), None]);
    assert_eq!(stops(&old, &Report { family: Some(9), ..restored }), [None; 2], "another token");
}

#[test]
fn survey_compares_histories_only_when_the_member_addresses_match() {
    let (old, new) = (report(3, 100, [11, 12, 13]), report(1, 200, [21, 22, 0]));
    let new = Report { members: [(id(2), "node2:5001".to_owned())].into(), ..new };
    let settings = survey(3, 100, [11, 12, 13]).0.settings;
    let is_compared = |expected, sender: &Report| {
        let own = &Report { targets: [id(expected)].into(), ..old.clone() };
        Meeting { own, sender, asked: Some("node1:5001") }.is_compared(&settings)
    };
    assert!(is_compared(1, &new));
    assert!(!is_compared(2, &new), "another member is expected there");
    assert!(!is_compared(1, &Report { is_initial_member: false, ..new.clone() }));
    let mut elsewhere = new;
    elsewhere.members.insert(id(2), "elsewhere:5001".to_owned());
    assert!(!is_compared(1, &elsewhere), "member 2's addresses differ");
}

#[test]
fn older_history_stops_a_member_only_if_it_is_a_witness() {
    let (listed, configured) =
        (ReportSource::Asked("node3:5001"), ReportSource::Asked("join:5001"));
    for (has_data, has_met, from, is_stopped, case) in [
        (true, true, listed, true, "an answer at the member's address"),
        (true, true, CALLED, false, "a call"),
        (true, false, CALLED, false, "the call of an unknown member"),
        (true, true, configured, false, "a known member answers away from its address"),
        (true, false, configured, true, "an unknown member answers at an address of the settings"),
        (false, true, CALLED, false, "a new cluster gets a call under the id of its own member"),
        (false, false, CALLED, true, "a new cluster gets the call of an unknown member"),
    ] {
        let (mut survey, mut local) = survey(1, 200, [21, 22, if has_met { 23 } else { 0 }]);
        (local.log.is_applied, local.is_store_unused) = (true, !has_data);
        let old = Report { targets: [id(1)].into(), ..report(3, 100, [11, 12, 13]) };
        let finding = survey.on_report(&local, from, &old);
        assert_eq!(survey.verdict().is_some(), is_stopped, "{case}");
        assert_eq!(finding, (!is_stopped).then_some(Finding::Unconfirmed), "{case}");
        assert_eq!(survey.claimants().len(), usize::from(!is_stopped), "{case}");
    }
}

#[test]
fn each_suspected_cluster_has_its_own_wait() {
    for (second_cluster_id, stop_ms) in [(8, 5000), (9, 9000)] {
        let (mut survey, mut local) = survey(1, 100, [11, 12, 13]);
        let mut restored = Report { leads: true, ..report(2, 200, [0, 22, 23]) };
        restored.members.insert(id(3), "elsewhere:5001".to_owned());
        while survey.verdict().is_none() && local.now_ms <= 20_000 {
            restored.cluster_id = if local.now_ms < 4000 { 8 } else { second_cluster_id };
            survey.on_report(&local, ReportSource::Asked("node2:5001"), &restored);
            survey.check(&local);
            local.now_ms += 1000;
        }
        assert_eq!(local.now_ms - 1000, stop_ms);
    }
}

#[test]
fn unlisted_caller_with_a_newer_log_holds_up_the_election_for_ten_seconds_at_most() {
    let last = EntryId { term: Term(1), index: Index(50) };
    let newcomer = Report { id: id(4), last, committed: last, ..call_with_data(100) };
    for (now_ms, floor) in [(9999, last), (10_000, EntryId::default())] {
        let (mut survey, local) = survey(1, 100, [11, 12, 13]);
        let local = Local { now_ms, ..local };
        survey.on_report(&local, CALLED, &newcomer);
        assert_eq!(survey.floor(&local), floor);
    }
}

#[test]
fn old_member_has_the_newer_data_when_a_forced_new_cluster_lacks_its_entries() {
    let left = report(3, 100, [11, 12, 13]);
    for (index, newer) in [(9, Newer::Here), (10, Newer::There)] {
        let mut forced = forced(1, 500, 1);
        forced.ancestry.forces[0].first = EntryId { term: Term(2), index: Index(index) };
        assert_eq!(compare::newer(FenceReason::ClusterLeft, &left, &forced), newer);
    }
}

#[test]
fn survey_names_the_member_with_newer_data_only_when_both_share_a_history() {
    let old = report(1, 100, [11, 12, 13]);
    let rebuilt = |random| DirectoryId::new(1, random).0;
    let at =
        |index, report| Report { last: EntryId { term: Term(1), index: Index(index) }, ..report };
    let rotated = [21, 22, 23].map(rebuilt);
    for (reporter, newer, case) in [
        (at(20, report(2, 100, [rebuilt(21), 12, 13])), Newer::There, "one disk was replaced"),
        (at(20, report(2, 100, rotated)), Newer::There, "all disks were replaced"),
        (at(5, report(2, 100, rotated)), Newer::Unknown, "the reporter has not caught up"),
        (at(20, report(2, 50, rotated)), Newer::Unknown, "another history with rebuilt members"),
        (at(5, report(2, 50, [21, 22, 23])), Newer::Unknown, "an older history"),
    ] {
        assert_eq!(compare::newer(FenceReason::Superseded, &old, &reporter), newer, "{case}");
    }
}

/// The leader's report of a new cluster, which the member `by` created by force from cluster 7.
fn forced(by: u64, at_ms: u64, voters: u64) -> Report {
    let forces = vec![Force { left: 7, by: id(by), first: EntryId::default(), at_ms }];
    Report {
        cluster_id: at_ms,
        ancestry: Ancestry { restore: None, forces },
        voters: (1..=voters).map(id).collect(),
        leads: true,
        ..report(by, 100, [11, 12, 13])
    }
}

#[test]
fn exactly_one_cluster_stops_when_two_members_each_force_a_new_cluster() {
    let of_member_2 = |Report { cluster_id, ancestry, voters, leads, .. }| Report {
        cluster_id,
        ancestry,
        voters,
        leads,
        ..report(2, 100, [11, 12, 13])
    };
    for (yields, stands, case) in [
        (forced(1, 500, 1), forced(2, 600, 1), "the later force wins"),
        (forced(1, 500, 3), forced(2, 600, 3), "the later force wins if both have three voters"),
        (forced(2, 600, 1), forced(1, 500, 3), "a sole voter loses to several voters"),
        (forced(1, 600, 2), of_member_2(forced(1, 500, 2)), "a repeated force loses"),
        (
            forced(1, 600, 1),
            Report { leads: false, ..of_member_2(forced(1, 500, 2)) },
            "a repeated force loses even to a leaderless cluster",
        ),
    ] {
        assert_eq!(stops(&yields, &stands), [Some(FenceReason::ClusterLeft), None], "{case}");
    }
    let remnant = Report { leads: false, ..forced(1, 500, 3) };
    assert_eq!(stops(&forced(2, 600, 1), &remnant), [None, None]);
}

#[test]
fn peer_with_another_cluster_id_counts_as_forced_only_if_it_has_the_same_founding_time() {
    for (founded_ms, reason) in [(100, FenceReason::ClusterLeft), (50, FenceReason::Superseded)] {
        let (mut survey, local) = survey(2, 100, [11, 12, 13]);
        let rebuilt = Report { cluster_id: 8, ..report(1, founded_ms, [21, 0, 0]) };
        let rebuilt = Report { is_initial_member: false, ..rebuilt };
        survey.on_report(&local, ReportSource::Asked("node1:5001"), &rebuilt);
        let Some(Verdict::Fenced(fence)) = survey.verdict() else { panic!("the member goes on") };
        assert_eq!(fence.reason, reason);
    }
}

#[test]
fn old_cluster_stops_only_when_most_of_its_voters_are_in_a_restored_cluster() {
    let old = report(3, 100, [11, 12, 13]);
    let restored =
        |directories| Report { cluster_id: 8, leads: true, ..report(1, 200, directories) };
    assert_eq!(stops(&old, &restored([21, 0, 0])), [None, None]);
    assert_eq!(stops(&old, &restored([21, 22, 0])), [Some(FenceReason::Replaced), None]);
}

#[test]
fn cluster_stops_when_it_restored_the_same_backup_again_by_accident() {
    let restored = |revision: i64, writes, report| {
        let ancestry =
            Ancestry { restore: Some(RestorePoint { hash: 1, revision }), forces: Vec::new() };
        Report {
            cluster_id: revision.cast_unsigned(),
            revision: revision + writes,
            ancestry,
            ..report
        }
    };
    let first =
        |names_backup| Report { names_backup, ..restored(50, 5, report(3, 100, [11, 12, 13])) };
    let second =
        |writes| Report { leads: true, ..restored(90, writes, report(1, 200, [21, 22, 0])) };
    assert_eq!(stops(&second(4), &first(true)), FIRST_YIELDS);
    assert_eq!(stops(&second(5), &first(true)), [None, Some(FenceReason::Replaced)]);
    assert_eq!(stops(&second(0), &first(false)), [None, Some(FenceReason::Replaced)]);
}

/// Member 1 of a cluster of three, with an empty log and the founding time 100.
fn empty_member() -> (Survey, Local) {
    let (mut survey, mut local) = survey(1, 100, [11, 12, 13]);
    survey.settings.initial = [1, 2, 3].map(id).into();
    local.log.last = EntryId::default();
    (survey, local)
}

/// The request of member 2, which has data, to member 1.
fn call_with_data(founded_ms: u64) -> Report {
    Report { targets: [id(1)].into(), ..report(2, founded_ms, [11, 12, 13]) }
}

fn call_without_data(founded_ms: u64) -> Report {
    Report { last: EntryId::default(), ..call_with_data(founded_ms) }
}

#[test]
fn founding_time_of_a_member_with_data_wins_over_that_of_an_empty_member() {
    let member_with_data = || survey(1, 100, [11, 12, 13]);
    for ((mut survey, local), calls, expected_ms) in [
        (empty_member(), vec![call_without_data(50)], 50),
        (empty_member(), vec![call_without_data(200)], 100),
        (empty_member(), vec![call_with_data(200)], 200),
        (empty_member(), vec![call_with_data(200), call_without_data(50)], 200),
        (member_with_data(), vec![call_without_data(50)], 100),
        (member_with_data(), vec![call_with_data(50)], 50),
        (member_with_data(), vec![call_with_data(200)], 100),
    ] {
        for call in &calls {
            survey.on_report(&local, ReportSource::Asked("node2:5001"), call);
        }
        assert_eq!(survey.report(&local).founded_ms, expected_ms, "{calls:?}");
    }
}

#[test]
fn empty_member_follows_only_after_it_has_stored_the_lineage_of_a_peer_that_knows_it() {
    let (mut survey, mut local) = empty_member();
    local.now_ms = SETTLE_MS;
    let mut unmet = call_with_data(50);
    unmet.directories.remove(&id(1));
    survey.on_report(&local, CALLED, &unmet);
    assert_eq!(survey.unstored_lineage(), None);
    assert_eq!(survey.participation(&local), Participation::AwaitingLineage { may_vote: false });

    let rebuilt = Report { directory: DirectoryId::new(1, 22).digest(), ..call_with_data(50) };
    survey.on_report(&local, CALLED, &rebuilt);
    assert_eq!(survey.participation(&local), Participation::AwaitingLineage { may_vote: false });
    survey.on_lineage_stored(survey.unstored_lineage().expect("a new lineage").clone());
    assert_eq!(survey.participation(&local), Participation::Following);
}

#[test]
fn member_with_data_keeps_serving_while_its_lineage_is_not_stored() {
    let (mut survey, mut local) = survey(1, 100, [11, 12, 13]);
    local.now_ms = SETTLE_MS;
    survey.on_report(&local, ReportSource::Asked("node2:5001"), &call_with_data(50));
    assert!(survey.unstored_lineage().is_some());
    assert_eq!(survey.participation(&local), Participation::Full);
}

#[test]
fn empty_member_forms_no_cluster_while_a_report_is_unreadable() {
    let (mut survey, mut local) = empty_member();
    survey.settings.forms_at_once = true;
    local.now_ms = SETTLE_MS;
    survey.on_silence("node1:5001");
    survey.on_silence("node2:5001");
    survey.on_unreadable("node3:5001");
    assert_eq!(survey.participation(&local), Participation::Waiting);
    survey.on_silence("node3:5001");
    assert_eq!(survey.participation(&local), Participation::Campaigning);
}

#[test]
fn contacts_of_a_fence_are_the_other_members_with_plain_addresses() {
    let mut sender = report(2, 100, [11, 12, 13]);
    sender.members.insert(id(4), "node4:5001\nemptied".to_owned());
    sender.members.insert(id(5), String::new());
    assert_eq!(sender.contacts("node1:5001"), ["node2:5001", "node3:5001"]);
}

#[test]
fn restore_counts_as_ignored_unless_the_cluster_began_with_the_named_file() {
    use RestoreOutcome::{Ignored, Restored, Unknown};
    let restored = |bump| restored_cluster_id(7, backup_fingerprint(5, bump));
    let by_auto = Some(RestorePoint { hash: 5, revision: 900 });
    for (first_id, restore, hash, bump, expected, case) in [
        (7, None, Some(5), 0, Ignored, "the cluster began empty"),
        (7, None, None, 0, Ignored, "the cluster began empty, and the file is gone"),
        (restored(0), None, Some(5), 0, Restored, "the same file"),
        (restored(0), None, Some(6), 0, Ignored, "another file"),
        (restored(0), None, Some(5), 10, Restored, "the same file, and a bump was set since"),
        (restored(10), None, Some(5), 10, Restored, "the same file and bump"),
        (restored(800), by_auto, Some(5), 0, Restored, "the same file with `auto`"),
        (restored(800), by_auto, Some(6), 0, Ignored, "another file with `auto`"),
        (restored(800), by_auto, None, 0, Unknown, "the file is gone"),
        (8, None, Some(5), 0, Ignored, "the cluster was imported"),
    ] {
        for is_forced in [false, true] {
            let (mut survey, local) = survey(1, 100, [11, 12, 13]);
            let force = Force { left: first_id, by: id(1), first: EntryId::default(), at_ms: 0 };
            let forces = is_forced.then_some(force).into_iter().collect();
            survey.settings.cluster_id = if is_forced { 99 } else { first_id };
            survey.settings.lineage.ancestry = Ancestry { restore, forces };
            assert_eq!(survey.restore_outcome(&local.log), None, "{case}");
            survey.settings.backup = Some(NamedBackup { hash, bump });
            assert_eq!(survey.restore_outcome(&local.log), Some(expected), "{case}");
        }
    }
}

#[test]
fn only_a_sole_initial_member_outwaits_the_hanging_calls_of_peers() {
    for (initial, now_ms, may_form) in
        [(1, 2749, false), (1, 2750, true), (3, 749, false), (3, 750, true)]
    {
        let (mut survey, _) = empty_member();
        survey.settings.initial = (1..=initial).map(id).collect();
        assert_eq!(survey.may_form(now_ms), may_form, "{initial} members after {now_ms} ms");
    }
}

#[test]
fn restoring_process_stops_an_unused_cluster_only_from_its_listed_address() {
    let inquiry = Report::inquiry(id(2), "node2:5001".to_owned());
    let waiting = Report { family: Some(7), names_backup: true, ..inquiry };
    let restored = Report { cluster_id: 8, ..call_without_data(200) };
    for sender in [waiting, restored] {
        for (from, is_stopped) in [(CALLED, false), (ReportSource::Asked("node2:5001"), true)] {
            let (mut survey, mut local) = survey(1, 100, [11, 12, 13]);
            (local.log.is_applied, local.is_store_unused) = (true, true);
            survey.on_report(&local, from, &sender);
            assert_eq!(survey.verdict().is_some(), is_stopped, "{from:?} {sender:?}");
        }
    }
}

#[test]
fn restored_cluster_stops_a_member_with_data_only_from_a_listed_address() {
    let restored = Report {
        cluster_id: 8,
        leads: true,
        targets: [id(1)].into(),
        ..report(2, 200, [0, 22, 23])
    };
    for (from, is_stopped) in [(CALLED, false), (ReportSource::Asked("node2:5001"), true)] {
        let (mut survey, local) = survey(1, 100, [11, 12, 13]);
        survey.on_report(&local, from, &restored);
        assert_eq!(survey.verdict().is_some(), is_stopped, "{from:?}");
    }
}

#[test]
fn second_cluster_is_reported_where_it_runs() {
    for (advertised, answers_there, expected) in [
        ("node2:5001", true, "node2:5001"),
        ("node2:5001", false, "10.0.0.9:5001"),
        ("node1:5001", false, "10.0.0.9:5001"),
        ("new:5001", false, "new:5001"),
    ] {
        let (mut survey, local) = survey(1, 100, [11, 12, 13]);
        survey.begin_due(&local.log, 0);
        let (address, sender) = (advertised.to_owned(), report(2, 200, [0, 22, 0]));
        let sender = Report { cluster_id: 8, process: 9, leads: true, address, ..sender };
        if answers_there {
            survey.on_report(&local, ReportSource::Asked(advertised), &sender);
        }
        survey.on_report(&local, CALLED, &sender);
        assert_eq!(survey.rivals(), [expected]);
    }
}
