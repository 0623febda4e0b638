//! Tests of finding one mistaken write in the archive, and of resuming an interrupted `archive
//! undo`.

use std::io::Read;
use std::process::{Command, Stdio};

use harness::steps::archive::{archived, keys};
use harness::steps::users::{done, login, with_users};
use harness::{Client, Cluster, eventually};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request as Op;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::undo::{archiving, assert_has, run};

/// Writes `count` keys under `/app/bulk/`, and deletes them in one revision, which is returned.
async fn fill_and_delete(client: &Client, count: usize) -> i64 {
    let put = |number: &usize| {
        let key = format!("/app/bulk/{number:05}").into();
        pb::RequestOp { request: Some(Op::RequestPut(pb::PutRequest { key, ..<_>::default() })) }
    };
    for numbers in (0..count).collect::<Vec<_>>().chunks(100) {
        let success = numbers.iter().map(put).collect();
        client.kv().txn(pb::TxnRequest { success, ..<_>::default() }).await.expect("a write");
    }
    let (key, range_end) = ("/app/bulk/".into(), "/app/bulk0".into());
    let all = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
    let deleted = client.kv().delete_range(all).await.expect("a deletion");
    deleted.into_inner().header.expect("a header").revision
}

/// Returns the arguments of each `raft-node archive` command that the output `text` suggests.
fn offered_commands(text: &str) -> Vec<&str> {
    text.lines().filter_map(|line| line.trim().strip_prefix("raft-node archive ")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_commands_suggested_by_archive_log_leave_unrelated_writes_intact() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    let mistake = fill_and_delete(&client, 250).await;
    for key in ["/app/good", "/app/lost"] {
        client.surely_put(key, "value").await;
    }
    client.delete("/app/lost").await.expect("a deletion");
    archived(&mut cluster, mistake + 3).await;

    let listed = run(&mut cluster, "log --prefix /app/", 0);
    assert_has(
        &listed,
        &["all 7 changes, including any", "\n  deleted 250 keys under /app/bulk/, at "],
    );
    let largest = offered_commands(&listed)[1];
    assert_eq!(largest, format!("undo --prefix /app/ --revision {mistake}"), "{listed}");
    assert_has(&run(&mut cluster, &format!("{largest} --yes"), 0), &["Returned 250 keys"]);
    assert_eq!(keys(&client, 0).await.len(), 251);

    let listed = run(&mut cluster, "log --prefix /app/ --deletions", 0);
    assert!(listed.contains("deleted /app/lost") && !listed.contains(" put "), "{listed}");
    let all_deletions = format!("{} --yes", offered_commands(&listed)[0]);
    assert_has(&run(&mut cluster, &all_deletions, 0), &["Returned 1 key"]);
    assert_eq!(keys(&client, 0).await.len(), 252);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_undo_filtered_by_user_keeps_the_changes_of_other_users() {
    let (_folder, options) = archiving();
    let (mut cluster, _) = with_users(options).await;
    archived(&mut cluster, 1).await;
    let root = login(&mut cluster, 1, "root").await;
    let ann = login(&mut cluster, 1, "ann").await;
    // The keys are `a` and `b` in Base64. The values have four characters, so they are valid
    // Base64.
    for (token, key, value) in [
        (&ann, "YQ==", "ann1"),
        (&root, "YQ==", "root"),
        (&root, "Yg==", "kept"),
        (&ann, "YQ==", "ann2"),
    ] {
        let put = json!({"key": key, "value": value}).to_string();
        done(&mut cluster, 1, "kv/put", token, &put).await;
    }
    archived(&mut cluster, 5).await;

    let hint = "--by anne selects no change. These users made changes: ann, root";
    assert_has(&run(&mut cluster, "undo --by anne --since 2 --user root:root", 1), &[hint]);
    let listed = run(&mut cluster, "log --by ann", 0);
    assert!(!listed.contains(" root "), "{listed}");
    let undo = format!("{} --yes --user root:root", offered_commands(&listed)[0]);
    assert_has(&run(&mut cluster, &undo, 0), &["Returned 1 key"]);
    let all = json!({"key": "YQ==", "range_end": "Yw=="}).to_string();
    let found = done(&mut cluster, 1, "kv/range", &root, &all).await;
    assert_has(&found, &[r#""value":"root""#, r#""value":"kept""#]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_undo_prints_its_progress_and_the_command_to_resume() {
    const COUNT: usize = 20_000;
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    let mistake = fill_and_delete(&client, COUNT).await;
    archived(&mut cluster, mistake).await;

    let endpoint = format!("--endpoints={}", cluster.member(1).client_addr);
    let mut undo: Command = cluster.member(1).command();
    undo.args(["archive", "undo", "--deletions", "--since", "1h", "--yes", &endpoint]);
    let mut undo = undo.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it runs");
    eventually("the second batch", async || {
        let found = client.sure_value("/app/bulk/00064").await;
        found.ok_or("the key is still deleted".to_owned())
    })
    .await;
    // Freeze the member, so that the undo cannot finish before the signal arrives.
    cluster.member(1).freeze();
    kill_process(Pid::from_child(&undo), Signal::INT).expect("a signal");
    let mut text = String::new();
    undo.stderr.take().expect("a pipe").read_to_string(&mut text).expect("text");
    assert_eq!(undo.wait().expect("an end").code(), Some(130), "{text}");
    cluster.member(1).thaw();

    let claimed =
        text.split("At least ").nth(1).and_then(|rest| rest.split_once(" of 20,000 keys"));
    let claimed: usize = claimed.expect(&text).0.replace(',', "").parse().expect("a number");
    assert!((64..=keys(&client, 0).await.len()).contains(&claimed), "{text}");
    let rest = format!("undo --deletions --revision {mistake} --yes {endpoint}");
    assert_eq!(offered_commands(&text), [&rest]);
    run(&mut cluster, &rest, 0);
    assert_eq!(keys(&client, 0).await.len(), COUNT);
}
