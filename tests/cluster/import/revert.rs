//! Tests of the revert to etcd (`--revert`): when it is refused, and what happens to writes in
//! flight. `tests/etcd/histories` compares the whole state after a revert.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use harness::steps::host::Host;
use harness::{Cluster, Options, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use raft_node::proto::etcdserverpb::cluster_client::ClusterClient;
use rustix::process::Signal;

use super::stale_files::save;
use super::{Deployment, User, set_up};

fn files(directory: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(directory).expect("list").map(|entry| entry.expect("entry").path()) {
        if path.is_dir() {
            found.extend(files(&path));
            found.insert(path, 0);
        } else {
            found.insert(path.clone(), crc32c::crc32c(&fs::read(path).expect("read")));
        }
    }
    found
}

fn assert_refused(host: &Host, command: &str, cause: &str) {
    let before = files(&host.data_dir);
    let (code, report) = host.run(command);
    assert!(code == 78 && report.contains(cause), "{code}: {report}");
    assert_eq!(files(&host.data_dir), before);
}

fn assert_reverted(host: &Host, command: &str) {
    let (code, report) = host.run(command);
    assert_eq!(code, 0, "{report}");
}

fn assert_nothing_to_revert(host: &Host, cause: &str) {
    let (code, report) = host.run("--revert");
    assert!(
        code == 0 && report.contains("nothing to revert") && report.contains(cause),
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn revert_to_etcd_discards_the_imported_data_if_no_leader_was_ever_elected() {
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    deployment.hosts[0].client().surely_put("key", "value").await;
    deployment.stop(Signal::TERM).await;
    for host in &mut deployment.hosts {
        host.flags.push("--election-timeout=40000".to_owned());
        host.start_migrated();
        host.flags.pop();
    }
    let have_records = async || {
        deployment
            .hosts
            .iter()
            .all(|host| host.marker().exists())
            .then_some(())
            .ok_or_else(String::new)
    };
    eventually("the import", have_records).await;
    deployment.stop(Signal::KILL).await;
    for host in &mut deployment.hosts {
        assert_nothing_to_revert(host, "never used");
        assert_nothing_to_revert(host, "never imported");
        host.start_etcd();
    }
    deployment.healthy().await;
    deployment.hosts[0].client().surely_put("back", "yes").await;
    deployment.stop(Signal::TERM).await;
    deployment.start_migrated().await;
    for key in ["key", "back"] {
        assert!(deployment.hosts[2].client().sure_value(key).await.is_some(), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn revert_after_a_crash_under_load_loses_no_acknowledged_write() {
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    deployment.stop(Signal::TERM).await;
    let [first, second, _] = &mut deployment.hosts[..] else { panic!("three") };
    std::mem::swap(&mut first.data_dir, &mut second.data_dir);
    assert_refused(first, "--check", "Mount each member's own volume");
    std::mem::swap(&mut first.data_dir, &mut second.data_dir);
    deployment.start_migrated().await;

    let (client, acknowledged) = (deployment.hosts[0].client(), Cell::new(0));
    let write = async {
        while client.put(&format!("key{}", acknowledged.get() + 1), "").await.is_ok() {
            acknowledged.set(acknowledged.get() + 1);
        }
    };
    let crash = async {
        let is_loaded = async || (acknowledged.get() > 50).then_some(()).ok_or_else(String::new);
        eventually("writes", is_loaded).await;
        deployment.stop(Signal::KILL).await;
    };
    tokio::join!(write, crash);

    let [first, second, _] = &mut deployment.hosts[..] else { panic!("three") };
    std::mem::swap(&mut first.data_dir, &mut second.data_dir);
    assert_refused(first, "--revert", "Mount each member's own volume");
    std::mem::swap(&mut first.data_dir, &mut second.data_dir);
    deployment.hosts.iter().for_each(|host| assert_reverted(host, "--revert"));
    // Start only two members: any majority must have the last acknowledged write.
    deployment.hosts[1..].iter_mut().for_each(Host::start_etcd);
    let last = format!("key{}", acknowledged.get());
    assert_eq!(deployment.hosts[1].client().sure_value(&last).await, Some(Vec::new()));
    deployment.hosts[0].start_etcd();
    deployment.hosts[0].client().surely_put("back", "yes").await;

    deployment.stop(Signal::KILL).await;
    deployment.start_migrated().await;
    assert_eq!(deployment.hosts[2].client().sure_value("back").await, Some(b"yes".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn revert_to_etcd_checks_its_preconditions_before_changing_files() {
    let mut deployment = Deployment::of_etcd(1, &[]).await;
    let host = &mut deployment.hosts[0];
    let of_etcd = format!("--revert={}", save(host, "etcd.db"));
    assert!(host.run("--revert").1.contains("Stop etcd, and repeat the command"));
    host.stop(Signal::TERM).await;
    let before = files(&host.data_dir);
    assert_nothing_to_revert(host, "never imported");
    assert_eq!(files(&host.data_dir), before);

    host.start_migrated();
    host.client().surely_put("key", "saved").await;
    let of_backup = format!("--revert={}", save(host, "backup.db"));
    let lost_revision = host.client().put("key", "later").await.expect("a write");
    assert!(host.run("--revert").1.contains("raft-node is running"));
    host.stop(Signal::KILL).await;
    assert_refused(host, &of_backup, "has writes that the backup lacks");
    assert_refused(host, &of_etcd, "names no members");
    let mut inner = host.sharing("inner");
    inner.data_dir = host.own_dir();
    assert_refused(&inner, "--revert", "own folder within etcd's data directory");

    assert_reverted(host, "--revert");
    assert_reverted(host, "--revert");
    assert!(host.data_dir.join("raft-node.reverted/identity").exists());
    assert_refused(host, &of_backup, "has writes that the backup lacks");
    host.start_etcd();
    assert_eq!(host.client().sure_value("key").await, Some(b"later".to_vec()));
    host.stop(Signal::TERM).await;

    fs::remove_dir_all(&host.data_dir).expect("remove");
    let (code, report) = host.run_bare(&[&of_backup]);
    assert!(code == 78 && report.contains("--initial-advertise-peer-urls=https://"), "{report}");
    let wrong = format!("--initial-advertise-peer-urls=https://{}", host.peer_addr);
    assert_eq!(host.run_bare(&[&of_backup, &wrong]).0, 0);
    // etcd has not run since the first revert, so a second revert with the right flags replaces
    // the files.
    let (code, report) = host.run(&of_backup);
    assert!(code == 0 && report.contains("at http://") && !report.contains("already"), "{report}");
    assert!(host.run(&of_backup).1.contains("reverted already"));
    host.start_etcd();
    assert_eq!(host.client().sure_value("key").await, Some(b"saved".to_vec()));
    assert!(host.client().put("next", "write").await.expect("a write") > lost_revision);
    let resumed = pb::RangeRequest { key: "key".into(), revision: lost_revision, ..<_>::default() };
    let refusal = host.client().range(resumed).await.expect_err("a client must reload its cache");
    assert!(refusal.message().contains("has been compacted"), "{refusal}");
    // A revert from a backup raises the Raft term, so that it exceeds the term in any later
    // backup of the cluster.
    assert!(host.client().status().await.expect("status").raft_term > 1_000_000);
    host.stop(Signal::TERM).await;
    assert_refused(host, &of_backup, "may be newer than the backup");
    let (code, report) = host.run_bare(&["--revert", &wrong]);
    assert!(code == 78 && report.contains("etcdctl member update"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn revert_to_etcd_needs_the_wal_dir_flag_only_if_the_path_was_not_recorded() {
    let logs = tempfile::tempdir().expect("a directory");
    let wal_dir = logs.path().join("wal");
    let flag = format!("--wal-dir={}", wal_dir.display());
    let mut deployment = Deployment::of_etcd(1, &[&flag]).await;
    let host = &mut deployment.hosts[0];
    host.stop(Signal::TERM).await;
    host.start_migrated();
    host.client().surely_put("key", "kept").await;
    host.logged("stale, and retired").await;
    host.stop(Signal::TERM).await;

    host.flags.remove(0);
    let other = format!("--wal-dir={}", logs.path().join("other").display());
    let (code, report) = host.run_bare(&["--revert", &other]);
    assert!(code == 78 && report.contains("but the flags say otherwise"), "{report}");
    assert!(host.run_bare(&["--revert"]).1.contains(&format!("run with {flag}")));
    host.flags.push(flag.clone());
    host.start_etcd();
    assert_eq!(host.client().sure_value("key").await, Some(b"kept".to_vec()));
    host.stop(Signal::TERM).await;
    host.start_migrated();
    host.client().surely_put("key", "again").await;
    host.logged("stale, and retired").await;
    host.stop(Signal::TERM).await;

    // Imitate release 0.3.0, which records that `--wal-dir` was set, but not its value.
    host.flags.pop();
    let [record, marker] = ["way-back", "etcd-wal-dir"].map(|name| host.own_dir().join(name));
    fs::rename(record, &marker).expect("rename");
    assert_refused(host, "--revert", "this member ran with --wal-dir");
    // Imitate release 0.2.0, which does not record `--wal-dir`. The revert can still infer from
    // etcd's old files in `member.imported` that the flag was set.
    fs::remove_file(&marker).expect("remove");
    assert_refused(host, "--revert", "etcd ran with --wal-dir");
    fs::remove_dir_all(host.data_dir.join("member.imported")).expect("remove");
    // Once etcd's old files are gone too, the operator must say where the log is. A second revert
    // corrects a wrong answer.
    assert_refused(host, "--revert", "nothing records whether etcd runs with --wal-dir");
    host.flags.push(format!("--wal-dir={}", host.data_dir.join("member/wal").display()));
    assert_reverted(host, "--revert");
    host.flags.pop();
    host.flags.push(flag);
    assert_reverted(host, "--revert");
    assert!(!host.data_dir.join("member/wal").exists());
    host.start_etcd();
    assert_eq!(host.client().sure_value("key").await, Some(b"again".to_vec()));
    host.stop(Signal::TERM).await;
    host.flags.pop();
    assert_reverted(host, "--revert");
    fs::rename(&wal_dir, logs.path().join("unmounted")).expect("rename");
    assert_refused(host, "--revert", "etcd's log is not in");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn revert_to_etcd_omits_the_replica_of_a_cluster_configured_by_raft_variables() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    cluster.join_replica(4, &[]).await;
    let mut hosts = [1, 2, 3, 4].map(|id| Host::new(cluster.root(), &format!("node{id}")));
    for (id, host) in (1..).zip(&mut hosts) {
        let member = cluster.member(id);
        host.data_dir.clone_from(&member.data_dir);
        host.peer_addr.clone_from(&member.peer_addr);
        host.client_addr.clone_from(&member.client_addr);
    }
    let of_backup = format!("--revert={}", save(&hosts[0], "backup.db"));
    let revision = cluster.client(1).put("key", "later").await.expect("a write");
    for id in cluster.ids() {
        assert!(
            cluster.client(id).get("key").await.expect("a read").header.expect("a header").revision
                >= revision
        );
    }
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));

    let [voters @ .., replica] = &mut hosts;
    assert_refused(&voters[0], &of_backup, "has writes that the backup lacks");
    let mut above = Host::new(cluster.root(), "node1");
    cluster.root().clone_into(&mut above.data_dir);
    assert_refused(&above, &of_backup, "has writes that the backup lacks");
    assert_refused(replica, "--revert", "is a replica");
    for host in voters.iter_mut() {
        let (code, report) = host.run_bare(&["--revert"]);
        assert!(code == 0 && report.contains("the replica 4 is left out"), "{report}");
        host.start_etcd();
    }
    assert_eq!(voters[1].client().sure_value("key").await, Some(b"later".to_vec()));
    let urls = vec![format!("http://{}", replica.peer_addr)];
    let add = pb::MemberAddRequest { peer_ur_ls: urls, is_learner: true };
    let added = eventually("a new learner", async || {
        voters[1].client().members().member_add(add.clone()).await.map_err(|why| why.to_string())
    });
    assert_eq!(added.await.get_ref().members.len(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn members_are_reverted_from_a_backup_in_any_order_but_only_once() {
    let mut deployment = Deployment::of_hosts(3, &[]);
    deployment.start_migrated().await;
    let of_backup = format!("--revert={}", save(&deployment.hosts[0], "backup.db"));
    let listed = deployment.hosts[0]
        .client()
        .members()
        .member_list(<pb::MemberListRequest>::default())
        .await;
    let members = listed.expect("a list").into_inner().members;
    let first_name = &members.iter().min_by_key(|member| member.id).expect("a member").name;
    deployment.stop(Signal::KILL).await;
    deployment.hosts.sort_by_key(|host| host.name != *first_name);
    let lose_disk = |host: &Host| {
        fs::remove_dir_all(&host.data_dir).expect("removed");
        fs::create_dir(&host.data_dir).expect("created");
    };

    for at in [1, 0, 2] {
        let host = &mut deployment.hosts[at];
        lose_disk(host);
        assert_reverted(host, &of_backup);
        host.start_etcd();
        if at == 1 { host.logged("serving peer traffic").await } else { host.healthy().await }
    }
    deployment.healthy().await;

    for host in &mut deployment.hosts[..2] {
        host.stop(Signal::KILL).await;
        lose_disk(host);
        assert_refused(host, &of_backup, "this member has already run");
    }
}

async fn assert_is_root(host: &Host, name: &str) {
    let user = User::login(host, name).await;
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..<_>::default() };
    user.client.kv().range(user.request(all)).await.expect("the user may read every key");
}

/// A revert must keep the last change, although no member has recorded it as committed: the
/// commit index reaches the disk only with the next entry. etcd gets that change as a log entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn revert_to_etcd_keeps_the_last_change_of_users_or_members() {
    async fn revert(deployment: &mut Deployment) {
        deployment.stop(Signal::KILL).await;
        deployment.hosts.iter().for_each(|host| assert_reverted(host, "--revert"));
        deployment.hosts.iter_mut().for_each(Host::start_etcd);
        deployment.healthy().await;
    }
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    set_up(&deployment.hosts[0]).await;
    deployment.stop(Signal::TERM).await;
    deployment.start_migrated().await;
    let root = User::login(&deployment.hosts[0], "root").await;
    let add =
        pb::AuthUserAddRequest { name: "new".into(), password: "new".into(), ..<_>::default() };
    let mut auth = AuthClient::new(root.client.channel());
    auth.user_add(root.request(add)).await.expect("add a user");
    // Write a second entry, so that every member persists a commit index that covers the new user.
    let grant = pb::AuthUserGrantRoleRequest { user: "new".into(), role: "root".into() };
    auth.user_grant_role(root.request(grant)).await.expect("grant a role");
    for host in &deployment.hosts {
        assert_is_root(host, "new").await;
    }
    revert(&mut deployment).await;
    assert_is_root(&deployment.hosts[1], "new").await;

    deployment.stop(Signal::TERM).await;
    deployment.start_migrated().await;
    let root = User::login(&deployment.hosts[0], "root").await;
    let urls = vec![format!("http://127.0.0.1:{}", harness::free_port())];
    let add = pb::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: true };
    ClusterClient::new(root.client.channel()).member_add(root.request(add)).await.expect("add");
    revert(&mut deployment).await;
    let root = User::login(&deployment.hosts[1], "root").await;
    let list = root.request(pb::MemberListRequest { linearizable: true });
    let listed = ClusterClient::new(root.client.channel()).member_list(list).await.expect("list");
    assert!(
        listed
            .get_ref()
            .members
            .iter()
            .any(|member| member.is_learner && member.peer_ur_ls == urls)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_reverted_to_etcd_alone_can_rejoin_the_still_running_cluster() {
    let mut deployment = Deployment::of_hosts(3, &[]);
    deployment.start_migrated().await;
    deployment.hosts[0].client().surely_put("before", "the revert").await;
    let (reverted, others) = deployment.hosts.split_first_mut().expect("three");
    reverted.stop(Signal::TERM).await;
    assert_reverted(reverted, "--revert");
    others[0].client().surely_put("after", "the revert").await;

    reverted.start_migrated();
    reverted.logged("To return to that cluster, move the contents of").await;
    reverted.stop(Signal::TERM).await;
    fs::remove_dir_all(&reverted.data_dir).expect("removed");
    reverted.start_migrated();
    assert_eq!(reverted.client().sure_value("after").await, Some(b"the revert".to_vec()));
    deployment.healthy().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn etcd_fails_to_start_on_a_directory_that_has_raft_node_writes() {
    let mut deployment = Deployment::of_hosts(1, &[]);
    deployment.start_migrated().await;
    let host = &mut deployment.hosts[0];
    assert!(!host.data_dir.join("member").exists(), "an unused cluster has nothing to lose");
    host.client().surely_put("key", "value").await;
    host.logged("etcd can no longer start here").await;
    host.stop(Signal::TERM).await;
    host.start_etcd();
    assert!(!host.exit().await.success());

    // Delete raft-node's data. raft-node must still start, despite the file that it left behind to
    // block etcd.
    fs::remove_dir_all(host.own_dir()).expect("removed");
    deployment.start_migrated().await;
}
