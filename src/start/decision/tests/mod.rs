//! Tests each start rule with one case that the rule rejects and a similar case that it allows.
//! `tests/sim/starts` tests whole cluster lifecycles.

mod single_acts;
mod steps;

use std::collections::BTreeMap;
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

use super::join_targets::FOREIGN;
use super::*;

use steps::{
    Act, Decided, address, cluster_act, fences, finds_quorum, forces, import_act, initial_cluster,
    joins, map_act, not_joined, not_rebuilt, open_act, opens_initial, opens_joined, refuses,
    refuses_force_without_data, serves, strings, waits, warned,
};

const INITIAL_MEMBER: &str = "NODE_ID=1 PEERS=1=a:1,2=b:1,3=c:1";
const JOINER: &str = "NODE_ID=4 PEER_ADVERTISE=d:1 JOIN=a:1,b:1";
const POD: &str = "NODE_ID=auto NODE_NAME=kv-1 PEER_ADVERTISE=kv-1.kv.prod.svc:1 POD_VOLUME=/v \
                   DATA_DIR=/v/d POD_UID=u POD_INITIAL_REPLICAS=1 JOIN=kv-1.kv.prod.svc:1";

/// Parses `NAME=value` pairs, whose names omit the prefix `RAFT_`.
fn config(variables: &str) -> Config {
    let pairs = variables.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    Config::from_pairs(pairs.map(|(name, value)| (format!("RAFT_{name}"), value))).unwrap()
}

/// The launcher's variables for member `a` of an etcd cluster with the members `a`, `b` and `c`.
fn launched() -> String {
    let peers = ["a", "b", "c"].map(|name| format!("{}={name}:1", member_id(name)));
    format!("NODE_ID=auto NODE_NAME=a ETCD_DATA_DIR=/e DATA_DIR=/e/r PEERS={}", peers.join(","))
}

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).unwrap()
}

/// A directory with data of the cluster that `config` forms.
fn formed(config: &Config) -> Directory {
    let cluster_id = config.cluster_id_of(&config.peers);
    let node_id = config.node_id.into();
    let owner = Some(storage::Identity { cluster_id, node_id });
    Directory { owner, is_used: true, has_history: true, ..Directory::default() }
}

/// The inputs for all phases of one start.
#[derive(Clone, Debug, Default)]
struct Case {
    facts: StartFacts,
    search: Search,
    /// The replayed log. If set, the test also runs the third phase.
    log: Option<Log>,
    etcd: Option<Responder>,
    /// The answers to [`Question::Reports`], by address. They override the test row's answers.
    reports: BTreeMap<&'static str, Answer>,
    is_warned: bool,
}

fn case(own: Directory) -> Case {
    let facts = StartFacts { held: Description { own, ..<_>::default() }, ..StartFacts::default() };
    Case { facts, search: Search { may_rebuild: true, ..Search::default() }, ..Case::default() }
}

impl Case {
    /// Calls `decide` until it returns a step other than asking or listening. The addresses that
    /// are asked give `answers` in order, and any further addresses are silent.
    fn next<A>(&mut self, answers: &[Answer], decide: impl Fn(&Self) -> Decision<A>) -> Step<A> {
        loop {
            let Decision { step, warnings } = decide(self);
            self.is_warned |= !warnings.is_empty();
            match step {
                Step::Ask(question, addresses) => {
                    let answers = answers.iter().cloned().chain(std::iter::repeat(silence()));
                    let mut answers: Vec<_> = addresses.into_iter().zip(answers).collect();
                    let reports = self
                        .reports
                        .iter()
                        .map(|(at, answer)| (at.parse().unwrap(), answer.clone()));
                    answers
                        .extend(reports.filter(|_| matches!(question, Question::Reports { .. })));
                    self.facts.round.record(question, answers);
                }
                Step::Listen(_) => self.facts.has_listened = true,
                step => return step,
            }
        }
    }

