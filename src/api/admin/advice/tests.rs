//! Tests each advice rule at its threshold. The browser tests cover the rules on real clusters.

use std::sync::Arc;
use std::time::Duration;

use crate::handlers::{ClusterView, MemberView};
use crate::kv::{Alarm, AlarmKind};
use crate::node::replica_lag::ReplicaLag;
use crate::node::status::conditions::Conditions;
use crate::node::survey::{Application, Occupant};
use crate::node::{
    CallSample, ConfiguredPassword, Handle, LoadHistory, LoadSample, Member, MemberReport,
};
use crate::raft::{Index, NodeId};
use crate::telemetry::metrics::{ArchiveReport, Task};

use super::members::health_of_all;
use super::rules::{Observations, advise};
use super::{Advice, Health, Severity, cards};

fn id(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

/// Applies `change` to a cluster of three, and returns the kinds of advice that its leader gives.
fn kinds(reached: &[u64], change: impl FnOnce(&mut [MemberView])) -> String {
    let advice = advice(reached, change, |_| ());
    advice.into_iter().map(|advice| advice.kind).collect::<Vec<_>>().join(" ")
}

fn advice(
    reached: &[u64],
    change: impl FnOnce(&mut [MemberView]),
    change_facts: impl FnOnce(&mut Observations),
) -> Vec<Advice> {
    with_facts(reached, change, |facts| {
        change_facts(facts);
        advise(facts)
    })
}

fn with_facts<T>(
    reached: &[u64],
    change: impl FnOnce(&mut [MemberView]),
    judge: impl FnOnce(&mut Observations) -> T,
) -> T {
    let report = Handle::for_tests(Arc::default(), vec![]).0.report();
    let member = |number| MemberView {
        member: Member {
            id: id(number),
            name: String::new(),
            peer_addr: String::new(),
            client_addrs: Vec::new(),
            learner: false,
            replica: false,
        },
        report: Some(Arc::new(MemberReport {
            leader_confirmed: number == 1,
            data_bytes: 0,
            quota_bytes: 100,
            commit_index: Index(9),
            ..report.clone()
        })),
        load: LoadHistory::default(),
        silent: None,
        has_stopped: false,
        lags: false,
        replica_lag: None,
    };
    let mut view = ClusterView { by: id(1), members: [1, 2, 3].map(member).to_vec() };
    change(&mut view.members);
    let reached = reached.iter().copied().map(id).collect();
    let mut facts = Observations {
        view: &view,
        reached,
        left_behind: Vec::new(),
        has_leader: view.members[0].report.as_ref().is_some_and(|report| report.leader_confirmed),
        alarms: Vec::new(),
        revision: 1,
        is_compacted: false,
        now_ms: 0,
    };
    judge(&mut facts)
}

fn with_report(change: impl FnOnce(&mut MemberReport)) -> String {
    kinds(&[2, 3], |members| change(Arc::make_mut(members[1].report.as_mut().unwrap())))
}

#[test]
fn each_advice_rule_fires_exactly_at_its_threshold() {
    let data = |bytes| with_report(|report| report.data_bytes = bytes);
    assert_eq!([79, 80].map(data), ["", "near-quota"]);
    let free = |mib: u64| with_report(|report| report.conditions.disk_free_bytes = Some(mib << 20));
    assert_eq!([256, 255].map(free), ["", "disk-fills"]);
    let expiry = |days: i64| {
        with_report(|report| {
            report.conditions.certificates = [("peer".to_owned(), days * 86_400)].into();
        })
    };
    assert_eq!([14, 13, -1].map(expiry), ["", "certificate", "certificate"]);
    assert_eq!(with_report(|report| report.conditions.halted_before = Some(3)), "halted");
    assert_eq!(with_report(|report| report.version = "0.0.1".to_owned()), "versions");
}

#[test]
fn advice_names_a_member_that_is_not_ready_unless_it_is_a_learner_or_the_cause_has_advice() {
    let of = |is_learner, is_hung| {
        kinds(&[2, 3], |members| {
            members[1].member.learner = is_learner;
            let conditions = &mut Arc::make_mut(members[1].report.as_mut().unwrap()).conditions;
            conditions.obstacle = Some("is behind".to_owned());
            conditions.disk_hung = is_hung;
        })
    };
    assert_eq!(
        [of(false, false), of(true, false), of(false, true)],
        ["not-ready", "", "disk-hung"]
    );
}

#[test]
fn advice_reports_an_overdue_archive_upload_seen_by_a_ready_follower() {
    let with_lag = |lag_ms, ready| {
        with_report(|report| {
            report.ready = ready;
            let archive = ArchiveReport { lag_ms, interval_ms: 1000, ..ArchiveReport::default() };
            report.conditions.archive = Some(archive);
        })
    };
    assert_eq!([24_000, 24_001].map(|lag_ms| with_lag(lag_ms, true)), ["", "archive"]);
    assert_eq!(with_lag(24_001, false), "", "a member that catches up cannot judge the archive");
}

#[test]
fn advice_reports_rolled_back_volumes_ignored_restores_and_second_clusters() {
    assert_eq!(with_report(|report| report.conditions.is_rolled_back = true), "rolled-back");
    assert_eq!(
        with_report(|report| report.conditions.is_restore_ignored = true),
        "restore-ignored"
    );
    assert_eq!(
        with_report(|report| report.conditions.rivals = vec!["x:1".into()]),
        "second-cluster"
    );
    let claims = |report: &mut MemberReport| report.conditions.claimants = vec!["x:1".into()];
    assert_eq!(with_report(claims), "other-history");
}

#[test]
fn advice_names_a_refused_applicant_once_although_several_members_refuse_it() {
    let refuse_until = |last_ms| {
        let change = |members: &mut [MemberView]| {
            for (member, now_ms) in [(1, 0), (1, last_ms), (2, 0), (2, last_ms)] {
                let caller = "10.0.0.9".to_owned();
                let application = Application { id: id(1), directory: None, caller };
                let conditions =
                    &mut Arc::make_mut(members[member].report.as_mut().unwrap()).conditions;
                conditions.refused_applicants.admits(application, Occupant::Nobody, now_ms);
            }
        };
        let advice = advice(&[2, 3], change, |_| ());
        advice.into_iter().map(|advice| (advice.kind, advice.findings.len())).collect::<Vec<_>>()
    };
    assert_eq!(refuse_until(1000), []);
    assert_eq!(refuse_until(9000), [("applicant-refused".to_owned(), 1)]);
}

#[test]
fn advice_names_an_address_that_cannot_be_dialled_instead_of_a_stale_lag() {
    let findings = |undialled: &[u64]| {
        let change = |members: &mut [MemberView]| {
            let local = Arc::make_mut(members[0].report.as_mut().unwrap());
            local.conditions.undialled_peers = undialled.iter().copied().collect();
            (members[2].member.peer_addr, members[2].lags) = ("node3:5001".to_owned(), true);
        };
        let advice = advice(&[2, 3], change, |_| ());
        Vec::from_iter(advice.into_iter().flat_map(|one| one.findings).map(|found| found.text))
    };
    assert_eq!(findings(&[3]), ["member 1 cannot dial member 3 at node3:5001."]);
    assert_eq!(findings(&[]), ["member 3 has applied 0 of 9 entries."]);
}

#[test]
fn single_slow_sync_is_not_reported_as_a_slow_disk() {
    let synced = |p99s_ms: &[u64]| {
        let samples = p99s_ms.iter().zip(1..).map(|(ms, at_ms)| {
            let syncs = CallSample { calls: 1, p50_us: 0, p99_us: ms * 1000 };
            LoadSample { at_ms, syncs, ..LoadSample::default() }
        });
        kinds(&[2, 3], |members| members[2].load.add(samples))
    };
    assert_eq!([&[900][..], &[1, 900], &[1, 900, 101]].map(synced), ["", "", "disk-slow"]);
}

#[test]
fn reachable_member_with_a_late_report_is_not_reported_as_down() {
    let with_silent_peers = |reached| {
        kinds(reached, |members| {
            for member in &mut members[1..] {
                member.silent = Some((Duration::ZERO, String::new()));
            }
        })
    };
    assert_eq!([&[2, 3][..], &[2], &[]].map(with_silent_peers), ["", "member-down", "no-quorum"]);
}

#[test]
fn advice_does_not_count_a_member_without_data_towards_the_quorum() {
    let advice = [false, true].map(|lacks_data| {
        kinds(&[2], |members| {
            Arc::make_mut(members[0].report.as_mut().unwrap()).leader_confirmed = false;
            let conditions = &mut Arc::make_mut(members[1].report.as_mut().unwrap()).conditions;
            conditions.lacks_data = lacks_data;
            conditions.is_intact = !lacks_data;
            members[2].silent = Some((Duration::ZERO, String::new()));
        })
    });
    assert!(advice[0] == "no-leader" && advice[1].starts_with("no-quorum"), "{advice:?}");
}

#[test]
fn member_with_intact_data_is_not_reported_as_rebuilding() {
    let advice = [true, false].map(|is_intact| {
        with_report(|report| {
            report.conditions.lacks_data = true;
            report.conditions.is_intact = is_intact;
        })
    });
    assert_eq!(advice, ["", "rebuilding"]);
}

#[test]
fn advice_shows_the_progress_of_a_snapshot_transfer_to_a_voter_or_replica() {
    for (lacks_data, is_replica, expected) in
        [(true, true, "rebuilding"), (false, true, "replica"), (false, false, "lagging")]
    {
        let receives = |members: &mut [MemberView]| {
            members[1].member.replica = is_replica;
            let conditions = &mut Arc::make_mut(members[1].report.as_mut().unwrap()).conditions;
            conditions.lacks_data = lacks_data;
            conditions.snapshot_bytes = 5;
            conditions.is_intact = !lacks_data;
        };
        let advice = advice(&[2, 3], receives, |_| ());
        let [card] = &advice[..] else { panic!("{advice:?}") };
        assert!(card.kind == expected && card.findings[0].percent.is_some(), "{card:?}");
    }
}

#[test]
fn unreachable_member_is_reported_as_rebuilding_if_it_recently_asked_to_rejoin() {
    let advice = [10_000, 40_000].map(|now_ms| {
        kinds(&[2], |members| {
            members[2].silent = Some((Duration::ZERO, String::new()));
            let conditions = &mut Arc::make_mut(members[1].report.as_mut().unwrap()).conditions;
            conditions.rejoining_peers.insert(3, 0);
            conditions.expire(now_ms);
        })
    });
    assert_eq!(advice, ["rebuilding", "member-down"]);
}

#[test]
fn nospace_advice_names_the_fullest_member_and_a_usable_command() {
    for (quota_bytes, is_compacted, findings, command) in
        [(95, false, 1, "etcdctl compact 1"), (50, true, 2, "etcdctl get")]
    {
        let small = |members: &mut [MemberView]| {
            let report = Arc::make_mut(members[2].report.as_mut().unwrap());
            report.data_bytes = quota_bytes;
            report.quota_bytes = quota_bytes;
        };
        let advice = advice(&[2, 3], small, |facts| {
            facts.alarms = vec![(Alarm { member: 3, kind: AlarmKind::NoSpace }, true)];
            facts.is_compacted = is_compacted;
        });
        let [card] = &advice[..] else { panic!("{advice:?}") };
        assert!(card.kind == "nospace" && card.command.starts_with(command), "{card:?}");
        assert_eq!(card.findings.len(), findings, "{card:?}");
        assert!(
            card.findings.iter().all(|finding| finding.text.starts_with("member 3")),
            "{card:?}"
        );
    }
}

#[test]
fn unreachable_lagging_or_full_replica_triggers_only_the_advice_for_replicas() {
    let of_replica = |reached: &[u64], ms, change: fn(&mut MemberView)| {
        kinds(reached, |members| {
            let replica = &mut members[2];
            replica.member.learner = true;
            replica.member.replica = true;
            replica.replica_lag = Some(ReplicaLag { revisions: 0, ms });
            change(replica);
        })
    };
    let lags = [Some(5000), Some(5001), None];
    assert_eq!(lags.map(|ms| of_replica(&[2, 3], ms, |_| ())), ["", "replica", "replica"]);
    let away = |view: &mut MemberView| view.silent = Some((Duration::ZERO, String::new()));
    assert_eq!(of_replica(&[2], Some(0), away), "replica");
    let full = |view: &mut MemberView| Arc::make_mut(view.report.as_mut().unwrap()).data_bytes = 99;
    assert_eq!(of_replica(&[2, 3], Some(0), full), "replica");
}

#[test]
fn advice_ignores_the_lag_of_remote_replicas_while_no_leader_is_known() {
    let is_blamed = |has_leader, viewer| {
        let change = |members: &mut [MemberView]| {
            let replica = &mut members[if viewer == "replica" { 0 } else { 2 }];
            replica.member.learner = true;
            replica.member.replica = true;
            replica.replica_lag = Some(ReplicaLag { revisions: 0, ms: None });
        };
        let advice = advice(&[2, 3], change, |facts| facts.has_leader = has_leader);
        advice.iter().any(|card| card.kind == "replica")
    };
    assert!(is_blamed(true, "voter") && is_blamed(false, "replica") && !is_blamed(false, "voter"));
}

#[test]
fn cluster_health_shows_a_member_as_serving_only_if_it_just_reported_ready() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Link {
        Answers,
        IsSlow,
        IsDown,
        IsClosedByStop,
    }
    for (link, readiness, expected) in [
        (Link::Answers, Some(true), Health::Serving),
        (Link::Answers, Some(false), Health::NotServing),
        (Link::Answers, None, Health::Unknown),
        (Link::IsSlow, None, Health::Unknown),
        (Link::IsDown, None, Health::Unreachable),
        (Link::IsDown, Some(true), Health::Unreachable),
        (Link::IsClosedByStop, None, Health::Stopped),
    ] {
        let change = |members: &mut [MemberView]| {
            members[2].silent = (link != Link::Answers).then(<_>::default);
            members[2].has_stopped = link == Link::IsClosedByStop;
        };
        let reached: &[u64] = if matches!(link, Link::Answers | Link::IsSlow) { &[3] } else { &[] };
        let all = with_facts(reached, change, |facts| health_of_all(facts, |_| readiness));
        assert_eq!(all[2].health, expected, "{link:?} {readiness:?}");
    }
}

