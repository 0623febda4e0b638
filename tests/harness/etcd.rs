//! Runs real etcd for comparison. `ETCD` holds the path of its binary, which `.ci/fetch-etcd` gets.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::launch::{self, Process};
use super::{eventually, free_port, http};

/// The path of etcd. `etcdutl` and `etcdctl` are beside it.
pub fn binary() -> PathBuf {
    std::env::var_os("ETCD").expect("ETCD names etcd's binary; .ci/fetch-etcd gets one").into()
}

/// A running member, killed when dropped.
pub struct Etcd {
    /// Its process.
    pub process: Process,
    _directory: TempDir,
    /// `host:port` of its client port.
    pub client_addr: String,
    /// `host:port` of its peer port.
    pub peer_addr: String,
}

impl Etcd {
    /// Starts a cluster of one member.
    pub async fn start() -> Self {
        Self::cluster(1).await.remove(0)
    }

    /// Starts a cluster of `count` members with etcd's default timing.
    pub async fn cluster(count: usize) -> Vec<Self> {
        let peer_urls: Vec<String> = (0..count).map(|_| free_url()).collect();
        let spawn = |index| Self::spawn(tempfile::tempdir().expect("a folder"), &peer_urls, index);
        let members: Vec<Self> = (0..count).map(spawn).collect();
        for member in &members {
            member.healthy().await;
        }
        members
    }

    /// Restores the snapshot `file` with `etcdutl`, raising its revision by `bump`, and starts one
    /// member on it.
    pub async fn restored(file: &Path, bump: i64) -> Self {
        let directory = tempfile::tempdir().expect("a folder");
        let peer_urls = [free_url()];
        let output = Command::new(binary().with_file_name("etcdutl"))
            .args(["snapshot", "restore", "--mark-compacted", "--bump-revision", &bump.to_string()])
            .args(["--name", &launch::etcd_name(0)])
            .args(["--initial-cluster", &launch::etcd_cluster(&peer_urls)])
            .args(["--initial-advertise-peer-urls", &peer_urls[0], "--data-dir"])
            .args([&directory.path().join("data"), file])
            .output()
            .expect("etcdutl is beside etcd");
        assert!(output.status.success(), "{output:?}");
        let member = Self::spawn(directory, &peer_urls, 0);
        member.healthy().await;
        member
    }

    fn spawn(directory: TempDir, peer_urls: &[String], index: usize) -> Self {
        let (client_url, data_dir) = (free_url(), directory.path().join("data"));
        let mut command = launch::etcd(&binary(), &data_dir, &client_url, peer_urls, index);
        command.args(["--bcrypt-cost", "4"]);
        let process = Process::spawn_logged(&mut command, &directory.path().join("log"));
        let addr = |url: &str| url.trim_start_matches("http://").to_owned();
        Self {
            process: process.expect("ETCD names a program"),
            _directory: directory,
            client_addr: addr(&client_url),
            peer_addr: addr(&peer_urls[index]),
        }
    }

    async fn healthy(&self) {
        eventually("etcd to be healthy", async || {
            let answer = http::request(&self.client_addr, "GET", "/health").await;
            match answer {
                Ok(answer) if answer.status == 200 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

fn free_url() -> String {
    format!("http://127.0.0.1:{}", free_port())
}
