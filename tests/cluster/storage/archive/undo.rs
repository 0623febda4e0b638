//! Tests of the commands `archive log` and `archive undo`.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use harness::steps::archive::{INTERVAL, archived, command};
use harness::steps::leases::{grant, leases, put_under};
use harness::steps::users::{done, login, with_users};
use harness::tls::Files;
use harness::{Cluster, Options};
use raft_node::proto::etcdserverpb as pb;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(super) fn archiving() -> (TempDir, Options) {
    let folder = tempfile::tempdir().expect("a folder");
    let options = Options::single().env("RAFT_ARCHIVE_URL", folder.path().display().to_string());
    (folder, options.env(INTERVAL, "200"))
}

/// Runs a command whose arguments have no spaces, and returns its output.
pub(super) fn run(cluster: &mut Cluster, line: &str, expected_code: i32) -> String {
    let (code, text) = command(cluster, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(code, expected_code, "{line}: {text}");
    text
}

pub(super) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_log_reports_ended_leases_and_hides_values_by_default() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    for value in ["secret", "new\n"] {
        client.surely_put("/a/\x1b[2J", value).await;
    }
    let revoked = grant(&client, 600).await;
    put_under(&client, "/a/revoked", revoked).await;
    leases(&client).lease_revoke(pb::LeaseRevokeRequest { id: revoked }).await.expect("an end");
    client.surely_put("/b", "other").await;
    let expired = grant(&client, 2).await;
    put_under(&client, "/a/expired", expired).await;
    archived(&mut cluster, 8).await;

    let text = run(&mut cluster, "log --prefix /a/", 0);
    assert_has(
        &text,
        &[
            "Z revision 2 - put /a/\\x1b[2J\n",
            &format!("revision 5 - deleted /a/revoked (lease {revoked:016x} was revoked)\n"),
            &format!("revision 8 - deleted /a/expired (lease {expired:016x} expired)\n"),
        ],
    );
    assert!(!text.contains("/b") && !text.contains("secret"), "{text}");
    assert!(!run(&mut cluster, "log --json", 0).contains("secret"));
    let text = run(&mut cluster, "log --since 3 --until 3 --values --json", 0);
    let line: Value = serde_json::from_str(text.lines().next().expect("a line")).expect("JSON");
    let key = json!({
        "kind": "put", "key": r"/a/\x1b[2J", "value": r"new\x0a", "previous_value": "secret"
    });
    assert_eq!((&line["revision"], &line["keys"]), (&json!(3), &json!([key])));
    assert_eq!(text.matches("\"revision\"").count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_undo_skips_leased_keys_and_concurrently_changed_keys() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options.env("RAFT_MAX_TXN_OPS", "3")).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    let (ended, holder) = (grant(&client, 600).await, grant(&client, 600).await);
    put_under(&client, "/a/leased", ended).await;
    let mut to = 0;
    for key in ["/a/1", "/a/2", "/a/3", "/a/4", "/a/5", "/a/6"] {
        to = client.put(key, "good").await.expect("a write");
    }
    for key in ["/a/1", "/a/2", "/a/3", "/a/4"] {
        client.delete(key).await.expect("a deletion");
    }
    for key in ["/a/5", "/a/6", "/a/new"] {
        client.surely_put(key, "bad").await;
    }
    leases(&client).lease_revoke(pb::LeaseRevokeRequest { id: ended }).await.expect("an end");
    put_under(&client, "/a/lock", holder).await;
    archived(&mut cluster, to + 1).await;

    let undo = format!("undo --prefix /a/ --to {to}");
    let tally = "This will delete 1 key, revert 2 keys, recreate 4 keys, skip 2 keys.";
    assert_has(&run(&mut cluster, &undo, 1), &[tally, "Nothing was written"]);
    let skipped = ["/a/leased: its lease has ended", "/a/lock: it belongs to a live lease"];
    assert_has(&run(&mut cluster, &format!("{undo} --dry-run"), 0), &skipped);
    // A command must fail if it cannot print. The failed undo must write no key, so that the next
    // undo shows the same plan.
    for line in [&format!("{undo} --yes")[..], "list"] {
        let full = std::fs::File::options().write(true).open("/dev/full").expect("a device");
        let mut blind = cluster.member(1).command();
        let output = blind.arg("archive").args(line.split(' ')).stdout(full).output().unwrap();
        assert_eq!(output.status.code(), Some(74), "{output:?}");
    }

    let mut asking = cluster.member(1).command();
    asking.arg("archive").args(undo.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut asking = asking.spawn().expect("it runs");
    let mut output = BufReader::new(asking.stdout.take().unwrap());
    let mut text = String::new();
    while !text.contains(tally) {
        assert!(output.read_line(&mut text).expect("a line") > 0, "{text}");
    }
    for key in ["/a/1", "/a/2", "/a/5"] {
        client.surely_put(key, "theirs").await;
    }
    client.delete("/a/2").await.expect("a deletion");
    client.surely_put("/b", "outside").await;
    asking.stdin.take().unwrap().write_all(b"yes\n").expect("an answer");
    output.read_to_string(&mut text).expect("the rest");
    assert_eq!(asking.wait().expect("an end").code(), Some(1), "{text}");
    assert_has(&text, &["/a/2: it was changed meanwhile", "Returned 4 keys", "Skipped 5 keys"]);
    for (key, value) in [("/a/1", "theirs"), ("/a/3", "good"), ("/a/5", "theirs"), ("/a/6", "good")]
    {
        assert_eq!(client.sure_value(key).await.expect(key), value.as_bytes());
    }
    assert_eq!((client.sure_value("/a/2").await, client.sure_value("/a/new").await), (None, None));

    assert_has(&run(&mut cluster, &format!("{undo} --yes"), 0), &["Returned 3 keys"]);
    assert_has(&run(&mut cluster, &format!("{undo} --yes"), 0), &["skipped keys are NOT restored"]);
    assert!(client.sure_value("/a/lock").await.is_some());
    assert_has(&run(&mut cluster, &format!("{undo} --yes --include-leased"), 0), &["lose a lock"]);
    assert_eq!(client.sure_value("/a/lock").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_undo_is_limited_by_the_permissions_of_the_user_who_runs_it() {
    let (_folder, options) = archiving();
    let (mut cluster, _) = with_users(options).await;
    archived(&mut cluster, 1).await;
    let root = login(&mut cluster, 1, "root").await;
    let ann = login(&mut cluster, 1, "ann").await;
    // The keys are `a` and `ab` in Base64.
    for (path, token, key) in [
        ("put", &root, "YQ=="),
        ("put", &root, "YWI="),
        ("deleterange", &ann, "YQ=="),
        ("deleterange", &root, "YWI="),
    ] {
        done(&mut cluster, 1, &format!("kv/{path}"), token, &json!({"key": key}).to_string()).await;
    }
    archived(&mut cluster, 5).await;
    assert_has(&run(&mut cluster, "log", 0), &["4 ann deleted a\n", "5 root deleted ab\n"]);

    let undo = "undo --prefix a --to 3 --yes";
    assert_has(&run(&mut cluster, undo, 1), &["user name is empty", "--user"]);
    assert_has(&run(&mut cluster, &format!("{undo} --user ann:wrong"), 1), &["cannot log in"]);
    assert_has(&run(&mut cluster, &format!("{undo} --user ann:ann"), 1), &["permission denied"]);
    let read = r#"{"name":"a","perm":{"permType":"READ","key":"YQ==","range_end":"Yg=="}}"#;
    done(&mut cluster, 1, "auth/role/grant", &root, read).await;
    cluster.member(1).set("ETCDCTL_USER", "ann:ann");
    let denied = ["ab: etcdserver: permission denied", "Returned 1 key", "is the right cluster"];
    assert_has(&run(&mut cluster, undo, 1), &denied);
    assert_has(&run(&mut cluster, &format!("{undo} --user root:root"), 0), &["Returned 1 key"]);
    // If the undo has no key filter, the user needs permission only for the keys that the undone
    // revision changed.
    assert_has(&run(&mut cluster, "undo --since 4 --until 4 --yes", 0), &["done already"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_uses_tls_and_refuses_the_archive_of_another_cluster() {
    let files = Files::new();
    let (_folder, options) = archiving();
    let mut cluster = files.cluster(options).await;
    cluster.member(1).start();
    archived(&mut cluster, 1).await;
    let mut other = Cluster::start(Options::single()).await;
    for (client, value) in [(cluster.client(1), "own"), (other.client(1), "other")] {
        client.surely_put("/a/kept", value).await;
        client.surely_put("/a/gone", value).await;
        client.delete("/a/gone").await.expect("a deletion");
    }
    archived(&mut cluster, 4).await;

    let undo = "undo --prefix /a/ --to 3 --yes";
    let elsewhere = format!("{undo} --endpoints http://{}", other.member(1).client_addr);
    let text = run(&mut cluster, &elsewhere, 1);
    assert!(text.contains("never had revision 3") || text.contains("no history of"), "{text}");
    assert_eq!(other.client(1).sure_value("/a/gone").await, None);

    let [cert, key] = ["alice.pem", "alice-key.pem"].map(|name| files.path(name));
    let with_tls = format!("{undo} --cert {} --key {}", cert.display(), key.display());
    assert_has(&run(&mut cluster, &with_tls, 0), &["Returned 1 key"]);
    assert_eq!(cluster.client(1).sure_value("/a/gone").await.expect("a value"), b"own");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_undo_detects_a_wrong_cluster_by_keys_outside_the_undone_prefix() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let mut other = Cluster::start(Options::single()).await;
    for (client, value) in [(cluster.client(1), "own"), (other.client(1), "other")] {
        // The undo identifies a cluster by a sample of its keys. Give both clusters enough
        // identical old keys to fill such a sample.
        for number in 0..10 {
            client.surely_put(&format!("/common/{number}"), "same").await;
        }
        client.surely_put("/name", value).await;
        client.surely_put("/a/gone", value).await;
        client.delete("/a/gone").await.expect("a deletion");
    }
    archived(&mut cluster, 14).await;

    let undo = "undo --prefix /a/ --to 13 --yes";
    let elsewhere = format!("{undo} --endpoints {}", other.member(1).client_addr);
    assert_has(&run(&mut cluster, &elsewhere, 1), &["the cluster's key /name differs"]);
    assert_has(&run(&mut cluster, &format!("{elsewhere} --history 1"), 1), &["--other-cluster"]);
    assert_eq!(other.client(1).sure_value("/a/gone").await, None);
    let insisting = format!("{elsewhere} --other-cluster");
    assert_has(&run(&mut cluster, &insisting, 0), &["warning: the cluster at", "Returned 1 key"]);

    let text = run(&mut cluster, undo, 0);
    assert!(!text.contains("warning"), "{text}");
    assert_eq!(cluster.client(1).sure_value("/a/gone").await.expect("a value"), b"own");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_undo_that_changes_no_key_fails_unless_the_keys_were_already_restored() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    for key in ["/other", "/app/a", "/part/a", "/part/b"] {
        client.surely_put(key, "good").await;
    }
    // These changes get the revisions 6, 7 and 8.
    client.delete("/app/a").await.expect("a deletion");
    client.delete("/part/a").await.expect("a deletion");
    client.surely_put("/junk/a", "bad").await;
    archived(&mut cluster, 8).await;

    for (flags, hint) in [
        ("--prefix /app/ --to 6", "undo --prefix /app/ --revision 6"),
        ("--prefix /part/ --to 7", "undo --prefix /part/ --revision 7"),
        ("--prefix /app/ --to 2", "undo --prefix /app/ --revision 6"),
        ("--prefix /app/* --to 5", "Did you mean --prefix /app/?"),
        ("--prefix app/ --revision 6", "Did you mean --prefix /app/?"),
        ("--prefix /app/ --since 2", "cancel each other"),
        ("--prefix /app/ --revision 5", "no archived change matches"),
        ("--revision 9", "later than the archive's end"),
        ("--since 8 --until 9", "is not archived"),
        ("--since 1798000000", "@1798000000"),
    ] {
        assert_has(&run(&mut cluster, &format!("undo --yes {flags}"), 1), &[hint]);
    }
    assert_has(&run(&mut cluster, "undo --prefix /other --to 5", 0), &["Nothing is to be written"]);
    let mut revision = 8;
    for flags in ["--prefix /junk/ --to 7", "--revision 6", "--prefix /part/ --since 7"] {
        let undo = format!("undo --yes {flags}");
        assert_has(&run(&mut cluster, &undo, 0), &["Returned 1 key"]);
        assert_has(&run(&mut cluster, &undo, 0), &["Nothing is to be written"]);
        revision += 1;
        archived(&mut cluster, revision).await;
        assert_has(&run(&mut cluster, &undo, 0), &["Nothing is to be written"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_undo_skips_a_key_whose_later_write_is_not_archived_yet() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    client.surely_put("key", "good").await;
    client.delete("key").await.expect("a deletion");
    archived(&mut cluster, 3).await;
    cluster.stop(1).await;
    let (mut undo, mut overwrite) = (cluster.member(1).command(), cluster.member(1).command());
    cluster.member(1).unset("RAFT_ARCHIVE_URL");
    cluster.restart(1);
    client.surely_put("key", "theirs").await;
    client.delete("key").await.expect("a deletion");

    let words = ["archive", "undo", "--revision", "3", "--yes"];
    let output = undo.args(words).output().expect("it runs");
    assert_has(&String::from_utf8_lossy(&output.stdout), &["key: it has changed since"]);
    assert_eq!((output.status.code(), client.sure_value("key").await), (Some(1), None));
    assert!(overwrite.args(words).arg("--overwrite").output().expect("it runs").status.success());
    assert_eq!(client.sure_value("key").await, Some(b"good".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_without_an_end_revision_waits_for_the_latest_changes_to_be_archived() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options.env(INTERVAL, "5000")).await;
    archived(&mut cluster, 1).await;
    for key in ["a", "b"] {
        cluster.client(1).surely_put(key, "wrong").await;
    }
    assert_has(&run(&mut cluster, "undo --since 2 --yes", 0), &["Returned 2 keys"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_undo_recreates_a_leased_key_only_with_the_include_leased_flag() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    client.surely_put("/svc/config", "good").await;
    put_under(&client, "/svc/leader", grant(&client, 600).await).await;
    let mistake = client.put("/svc/config", "bad").await.expect("a write");
    client.delete("/svc/leader").await.expect("a deletion");
    archived(&mut cluster, mistake + 1).await;

    let undo = format!("undo --prefix /svc/ --since {mistake} --until {} --yes", mistake + 1);
    let skipped = ["/svc/leader: it belongs to a live lease", "--include-leased", "Returned 1 key"];
    assert_has(&run(&mut cluster, &undo, 0), &skipped);
    assert_eq!(client.sure_value("/svc/leader").await, None);
    assert_has(&run(&mut cluster, &format!("{undo} --include-leased"), 0), &["hold one again"]);
    assert!(client.sure_value("/svc/leader").await.is_some());
}