fn conditions(view: &mut MemberView) -> &mut Conditions {
    &mut Arc::make_mut(view.report.as_mut().unwrap()).conditions
}

#[test]
fn voter_with_a_hung_disk_counts_in_no_quorum_but_a_slow_one_does() {
    for (stalled, hung, expected) in
        [(2, 0, "disk-slow"), (1, 1, "disk-hung"), (2, 2, "no-quorum disk-hung")]
    {
        let found = kinds(&[2, 3], |members| {
            for (nth, member) in members[1..].iter_mut().enumerate() {
                conditions(member).disk_stalled = nth < stalled;
                conditions(member).disk_hung = nth < hung;
            }
        });
        assert_eq!(found, expected);
    }
    assert_eq!(with_report(|report| report.conditions.commit_stalled = true), "no-commit");
}

#[test]
fn member_with_a_hung_disk_does_not_judge_the_quorum() {
    let found = kinds(&[2, 3], |members| {
        for member in members {
            conditions(member).disk_hung = true;
        }
    });
    assert_eq!(found, "disk-hung");
}

#[test]
fn advice_suggests_repairs_only_if_starting_the_stopped_members_is_not_enough() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum State {
        Up,
        Stopped,
        Lost,
    }
    use State::{Lost, Stopped, Up};
    for (peers, kind, suggests_repairs) in [
        ([Up, Stopped], "member-down", false),
        ([Up, Lost], "member-down", true),
        ([Stopped, Stopped], "no-quorum", false),
        ([Stopped, Lost], "no-quorum", false),
        ([Lost, Lost], "no-quorum", true),
    ] {
        let change = |members: &mut [MemberView]| {
            for (member, state) in members[1..].iter_mut().zip(peers) {
                member.silent = (state != Up).then(<_>::default);
                member.has_stopped = state == Stopped;
            }
        };
        let advice = advice(&[], change, |_| ());
        let [card] = &advice[..] else { panic!("{advice:?}") };
        let is_repair = ["network", "force", "RAFT_"].iter().any(|word| card.remedy.contains(word));
        assert_eq!((&card.kind[..], is_repair), (kind, suggests_repairs), "{peers:?}");
    }
}

