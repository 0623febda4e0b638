//! Members that are started with etcd's command line.

use raft_node::proto::etcdserverpb as pb;
use tempfile::TempDir;

use crate::tls::Files;
use crate::{Client, Member, eventually, free_port};

/// A member started with the etcd flags that every deployment sets.
pub struct Launched {
    pub member: Member,
    pub name: String,
    pub peer_url: String,
    pub flags: String,
}

impl Launched {
    pub fn new(number: u64, root: &TempDir, peer_scheme: &str, client_scheme: &str) -> Self {
        let mut member = Member::new(number, root.path(), Vec::new());
        for name in ["RAFT_NODE_ID", "RAFT_PEER_LISTEN", "RAFT_CLIENT_LISTEN", "RAFT_DATA_DIR"] {
            member.unset(name);
        }
        let name = format!("m{number}");
        let peer_url = format!("{peer_scheme}://{}", member.peer_addr);
        let flags = format!(
            "--name {name} --data-dir {} --listen-peer-urls {peer_url} --bcrypt-cost 4 \
             --listen-client-urls {client_scheme}://{} --election-timeout 1000",
            member.data_dir.display(),
            member.client_addr,
        );
        Self { member, name, peer_url, flags }
    }

    pub fn plain(number: u64, root: &TempDir) -> Self {
        Self::new(number, root, "http", "http")
    }

    /// A member with TLS on both ports. Its certificate names only the host, as kubeadm's do.
    pub fn with_certificates(number: u64, root: &TempDir, files: &Files) -> Self {
        let mut launched = Self::new(number, root, "https", "https");
        let pair = files.authority.issue(&launched.name, &["127.0.0.1"]);
        let (cert, key) = pair.write(files.folder.path(), &launched.name);
        let ca = files.path("ca.pem");
        let [cert, key, ca] = [&cert, &key, &ca].map(|path| path.display());
        let tls = ["--", "--peer-"].map(|port| {
            format!(" {port}cert-file={cert} {port}key-file={key} {port}trusted-ca-file={ca}")
        });
        launched.flags += &tls.concat();
        launched
    }

    pub fn start(&mut self, more_flags: &str) {
        self.member.start_after(&format!("set -- etcd {} {more_flags}", self.flags));
    }

    pub fn client(&self) -> Client {
        Client::new(self.member.id, &self.member.client_addr, &self.member.peer_addr)
    }

    pub fn tls_client(&self, files: &Files) -> Client {
        let Member { id, client_addr, peer_addr, .. } = &self.member;
        Client::dialling(&files.dialer("ca.pem"), *id, client_addr, peer_addr)
    }
}

pub fn initial_cluster(members: &[&Launched]) -> String {
    let entries: Vec<_> =
        members.iter().map(|member| format!("{}={}", member.name, member.peer_url)).collect();
    format!("--initial-cluster {}", entries.join(","))
}

pub fn directory() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// Waits until `client` lists voters of these names, and nothing else.
pub async fn voters(client: &Client, names: &[&str]) -> Vec<pb::Member> {
    eventually(&format!("the voters {names:?}"), async || {
        let listed = client.members().member_list(pb::MemberListRequest::default()).await;
        let mut members = listed.map_err(|status| status.to_string())?.into_inner().members;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let is_complete = members.iter().map(|member| &member.name).eq(names)
            && members.iter().all(|member| !member.is_learner);
        if is_complete { Ok(members) } else { Err(format!("{members:?}")) }
    })
    .await
}
