//! Each guard with the case that it stops, and the nearest case that it lets pass. Whole lives of
//! clusters are in `tests/sim/starts`.

mod single_acts;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use crate::config::member_id;
use crate::etcd::data_dir::{Member, Offer, Outcome, Position, Successor};
use crate::node::survey::Report;
use crate::raft::{EntryId, Index, Term};
use crate::start::directory::{Damage, Directory};
use crate::start::import::EtcdCopy;
use crate::start::join::{Declined, Why};
use crate::start::round::{Listing, Token};
use crate::storage::NewCluster;

use super::*;

const INITIAL_MEMBER: &str = "NODE_ID=1 PEERS=1=a:1,2=b:1,3=c:1";
const JOINER: &str = "NODE_ID=4 PEER_ADVERTISE=d:1 JOIN=a:1,b:1";
const POD: &str = "NODE_ID=auto NODE_NAME=kv-1 PEER_ADVERTISE=kv-1.kv.prod.svc:1 POD_VOLUME=/v \
                   DATA_DIR=/v/d POD_UID=u POD_INITIAL_REPLICAS=1 JOIN=kv-1.kv.prod.svc:1";

/// `RAFT_` is left out of the names.
fn config(variables: &str) -> NodeConfig {
    let pairs = variables.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    NodeConfig::from_pairs(pairs.map(|(name, value)| (format!("RAFT_{name}"), value))).unwrap()
}

/// The member `a` of etcd's `a`, `b` and `c`.
fn launched() -> String {
    let peers = ["a", "b", "c"].map(|name| format!("{}={name}:1", member_id(name)));
    format!("NODE_ID=auto NODE_NAME=a ETCD_DATA_DIR=/e DATA_DIR=/e/r PEERS={}", peers.join(","))
}

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).unwrap()
}

/// A directory with data of the cluster that `config` forms.
fn formed(config: &NodeConfig) -> Directory {
    let (cluster_id, node_id) = (config.cluster_id_of(&config.peers), config.node_id.into());
    let owner = Some(storage::Identity { cluster_id, node_id });
    Directory { owner, is_used: true, has_history: true, ..Directory::default() }
}

/// What the driver would know in all phases of one start.
#[derive(Clone, Debug, Default)]
struct Case {
    facts: StartFacts,
    search: Search,
    /// With a log, the start goes on to its last phase.
    log: Option<Log>,
    etcd: Option<Reporter>,
    /// The answers to requests for a report. Other questions get the answers of the test's row.
    reports: BTreeMap<&'static str, Answer>,
    is_warned: bool,
}

fn case(own: Directory) -> Case {
    let facts = StartFacts { held: Description { own, ..<_>::default() }, ..StartFacts::default() };
    Case { facts, search: Search { may_rebuild: true, ..Search::default() }, ..Case::default() }
}

impl Case {
    /// Decides until a step needs more than `answers`, one for each address that is asked.
    fn next<A>(&mut self, answers: &[Answer], decide: impl Fn(&Self) -> Decision<A>) -> Step<A> {
        loop {
            let Decision { step, warnings } = decide(self);
            self.is_warned |= !warnings.is_empty();
            match step {
                Step::Ask(question, addresses) => {
                    let answers = answers.iter().cloned().chain(std::iter::repeat(silence()));
                    let mut answers: Vec<_> = addresses.into_iter().zip(answers).collect();
                    let reports =
                        self.reports.iter().map(|(at, one)| (at.parse().unwrap(), one.clone()));
                    answers
                        .extend(reports.filter(|_| matches!(question, Question::Reports { .. })));
                    self.facts.round.record(question, answers);
                }
                Step::Listen(_) => self.facts.has_listened = true,
                step => return step,
            }
        }
    }

