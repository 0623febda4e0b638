//! Real etcd, to compare with: the binary that `ETCD` names (`.ci/fetch-etcd` gets one).

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::{eventually, free_port, http, ignored};

/// A running member, killed when dropped.
pub struct Etcd {
    process: Child,
    _directory: TempDir,
    /// `host:port` of its client port.
    pub client_addr: String,
}

impl Etcd {
    /// One that is alone in its cluster. None if `ETCD` names no binary.
    pub async fn start() -> Option<Self> {
        Self::cluster(1).await?.pop()
    }

    /// A new cluster of `count` members with etcd's own timing. None if `ETCD` names no binary.
    pub async fn cluster(count: usize) -> Option<Vec<Self>> {
        let binary = binary()?;
        let named: Vec<(String, String)> = (0..count)
            .map(|number| (format!("etcd{number}"), format!("http://127.0.0.1:{}", free_port())))
            .collect();
        let all: Vec<String> = named.iter().map(|(name, url)| format!("{name}={url}")).collect();
        let all = all.join(",");
        let spawn = |(name, url): &(String, String)| {
            Self::spawn(&binary, tempfile::tempdir().expect("a directory"), name, url, &all)
        };
        let members: Vec<Self> = named.iter().map(spawn).collect();
        for member in &members {
            member.healthy().await;
        }
        Some(members)
    }

    /// One that `etcdutl` has restored from `file`, `bump` revisions later. None if `ETCD` names no
    /// binary.
    pub async fn restored(file: &Path, bump: i64) -> Option<Self> {
        let binary = binary()?;
        let directory = tempfile::tempdir().expect("a directory");
        let url = format!("http://127.0.0.1:{}", free_port());
        let all = format!("etcd={url}");
        let output = Command::new(Path::new(&binary).with_file_name("etcdutl"))
            .args(["snapshot", "restore", "--mark-compacted", "--bump-revision", &bump.to_string()])
            .args(["--name", "etcd", "--initial-cluster", &all])
            .args(["--initial-advertise-peer-urls", &url, "--data-dir"])
            .args([&directory.path().join("data"), file])
            .output()
            .expect("etcdutl is beside etcd");
        assert!(output.status.success(), "{output:?}");
        let member = Self::spawn(&binary, directory, "etcd", &url, &all);
        member.healthy().await;
        Some(member)
    }

    fn spawn(binary: &OsStr, directory: TempDir, name: &str, peer_url: &str, all: &str) -> Self {
        let client_addr = format!("127.0.0.1:{}", free_port());
        let client_url = format!("http://{client_addr}");
        let process = Command::new(binary)
            .args(["--log-level", "error", "--bcrypt-cost", "4", "--name", name, "--data-dir"])
            .arg(directory.path().join("data"))
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url])
            .args(["--initial-cluster", all])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("ETCD names a program");
        Self { process, _directory: directory, client_addr }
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

fn binary() -> Option<OsString> {
    let binary = std::env::var_os("ETCD");
    if binary.is_none() {
        let required = std::env::var_os("REQUIRE_ETCD").is_some();
        assert!(!required, "REQUIRE_ETCD is set, and ETCD names no binary");
        ignored("ETCD names no etcd to compare with");
    }
    binary
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
