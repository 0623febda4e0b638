//! Tests of migration from etcd: a real etcd cluster is stopped or killed, and raft-node is started
//! with the same command lines.

mod capacity;
mod dry_run;
mod empty_members;
mod first_start_flags;
mod fixture;
mod revert;
mod stale_files;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::steps::host::Host;
use harness::{Client, eventually};
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::etcdserverpb::request_op::Request as Op;
use raft_node::proto::{authpb, etcdserverpb as pb, mvccpb};
use rustix::process::Signal;
use tempfile::TempDir;
use tonic::{Code, Request, Status};

const LEASE: i64 = 77;

/// The hosts of an etcd cluster. `root` is the last field, so that it outlives their processes.
struct Deployment {
    hosts: Vec<Host>,
    root: TempDir,
}

impl Deployment {
    /// Prepares the hosts without starting them.
    fn of_hosts(members: usize, flags: &[&str]) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let mut hosts: Vec<_> =
            (0..members).map(|number| Host::new(root.path(), &format!("etcd{number}"))).collect();
        let initial = format!("--initial-cluster={}", entries(&hosts));
        for host in &mut hosts {
            host.flags = flags.iter().map(ToString::to_string).chain([initial.clone()]).collect();
        }
        Self { hosts, root }
    }

    async fn of_etcd(members: usize, flags: &[&str]) -> Self {
        let mut deployment = Self::of_hosts(members, flags);
        deployment.hosts.iter_mut().for_each(Host::start_etcd);
        deployment.healthy().await;
        deployment
    }

    async fn healthy(&self) {
        for host in &self.hosts {
            host.healthy().await;
        }
    }

    async fn stop(&mut self, signal: Signal) {
        if signal == Signal::KILL {
            self.hosts.iter().for_each(|host| host.signal(signal));
        }
        // Stop the members one by one: an etcd leader waits long if its successor is stopping too.
        for host in &mut self.hosts {
            host.stop(signal).await;
        }
    }

    async fn start_migrated(&mut self) {
        self.hosts.iter_mut().for_each(Host::start_migrated);
        self.healthy().await;
    }

    fn importers(&self) -> Vec<&Host> {
        self.hosts.iter().filter(|host| host.log().contains("etcd's data are imported")).collect()
    }
}

fn entries(hosts: &[Host]) -> String {
    hosts.iter().map(Host::entry).collect::<Vec<_>>().join(",")
}

/// A client with a token.
#[derive(Clone)]
struct User {
    client: Client,
    token: String,
}

impl User {
    async fn login(host: &Host, name: &str) -> Self {
        let client = host.client();
        let token = eventually("a login", async || {
            let login = pb::AuthenticateRequest { name: name.into(), password: name.into() };
            let response = AuthClient::new(client.channel()).authenticate(login).await;
            response.map(|response| response.into_inner().token).map_err(|why| why.to_string())
        })
        .await;
        Self { client, token }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", self.token.parse().expect("a token is text"));
        request
    }

    /// Puts `key` with the lease and increments a counter, in one revision. Returns that revision.
    async fn write(&self, key: &str) -> Result<i64, Status> {
        let put = |key: &str, lease| {
            let put = pb::PutRequest { key: key.to_owned().into(), lease, ..Default::default() };
            pb::RequestOp { request: Some(Op::RequestPut(put)) }
        };
        let success = vec![put(key, LEASE), put("app/counter", 0)];
        let txn = self.request(pb::TxnRequest { success, ..Default::default() });
        Ok(self.client.kv().txn(txn).await?.into_inner().header.expect("a header").revision)
    }

    /// Returns the cluster id, the current revision, and the keys below `app/` at `revision`.
    async fn read(&self, revision: i64) -> (u64, i64, Vec<mvccpb::KeyValue>) {
        let (key, range_end) = ("app/".into(), "app0".into());
        let range = pb::RangeRequest { key, range_end, revision, ..Default::default() };
        let response = self.client.kv().range(self.request(range)).await.expect("read");
        let pb::RangeResponse { header, kvs, .. } = response.into_inner();
        let header = header.expect("a header");
        (header.cluster_id, header.revision, kvs)
    }
}