    /// The first step that needs the driver, as text.
    fn run(&mut self, config: &NodeConfig, answers: &[Answer]) -> String {
        fn text<A: Debug>(step: Step<A>) -> String {
            if let Step::Act(act) = step { format!("{act:?}") } else { format!("{step:?}") }
        }
        if let Some(own) = self.etcd.clone() {
            return text(self.next(answers, |case| import(config, &case.facts, &own)));
        }
        let identity = match self.next(answers, |case| identify(config, &case.facts)) {
            Step::Act(IdentifyAct::Become(identity, Record::Nothing)) => identity,
            step => return text(step),
        };
        let step =
            self.next(answers, |case| find_cluster(config, &case.facts, &identity, &case.search));
        match (step, self.log.clone()) {
            (Step::Act(ClusterAct::Open(cluster)), Some(log)) => {
                let log = Log { cluster_id: cluster.cluster_id, ..log };
                text(self.next(answers, |case| {
                    open(config, &case.facts, &identity, &cluster, &log, false)
                }))
            }
            (Step::Act(ClusterAct::Open(cluster)), None)
                if cluster.formation != Formation::Never =>
            {
                "Form".into()
            }
            (Step::Act(ClusterAct::Join { applicant, join_target, replaces }), _) => {
                format!("Join({applicant:?}, {join_target}, {:?})", replaces.map(NodeId::get))
            }
            (step, _) => text(step),
        }
    }
}

#[track_caller]
fn check(config: &NodeConfig, mut case: Case, answers: &[Answer], expected: &str) {
    let step = case.run(config, answers);
    let found = format!("{}{step}", if case.is_warned { "warned " } else { "" });
    assert!(found.starts_with(expected), "not {expected}: {found}\n{case:?}");
}

fn silence() -> Answer {
    Answer::Silence("down".to_owned())
}

fn cluster(listed: Option<u64>, tokens: &[Token]) -> Answer {
    Answer::Members(Listing { listed: listed.map(id), tokens: tokens.iter().copied().collect() })
}

#[test]
fn only_an_empty_initial_member_that_expects_no_data_may_form_a_cluster() {
    let unused = Directory { has_history: false, ..formed(&config(INITIAL_MEMBER)) };
    let forced = "FORCE_NEW_CLUSTER=2@0000000000000007";
    for (more, own, expected) in [
        ("", Directory::default(), "Form"),
        ("", unused.clone(), "Form"),
        ("", formed(&config(INITIAL_MEMBER)), "Open"),
        ("BOOTSTRAP=never", Directory::default(), "Open"),
        (forced, unused, "Open"),
        (forced, Directory::default(), "warned Wait(NotAccepted { is_lost: true"),
        ("FORCE_NEW_CLUSTER=true", Directory::default(), "Refuse(Force(NoData"),
    ] {
        check(&config(&format!("{INITIAL_MEMBER} {more}")), case(own), &[], expected);
    }
    let launched = config(&launched());
    check(&launched, case(Directory::default()), &[], "Form");
    check(&launched, case(Directory::default()), &[Answer::Yes], "Refuse(EtcdHasData");
}

#[test]
fn member_asks_a_cluster_only_while_it_has_no_history() {
    let (config, home) = (config(JOINER), [cluster(Some(4), &[])]);
    let (data, rejoined) = (formed(&config), Some(7));
    let accepted = Directory { rejoined, ..Directory::default() };
    for (own, answers, expected) in [
        (Directory::default(), &home[..], "Join(Voter"),
        (Directory::default(), &[], "Wait(NotAccepted"),
        (Directory { has_history: false, ..data.clone() }, &home, "Join(Voter"),
        (data, &home, "Open"),
        (accepted.clone(), &home, "Join(Rejoined"),
        (accepted.clone(), &[], "Open"),
        (Directory { has_history: true, ..accepted }, &home, "Open"),
    ] {
        check(&config, case(own), answers, expected);
    }
}

#[test]
fn only_a_directory_that_the_cluster_can_replace_is_given_up() {
    let config = config(INITIAL_MEMBER);
    let fenced = |reason| {
        let fence = Some(Fence { reason, contacts: Vec::new(), reporter: None });
        Directory { fence, ..formed(&config) }
    };
    let (home, damage) = ([cluster(Some(1), &[])], Some(Damage::default()));
    for (own, expected) in [
        (Directory { damage: damage.clone(), ..formed(&config) }, "warned Join(Lost"),
        (fenced(FenceReason::Emptied), "warned Join(Lost { is_empty: true"),
        (fenced(FenceReason::RolledBack), "warned Join(Lost { is_empty: false"),
        (Directory { has_late_writes: true, ..fenced(FenceReason::Emptied) }, "Fence("),
        (Directory { damage: damage.clone(), ..fenced(FenceReason::Cloned) }, "Refuse(Fenced"),
        (fenced(FenceReason::Superseded), "Refuse(Fenced"),
        (fenced(FenceReason::Contradicted), "Refuse(Fenced"),
        (fenced(FenceReason::ClusterLeft), "Refuse(Fenced"),
        (fenced(FenceReason::Unknown), "Refuse(Fenced"),
    ] {
        check(&config, case(own), &home, expected);
    }
    let embedded = Case { search: Search::default(), ..case(fenced(FenceReason::Emptied)) };
    check(&config, embedded, &home, "Refuse(Fenced");
    let alone = self::config("");
    check(&alone, case(Directory { damage, ..formed(&alone) }), &[], "Refuse(Damaged");
}