#[test]
fn founder_that_could_form_alone_is_critical_unless_it_runs_with_etcds_flags() {
    for (refuses_growth, severity) in [(true, Severity::Critical), (false, Severity::Warning)] {
        let founds = |members: &mut [MemberView]| {
            let founder = conditions(&mut members[0]);
            (founder.could_form_alone, founder.refuses_growth) = (true, refuses_growth);
        };
        let advice = advice(&[2, 3], founds, |_| ());
        let [card] = &advice[..] else { panic!("{advice:?}") };
        assert_eq!((&card.kind[..], card.severity), ("forms-alone", severity));
    }
}

#[test]
fn advice_reports_a_configured_root_password_only_if_it_is_not_in_force() {
    let with = |found| with_report(|report| report.conditions.root_password = Some(found));
    let found = [ConfiguredPassword::InForce { revision: 3 }, ConfiguredPassword::NotInForce];
    assert_eq!(found.map(with), ["", "root-password"]);
}

#[test]
fn each_overdue_task_has_advice_and_a_task_of_a_later_release_has_none() {
    let overdue = |name: &str| {
        with_report(|report| report.conditions.overdue_tasks = [(name.to_owned(), 90)].into())
    };
    let kinds = Task::ALL.map(|task| overdue(task.name()));
    assert_eq!(kinds, ["backup", "archive", "compaction", "snapshot", "tls-reload"]);
    assert_eq!(overdue("unknown"), "");
}