    /// Runs the startup phases, and returns the first step that the test does not simulate itself.
    fn run(&mut self, config: &Config, answers: &[Answer]) -> Step<Act> {
        if let Some(responder) = self.etcd.clone() {
            let step = self.next(answers, |case| import(config, &case.facts, &responder));
            return map_act(step, Act::Import);
        }
        let identity = match self.next(answers, |case| identify(config, &case.facts)) {
            Step::Act(IdentifyAct::Become(identity, Record::Nothing)) => identity,
            step => panic!("the first phase did not identify the member: {step:?}"),
        };
        let step =
            self.next(answers, |case| find_cluster(config, &case.facts, &identity, &case.search));
        match (step, self.log.clone()) {
            (Step::Act(ClusterAct::Open(cluster)), Some(log)) => {
                let log = Log { cluster_id: cluster.cluster_id, ..log };
                let step = self.next(answers, |case| {
                    open(config, &case.facts, &identity, &cluster, &log, false)
                });
                map_act(step, Act::Open)
            }
            (step, _) => map_act(step, Act::Cluster),
        }
    }
}

#[track_caller]
fn check(config: &Config, mut case: Case, answers: &[Answer], expected: &Decided) {
    let step = case.run(config, answers);
    let decided = Decided { step, is_warned: case.is_warned };
    assert_eq!(&decided, expected, "{case:?}");
}

fn silence() -> Answer {
    Answer::Silence("down".to_owned())
}

fn cluster(listed: Option<u64>, tokens: &[Token]) -> Answer {
    Answer::Members(Listing { listed: listed.map(id), tokens: tokens.iter().copied().collect() })
}

#[test]
fn initial_member_forms_no_new_cluster_when_data_exist_here_or_may_exist_elsewhere() {
    let unused = Directory { has_history: false, ..formed(&config(INITIAL_MEMBER)) };
    let forced = "FORCE_NEW_CLUSTER=2@0000000000000007";
    for (more, own, expected) in [
        ("", Directory::default(), opens_initial(Formation::All)),
        ("", unused.clone(), opens_initial(Formation::All)),
        ("", formed(&config(INITIAL_MEMBER)), opens_initial(Formation::Never)),
        ("BOOTSTRAP=majority", Directory::default(), opens_initial(Formation::Majority)),
        ("BOOTSTRAP=never", Directory::default(), opens_initial(Formation::Never)),
        (forced, unused, opens_initial(Formation::Never)),
        (forced, Directory::default(), warned(waits(not_rebuilt(&["b:1: down", "c:1: down"])))),
        ("FORCE_NEW_CLUSTER=true", Directory::default(), refuses_force_without_data()),
    ] {
        check(&config(&format!("{INITIAL_MEMBER} {more}")), case(own), &[], &expected);
    }
    let launched = config(&launched());
    let forms = cluster_act(ClusterAct::Open(initial_cluster(&launched, Formation::All)));
    check(&launched, case(Directory::default()), &[], &forms);
    let finds_etcd = refuses(Cause::EtcdHasData(launched.other_members().remove(0)));
    check(&launched, case(Directory::default()), &[Answer::Yes], &finds_etcd);
}

#[test]
fn member_sends_a_join_request_only_while_it_has_no_data() {
    let config = config(JOINER);
    let home = [cluster(Some(4), &[])];
    let data = formed(&config);
    let accepted = Directory { rejoined: Some(7), ..Directory::default() };
    for (own, answers, expected) in [
        (Directory::default(), &home[..], joins(Applicant::Voter, "a:1")),
        (Directory::default(), &[], waits(not_joined(&["a:1: down", "b:1: down"]))),
        (Directory { has_history: false, ..data.clone() }, &home, joins(Applicant::Voter, "a:1")),
        (data, &home, opens_joined(config.cluster_id_of(&[]))),
        (accepted.clone(), &home, joins(Applicant::Rejoined, "a:1")),
        (accepted.clone(), &[], opens_joined(7)),
        (Directory { has_history: true, ..accepted }, &home, opens_joined(7)),
    ] {
        check(&config, case(own), answers, &expected);
    }
}

