//! Tests of the examples of `docs/from-etcd.md`.

use harness::steps::host::Host;
use harness::tls::Files;
use harness::{Cluster, Options};
use rustix::process::Signal;

use super::Shell;

/// Prepares three hosts: member `a`, which the examples use, and members `b` and `c`.
fn hosts(shell: &Shell, files: &Files) -> [Host; 3] {
    let mut hosts = ["a", "b", "c"].map(|name| Host::new(shell.root.path(), name));
    for host in &mut hosts {
        let suffix = if host.name == "a" { "" } else { &host.name };
        host.scheme = "https";
        host.data_dir = shell.root.path().join(format!("var/lib/etcd{suffix}"));
    }
    let (cert, key) =
        files.authority.issue("member", &["127.0.0.1"]).write(files.folder.path(), "member");
    let mut flags =
        vec![format!("--initial-cluster={}", hosts.each_ref().map(Host::entry).join(","))];
    for port in ["", "peer-"] {
        for (flag, file) in [("cert", &cert), ("key", &key), ("trusted-ca", &files.path("ca.pem"))]
        {
            flags.push(format!("--{port}{flag}-file={}", file.display()));
        }
    }
    for host in &mut hosts {
        host.flags.clone_from(&flags);
    }
    hosts
}

async fn stop(hosts: &mut [Host]) {
    for host in hosts {
        host.stop(Signal::KILL).await;
    }
}

/// Runs an example as written for member `a`, and then adapted for members `b` and `c`.
fn type_everywhere(shell: &mut Shell, part: &str) {
    let example = *shell.untyped.iter().find(|command| command.contains(part)).expect("an example");
    shell.type_example(part);
    for name in ["b", "c"] {
        let command = example.replace("--name a", &format!("--name {name}"));
        shell.run(&command.replace("/etcd", &format!("/etcd{name}"))).expect("the revert");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn migration_examples_in_the_manual_run_successfully() {
    const VALUE: &str = "etcdctl get key --print-value-only";
    let files = Files::new();
    let mut shell = Shell::new(include_str!("../../../docs/from-etcd.md"), &files);
    let mut hosts = hosts(&shell, &files);
    shell.set("ETCDCTL_ENDPOINTS", &format!("https://{}", hosts[0].client_addr));
    hosts.iter_mut().for_each(Host::start_etcd);
    shell.surely("etcdctl put key of-etcd").await;
    let logins = "etcdctl user add root:secret && etcdctl user grant-role root root";
    shell.run(&format!("{logins} && etcdctl auth enable")).expect("logins");

    shell.type_inline("etcdctl member list").await;
    shell.type_example("--check");
    shell.type_inline("etcdctl snapshot save before.db").await;
    shell.type_inline("etcdctl endpoint status --cluster").await;
    stop(&mut hosts).await;
    hosts.iter_mut().for_each(Host::start_migrated);
    assert_eq!(shell.surely(VALUE).await, "of-etcd\n");
    shell.surely("etcdctl put key saved && etcdctl snapshot save backup.db").await;
    let lost_revision = put(&mut shell, "later").await;
    shell.surely("etcdctl endpoint health --cluster").await;
    stop(&mut hosts).await;

    let plain = format!("--initial-advertise-peer-urls=http://{}", hosts[0].peer_addr);
    let (code, report) = hosts[0].run_bare(&["--revert", &plain]);
    assert!(code == 78 && report.contains("ran with https://"), "{report}");
    type_everywhere(&mut shell, "--revert --name");
    hosts.iter_mut().for_each(Host::start_etcd);
    assert_eq!(shell.surely(VALUE).await, "later\n");
    stop(&mut hosts).await;

    for host in &hosts {
        std::fs::remove_dir_all(&host.data_dir).expect("a lost disk");
    }
    type_everywhere(&mut shell, "--revert=backup.db");
    hosts.iter_mut().for_each(Host::start_etcd);
    assert_eq!(shell.surely(VALUE).await, "saved\n");
    shell.surely("etcdctl endpoint health --cluster").await;
    let members = shell.surely("etcdctl member list").await;
    assert_eq!(members.matches("false").count(), hosts.len(), "all vote: {members}");

    let revision = put(&mut shell, "last").await;
    let backup = shell.surely("realpath backup.db").await;
    let options = Options::single().env("RAFT_RESTORE", backup.trim());
    let mut restored = Cluster::prepare(options).await;
    restored.restart(1);
    restored.member(1).logged("ready to serve").await;
    let restored_revision = restored.status_page(1).await["revision"].as_i64().expect("a number");
    assert!(lost_revision < revision && revision < restored_revision, "{revision}");

    // With TLS, a member cannot ask the others whether it has run.
    for host in &mut hosts {
        host.data_dir = shell.root.path().join(format!("new-disk-{}", host.name));
        std::fs::create_dir(&host.data_dir).expect("a new disk");
        let (code, report) = host.run(&format!("--revert={}", backup.trim()));
        assert!(code == 78 && report.contains("a process runs at"), "{report}");
    }
}

/// Writes `value`, and returns the revision of that write.
async fn put(shell: &mut Shell, value: &str) -> i64 {
    let command = format!("etcdctl put key {value} -w fields | awk '/Revision/ {{print $3}}'");
    shell.surely(&command).await.trim().parse().expect("a revision")
}