#[test]
fn advice_names_an_expiring_ca_and_is_critical_once_any_certificate_has_expired() {
    for (days, severity) in [(1, Severity::Warning), (-1, Severity::Critical)] {
        let expires = |members: &mut [MemberView]| {
            conditions(&mut members[0]).certificates = [("peer".to_owned(), 86_400)].into();
            let second = conditions(&mut members[1]);
            second.certificates = [("peer".to_owned(), days * 86_400)].into();
            second.expiring_cas = [("peer".to_owned(), "CN=root".to_owned())].into();
        };
        let advice = advice(&[2, 3], expires, |_| ());
        let [card] = &advice[..] else { panic!("{advice:?}") };
        assert!(card.severity == severity && card.findings[1].text.contains("CN=root"), "{card:?}");
    }
}

#[test]
fn advice_reports_a_revocation_list_only_once_it_has_expired() {
    let ending = |at_s| {
        with_report(|report| report.conditions.revocation_lists = [("peer".into(), at_s)].into())
    };
    assert_eq!([0, -1].map(ending), ["", "revocation-list"]);
}

/// A card that is missing from the list would raise no alert.
#[test]
fn every_card_is_listed_for_the_gauge_of_findings() {
    assert_eq!(cards::ALL.len(), include_str!("cards.rs").matches(": Card =").count());
}
