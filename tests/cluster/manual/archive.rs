//! Tests of the examples of `docs/archive.md`.

use harness::steps::archive::{INTERVAL, archived};
use harness::tls::Files;
use harness::{Cluster, Options};

use super::Shell;

/// Writes an unrelated key until the store reaches `revision`.
async fn advance(shell: &Shell, revision: i64) {
    loop {
        let fields = shell.surely("etcdctl put /other work -w fields").await;
        let now =
            fields.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")?.parse().ok());
        if now >= Some(revision) {
            return assert_eq!(now, Some(revision));
        }
    }
}

fn start_empty(cluster: &mut Cluster, settings: &[(&str, &str)]) {
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    for id in cluster.ids() {
        let member = cluster.member(id);
        std::fs::remove_dir_all(&member.data_dir).expect("remove the data");
        for (name, value) in settings {
            member.set(name, value);
        }
        cluster.restart(id);
    }
}

/// Starts a cluster with an encrypted archive. Its revision is just below the revisions that the
/// manual's examples use.
async fn start(shell: &mut Shell, files: &Files) -> Cluster {
    std::fs::create_dir(shell.root.path().join("etc")).expect("a folder");
    shell.type_example("openssl rand");
    let export = shell.example("export RAFT_ARCHIVE_KEY_FILE");
    let key_file =
        shell.run(&format!("{export}; printf %s $RAFT_ARCHIVE_KEY_FILE")).expect("a path");
    harness::steps::manual::record(export);
    let options = Options::default().long_timeouts().env("RAFT_ROOT_PASSWORD", "secret");
    let options = options.env("RAFT_BCRYPT_COST", "4").env("RAFT_TLS_CLIENT_AUTH", "required");
    let mut cluster = files.cluster(options).await;
    cluster.ids().into_iter().for_each(|id| cluster.member(id).start());
    shell.set("ETCDCTL_ENDPOINTS", &format!("https://{}", cluster.member(1).client_addr));
    shell.surely("etcdctl auth status | grep true && etcdctl snapshot save empty.db").await;
    let path = |name| shell.root.path().join(name).display().to_string();
    let settings = [
        ("RAFT_RESTORE", &*path("empty.db")),
        ("RAFT_RESTORE_BUMP_REVISION", "88110"),
        ("RAFT_ARCHIVE_URL", &path("archive")),
        ("RAFT_ARCHIVE_KEY_FILE", &key_file),
        (INTERVAL, "200"),
    ];
    start_empty(&mut cluster, &settings);
    // Give the shell the member's environment, as if it ran in the member's container.
    for (name, value) in cluster.member(1).command().get_envs() {
        shell.set(&name.to_string_lossy(), &value.unwrap_or_default().to_string_lossy());
    }
    archived(&mut cluster, 88110).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn archive_examples_in_the_manual_run_successfully() {
    let files = Files::new();
    let mut shell = Shell::new(include_str!("../../../docs/archive.md"), &files);
    let mut cluster = start(&mut shell, &files).await;
    let run = |shell: &Shell, command: &str| shell.run(command).expect(command);
    let values = |shell: &Shell, prefix| {
        run(shell, &format!("etcdctl get --prefix {prefix} --print-value-only"))
    };
    advance(&shell, 88119).await;
    run(&shell, "etcdctl put /app/limits good && etcdctl del --prefix /app/");
    archived(&mut cluster, 88121).await;

    shell.type_example("archive list");
    shell.type_example("--to 88120 --dry-run");
    let listed = shell.type_example("log --prefix /app/");
    assert!(listed.contains("revision 88121 root deleted"), "{listed}");
    shell.type_example("undo --prefix /app/ --revision");
    assert_eq!(values(&shell, "/app/"), "good\n");

    run(
        &shell,
        "etcdctl put /registry/namespaces/shop Active && etcdctl put /registry/pods/shop/a pod",
    );
    advance(&shell, 88129).await;
    for command in [
        "put /registry/namespaces/shop Terminating",
        "del /registry/pods/shop/a",
        "put /registry/namespaces/shop Terminating2",
        "put /registry/secrets/other/shop secret",
        "del /registry/namespaces/shop",
    ] {
        run(&shell, &format!("etcdctl {command}"));
    }
    archived(&mut cluster, 88134).await;
    let found = shell.type_example("grep -m1");
    // Keep only the lines that list changes, because the output also includes stderr.
    let changes: Vec<_> = found.lines().filter_map(|line| line.split_once("Z revision ")).collect();
    assert!(matches!(changes[..], [(_, "88130 root put /registry/namespaces/shop")]), "{found}");
    shell.type_example("undo --match");
    assert_eq!(values(&shell, "/registry/"), "Active\npod\nsecret\n");

    let printed = shell.type_example("archive restore --to 88120");
    let settings = printed.lines().filter_map(|line| line.strip_prefix("  ")?.split_once('='));
    let settings: Vec<_> = settings.map(|(name, value)| (name, value.trim_matches('\''))).collect();
    start_empty(&mut cluster, &settings);
    assert_eq!(shell.surely("etcdctl get --prefix /app/ --print-value-only").await, "good\n");
}