/// Grants [`LEASE`], adds the users `root` and `app`, and enables authentication. `app` may read
/// and write the prefix `app/`.
async fn set_up(host: &Host) {
    let channel = host.client().channel();
    let grant = pb::LeaseGrantRequest { id: LEASE, ttl: 600 };
    LeaseClient::new(channel.clone()).lease_grant(grant).await.expect("grant");
    let mut auth = AuthClient::new(channel);
    for name in ["root", "app"].map(str::to_owned) {
        let (user, role) = (name.clone(), name.clone());
        let add =
            pb::AuthUserAddRequest { name: user.clone(), password: user.clone(), ..<_>::default() };
        auth.user_add(add).await.expect("add a user");
        auth.role_add(pb::AuthRoleAddRequest { name }).await.expect("add a role");
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await.expect("grant");
    }
    let perm_type = authpb::permission::Type::Readwrite.into();
    let perm = Some(authpb::Permission { perm_type, key: "app/".into(), range_end: "app0".into() });
    let grant = pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm };
    auth.role_grant_permission(grant).await.expect("grant a permission");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enable");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migration_of_a_stopped_cluster_keeps_history_leases_and_users() {
    let mut deployment = Deployment::of_etcd(3, &["--snapshot-count=10"]).await;
    set_up(&deployment.hosts[0]).await;
    let app = User::login(&deployment.hosts[0], "app").await;
    for number in 0..20 {
        app.write(&format!("app/{number}")).await.expect("write");
    }
    let (present, past) = (app.read(0).await, app.read(5).await);
    deployment.stop(Signal::TERM).await;
    let files: Vec<_> = deployment.hosts.iter().map(Host::etcd_files).collect();

    deployment.start_migrated().await;
    assert_eq!(deployment.importers().len(), 1);
    for host in &deployment.hosts {
        let app = User::login(host, "app").await;
        assert_eq!((&app.read(0).await, &app.read(5).await), (&present, &past));
        assert_eq!(app.write("other").await.expect_err("refused").code(), Code::PermissionDenied);
        host.client().get("app/0").await.expect_err("authentication is on");
    }
    assert!(
        deployment.hosts.iter().map(Host::etcd_files).eq(files.clone()),
        "etcd's files changed"
    );
    let app = User::login(&deployment.hosts[0], "app").await;
    let revoke = app.request(pb::LeaseRevokeRequest { id: LEASE });
    LeaseClient::new(app.client.channel()).lease_revoke(revoke).await.expect("revoke");
    assert_eq!(app.read(0).await.2.len(), 1, "only the counter has no lease");
    for (host, files) in deployment.hosts.iter().zip(files) {
        assert_eq!(host.retired_files().await, files);
    }
}