#[test]
fn only_a_damaged_emptied_or_rolled_back_directory_is_rebuilt() {
    let config = config(INITIAL_MEMBER);
    let fence = |reason| Fence { reason, contacts: Vec::new(), reporter: None };
    let fenced = |reason| Directory { fence: Some(fence(reason)), ..formed(&config) };
    let stays_fenced = |reason| refuses(Cause::Fenced(id(1), fence(reason)));
    let rejoins = |is_empty| warned(joins(Applicant::Lost { is_empty, contacts: vec![] }, "b:1"));
    let home = [cluster(Some(1), &[])];
    let damage = Some(Damage::default());
    for (own, expected) in [
        (Directory { damage: damage.clone(), ..formed(&config) }, rejoins(false)),
        (fenced(FenceReason::Emptied), rejoins(true)),
        (fenced(FenceReason::RolledBack), rejoins(false)),
        (
            Directory { has_late_writes: true, ..fenced(FenceReason::Emptied) },
            fences(fence(FenceReason::Superseded)),
        ),
        (
            Directory { damage: damage.clone(), ..fenced(FenceReason::Cloned) },
            stays_fenced(FenceReason::Cloned),
        ),
        (fenced(FenceReason::Superseded), stays_fenced(FenceReason::Superseded)),
        (fenced(FenceReason::Contradicted), stays_fenced(FenceReason::Contradicted)),
        (fenced(FenceReason::ClusterLeft), stays_fenced(FenceReason::ClusterLeft)),
        (fenced(FenceReason::Diverged), stays_fenced(FenceReason::Diverged)),
        (fenced(FenceReason::Unknown), stays_fenced(FenceReason::Unknown)),
    ] {
        check(&config, case(own), &home, &expected);
    }
    let embedded = Case { search: Search::default(), ..case(fenced(FenceReason::Emptied)) };
    check(&config, embedded, &home, &stays_fenced(FenceReason::Emptied));
    let alone = self::config("");
    let expected = refuses(Cause::Damaged(Damage::default()));
    check(&alone, case(Directory { damage, ..formed(&alone) }), &[], &expected);
}

#[test]
fn joining_node_chooses_which_peer_to_ask_by_cluster_token_and_member_list() {
    let named = config(&format!("{JOINER} CLUSTER_TOKEN=blue"));
    let unnamed = config(JOINER);
    let own = Token::of(&named, &Identity::configured(&named)).unwrap();
    let other = Token(2);
    let asks = |target: &str| joins(Applicant::Voter, target);
    let asks_nobody = waits(not_joined(&[format!("a:1: {FOREIGN}").as_str(), "b:1: down"]));
    for (config, answers, expected) in [
        (&named, [cluster(None, &[other]), silence()], asks_nobody),
        (&named, [cluster(Some(4), &[other]), cluster(None, &[own])], asks("b:1")),
        (&named, [cluster(None, &[own]), cluster(None, &[own])], asks("a:1")),
        (&named, [cluster(None, &[]), silence()], asks("a:1")),
        (&named, [cluster(None, &[own, other]), silence()], asks("a:1")),
        (&named, [cluster(None, &[own]), cluster(Some(4), &[own])], asks("b:1")),
        (&unnamed, [cluster(None, &[other]), silence()], asks("a:1")),
        (&unnamed, [cluster(Some(9), &[other]), cluster(Some(4), &[own])], asks("b:1")),
    ] {
        check(config, case(Directory::default()), &answers, &expected);
    }
}

#[test]
fn rejoining_member_gives_up_only_when_its_own_cluster_refuses_it_permanently() {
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
        // Only `b:1` answers. A contact at `x:1` is asked before it.
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        if contacts == ["x:1"] {
            answers.push(silence());
            failures.push("x:1: down");
        }
        answers.push(cluster(None, &[]));
        failures.extend(["b:1: declined", "c:1: down"]);
        let fence =
            Fence { reason: FenceReason::Emptied, contacts: strings(contacts), reporter: None };
        let mut case = case(Directory { fence: Some(fence), ..Directory::default() });
        let contacts = contacts.iter().copied().map(address).collect();
        let request = joins(Applicant::Lost { is_empty: true, contacts }, "b:1");
        assert_eq!(case.run(&config, &answers), request.step);

        let declined = Declined { why, text: "declined".to_owned() };
        case.facts.round.declined.insert(address("b:1"), declined.clone());
        let expected = if is_final {
            refuses(Cause::Declined(address("b:1"), declined))
        } else {
            let refusal = (why != Why::NotNow).then(|| (address("b:1"), why));
            waits(Cause::NotAccepted {
                is_lost: true,
                failures: strings(&failures),
                refused: refusal,
            })
        };
        check(&config, case, &[], &warned(expected));
    }
}

