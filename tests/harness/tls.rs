//! Generates the certificates and keys for test clusters that use TLS on the client and peer ports.

use std::path::{Path, PathBuf};

use raft_node::net::dial::Dialer;
use raft_node::net::tls::{Dialling, client_config};
use tempfile::TempDir;

use super::certificates::{Authority, Pair, write};
use super::{Cluster, Member, Options};

/// One CA for members and clients, and a folder for everything that it issues.
pub struct Files {
    /// The folder of the files.
    pub folder: TempDir,
    /// The CA.
    pub authority: Authority,
}

impl Files {
    /// Writes the CA to `ca.pem`, and the certificate and key of a client, `alice`.
    #[expect(clippy::new_without_default, reason = "it writes files")]
    pub fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let authority = Authority::new("authority");
        write(folder.path(), "ca.pem", &authority.pem);
        authority.issue("alice", &[]).write(folder.path(), "alice");
        Self { folder, authority }
    }

    /// The path of a file.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// A certificate for member `id` on loopback.
    fn of_member(&self, id: u64) -> Pair {
        self.authority
            .issue(&format!("node{id}"), &["127.0.0.1", &format!("{id}.raft-node.internal")])
    }

    /// The variables that make a member present the certificate of `id` on both ports.
    pub fn variables(&self, id: u64) -> Vec<(&'static str, String)> {
        let (cert, key) = self.of_member(id).write(self.folder.path(), &format!("node{id}"));
        let ca = self.path("ca.pem");
        let text = |path: &Path| path.display().to_string();
        vec![
            ("RAFT_TLS_CERT_FILE", text(&cert)),
            ("RAFT_TLS_KEY_FILE", text(&key)),
            ("RAFT_TLS_CA_FILE", text(&ca)),
            ("RAFT_PEER_TLS_CERT_FILE", text(&cert)),
            ("RAFT_PEER_TLS_KEY_FILE", text(&key)),
            ("RAFT_PEER_TLS_CA_FILE", text(&ca)),
        ]
    }

    /// A dialer for `alice` that trusts the CA in the file `ca`.
    pub fn dialer(&self, ca: &str) -> Dialer {
        let pair = (self.path("alice.pem"), self.path("alice-key.pem"));
        let config = client_config(&self.path(ca), Some((&pair.0, &pair.1)));
        Dialer::secured(Dialling::Fixed(config.expect("a client")))
    }

    /// An unstarted cluster whose members present the certificates of their own ids.
    pub async fn cluster(&self, options: Options) -> Cluster {
        let options = Options { dialer: self.dialer("ca.pem"), ..options };
        let mut cluster = Cluster::prepare(options).await;
        for id in cluster.ids() {
            set(cluster.member(id), &self.variables(id));
        }
        cluster
    }
}

fn set(member: &mut Member, variables: &[(&'static str, String)]) {
    for (name, value) in variables {
        member.set(name, value);
    }
}