#[test]
fn request_goes_to_the_cluster_with_the_same_token_or_the_member() {
    let (named, unnamed) = (config(&format!("{JOINER} CLUSTER_TOKEN=blue")), config(JOINER));
    let (own, other) = (Token::of(&named, &Identity::configured(&named)).unwrap(), Token(2));
    let (first, second) = ("Join(Voter, a:1", "Join(Voter, b:1");
    for (config, answers, expected) in [
        (&named, [cluster(None, &[other]), silence()], "Wait"),
        (&named, [cluster(Some(4), &[other]), cluster(None, &[own])], second),
        (&named, [cluster(None, &[own]), cluster(None, &[own])], first),
        (&named, [cluster(None, &[]), silence()], first),
        (&named, [cluster(None, &[own, other]), silence()], first),
        (&named, [cluster(None, &[own]), cluster(Some(4), &[own])], second),
        (&unnamed, [cluster(None, &[other]), silence()], first),
        (&unnamed, [cluster(Some(9), &[other]), cluster(Some(4), &[own])], second),
    ] {
        check(config, case(Directory::default()), &answers, expected);
    }
}

#[test]
fn only_its_own_cluster_ends_a_rejoin() {
    let config = config(INITIAL_MEMBER);
    for (contacts, why, is_final) in [
        (&["b:1"][..], Why::NoMember, true),
        (&["b:1"], Why::IdSpent(id(9)), true),
        (&["b:1"], Why::NotNow, false),
        (&["x:1"], Why::NoMember, false),
        (&["x:1"], Why::IdSpent(id(9)), false),
        (&[], Why::IdSpent(id(9)), true),
        (&[], Why::NoMember, false),
    ] {
        let answers = [vec![silence(); usize::from(contacts == ["x:1"])], vec![cluster(None, &[])]];
        let contacts = contacts.iter().map(ToString::to_string).collect();
        let fence = Some(Fence { reason: FenceReason::Emptied, contacts, reporter: None });
        let mut case = case(Directory { fence, ..Directory::default() });
        assert!(case.run(&config, &answers.concat()).ends_with("b:1, None)"));
        case.facts
            .round
            .declined
            .insert("b:1".parse().unwrap(), Declined { why, text: String::new() });
        check(&config, case, &[], if is_final { "warned Refuse(Declined" } else { "warned Wait" });
    }
}

#[test]
fn automatic_id_comes_from_the_directory_the_cluster_or_the_name() {
    let found = |more: &str, recorded: Option<u64>, answer: Answer| {
        let config = config(&format!("NODE_ID=auto NODE_NAME=d PEER_ADVERTISE=d:1 {more}"));
        let owner = recorded.map(|raw| storage::Identity { cluster_id: 7, node_id: id(raw) });
        let mut case = case(Directory { owner, ..Directory::default() });
        match case.next(&[answer], |case| identify(&config, &case.facts)) {
            Step::Act(IdentifyAct::Become(identity, _)) => Some(identity.id.get()),
            _ => None,
        }
    };
    let named = Some(member_id("d").get());
    assert_eq!(found("", None, silence()), named);
    assert_eq!(found("JOIN=a:1", Some(9), cluster(Some(8), &[])), Some(9));
    assert_eq!(found("JOIN=a:1", None, cluster(Some(8), &[])), Some(8));
    assert_eq!(found("JOIN=a:1", None, cluster(None, &[])), None);
    assert_eq!(found("JOIN=a:1 ROLE=replica", None, cluster(None, &[])), named);
    assert_eq!(found("JOIN=a:1 ROLE=replica", None, silence()), None);
}