#[test]
fn automatic_node_id_prefers_the_stored_id_then_the_assigned_id_then_the_name_hash() {
    let found = |more: &str, recorded: Option<u64>, answer: Answer| {
        let config = config(&format!("NODE_ID=auto NODE_NAME=d PEER_ADVERTISE=d:1 {more}"));
        let owner = recorded.map(|raw| storage::Identity { cluster_id: 7, node_id: id(raw) });
        let mut case = case(Directory { owner, ..Directory::default() });
        match case.next(&[answer], |case| identify(&config, &case.facts)) {
            Step::Act(IdentifyAct::Become(identity, Record::Nothing)) => Ok(identity.id.get()),
            Step::Wait(reason) => Err(Box::new(reason)),
            step => panic!("expected an identity or a wait: {step:?}"),
        }
    };
    let named = member_id("d").get();
    assert_eq!(found("", None, silence()), Ok(named));
    assert_eq!(found("JOIN=a:1", Some(9), cluster(Some(8), &[])), Ok(9));
    assert_eq!(found("JOIN=a:1", None, cluster(Some(8), &[])), Ok(8));
    assert_eq!(found("JOIN=a:1", None, cluster(None, &[])), Err(Box::new(Cause::Unlisted)));
    assert_eq!(found("JOIN=a:1 ROLE=replica", None, cluster(None, &[])), Ok(named));
    let with_etcds_flags = "JOIN=a:1 ROLE=replica ETCD_DATA_DIR=/e";
    assert_eq!(found(with_etcds_flags, None, cluster(None, &[])), Err(Box::new(Cause::Unlisted)));
    let unanswered = Box::new(not_joined(&["a:1: down"]));
    assert_eq!(found("JOIN=a:1 ROLE=replica", None, silence()), Err(unanswered));
}

#[test]
fn empty_node_refuses_to_join_while_a_shared_bootstrap_policy_allows_a_new_cluster() {
    let cluster_id = config(JOINER).cluster_id_of(&[]);
    let tries_to_join = waits(not_joined(&["a:1: down", "b:1: down"]));
    for (variables, has_data, expected) in [
        (format!("{JOINER} BOOTSTRAP_SHARED=true"), false, refuses(Cause::UnknownToEmptyMembers)),
        (format!("{JOINER} BOOTSTRAP_SHARED=true"), true, warned(opens_joined(cluster_id))),
        (format!("{JOINER} BOOTSTRAP_SHARED=true BOOTSTRAP=never"), false, tries_to_join.clone()),
        (format!("{INITIAL_MEMBER} BOOTSTRAP_SHARED=true"), false, opens_initial(Formation::All)),
        (JOINER.to_owned(), false, tries_to_join),
    ] {
        let config = config(&variables);
        let own = if has_data { formed(&config) } else { Directory::default() };
        check(&config, case(own), &[], &expected);
    }
}

#[test]
fn first_start_is_refused_when_it_would_ignore_misplaced_etcd_files() {
    let inside = Misplaced::DatabaseInOwn("/db".into());
    let near = Misplaced::DatabaseNearNamed("/db".into());
    for (more, misplaced, is_used, expected) in [
        ("", &inside, false, refuses(Cause::Misplaced(inside.clone()))),
        ("", &near, false, refuses(Cause::Misplaced(near.clone()))),
        ("", &inside, true, warned(opens_initial(Formation::All))),
        ("RESTORE=/file", &inside, false, cluster_act(ClusterAct::ReadBackup)),
        ("BOOTSTRAP=never", &near, false, opens_initial(Formation::Never)),
        ("BOOTSTRAP=never", &inside, false, refuses(Cause::Misplaced(inside.clone()))),
    ] {
        let mut case = case(Directory { is_used, ..Directory::default() });
        case.facts.held.misplaced = Some(misplaced.clone());
        check(&config(&format!("{INITIAL_MEMBER} {more}")), case, &[], &expected);
    }
}

