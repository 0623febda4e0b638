//! Rules that need other clusters or exact reports. `tests/sim/starts` has whole members.

use crate::raft::{Configuration, EntryId, Index, Term};

use super::compare::{Relation, relation};
use super::*;

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("positive")
}

/// The report of a member of three with data, whose history began at `origin_ms`. `directories` are
/// those that it knows for members 1 to 3, its own included; 0 stands for none.
fn report(member: u64, origin_ms: u64, directories: [u64; 3]) -> Report {
    let address = |member| format!("node{member}:5001");
    let known = (1..).zip(directories).filter(|(_, directory)| *directory != 0);
    let met: BTreeMap<_, _> =
        known.map(|(at, directory)| (id(at), DirectoryId(directory))).collect();
    let config = Configuration::of_voters([1, 2, 3].map(id));
    let last = EntryId { term: Term(1), index: Index(9) };
    let log = LogView { last, committed_config: config, ..LogView::default() };
    let settings = Settings {
        id: id(member),
        address: address(member),
        cluster_id: 7,
        family: Some(7),
        left: Vec::new(),
        directory: met[&id(member)],
        process: member,
        origin_ms,
        initial: BTreeSet::new(),
        configured: (1..=3).map(address).collect(),
        formation: Formation::Majority,
        forms_at_once: false,
    };
    Survey::new(settings, &log).report(&Local { log, met, is_store_unused: false })
}

fn yields(own: &Report, theirs: &Report) -> bool {
    matches!(relation(own, theirs), Relation::Yield { .. })
}

#[test]
fn exactly_one_of_two_histories_yields() {
    let old = report(3, 100, [11, 12, 13]);
    for (new, case) in [
        (report(1, 200, [21, 22, 0]), "it has not met the old member"),
        (report(1, 50, [21, 22, 0]), "its clock is behind"),
        (report(1, 200, [21, 22, 23]), "each knows the other by another directory"),
        (Report { cluster_id: 8, ..report(1, 200, [21, 22, 0]) }, "it was restored"),
    ] {
        assert!(yields(&new, &old), "{case}");
        assert_eq!(relation(&old, &new), Relation::TheyYield, "{case}");
    }
    let (joined, unmet) = (report(2, 200, [21, 22, 0]), report(3, 100, [11, 0, 13]));
    assert!(yields(&joined, &unmet) && !yields(&unmet, &joined), "they differ on member 1");
}

#[test]
fn rebuilt_member_and_stale_record_are_not_a_split() {
    let away = report(3, 100, [11, 12, 13]);
    let rebuilt = report(1, 200, [DirectoryId::new(1, 21).0, 12, 0]);
    let met_another = report(2, 150, [21, 12, 13]);
    for other in [rebuilt, met_another] {
        assert_eq!([relation(&away, &other), relation(&other, &away)], [Relation::Same; 2]);
    }
}

#[test]
fn other_token_or_inherited_address_does_not_fence() {
    let (old, new) = (report(3, 100, [11, 12, 13]), report(1, 200, [21, 22, 0]));
    let with_token = Report { cluster_id: 8, family: Some(8), ..new.clone() };
    let address = "elsewhere:5001".to_owned();
    let elsewhere = Report { addresses: [address.clone()].into(), address, ..new };
    for other in [with_token, elsewhere] {
        assert_eq!([relation(&old, &other), relation(&other, &old)], [Relation::Unrelated; 2]);
    }
}