#[test]
fn node_joins_only_if_no_initial_member_may_form_a_cluster() {
    for (variables, has_data, expected) in [
        (format!("{JOINER} BOOTSTRAP_SHARED=true"), false, "Refuse(Unawaited"),
        (format!("{JOINER} BOOTSTRAP_SHARED=true"), true, "warned Open"),
        (format!("{JOINER} BOOTSTRAP_SHARED=true BOOTSTRAP=never"), false, "Wait"),
        (format!("{INITIAL_MEMBER} BOOTSTRAP_SHARED=true"), false, "Form"),
        (JOINER.to_owned(), false, "Wait"),
    ] {
        let config = config(&variables);
        let own = if has_data { formed(&config) } else { Directory::default() };
        check(&config, case(own), &[], expected);
    }
}

#[test]
fn files_of_etcd_stop_only_a_member_that_would_begin_empty() {
    let (inside, near) =
        (Misplaced::DatabaseInOwn("/db".into()), Misplaced::DatabaseNearNamed("/db".into()));
    for (more, misplaced, is_used, expected) in [
        ("", &inside, false, "Refuse(Stray"),
        ("", &near, false, "Refuse(Stray"),
        ("", &inside, true, "warned Form"),
        ("RESTORE=/file", &inside, false, "ReadBackup"),
        ("BOOTSTRAP=never", &near, false, "Open"),
        ("BOOTSTRAP=never", &inside, false, "Refuse(Stray"),
    ] {
        let mut case = case(Directory { is_used, ..Directory::default() });
        case.facts.held.misplaced = Some(misplaced.clone());
        check(&config(&format!("{INITIAL_MEMBER} {more}")), case, &[], expected);
    }
}

#[test]
fn recorded_cluster_id_wins_only_with_an_automatic_id() {
    for (variables, expected) in
        [(INITIAL_MEMBER.to_owned(), "Refuse(Foreign"), (launched(), "Open")]
    {
        let config = config(&variables);
        let owner = Some(storage::Identity { cluster_id: 7, node_id: config.node_id.into() });
        check(&config, case(Directory { owner, ..formed(&config) }), &[], expected);
    }
}

#[test]
fn backup_is_written_only_into_a_blank_directory() {
    let (plain, named) =
        (config(INITIAL_MEMBER), config(&format!("{INITIAL_MEMBER} RESTORE=/file")));
    let cluster_id = crate::start::restore::cluster_id(plain.cluster_id_of(&plain.peers), 5);
    let owner = Some(storage::Identity { cluster_id, node_id: id(1) });
    let restored = Directory { owner, restored_from: Some(5), ..formed(&plain) };
    let staged = Directory { has_staged_backup: true, ..Directory::default() };
    for (config, own, is_blank, expected) in [
        (&named, &staged, true, "ReadBackup"),
        (&plain, &staged, true, "Refuse(HalfReplayed"),
        (&named, &restored, true, "Restore(5)"),
        (&plain, &restored, true, "Refuse(HalfRestored(5"),
        (&named, &restored, false, "warned Serve"),
        (&plain, &restored, false, "Serve"),
        (&named, &formed(&plain), true, "warned Serve"),
    ] {
        let log = Some(Log { is_blank, ..Log::default() });
        check(config, Case { log, ..case(own.clone()) }, &[], expected);
    }
}

