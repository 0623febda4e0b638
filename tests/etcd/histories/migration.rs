//! Imports the directories of a cluster that is down, and compares the result with etcd on a copy.
//!
//! These functions panic if the import is wrong, and return an error if etcd itself has failed.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use raft_node::proto::etcdserverpb as pb;

use crate::cluster::Cluster;
use crate::host::{Host, Role};
use crate::plan::Plan;
use crate::session::Session;
use crate::{Fallible, Tally, ensure, state, until};

const EXIT_REFUSED: i32 = 78;

enum Verdict {
    ImportedBy(usize),
    RefusedBy(usize),
}

pub async fn compare(cluster: &mut Cluster, plan: &Plan, tally: &mut Tally) -> Fallible<()> {
    let mut is_replay_due = plan.leaves_entries_to_replay();
    let importer = match migrate(cluster).await {
        Verdict::ImportedBy(at) => at,
        Verdict::RefusedBy(at) => {
            check_refusal(cluster, at, plan);
            tally.add("refused at first", 1);
            is_replay_due = false;
            // Follow the advice in the import's error message: restart etcd, and stop it cleanly.
            cluster.restart(&cluster.with_data(), &[]).await?;
            cluster.stop_all().await?;
            let Verdict::ImportedBy(at) = migrate(cluster).await else { panic!("refused again") };
            at
        }
    };
    let replayed = replayed_entries(&cluster.hosts[importer].log());
    ensure(replayed > 0 || !is_replay_due, "etcd left no entries to replay")?;
    tally.add("replayed entries", replayed);
    let ours = Box::pin(imported_state(cluster, importer)).await.expect("the import serves");
    cluster.kill_all();
    let originals = cluster.hosts.iter().map(|host| host.data_dir.clone()).collect();
    let etcds = Box::pin(etcds_state(cluster, importer, plan)).await?;
    let import = format!("the import of {}", cluster.hosts[importer].name);
    assert_equal((&import, &ours), ("etcd", &etcds));
    tally.add("compared lines", ours.len());
    cluster.kill_all();
    use_directories(cluster, originals);
    Ok(())
}

/// Asserts that two states are equal. Each is given as a name and its lines.
pub fn assert_equal((name, lines): (&str, &[String]), (other, others): (&str, &[String])) {
    let only_in = |side: &[String], other: &[String]| {
        side.iter().filter(|line| !other.contains(line)).cloned().collect::<Vec<_>>()
    };
    assert!(
        lines == others,
        "{name} differs from {other}, in these lines or in their order\n\
         only in {name}: {:#?}\nonly in {other}: {:#?}",
        only_in(lines, others),
        only_in(others, lines),
    );
}

pub fn copy_of(host: &Host) -> PathBuf {
    host.data_dir.with_extension("copy")
}

pub fn copy_directories(cluster: &Cluster) {
    for host in cluster.with_data().into_iter().map(|at| &cluster.hosts[at]) {
        // An error means that there is no earlier copy.
        drop(fs::remove_dir_all(copy_of(host)));
        let mut copy = Command::new("cp");
        copy.args(["--archive", "--sparse=always"]).args([&host.data_dir, &copy_of(host)]);
        assert!(copy.status().expect("cp runs").success());
    }
}

fn use_directories(cluster: &mut Cluster, directories: Vec<PathBuf>) {
    for (host, directory) in cluster.hosts.iter_mut().zip(directories) {
        host.data_dir = directory;
    }
}

/// Copies the directories, and starts raft-node on the originals.
async fn migrate(cluster: &mut Cluster) -> Verdict {
    let members = cluster.with_data();
    copy_directories(cluster);
    for &at in &members {
        cluster.start_migrated(at);
    }
    let verdict = until("an import or a refusal", async || {
        for &at in &members {
            if cluster.hosts[at].exit_status().is_some() {
                return Ok(Verdict::RefusedBy(at));
            }
            if cluster.hosts[at].log().contains("etcd's data are imported") {
                return Ok(Verdict::ImportedBy(at));
            }
        }
        Err("the members wait".into())
    });
    verdict.await.expect("the import reaches a verdict")
}