#[test]
fn stored_cluster_id_overrides_the_settings_only_when_the_node_id_is_auto() {
    let explicit = config(INITIAL_MEMBER);
    let automatic = config(&launched());
    let found = storage::Identity { cluster_id: 7, node_id: id(1) };
    let foreign = Cause::Foreign { found, expected: formed(&explicit).owner.unwrap() };
    let recorded = Bootstrap { cluster_id: 7, ..initial_cluster(&automatic, Formation::Never) };
    for (config, expected) in
        [(explicit, refuses(foreign)), (automatic, cluster_act(ClusterAct::Open(recorded)))]
    {
        let owner = Some(storage::Identity { cluster_id: 7, node_id: config.node_id.into() });
        check(&config, case(Directory { owner, ..formed(&config) }), &[], &expected);
    }
}

#[test]
fn backup_is_restored_only_into_an_empty_data_directory() {
    let plain = config(INITIAL_MEMBER);
    let named = config(&format!("{INITIAL_MEMBER} RESTORE=/file"));
    let cluster_id = restored_cluster_id(plain.cluster_id_of(&plain.peers), 5);
    let owner = Some(storage::Identity { cluster_id, node_id: id(1) });
    let restored = Directory { owner, restored_from: Some(5), ..formed(&plain) };
    let staged = Directory { has_staged_backup: true, ..Directory::default() };
    for (config, own, is_blank, expected) in [
        (&named, &staged, true, cluster_act(ClusterAct::ReadBackup)),
        (&plain, &staged, true, refuses(Cause::HalfReplayed)),
        (&named, &restored, true, open_act(OpenAct::Restore(5))),
        (&plain, &restored, true, refuses(Cause::HalfRestored(5))),
        (&named, &restored, false, warned(serves())),
        (&plain, &restored, false, serves()),
        (&named, &formed(&plain), true, warned(serves())),
    ] {
        let log = Some(Log { is_blank, ..Log::default() });
        check(config, Case { log, ..case(own.clone()) }, &[], &expected);
    }
}

#[test]
fn new_cluster_is_forced_only_with_a_confirmation_code_and_no_reachable_quorum() {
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
    let config = config(&format!("{INITIAL_MEMBER} FORCE_NEW_CLUSTER=true"));
    let mut asked = case(Directory::default());
    let identity = Identity::configured(&config);
    let cluster = Bootstrap::joined(0, Vec::new());
    let opened = Log { cluster_id: identity.plain_cluster_id, ..log.clone() };
    let Step::Refuse(Cause::Force(NewClusterError::Unconfirmed { confirmed, state, .. })) =
        asked.next(&[], |case| open(&config, &case.facts, &identity, &cluster, &opened, false))
    else {
        panic!("expected a refusal with a confirmation code")
    };
    let older_copy = Log { nonce: 0, ..log.clone() };
    let state_of_0_4 = crc32c::crc32c([2, 30, 0].map(u64::to_le_bytes).as_flattened());
    let without_checksum = confirmed.to_string();
    let code = format!("{confirmed}-{state:08x}");
    let next = EntryId { index: Index(31), ..last };
    let refused = Log { refusals: 1, ..log.clone() };
    let begun = Log { forced: Some(NewCluster::after(None, 7, 8, next)), ..log.clone() };
    let four = Log { members: Configuration::of_voters([1, 2, 3, 4].map(id)), ..log.clone() };
    for (value, log, answer, expected) in [
        (code.as_str(), &log, silence(), forces()),
        (&without_checksum, &log, silence(), forces()),
        (&code, &log, Answer::Yes, finds_quorum([1, 2])),
        (&code, &four, Answer::Yes, forces()),
        (&code, &refused, silence(), warned(serves())),
        (&without_checksum, &refused, silence(), warned(serves())),
        (&code, &Log { last: next, ..log.clone() }, silence(), warned(serves())),
        (&code.replacen('1', "2", 1), &log, silence(), warned(serves())),
        ("1@0000000000000007", &log, silence(), warned(serves())),
        (&code, &Log { last, nonce: 5, ..Log::default() }, silence(), refuses_force_without_data()),
        ("true", &older_copy, silence(), open_act(OpenAct::WriteNonce)),
        (&code, &older_copy, silence(), warned(serves())),
        (&format!("{confirmed}-{state_of_0_4:08x}"), &older_copy, silence(), forces()),
        ("", &log, silence(), serves()),
        ("", &begun, Answer::Yes, forces()),
    ] {
        let (case, config) = start(value, log);
        check(&config, case, &[answer], &expected);
    }
}

