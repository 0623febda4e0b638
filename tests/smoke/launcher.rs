//! Tests the binary as a drop-in replacement for etcd, with etcd's flags and etcd's data.

use harness::steps::host::Host;
use harness::steps::import::{content, copy_fixture};
use harness::steps::launcher::{Launched, directory, initial_cluster, voters};
use rustix::process::Signal;

/// Deployment tools change the bootstrap flags after the first start: Kubespray sets
/// `--initial-cluster-state existing`, and other tools change the member list.
#[tokio::test]
async fn cluster_keeps_its_data_and_members_when_restarted_with_other_bootstrap_flags() {
    let root = directory();
    let mut all = [1, 2, 3].map(|number| Launched::new(number, &root, "https", "http"));
    let flags = format!("{} --peer-auto-tls", initial_cluster(&all.each_ref()));
    for launched in &mut all {
        launched.start(&flags);
    }
    all[0].client().surely_put("key", "value").await;
    let before = voters(&all[1].client(), &["m1", "m2", "m3"]).await;
    let changes = ["--initial-cluster-state existing", "--initial-cluster-token other", ""];
    for launched in &mut all {
        launched.member.kill();
    }
    // The third member has lost its disk.
    std::fs::remove_dir_all(&all[2].member.data_dir).expect("removed");
    for (launched, change) in all.iter_mut().zip(changes) {
        launched.start(&format!("{flags} {change}"));
    }
    for launched in &all {
        assert_eq!(launched.client().sure_value("key").await, Some(b"value".to_vec()));
    }
    assert_eq!(voters(&all[0].client(), &["m1", "m2", "m3"]).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_a_crashed_etcd_is_imported_only_at_the_first_start() {
    let root = tempfile::tempdir().expect("a directory");
    let mut host = Host::new(root.path(), "one");
    host.flags = vec![format!("--initial-cluster={}", host.entry())];
    copy_fixture(&host.data_dir);
    let files = host.etcd_files();
    for is_first_start in [true, false] {
        host.start_migrated();
        host.healthy().await;
        assert_eq!(host.log().contains("etcd's data are imported"), is_first_start);
        // The import must replay etcd's log: the database lacks the keys in `app/`, and the lease
        // revocation that removes `leased/old`.
        let expected = ["app/a=1", "app/b=1", "counter=3", "kept2=1", "leased/new=1"];
        assert_eq!(content(&host).await, expected);
        host.client().get("counter").await.expect_err("authentication is on");
        host.stop(Signal::TERM).await;
    }
    assert_eq!(host.etcd_files(), files);
}