/// Checks a refused import. The plan must justify the refusal: it must allow a request whose
/// outcome differs between etcd's members or releases. Also, etcd's files must be unchanged.
fn check_refusal(cluster: &mut Cluster, at: usize, plan: &Plan) {
    let host = &mut cluster.hosts[at];
    assert_eq!(host.exit_status().and_then(|status| status.code()), Some(EXIT_REFUSED));
    let is_in_doubt = plan.has_doubts && host.log().contains("is not in its database yet");
    let is_updated = plan.may_update_a_learner() && host.log().contains("learner that was updated");
    let is_nested = plan.has_alarm() && host.log().contains("nested put");
    assert!(is_in_doubt || is_updated || is_nested, "the plan does not explain the refusal");
    cluster.kill_all();
    for host in cluster.with_data().into_iter().map(|at| &cluster.hosts[at]) {
        assert!(!host.data_dir.join("raft-node.imported").exists(), "{} has imported", host.name);
        let mut diff = Command::new("diff");
        diff.args(["--recursive", "--brief"]);
        diff.args([host.data_dir.join("member"), copy_of(host).join("member")]);
        assert!(diff.status().expect("diff runs").success(), "etcd's files have changed");
    }
}

fn replayed_entries(log: &str) -> usize {
    let (_, rest) = log.split_once("unapplied_entries").expect("the import logs the count");
    let mut numbers = rest.split(|char: char| !char.is_ascii_digit());
    numbers.find_map(|number| number.parse().ok()).expect("a number follows")
}

/// Returns the state of `importer`, the member that imported etcd's data. Waits until all other
/// members have the same keys.
async fn imported_state(cluster: &Cluster, importer: usize) -> Fallible<Vec<String>> {
    let mut lines = state::read(&cluster.hosts[importer]).await?;
    let members = until("all members to have the data and their names", async || {
        let root = Session::root(&cluster.hosts[importer]).await?;
        let (keys, members) = (root.keys(0).await?.kvs, root.members().await?);
        for host in cluster.connected().into_iter().map(|at| &cluster.hosts[at]) {
            ensure(root.at(host).local_keys().await?.kvs == keys, &host.name)?;
            ensure(members.iter().any(|member| member.name == host.name), &host.name)?;
        }
        Ok(members)
    });
    lines.extend(describe(&members.await?));
    Ok(lines)
}

/// Starts etcd on the copied data directories, and reads its state. etcd's members can differ, so
/// the state is read from `importer`, the member whose data was imported.
async fn etcds_state(cluster: &mut Cluster, importer: usize, plan: &Plan) -> Fallible<Vec<String>> {
    let members = cluster.with_data();
    for at in members {
        cluster.hosts[at].data_dir = copy_of(&cluster.hosts[at]);
        // Give the other members a long election timeout, so that `importer` campaigns first.
        // The leader's log decides which unacknowledged writes survive. Even so, if
        // `importer` lacks a committed entry, it loses the election and the comparison fails.
        let long_timeout = ["--election-timeout=12000", "--initial-election-tick-advance=false"];
        let timing = if plan.ending.is_open() && at != importer { &long_timeout[..] } else { &[] };
        cluster.start_member(at, &[&["--pre-vote"][..], timing].concat());
    }
    let host = &cluster.hosts[importer];
    let mut lines = state::read(host).await?;
    let mut members =
        until("the members", async || Session::root(host).await?.members().await).await?;
    for member in &mut members {
        let is_mislisted = |host: &Host| host.id == member.id && host.role == Role::Mislisted;
        member.is_learner |= cluster.hosts.iter().any(is_mislisted);
    }
    lines.extend(describe(&members));
    Ok(lines)
}

/// One line for each member. The ids are omitted, because an import changes them.
fn describe(members: &[pb::Member]) -> Vec<String> {
    let line = |member: &pb::Member| {
        format!(
            "member {:?} at {:?}, learner: {}",
            member.name, member.peer_ur_ls, member.is_learner
        )
    };
    let mut lines: Vec<_> = members.iter().map(line).collect();
    lines.sort();
    lines
}