#[test]
fn member_continues_alone_only_when_confirmed_and_without_a_quorum() {
    let last = EntryId { term: Term(2), index: Index(30) };
    let log = Log {
        last,
        nonce: 5,
        members: Configuration::of_voters([1, 2, 3].map(id)),
        ..Log::default()
    };
    let start = |value: &str, log: &Log| {
        let config = config(&format!("{INITIAL_MEMBER} FORCE_NEW_CLUSTER={value}"));
        (Case { log: Some(log.clone()), ..case(formed(&config)) }, config)
    };
    let (config, mut asked) =
        (config(&format!("{INITIAL_MEMBER} FORCE_NEW_CLUSTER=true")), case(Directory::default()));
    let (identity, cluster) = (Identity::configured(&config), Bootstrap::joined(0, Vec::new()));
    let opened = Log { cluster_id: identity.plain_cluster_id, ..log.clone() };
    let Step::Refuse(Cause::Force(NewClusterError::Unconfirmed { confirmed, state, .. })) =
        asked.next(&[], |case| open(&config, &case.facts, &identity, &cluster, &opened, false))
    else {
        panic!("no confirmation is printed")
    };
    let older_copy = Log { nonce: 0, ..log.clone() };
    let state_of_0_4 = crc32c::crc32c([2, 30, 0].map(u64::to_le_bytes).as_flattened());
    let (unbound, code) = (confirmed.to_string(), format!("{confirmed}-{state:08x}"));
    let next = EntryId { index: Index(31), ..last };
    let refused = Log { refusals: 1, ..log.clone() };
    let begun = Log { forced: Some(NewCluster::after(None, 7, 8, next)), ..log.clone() };
    let four = Log { members: Configuration::of_voters([1, 2, 3, 4].map(id)), ..log.clone() };
    for (value, log, answer, expected) in [
        (code.as_str(), &log, silence(), "Force"),
        (&unbound, &log, silence(), "Force"),
        (&code, &log, Answer::Yes, "RefuseForce"),
        (&code, &four, Answer::Yes, "Force"),
        (&code, &refused, silence(), "warned Serve"),
        (&unbound, &refused, silence(), "warned Serve"),
        (&code, &Log { last: next, ..log.clone() }, silence(), "warned Serve"),
        (&code.replacen('1', "2", 1), &log, silence(), "warned Serve"),
        ("1@0000000000000007", &log, silence(), "warned Serve"),
        (&code, &Log { last, nonce: 5, ..Log::default() }, silence(), "Refuse(Force(NoData"),
        ("true", &older_copy, silence(), "WriteNonce"),
        (&code, &older_copy, silence(), "warned Serve"),
        (&format!("{confirmed}-{state_of_0_4:08x}"), &older_copy, silence(), "Force"),
        ("", &log, silence(), "Serve"),
        ("", &begun, Answer::Yes, "Force"),
    ] {
        let (case, config) = start(value, log);
        check(&config, case, &[answer], expected);
    }
}

#[test]
fn volume_is_foreign_only_if_all_members_are_pods_of_other_sets() {
    let config = config(POD);
    for (addresses, expected) in [
        (&["kv-1.kv.prod.svc:1", "kv-2.kv.prod.svc:1"][..], "Serve"),
        (&["kv-1.kv.prod.svc.cluster.local:1", "kv-2.kv.prod.svc.cluster.local:1"], "Serve"),
        (&["kv-1.kv.old.svc:1", "kv-1.kv.prod.svc:1"], "Serve"),
        (&["10.0.0.1:1", "10.0.0.2:1"], "Serve"),
        (&["kv-1.kv.test.svc:1"], "Serve"),
        (&["kv-1.kv.test.svc:1", "kv-2.kv.test.svc:1"], "Refuse(ForeignVolume"),
        (&["db-1.db.prod.svc:1", "db-2.db.prod.svc:1"], "Refuse(ForeignVolume"),
    ] {
        let listed = (1..).map(id).zip(addresses.iter().map(ToString::to_string));
        let mut members = Configuration::of_voters(listed.clone().map(|(id, _)| id));
        members.addresses.extend(listed);
        let owner = Some(storage::Identity { cluster_id: 7, node_id: id(1) });
        let own = Directory { owner, ..formed(&config) };
        check(
            &config,
            Case { log: Some(Log { members, ..<_>::default() }), ..case(own) },
            &[],
            expected,
        );
    }
}

/// The facts of etcd's member `a`, whose log ends at index 20.
fn with_copy() -> Case {
    let names = (1..).zip(["a", "b", "c"]);
    let members: Vec<_> =
        names.map(|(id, name)| Member::new(id, name, &format!("{name}:1"), false)).collect();
    let (last, voters) = (Position { term: 2, index: 20 }, members.clone());
    let offer = Offer { cluster_id: 7, member_id: 1, last, is_candidate: true };
    let copy = EtcdCopy {
        offer,
        committed: last,
        members,
        voters,
        has_data: true,
        last_entry: last,
        database_checksum: None,
    };
    let facts = StartFacts { waited: Duration::from_mins(1), ..StartFacts::default() };
    Case { facts, etcd: Some(Reporter { copy, process: 1 }), ..Case::default() }
}

