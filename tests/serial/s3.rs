//! Tests the archive against a real S3 server on loopback, with static credentials. `WEED` holds
//! the path of the server's binary, `weed`.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use harness::etcd::Etcd;
use harness::steps::archive::{
    INTERVAL, archived, command, delete_a_prefix, keys, restore, restore_cluster,
};
use harness::steps::kv::{put, revision};
use harness::{Client, Cluster, Load, Options, despite_stalls, free_port, within};
use raft_node::proto::etcdserverpb as pb;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

const URL: &str = "s3://archive/a/prefix";
const UPLOAD_INTERVAL: Duration = Duration::from_secs(2);
const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin"],
    "credentials": [{"accessKey": "id", "secretKey": "secret"}]}]}"#;

struct Server {
    process: Child,
    endpoint: String,
    _folder: TempDir,
}

impl Server {
    async fn start() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("s3.json"), IDENTITIES).expect("a file");
        let mut weed = Command::new(std::env::var_os("WEED").expect("WEED names the server"));
        weed.current_dir(&folder).stdout(Stdio::null()).stderr(Stdio::null());
        weed.args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        weed.args(["-master.peers=none", "-master.telemetry=false", "-volume.max=50"]);
        weed.args(["-master.volumeSizeLimitMB=64", "-s3", "-s3.config=s3.json"]);
        let port = free_port();
        weed.args([&format!("-s3.port={port}"), "-s3.port.iceberg=0"]);
        for part in ["master", "volume", "filer"] {
            weed.arg(format!("-{part}.port={}", free_port()));
        }
        for part in ["master", "volume", "filer", "s3"] {
            weed.arg(format!("-{part}.port.grpc={}", free_port()));
        }
        let process = weed.spawn().expect("the S3 server starts");
        let endpoint = format!("http://127.0.0.1:{port}");
        let server = Self { process, endpoint, _folder: folder };
        server.put("archive", "").await;
        server.put("archive/unrelated", "the first object allocates the volumes").await;
        server
    }

    async fn put(&self, path: &str, body: &str) {
        within(Duration::from_mins(2), "the S3 server", async || {
            let output = Command::new("curl")
                .args(["-sS", "--fail-with-body", "--noproxy", "*", "-XPUT", "--user", "id:secret"])
                .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "-HContent-Type: text/plain"])
                .arg(format!("-Hx-amz-content-sha256: {}", sha256(body)))
                .args(["--data", body, &format!("{}/{path}", self.endpoint)])
                .output()
                .expect("curl runs");
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        })
        .await;
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("the server runs");
    }

    fn options(&self) -> Options {
        Options::default()
            .long_timeouts()
            .env("RAFT_ARCHIVE_URL", URL)
            .env(INTERVAL, UPLOAD_INTERVAL.as_millis().to_string())
            .env("AWS_ENDPOINT_URL", &self.endpoint)
            .env("AWS_ACCESS_KEY_ID", "id")
            .env("AWS_SECRET_ACCESS_KEY", "secret")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

fn sha256(text: &str) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// Lets the load run for two upload intervals.
async fn two_intervals(load: &Load) {
    let began = Instant::now();
    while began.elapsed() < 2 * UPLOAD_INTERVAL {
        load.acknowledged(1).await;
    }
}

pub async fn loss_of_all_disks_loses_at_most_two_upload_intervals_of_writes() {
    despite_stalls(async || {
        let server = Server::start().await;
        let mut cluster = Cluster::start(server.options()).await;
        archived(&mut cluster, 1).await;
        let load = Load::paced(cluster.clients(), Duration::from_millis(10));
        load.acknowledged(200).await;
        let old = cluster.settled().await;
        cluster.kill(old.id);
        let leader = cluster.replaced(old).await.id;
        cluster.restart(old.id);
        load.acknowledged(200).await;
        server.signal(Signal::STOP);
        two_intervals(&load).await;
        server.signal(Signal::CONT);
        let revision = cluster.client(leader).put("outage", "over").await.expect("a write");
        archived(&mut cluster, revision).await;

        let revision = cluster.client(leader).put("last", "safe").await.expect("a write");
        let expected = keys(cluster.client(leader), revision).await;
        two_intervals(&load).await;
        for id in cluster.ids() {
            cluster.kill(id);
        }
        drop(load.stop().await);
        let (_, listing) = command(&mut cluster, &["list"]);
        assert!(
            listing.matches("restorable").count() == 1 && !listing.contains("GAP"),
            "{listing}"
        );
        if restore(&mut cluster, "latest").1 < revision {
            return Err(format!("revision {revision} is lost: {listing}"));
        }
        restore_cluster(&mut cluster, &format!("{URL}?revision={revision}")).await;
        assert_eq!(keys(cluster.client(1), 0).await, expected);
        Ok(())
    })
    .await;
}

/// Runs the example at the start of `docs/archive.md`.
pub async fn deleted_prefix_is_found_and_undone_under_load() {
    let server = Server::start().await;
    let mut cluster = Cluster::start(server.options()).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    let load = Load::paced(cluster.clients(), Duration::from_millis(20));
    for hundred in 0..12 {
        let op = |number| {
            let put = put(&format!("/app/{hundred:02}{number:02}"), &format!("value {number}"));
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        let txn = pb::TxnRequest { success: (0..100).map(op).collect(), ..<_>::default() };
        client.kv().txn(txn).await.expect("a write");
    }
    let app = async || {
        let all = keys(&client, 0).await.into_iter().filter(|kv| kv.key.starts_with(b"/app/"));
        all.map(|kv| (kv.key, kv.value)).collect::<Vec<_>>()
    };
    let expected = app().await;
    client.surely_put("/application", "written before").await;
    let prefix =
        pb::DeleteRangeRequest { key: "/app/".into(), range_end: "/app0".into(), prev_kv: false };
    let deletion = client.kv().delete_range(prefix).await.expect("a deletion");
    let deleted_at = revision(deletion.get_ref().header.as_ref());
    load.acknowledged(100).await;
    let later = client.put("/application", "written later").await.expect("a write");
    let compaction = pb::CompactionRequest { revision: later, physical: true };
    client.kv().compact(compaction).await.expect("a compaction");
    archived(&mut cluster, later).await;

    let (code, log) = command(&mut cluster, &["log", "--prefix", "/app/", "--since", "10m ago"]);
    let line = format!(" revision {deleted_at} - deleted 1,200 keys under /app/\n");
    assert!(code == 0 && log.contains(&line) && !log.contains("value"), "{log}");
    let to = (deleted_at - 1).to_string();
    let (code, text) = command(&mut cluster, &["undo", "--prefix", "/app/", "--to", &to, "--yes"]);
    assert!(
        code == 0 && text.contains(&format!("Returned 1,200 keys to revision {to}.")),
        "{text}"
    );
    assert_eq!((expected.len(), app().await), (1200, expected));
    assert_eq!(client.sure_value("/application").await.expect("a value"), b"written later");
    load.acknowledged(100).await;
    drop(load.stop().await);
    // Apart from the background load, the only new writes in the archive must be the 19
    // transactions of the `undo` command.
    let last = client.put("load/last", "v").await.expect("a write");
    archived(&mut cluster, last).await;
    let (_, log) = command(&mut cluster, &["log", "--since", &(later + 1).to_string()]);
    let undone = log.lines().filter(|line| line.contains("Z revision ") && !line.contains("load/"));
    let is_below: Vec<bool> = undone.map(|line| line.ends_with(" keys under /app/")).collect();
    assert_eq!(is_below, [true; 19], "{log}");
}

pub async fn etcd_starts_from_archived_state_before_a_deletion() {
    let server = Server::start().await;
    let mut cluster = Cluster::start(server.options()).await;
    let (before, revision) = delete_a_prefix(&mut cluster).await;
    let etcd = Etcd::restored(&restore(&mut cluster, &before).0, 1_000_000_000).await;
    let restored = keys(&Client::new(1, &etcd.client_addr, &etcd.peer_addr), 0).await;
    assert_eq!((restored.len(), restored), (20, keys(cluster.client(1), revision).await));

    cluster.member(1).set("AWS_SECRET_ACCESS_KEY", "mistyped");
    let (code, text) = command(&mut cluster, &["list"]);
    assert!(code == 74 && text.contains("403") && !text.contains("mistyped"), "{text}");
}
