//! Applicants of release 0.5.0, which answer no call while they ask to be rebuilt.

use std::fs;
use std::path::PathBuf;

use harness::steps::console::doctor_says;
use harness::{Cluster, Options};

pub async fn member_is_rebuilt_and_its_copy_is_refused(earlier: PathBuf) {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.client(1).surely_put("k", "v").await;
    let folder = tempfile::tempdir().expect("a directory");
    let mut copy = cluster.member(1).with_copied_settings(folder.path());
    copy.program.clone_from(&earlier);
    copy.start();
    copy.logged("another process answers there").await;
    cluster.kill(1);
    doctor_says(cluster.member(2), 1, "node1 has an applicant").await;
    copy.logged("another process has answered there before").await;

    fs::remove_dir_all(&cluster.member(1).data_dir).expect("remove the data");
    cluster.member(1).program = earlier;
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("k").await, Some(b"v".to_vec()));
    assert!(!copy.log().contains("accepted for a rebuild"), "{}", copy.log());
}