#[test]
fn copy_is_imported_only_after_all_offers_and_never_beside_its_own_cluster() {
    let at = |index| Position { term: 2, index };
    let offer = |member_id, index| {
        Answer::Offer(Offer { cluster_id: 7, member_id, last: at(index), is_candidate: true })
    };
    let emptied = Report::inquiry(id(2), "b:1".to_owned());
    // It has a leader, or has not noticed yet that its leader is gone.
    let running = |known: NodeId, index| {
        let last = EntryId { term: Term(2), index: Index(index) };
        let (started, has_leader) = ([known].into(), Some(true));
        Box::new(Report {
            cluster_id: 7,
            last,
            committed: last,
            started,
            has_leader,
            ..emptied.clone()
        })
    };
    let imported = |index, etcd_id, committed| {
        let members = vec![Successor {
            etcd_id,
            id: member_id("a"),
            address: "a:1".into(),
            is_learner: false,
        }];
        let outcome = Outcome { cluster_id: 7, last: at(index), members, store_checksum: None };
        Answer::Imported(outcome, Some(running(id(1), committed)))
    };
    let (by_name, by_id) = (member_id("a").into(), id(1));
    for (answers, expected) in [
        ([offer(2, 20), offer(3, 19)], "Install { is_alone: false"),
        ([offer(2, 21), offer(3, 19)], "Wait(Importer"),
        ([offer(2, 19), offer(3, 19)], "Refuse(Outvoted"),
        ([offer(2, 20), silence()], "Wait(Unswapped"),
        ([offer(2, 20), Answer::Report(Box::new(emptied.clone()))], "Wait(Unswapped"),
        (
            [offer(2, 20), Answer::Report(running(by_name, 20))],
            "Wait(Reverted { at: HostPort(\"c:1\"), is_outdated: true",
        ),
        ([offer(2, 20), Answer::Report(running(by_id, 20))], "Wait(Reverted"),
        (
            [Answer::Report(running(by_id, 19)), silence()],
            "Wait(Reverted { at: HostPort(\"b:1\"), is_outdated: false",
        ),
        ([imported(20, 1, 20), silence()], "Follow"),
        ([imported(20, 9, 20), silence()], "Refuse(RemovedFromEtcd"),
        (
            [imported(19, 1, 20), silence()],
            "Refuse(Reverted { at: HostPort(\"b:1\"), is_outdated: true",
        ),
        (
            [imported(19, 1, 19), offer(3, 20)],
            "Refuse(Reverted { at: HostPort(\"b:1\"), is_outdated: false",
        ),
    ] {
        check(&config(&launched()), with_copy(), &answers, expected);
    }
    let booting = Case { facts: StartFacts::default(), ..with_copy() };
    check(&config(&launched()), booting, &[imported(19, 1, 19)], "Wait(Reverted");
}

#[test]
fn only_the_confirmed_member_imports_without_the_others() {
    let forced = |value: &str| config(&format!("{} FORCE_NEW_CLUSTER={value}", launched()));
    let Step::Refuse(Cause::UnconfirmedImport { code, .. }) =
        import(&forced("true"), &StartFacts::default(), &with_copy().etcd.unwrap()).step
    else {
        panic!("no confirmation is printed")
    };
    let (unbound, _) = code.rsplit_once('-').unwrap();
    check(&forced(&code), with_copy(), &[], "Install { is_alone: true");
    check(&forced(unbound), with_copy(), &[], "Refuse(UnconfirmedImport");
    check(&forced(&format!("{unbound}-00000000")), with_copy(), &[], "Refuse(UnconfirmedImport");
    check(&forced("2@0000000000000007"), with_copy(), &[], "Wait(Unswapped");
}

#[test]
fn remedy_is_in_the_terms_of_the_deployment() {
    let fence =
        Fence { reason: FenceReason::ClusterLeft, contacts: vec!["x:1".into()], reporter: None };
    let spent = Declined { why: Why::IdSpent(id(9)), text: String::new() };
    let (left, removed) =
        (Cause::Fenced(id(1), fence), Cause::Declined("x:1".parse().unwrap(), spent));
    for (variables, cause, expected) in [
        (
            INITIAL_MEMBER.to_owned(),
            &left,
            "stopped, set RAFT_BOOTSTRAP=never and RAFT_JOIN=x:1, and start",
        ),
        (
            INITIAL_MEMBER.to_owned(),
            &removed,
            "unset RAFT_PEERS and RAFT_REPLACES, set RAFT_NODE_ID=9",
        ),
        (
            launched(),
            &left,
            "/e away while the member is stopped, set --initial-cluster-state=existing",
        ),
        (launched(), &removed, "`etcdctl member add a --peer-urls=http://a:1`"),
        (POD.to_owned(), &left, "`kubectl delete pvc data-kv-1 --wait=false`"),
    ] {
        let text = cause.explain(&config(&variables));
        assert!(text.contains(expected), "{text}");
    }
}