async fn kill_under_writers(members: usize) {
    // The long batch interval keeps etcd's database far behind its log.
    let mut deployment = Deployment::of_etcd(members, &["--backend-batch-interval=1m"]).await;
    set_up(&deployment.hosts[0]).await;
    let count = Arc::new(AtomicUsize::new(0));
    let mut writers = Vec::new();
    for writer in 0..6 {
        let app = User::login(&deployment.hosts[writer % members], "app").await;
        let count = Arc::clone(&count);
        writers.push(tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            loop {
                let key = format!("app/{writer}/{}", acknowledged.len());
                let Ok(revision) = app.write(&key).await else { return acknowledged };
                acknowledged.push((key, revision));
                // etcd rejects this write but still logs it, so the import must reject it too.
                app.write("forbidden").await.expect_err("refused");
                count.fetch_add(1, Ordering::Relaxed);
            }
        }));
    }
    eventually("200 writes", async || {
        let count = count.load(Ordering::Relaxed);
        if count >= 200 { Ok(()) } else { Err(count.to_string()) }
    })
    .await;
    deployment.stop(Signal::KILL).await;
    let mut acknowledged = Vec::new();
    for writer in writers {
        acknowledged.extend(writer.await.expect("the writer ends"));
    }

    deployment.start_migrated().await;
    assert!(!deployment.importers()[0].log().contains("unapplied_entries=0"));
    for host in &deployment.hosts {
        let (_, revision, kvs) = User::login(host, "app").await.read(0).await;
        let find = |key: &str| kvs.iter().find(|kv| kv.key == key);
        for (key, revision) in &acknowledged {
            let found = find(key).map(|kv| (kv.mod_revision, kv.lease));
            assert_eq!(found, Some((*revision, LEASE)), "{key}");
        }
        let applied = i64::try_from(kvs.len() - 1).expect("few");
        let counter = find("app/counter").expect("the counter");
        assert_eq!((counter.version, revision), (applied, applied + 1), "nothing else was applied");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migration_of_a_killed_etcd_cluster_keeps_every_acknowledged_write() {
    kill_under_writers(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migration_of_a_killed_single_etcd_member_keeps_every_acknowledged_write() {
    kill_under_writers(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migration_waits_for_all_members_and_imports_the_newest_data() {
    let mut deployment = Deployment::of_etcd(3, &[]).await;
    let [first, second, third] = &mut deployment.hosts[..] else { unreachable!("three") };
    first.stop(Signal::TERM).await;
    first.start_migrated();
    first.logged("all members of etcd must be migrated together").await;
    assert!(!first.is_healthy().await);
    second.client().surely_put("late", "1").await;
    second.stop(Signal::KILL).await;
    second.start_migrated();
    second.logged("all members of etcd must be migrated together").await;
    assert!(!first.marker().exists() && !second.marker().exists(), "a majority is not enough");
    third.stop(Signal::KILL).await;
    third.start_migrated();
    deployment.healthy().await;
    assert_ne!(deployment.importers()[0].name, "etcd0");
    assert_eq!(deployment.hosts[0].client().sure_value("late").await, Some(b"1".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migration_keeps_the_members_that_were_added_to_etcd_after_its_bootstrap() {
    let mut deployment = Deployment::of_etcd(1, &["--strict-reconfig-check=false"]).await;
    for name in ["second", "third"] {
        let host = Host::new(deployment.root.path(), name);
        let peer_ur_ls = vec![format!("http://{}", host.peer_addr)];
        let add = pb::MemberAddRequest { peer_ur_ls, is_learner: false };
        deployment.hosts[0].client().members().member_add(add).await.expect("add");
        deployment.hosts.push(host);
        let initial = format!("--initial-cluster={}", entries(&deployment.hosts));
        let host = deployment.hosts.last_mut().expect("just added");
        host.flags = vec![initial, "--initial-cluster-state=existing".to_owned()];
        host.start_etcd();
        deployment.healthy().await;
    }
    deployment.hosts[0].client().surely_put("key", "of etcd").await;
    deployment.stop(Signal::KILL).await;
    deployment.hosts[0].flags.remove(0);
    deployment.start_migrated().await;
    let client = deployment.hosts[0].client();
    assert_eq!(client.sure_value("key").await, Some(b"of etcd".to_vec()));
    client.surely_put("key", "new").await;
    let list = client.members().member_list(pb::MemberListRequest::default()).await;
    assert_eq!(list.expect("list").into_inner().members.len(), 3);

    // The rebuild must also work for the first member, whose flags list no other member.
    for lost in 0..2 {
        deployment.stop(Signal::KILL).await;
        fs::remove_dir_all(deployment.hosts[lost].own_dir()).expect("remove");
        deployment.start_migrated().await;
        assert!(deployment.importers().is_empty());
        let value = deployment.hosts[lost].client().sure_value("key").await;
        assert_eq!(value, Some(b"new".to_vec()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn restart_repeats_the_etcd_import_only_if_the_import_was_interrupted() {
    let mut deployment = Deployment::of_etcd(1, &[]).await;
    let host = &mut deployment.hosts[0];
    host.client().surely_put("key", "of etcd").await;
    host.stop(Signal::TERM).await;

    // Simulate an interruption: make the import's last step fail, then delete all its files except
    // `imported`, which it writes first.
    let obstacle = host.data_dir.join("raft-node.imported.tmp");
    fs::create_dir(&obstacle).expect("create");
    host.start_migrated();
    assert!(!host.exit().await.success());
    fs::remove_dir(obstacle).expect("remove");
    let record = fs::read(host.own_dir().join("imported")).expect("read");
    fs::remove_dir_all(host.own_dir()).expect("remove");
    fs::create_dir(host.own_dir()).expect("create");
    fs::write(host.own_dir().join("imported"), record).expect("write");
    host.start_migrated();
    host.logged("was interrupted, so the import starts again").await;
    assert_eq!(host.client().sure_value("key").await, Some(b"of etcd".to_vec()));
    host.client().surely_put("key", "new").await;

    host.stop(Signal::KILL).await;
    fs::remove_file(host.marker()).expect("remove");
    host.start_migrated();
    assert_eq!(host.client().sure_value("key").await, Some(b"new".to_vec()));

    host.stop(Signal::KILL).await;
    fs::remove_dir_all(host.own_dir()).expect("remove");
    host.start_migrated();
    host.logged("they are stale and are not read").await;
    host.logged("waits for a member with data").await;
    host.client().get_local("key").await.expect_err("it has no data to serve");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migrated_member_refuses_to_start_if_etcd_has_run_again_since_the_import() {
    let mut deployment = Deployment::of_etcd(1, &[]).await;
    let etcd = &mut deployment.hosts[0];
    let mut migrated = etcd.sharing("migrated");
    migrated.start_migrated();
    migrated.logged("etcd is running on this directory").await;
    etcd.client().surely_put("key", "last").await;
    etcd.stop(Signal::KILL).await;
    assert_eq!(migrated.client().sure_value("key").await, Some(b"last".to_vec()));
    migrated.stop(Signal::TERM).await;

    etcd.start_etcd();
    etcd.client().surely_put("key", "after the revert").await;
    etcd.stop(Signal::TERM).await;
    assert!(migrated.refusal().await.contains("etcd has run again since the import"));

    fs::remove_dir_all(migrated.own_dir()).expect("remove");
    fs::remove_file(migrated.marker()).expect("remove");
    migrated.start_migrated();
    assert_eq!(migrated.client().sure_value("key").await, Some(b"after the revert".to_vec()));
}