#[test]
fn pod_refuses_a_volume_that_lists_only_members_of_another_statefulset() {
    let config = config(POD);
    let foreign = |recorded: &str| refuses(Cause::ForeignVolume(recorded.to_owned()));
    for (addresses, expected) in [
        (&["kv-1.kv.prod.svc:1", "kv-2.kv.prod.svc:1"][..], serves()),
        (&["kv-1.kv.prod.svc.cluster.local:1", "kv-2.kv.prod.svc.cluster.local:1"], serves()),
        (&["kv-1.kv.old.svc:1", "kv-1.kv.prod.svc:1"], serves()),
        (&["10.0.0.1:1", "10.0.0.2:1"], serves()),
        (&["kv-1.kv.test.svc:1"], serves()),
        (&["kv-1.kv.test.svc:1", "kv-2.kv.test.svc:1"], foreign("kv-1.kv.test.svc:1")),
        (&["db-1.db.prod.svc:1", "db-2.db.prod.svc:1"], foreign("db-1.db.prod.svc:1")),
    ] {
        let listed = (1..).map(id).zip(addresses.iter().map(ToString::to_string));
        let mut members = Configuration::of_voters(listed.clone().map(|(id, _)| id));
        members.addresses.extend(listed);
        let owner = Some(storage::Identity { cluster_id: 7, node_id: id(1) });
        let own = Directory { owner, ..formed(&config) };
        let log = Some(Log { members, ..Log::default() });
        check(&config, Case { log, ..case(own) }, &[], &expected);
    }
}

/// A summary of the files of etcd member `a`, whose log ends at index 20.
fn etcd_copy() -> EtcdCopy {
    let names = (1..).zip(["a", "b", "c"]);
    let members: Vec<_> =
        names.map(|(id, name)| Member::new(id, name, &format!("{name}:1"), false)).collect();
    let last = Position { term: 2, index: 20 };
    EtcdCopy {
        offer: Offer { cluster_id: 7, member_id: 1, last, is_candidate: true },
        committed: last,
        voters: members.clone(),
        members,
        has_data: true,
        last_entry: last,
        database_checksum: None,
    }
}

/// A test case in which the member has read etcd's files ([`etcd_copy`]), and has waited a minute
/// for its peers.
fn with_copy() -> Case {
    let facts = StartFacts { waited: Duration::from_mins(1), ..StartFacts::default() };
    Case { facts, etcd: Some(Responder { copy: etcd_copy(), process: 1 }), ..Case::default() }
}

/// The expected decision: the import waits for the etcd members `ids` to describe their data.
fn lacks_offers(ids: &[u64], failures: &[&str]) -> Decided {
    let mut missing = etcd_copy().voters;
    missing.retain(|voter| ids.contains(&voter.id));
    waits(Cause::NotMigrated { missing, failures: strings(failures), has_rival: false })
}

