//! Tests of `raft-node inspect`, while a member runs and after it has stopped.

use harness::steps::inspections::{inspect, inspected};
use harness::{Cluster, Load, Options, eventually};

use crate::storage::disks::{flip, place_of};

const DISK: i32 = 74;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspect_reads_running_member_without_disturbing_it() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    let path = cluster.member(1).data_dir.display().to_string();
    let mut last = 0;
    for _ in 0..20 {
        traffic.acknowledged(20).await;
        let before = last;
        // Retry, because the other two members can commit without member 1 for a while.
        last = eventually("the log to grow", async || {
            let (code, found) = inspected(&path);
            assert_eq!(code, Some(0), "{found:#}");
            let index = found["log"]["last"]["index"].as_u64().expect("a log");
            if index > before { Ok(index) } else { Err(format!("{index} after {before}")) }
        })
        .await;
    }
    traffic.stop().await.judge(&mut cluster).await;
    let (code, text) = inspect(&[&path]);
    assert_eq!(code, Some(0));
    for part in ["node 1 of cluster", "last entry", "member         3 voter node3", "no damage"] {
        assert!(text.contains(part), "{part:?} is not in\n{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspect_locates_damage_in_directory_or_file() {
    let mut cluster = Cluster::start(Options::single()).await;
    for count in 0..50 {
        cluster.client(1).surely_put(&format!("key {count}"), format!("value {count} xyz")).await;
    }
    cluster.kill(1);
    let directory = cluster.member(1).data_dir.clone();
    let (file, offset) = place_of(&directory, b"value 2");
    flip(&file, offset);
    for path in [&directory, &file] {
        let (code, found) = inspected(&path.display().to_string());
        assert_eq!(code, Some(DISK), "{found:#}");
        let damage = &found["damages"][0];
        let what = damage["what"].as_str().expect("a damage");
        assert!(what.contains(&file.display().to_string()), "{what}");
        let at = damage["offset_bytes"].as_u64().expect("a place");
        assert!(at <= offset && offset < at + 4096, "{at} is not near {offset}");
    }
    flip(&file, offset);
    let (code, text) = inspect(&[&directory.display().to_string()]);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
fn inspect_reports_missing_path_and_does_not_create_it() {
    let root = tempfile::tempdir().expect("a directory");
    let path = root.path().join("missing");
    let (code, text) = inspect(&[&path.display().to_string()]);
    assert_eq!(code, Some(DISK));
    assert!(text.contains("No such file"), "{text}");
    assert!(!path.exists());
    assert_eq!(inspect(&["--yaml"]).0, Some(78));
}

#[test]
fn inspect_does_not_report_empty_directory_as_intact() {
    let empty = tempfile::tempdir().expect("a directory");
    let (code, text) = inspect(&[&empty.path().display().to_string()]);
    assert_eq!(code, Some(DISK));
    assert!(text.contains("found no member data"), "{text}");
}

#[test]
fn inspect_refuses_standard_input_and_asks_for_a_file() {
    let (code, text) = inspect(&["-"]);
    assert!(code == Some(78) && text.contains("name a file"), "{code:?}: {text}");
}
