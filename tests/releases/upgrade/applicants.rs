//! Applicants of the previous release that ask to be rebuilt.

use std::fs;
use std::path::PathBuf;

use harness::steps::console::doctor_says;
use harness::{Cluster, Options};

/// Member 4 has joined, so its copy first sends a request without a directory id.
pub async fn member_is_rebuilt_and_its_copy_is_refused(earlier: PathBuf) {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.join(4, &[1], &[]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.client(1).surely_put("k", "v").await;
    let folder = tempfile::tempdir().expect("a directory");
    let mut copy = cluster.member(4).with_copied_settings(folder.path());
    copy.program.clone_from(&earlier);
    copy.start();
    doctor_says(cluster.member(2), 1, "node4 has an applicant").await;
    cluster.kill(4);

    fs::remove_dir_all(&cluster.member(4).data_dir).expect("remove the data");
    cluster.member(4).program = earlier;
    cluster.restart(4);
    cluster.settled().await;
    assert_eq!(cluster.client(4).sure_value("k").await, Some(b"v".to_vec()));
    assert!(!copy.log().contains("accepted for a rebuild"), "{}", copy.log());
}