#[test]
fn import_proceeds_only_when_all_voters_have_compatible_etcd_data() {
    let at = |index| Position { term: 2, index };
    let offer = |member_id, index| {
        Answer::Offer(Offer { cluster_id: 7, member_id, last: at(index), is_candidate: true })
    };
    let emptied = Report::inquiry(id(2), "b:1".to_owned());
    // The report of a member that has a leader, or has not noticed yet that its leader is gone.
    let running = |known: NodeId, index| {
        let last = EntryId { term: Term(2), index: Index(index) };
        Box::new(Report {
            cluster_id: 7,
            last,
            committed: last,
            started: [known].into(),
            has_leader: true,
            ..emptied.clone()
        })
    };
    let outcome = |index, etcd_id| {
        let members = vec![Successor {
            etcd_id,
            id: member_id("a"),
            address: "a:1".into(),
            is_learner: false,
        }];
        Outcome { cluster_id: 7, last: at(index), members, store_checksum: None }
    };
    let imported = |index, etcd_id, committed| {
        Answer::Imported(outcome(index, etcd_id), Some(running(id(1), committed)))
    };
    let outdated_by = |peer: &str| Cause::Reverted { at: address(peer), is_outdated: true };
    let not_reverted = |peer: &str| Cause::Reverted { at: address(peer), is_outdated: false };
    let record = etcd_copy().record(outcome(20, 1)).unwrap();
    let (by_name, by_id) = (member_id("a").into(), id(1));
    for (answers, expected) in [
        ([offer(2, 20), offer(3, 19)], import_act(ImportAct::Install { is_alone: false })),
        ([offer(2, 21), offer(3, 19)], waits(Cause::Importer { failures: Vec::new() })),
        ([offer(2, 19), offer(3, 19)], refuses(Cause::Outvoted)),
        ([offer(2, 20), silence()], lacks_offers(&[3], &["c:1: down"])),
        (
            [offer(2, 20), Answer::Report(Box::new(emptied.clone()))],
            lacks_offers(&[3], &["c:1: that member has no data"]),
        ),
        ([offer(2, 20), Answer::Report(running(by_name, 20))], waits(outdated_by("c:1"))),
        ([offer(2, 20), Answer::Report(running(by_id, 20))], waits(outdated_by("c:1"))),
        ([Answer::Report(running(by_id, 19)), silence()], waits(not_reverted("b:1"))),
        ([imported(20, 1, 20), silence()], import_act(ImportAct::Follow(record))),
        ([imported(20, 9, 20), silence()], refuses(Cause::RemovedFromEtcd)),
        ([imported(19, 1, 20), silence()], refuses(outdated_by("b:1"))),
        ([imported(19, 1, 19), offer(3, 20)], refuses(not_reverted("b:1"))),
    ] {
        check(&config(&launched()), with_copy(), &answers, &expected);
    }
    let booting = Case { facts: StartFacts::default(), ..with_copy() };
    check(&config(&launched()), booting, &[imported(19, 1, 19)], &waits(not_reverted("b:1")));
}

#[test]
fn importing_etcd_data_without_peers_requires_this_members_confirmation_code() {
    let forced = |value: &str| config(&format!("{} FORCE_NEW_CLUSTER={value}", launched()));
    let Step::Refuse(Cause::UnconfirmedImport { code, .. }) =
        import(&forced("true"), &StartFacts::default(), &with_copy().etcd.unwrap()).step
    else {
        panic!("expected a refusal with a confirmation code")
    };
    let (without_checksum, _) = code.rsplit_once('-').unwrap();
    let last = etcd_copy().offer.last;
    let prints_code = refuses(Cause::UnconfirmedImport { last, code: code.clone() });
    check(&forced(&code), with_copy(), &[], &import_act(ImportAct::Install { is_alone: true }));
    check(&forced(without_checksum), with_copy(), &[], &prints_code);
    check(&forced(&format!("{without_checksum}-00000000")), with_copy(), &[], &prints_code);
    let expected = lacks_offers(&[2, 3], &["b:1: down", "c:1: down"]);
    check(&forced("2@0000000000000007"), with_copy(), &[], &expected);
}

#[test]
fn advice_in_a_start_error_uses_the_syntax_of_the_members_deployment_type() {
    let fence =
        Fence { reason: FenceReason::ClusterLeft, contacts: vec!["x:1".into()], reporter: None };
    let spent = Declined { why: Why::IdSpent(id(9)), text: String::new() };
    let left = Cause::Fenced(id(1), fence);
    let removed = Cause::Declined(address("x:1"), spent);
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
