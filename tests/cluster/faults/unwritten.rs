//! Tests of log output that cannot be written: a full file system, or a pipe that is not read.

use std::fs::File;
use std::io::{PipeReader, Write};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::process::Stdio;

use harness::http::get;
use harness::{Cluster, Options, TIMEOUT};

/// A file on which every write fails with "no space left on device".
fn full_disk() -> File {
    File::options().write(true).open("/dev/full").expect("open /dev/full")
}

/// Creates a full pipe, and returns its write end and its read end.
fn full_pipe() -> (OwnedFd, PipeReader) {
    /// The capacity of a Linux pipe.
    const PIPE_BYTES: usize = 64 << 10;
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    writer.write_all(&vec![b'.'; PIPE_BYTES]).expect("fill the pipe");
    (writer.into(), reader)
}

async fn lost_lines(cluster: &mut Cluster, id: u64) -> u64 {
    let addr = cluster.member(id).client_addr.clone();
    let metrics = get(&addr, "/metrics").await.body;
    let line =
        metrics.lines().find_map(|line| line.strip_prefix("raft_node_log_lines_lost_total "));
    line.and_then(|count| count.parse().ok()).unwrap_or_else(|| panic!("no count in {metrics}"))
}

/// Kills and restarts the leader, which makes every member write log lines.
async fn kill_and_restart_leader(mut cluster: Cluster, stderr: impl Fn() -> Stdio) -> Cluster {
    let lead = cluster.settled().await;
    cluster.client(lead.id).surely_put("before", "1").await;
    cluster.kill(lead.id);
    let next = cluster.settled().await;
    assert_ne!(next.id, lead.id);
    cluster.client(next.id).surely_put("after", "1").await;
    cluster.member(lead.id).start_logging_to(stderr());
    cluster.settled().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_survive_logging_to_full_disk() {
    let mut cluster = Cluster::prepare(Options::default()).await;
    for id in cluster.ids() {
        cluster.member(id).start_logging_to(full_disk());
    }
    let mut cluster = kill_and_restart_leader(cluster, || full_disk().into()).await;
    for id in cluster.ids() {
        assert!(
            lost_lines(&mut cluster, id).await > 0,
            "member {id} must count its lost log lines"
        );
        cluster.stop(id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_survive_logging_to_blocked_pipe() {
    let (pipe, _reader) = full_pipe();
    let shared = || Stdio::from(pipe.try_clone().expect("share the pipe"));
    let chatty = Options::default().env("RAFT_LOG", "debug");
    let mut cluster = Cluster::prepare(chatty).await;
    for id in cluster.ids() {
        cluster.member(id).start_logging_to(shared());
    }
    let mut cluster = kill_and_restart_leader(cluster, shared).await;
    for id in cluster.ids() {
        // The limit is a number of writes, because their rate depends on the machine.
        let mut rounds = 0..1000;
        while lost_lines(&mut cluster, id).await == 0 {
            assert!(rounds.next().is_some(), "the log's buffer of member {id} never fills");
            for _ in 0..100 {
                cluster.client(id).surely_put("more", "1").await;
            }
        }
    }
    for id in cluster.ids() {
        cluster.stop(id).await;
    }
}

#[tokio::test]
async fn process_exits_although_its_log_output_is_blocked() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = taken.local_addr().expect("an address").to_string();
    let (pipe, _reader) = full_pipe();
    let mut cluster = Cluster::prepare(Options::single()).await;
    let member = cluster.member(1);
    member.set("RAFT_CLIENT_LISTEN", &addr);
    member.start_logging_to(pipe);
    let status = member.exit(TIMEOUT).await;
    assert_eq!(status.code(), Some(69), "the exit code must show the cause: {status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_command_keeps_its_exit_code_when_its_output_is_unwritable() {
    let mut cluster = Cluster::start(Options::single()).await;
    let mut health = cluster.member(1).command();
    health.arg("health").stdout(full_disk()).stderr(full_disk());
    let status = health.status().expect("start raft-node");
    assert_eq!(status.code(), Some(0), "{status}");
    let mut wrong = cluster.member(1).command();
    wrong.args(["health", "nonsense"]).stdout(full_disk()).stderr(full_disk());
    let status = wrong.status().expect("start raft-node");
    assert_eq!(status.code(), Some(1), "{status}");
}
