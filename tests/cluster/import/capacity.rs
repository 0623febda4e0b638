//! Tests of importing and restoring data that exceed the quota or the memory limit.

use std::fs;
use std::process::Command;

use harness::etcd;
use harness::steps::host::Host;
use rustix::process::Signal;

use super::Deployment;

const LIMIT: &str = "RAFT_MEMORY_LIMIT_BYTES";

const OVER_QUOTA: (&str, &str) = ("", "the quota is 8.0 MiB");
const OVER_LIMIT: (&str, &str) = ("1GiB", "limit is 32.0 MiB");

/// Asserts that the start is refused in each case, and succeeds with a higher memory limit. A case
/// is a quota and the expected error text. An empty quota is derived from the memory limit.
async fn refuses_until_it_fits(host: &mut Host, cases: &[(&str, &str)]) {
    for &(quota, expected) in cases {
        host.variables.extend([(LIMIT, "32MiB".to_owned()), ("RAFT_QUOTA_BYTES", quota.into())]);
        let refusal = host.refusal().await;
        assert!(refusal.contains("the data take 14.0 MiB") && refusal.contains(expected));
        assert_eq!(fs::read_dir(host.own_dir()).map_or(0, Iterator::count), 0);
        assert!(!host.marker().exists());
    }
    host.variables.extend([(LIMIT, "64MiB".to_owned()), ("RAFT_QUOTA_BYTES", String::new())]);
    host.start_migrated();
    assert_eq!(host.client().sure_value("9").await, Some(vec![1; 1 << 20]));
    host.client().surely_put("new", "value").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn import_and_restore_refuse_oversized_data_before_writing_files() {
    let mut deployment = Deployment::of_etcd(1, &[]).await;
    let host = &mut deployment.hosts[0];
    // Write each key twice, so that the data fit the final quota only without their old versions.
    for number in 0..28_u8 {
        host.client().surely_put(&(number % 14).to_string(), vec![number / 14; 1 << 20]).await;
    }
    let backup = deployment.root.path().join("backup.db").display().to_string();
    let mut save = Command::new(etcd::binary().with_file_name("etcdctl"));
    save.args(["--endpoints", &host.client_addr, "snapshot", "save", &backup]);
    assert!(save.output().expect("etcdctl is beside etcd").status.success());
    host.stop(Signal::TERM).await;

    host.variables = vec![(LIMIT, "32MiB".to_owned())];
    assert_eq!(host.check().0, 78);
    refuses_until_it_fits(host, &[OVER_QUOTA, OVER_LIMIT]).await;
    host.logged("old versions are not imported").await;

    let mut restored = Host::new(deployment.root.path(), "restored");
    restored.variables = vec![("RAFT_RESTORE", backup.clone())];
    refuses_until_it_fits(&mut restored, &[OVER_LIMIT]).await;

    let mut full = Host::new(deployment.root.path(), "full");
    full.variables = vec![("RAFT_RESTORE", backup), ("RAFT_QUOTA_BYTES", "8MiB".to_owned())];
    full.start_migrated();
    assert_eq!(full.client().sure_value("9").await, Some(vec![1; 1 << 20]));
}
