//! Tests TLS handshakes on loopback, with certificates generated for each test.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::testing::{Authority, Pair, write};
use super::*;

/// A port whose files are in a folder of their own.
struct Fixture {
    folder: TempDir,
    authority: Authority,
    settings: Settings,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let authority = Authority::new("authority");
        let ca_file = write(folder.path(), "ca.pem", &authority.pem);
        let own = authority.issue("own", &["127.0.0.1", "1.raft-node.internal"]);
        let (cert_file, key_file) = own.write(folder.path(), "own");
        let settings = Settings {
            variables: "RAFT_TLS_",
            cert_file,
            key_file,
            ca_file: Some(ca_file),
            crl_file: None,
            client_auth: ClientAuth::Required,
            allowed_cn: Vec::new(),
            allowed_hostnames: Vec::new(),
            member: None,
            identity: PeerIdentity::Id,
            min_version: MinVersion::Tls12,
        };
        Self { folder, authority, settings }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn open(&self, role: Role) -> (Port, Watcher) {
        Port::open(&self.settings, role).unwrap_or_else(|faults| panic!("{faults}"))
    }

    /// The faults with which opening the port fails.
    fn faults(&self) -> String {
        Port::open(&self.settings, Role::Clients)
            .map(drop)
            .expect_err("must be refused")
            .to_string()
    }

    /// The settings of a client that presents `pair`.
    fn client(&self, pair: Option<&Pair>) -> Dialling {
        let files = pair.map(|pair| pair.write(self.path(), "client"));
        let files = files.as_ref().map(|(cert, key)| (&**cert, &**key));
        let ca_file = self.settings.ca_file.as_ref().expect("a file");
        Dialling::Fixed(client_config(ca_file, files).expect("a client"))
    }
}

/// Performs a handshake. Returns the client's identity at the port, or the reason for a refusal.
async fn handshake(
    port: &Port,
    client: &Dialling,
    member: Option<u64>,
) -> Result<PresentedCertificate, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = listener.local_addr().expect("an address");
    let presented = PresentedCertificate::default();
    let serve = async {
        let (stream, _) = listener.accept().await.expect("a connection");
        let mut stream =
            port.accept(stream, presented.clone()).await.map_err(|why| explain(&why))?;
        stream.write_all(b"!").await.map_err(|why| explain(&why))
    };
    let dial = async {
        let stream = TcpStream::connect(addr).await.expect("a connection");
        let secured = client.secure("127.0.0.1", member, stream).await;
        let mut stream = secured.map_err(|why| format!("client: {why}"))?;
        // With TLS 1.3 a client learns of its refusal only when it reads.
        stream.read_u8().await.map(drop).map_err(|why| format!("client: {why}"))
    };
    let (served, dialled) = tokio::join!(serve, dial);
    served?;
    dialled?;
    Ok(presented)
}

fn name(presented: &PresentedCertificate) -> Option<Arc<str>> {
    presented.get().and_then(|certificate| certificate.common_name().cloned())
}

#[tokio::test]
async fn tls_handshake_yields_the_common_name_of_the_client_certificate() {
    let fixture = Fixture::new();
    let (port, _watcher) = fixture.open(Role::Clients);
    let alice = fixture.client(Some(&fixture.authority.issue("alice", &[])));
    let presented = handshake(&port, &alice, None).await.expect("a connection");
    assert_eq!(name(&presented).as_deref(), Some("alice"));
}

#[tokio::test]
async fn only_valid_and_allowed_certificates_are_accepted() {
    let mut fixture = Fixture::new();
    let revoked = fixture.authority.issue("revoked", &["client"]);
    let list = fixture.authority.revoke(&[&revoked]);
    fixture.settings.crl_file = Some(write(fixture.path(), "crl.pem", &list));
    fixture.settings.allowed_cn = vec!["alice".to_owned(), "revoked".to_owned()];
    fixture.settings.allowed_hostnames = vec!["client".to_owned()];
    let (port, _watcher) = fixture.open(Role::Clients);
    let other = Authority::new("authority").issue("alice", &["client"]);
    let ca = &fixture.authority;
    for (pair, why) in [
        (None, "sent no certificate"),
        (Some(revoked), "revoked"),
        (Some(other), "not signed by a CA"),
        (Some(ca.issue_until("alice", &["client"], 2001)), "expired"),
        (Some(ca.issue("mallory", &["client"])), "RAFT_TLS_ALLOWED_CN"),
        (Some(ca.issue("alice", &["elsewhere"])), "RAFT_TLS_ALLOWED_HOSTNAMES"),
    ] {
        let refused = handshake(&port, &fixture.client(pair.as_ref()), None).await;
        let reason = refused.map(drop).expect_err(why);
        assert!(reason.to_lowercase().contains(&why.to_lowercase()), "{why}: {reason}");
    }
    let alice = fixture.client(Some(&fixture.authority.issue("alice", &["client"])));
    assert!(handshake(&port, &alice, None).await.is_ok());
}

#[tokio::test]
async fn only_the_client_port_accepts_a_health_probe_without_a_certificate() {
    let fixture = Fixture::new();
    let (port, _watcher) = fixture.open(Role::Clients);
    let (peers, _watcher) = fixture.open(Role::Peers);
    fs::write(&fixture.settings.key_file, "broken").expect("write");
    let itself = Dialling::itself(&fixture.settings);
    let presented = handshake(&port, &itself, None).await.expect("a connection");
    assert!(presented.is_probe() && presented.get().is_none());
    assert!(handshake(&peers, &itself, None).await.is_err());
}

#[tokio::test]
async fn client_using_the_servers_certificate_is_anonymous_if_the_allow_list_excludes_it() {
    let mut fixture = Fixture::new();
    let pair = fixture.authority.issue("root", &["127.0.0.1"]);
    pair.write(fixture.path(), "own");
    let own = fixture.client(Some(&pair));
    let user = async |fixture: &Fixture| {
        handshake(&fixture.open(Role::Clients).0, &own, None)
            .await
            .map(|presented| name(&presented))
    };
    assert_eq!(user(&fixture).await, Ok(Some("root".into())));
    fixture.settings.allowed_cn = vec!["alice".to_owned()];
    assert_eq!(user(&fixture).await, Ok(None));
    let list = fixture.authority.revoke(&[&pair]);
    fixture.settings.crl_file = Some(write(fixture.path(), "crl.pem", &list));
    assert_eq!(user(&fixture).await, Err("the certificate is revoked".to_owned()));
}

#[tokio::test]
async fn certificate_for_a_host_name_identifies_a_member_only_in_host_identity_mode() {
    let mut fixture = Fixture::new();
    let of_host = fixture.authority.issue("etcd", &["127.0.0.1", "::1", "a.example"]);
    of_host.write(fixture.path(), "own");
    let of_client = fixture.authority.issue("client", &[]);
    for (identity, by_host) in [(PeerIdentity::Id, false), (PeerIdentity::Host, true)] {
        fixture.settings.identity = identity;
        let (port, _watcher) = fixture.open(Role::Peers);
        assert_eq!(
            handshake(&port, &Dialling::Members(port.clone()), Some(2)).await.is_ok(),
            by_host
        );
        for (pair, address, is_its_host) in [
            (&of_host, Some("a.example:2380"), true),
            (&of_host, Some("[::1]:2380"), true),
            (&of_host, Some("b.example:2380"), false),
            (&of_host, None, true),
            (&of_client, None, false),
        ] {
            let presented =
                handshake(&port, &fixture.client(Some(pair)), None).await.expect("trusted");
            let connection = PeerConnection { certificate: Some(presented), ..Default::default() };
            let checked = connection.check_member_at(2, || address.map(str::to_owned));
            assert_eq!(checked.is_ok(), by_host && is_its_host, "{identity:?} {address:?}");
        }
    }
}

#[tokio::test]
async fn dial_fails_when_an_allow_list_excludes_the_peers_certificate() {
    let mut fixture = Fixture::new();
    let (server, _watcher) = fixture.open(Role::Peers);
    for (name, host, refusal) in [
        ("own", "1.raft-node.internal", ""),
        ("other", "1.raft-node.internal", "RAFT_TLS_ALLOWED_CN"),
        ("own", "other", "RAFT_TLS_ALLOWED_HOSTNAMES"),
    ] {
        fixture.settings.allowed_cn = vec![name.to_owned()];
        fixture.settings.allowed_hostnames = vec![host.to_owned()];
        let member = Dialling::Members(fixture.open(Role::Peers).0);
        let why = dial(&server, &member, "127.0.0.1").await.err().unwrap_or_default();
        assert!(why.contains(refusal) && why.is_empty() == refusal.is_empty(), "{refusal}: {why}");
    }
}

#[tokio::test]
async fn dial_accepts_a_wildcard_certificate_for_a_single_label_domain() {
    let fixture = Fixture::new();
    fixture.authority.issue("own", &["*.etcd"]).write(fixture.path(), "own");
    let (port, _watcher) = fixture.open(Role::Peers);
    let member = Dialling::Members(port.clone());
    assert_eq!(dial(&port, &member, "n1.etcd").await, Ok(()));
    let why = dial(&port, &member, "a.n1.etcd").await.expect_err("two labels");
    assert!(why.contains("not valid for a.n1.etcd"), "{why}");
}

/// The result of a handshake for a client that has dialled `host`.
async fn dial(port: &Port, client: &Dialling, host: &str) -> Result<(), String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let dialled = TcpStream::connect(listener.local_addr().expect("an address")).await;
    let (accepted, _) = listener.accept().await.expect("a connection");
    let (_, dialled) = tokio::join!(
        port.accept(accepted, PresentedCertificate::default()),
        client.secure(host, None, dialled.expect("a connection"))
    );
    dialled.map(drop).map_err(|why| why.to_string())
}

#[tokio::test]
async fn peer_certificate_must_name_the_callers_host_unless_that_check_is_relaxed() {
    let mut fixture = Fixture::new();
    fixture.settings.identity = PeerIdentity::Host;
    for (caller_names, hosts, is_member) in [
        (CallerNames::Required, &["a.test"][..], true),
        (CallerNames::Required, &[], false),
        (CallerNames::Optional, &[], true),
        (CallerNames::Optional, &["b.test"], false),
        (CallerNames::Ignored, &["b.test"], true),
    ] {
        let files = fixture.authority.issue("caller", hosts).write(fixture.path(), "caller");
        let options = Options { client_files: Some(files), caller_names, ..Options::default() };
        let opened = Port::open_with(&fixture.settings, &options, Role::Peers, &[]);
        let (port, _watcher) = opened.unwrap_or_else(|faults| panic!("{faults}"));
        let presented =
            handshake(&port, &Dialling::Members(port.clone()), None).await.expect("trusted");
        assert_eq!(name(&presented).as_deref(), Some("caller"));
        let connection = PeerConnection { certificate: Some(presented), ..Default::default() };
        let checked = connection.check_member_at(2, || Some("a.test:2380".to_owned()));
        assert_eq!(checked.is_ok(), is_member, "{caller_names:?} {hosts:?}");
    }
}

/// Uses `openssl` as the client, because `rustls` cannot send a server name (SNI) that is not a
/// valid DNS name.
#[tokio::test]
#[ignore = "needs openssl"]
async fn handshake_succeeds_with_any_server_name() {
    let fixture = Fixture::new();
    let (port, _watcher) = fixture.open(Role::Clients);
    let (cert, key) = fixture.authority.issue("alice", &[]).write(fixture.path(), "alice");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = listener.local_addr().expect("an address").to_string();
    // Long ALPN names make the `ClientHello` span several 512-byte records. Offering X448, which
    // the port lacks, forces a second `ClientHello`.
    let alpn = format!("{0}a,{0}b,{0}c,h2", "x".repeat(200));
    let fragmented = format!("-max_send_frag 512 -alpn {alpn}");
    let versions = ["-tls1_2", "-tls1_3", "-tls1_3 -groups X448:P-256"];
    for version in
        versions.iter().flat_map(|how| [(*how).to_owned(), format!("{how} {fragmented}")])
    {
        for server_name in ["node:2379", "[::1]", "etcd.0", "a b", "node.example"] {
            let mut command = Command::new("openssl");
            command.args(["s_client", "-servername", server_name, "-connect", &addr]);
            command.args(version.split(' '));
            command.arg("-cert").arg(&cert).arg("-key").arg(&key);
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
            let mut client = command.spawn().expect("openssl is installed");
            let accepted = tokio::time::timeout(Duration::from_mins(1), listener.accept()).await;
            let (stream, _) = accepted.expect("in time").expect("a connection");
            let presented = PresentedCertificate::default();
            let served = port.accept(stream, presented.clone()).await;
            drop(client.kill().and_then(|()| client.wait()));
            served.unwrap_or_else(|why| panic!("{version} {server_name}: {why}"));
            assert_eq!(name(&presented).as_deref(), Some("alice"));
        }
    }
}

#[tokio::test]
async fn peer_certificate_is_accepted_only_for_the_member_id_that_it_names() {
    let fixture = Fixture::new();
    let (port, _watcher) = fixture.open(Role::Peers);
    let members = Dialling::Members(port.clone());
    let presented = handshake(&port, &members, Some(1)).await.expect("member 1");
    let connection = PeerConnection { certificate: Some(presented), ..PeerConnection::default() };
    assert_eq!(connection.check_member(1), Ok(()));
    assert_eq!(connection.check_member(3), Err(Impostor { member: 3 }));
    let other = handshake(&port, &members, Some(3)).await.expect_err("it is not member 3");
    assert!(other.contains("3.raft-node.internal"), "{other}");
    // Before the end of the handshake there is no identity.
    let early = PeerConnection {
        certificate: Some(PresentedCertificate::default()),
        ..PeerConnection::default()
    };
    assert!(early.check_member(1).is_err());
    assert!(PeerConnection::default().check_member(3).is_ok(), "without TLS every id is accepted");
}

#[tokio::test]
async fn optional_client_auth_refuses_only_invalid_certificates() {
    let mut fixture = Fixture::new();
    fixture.settings.client_auth = ClientAuth::Optional;
    let (port, _watcher) = fixture.open(Role::Clients);
    let presented = handshake(&port, &fixture.client(None), None).await.expect("a connection");
    assert!(presented.get().is_none());
    let alice = fixture.client(Some(&fixture.authority.issue("alice", &[])));
    assert_eq!(
        name(&handshake(&port, &alice, None).await.expect("accepted")).as_deref(),
        Some("alice")
    );
    let other = fixture.client(Some(&Authority::new("authority").issue("alice", &[])));
    assert!(handshake(&port, &other, None).await.is_err());
}

/// Issues a certificate with the common name `name`, valid for `hosts`.
pub(super) fn certificate(name: &str, hosts: &[&str]) -> Certificate {
    let pair = Authority::new("authority").issue(name, hosts);
    let der = CertificateDer::from_pem_slice(pair.cert.as_bytes());
    Certificate::new(&der.expect("PEM"))
}

#[test]
fn wildcard_peer_certificate_is_accepted_for_any_member_id() {
    let certificate = |hosts: &[&str]| certificate("x", hosts);
    let all = certificate(&["*.raft-node.internal"]);
    assert!(all.speaks_for(1) && all.speaks_for(u64::MAX));
    let single = certificate(&["node1", "1.raft-node.internal"]);
    assert!(single.speaks_for(1) && !single.speaks_for(11) && !single.speaks_for(2));
    assert!(!certificate(&["node1", "*.internal"]).speaks_for(1));
}

#[test]
fn each_faulty_tls_file_is_reported_on_its_own_line() {
    let mut fixture = Fixture::new();
    fixture.settings.key_file = fixture.path().join("missing.pem");
    fixture.settings.ca_file = Some(fixture.path().join("missing-too.pem"));
    let faults = fixture.faults();
    assert_eq!(faults.lines().count(), 2, "{faults}");
    assert!(faults.starts_with("RAFT_TLS_KEY_FILE=") && faults.contains("cannot be read"));

    let mut fixture = Fixture::new();
    let (_, other_key) = fixture.authority.issue("other", &[]).write(fixture.path(), "other");
    fixture.settings.key_file = other_key;
    assert!(fixture.faults().contains("is not the key of the certificate in RAFT_TLS_CERT_FILE"));

    let mut fixture = Fixture::new();
    let expired = fixture.authority.issue_until("own", &["127.0.0.1"], 2001);
    let (cert_file, key_file) = expired.write(fixture.path(), "expired");
    fixture.settings.cert_file = cert_file;
    fixture.settings.key_file = key_file;
    assert!(fixture.faults().contains("the certificate expired"), "{}", fixture.faults());

    let mut fixture = Fixture::new();
    fixture.settings.member = Some(1);
    assert!(Port::open(&fixture.settings, Role::Peers).is_ok());
    fixture.settings.member = Some(3);
    assert!(fixture.faults().contains("not valid for 3.raft-node.internal"));

    let mut fixture = Fixture::new();
    fixture.settings.crl_file = Some(write(fixture.path(), "crl.pem", "nonsense"));
    assert!(fixture.faults().starts_with("RAFT_TLS_CRL_FILE="), "{}", fixture.faults());
}

#[tokio::test]
async fn tls_reload_switches_to_new_files_only_if_they_are_valid() {
    let fixture = Fixture::new();
    let (port, mut watcher) = fixture.open(Role::Clients);
    assert!(watcher.look().is_none(), "nothing is new");

    fs::write(&fixture.settings.cert_file, "broken").expect("write");
    assert!(watcher.look().is_none(), "a changed file is not loaded before the second poll");
    let faults = watcher.look().expect("a report").expect_err("the file is broken").to_string();
    assert!(faults.contains("holds no certificate"), "{faults}");
    assert!(watcher.look().is_none(), "a fault is reported only once");
    let alice = fixture.client(Some(&fixture.authority.issue("alice", &[])));
    assert!(handshake(&port, &alice, None).await.is_ok(), "the old certificate stays in use");

    // After a change of CA, clients of the old one are refused.
    let authority = Authority::new("another");
    authority.issue("own", &["127.0.0.1"]).write(fixture.path(), "own");
    write(fixture.path(), "ca.pem", &authority.pem);
    assert!(watcher.look().is_none());
    assert_eq!(watcher.look(), Some(Ok(())));
    assert!(handshake(&port, &alice, None).await.is_err());
    let bob = fixture.client(Some(&authority.issue("bob", &[])));
    assert!(handshake(&port, &bob, None).await.is_ok());
    drop(port);
    assert!(!watcher.is_needed());
}

#[test]
fn a_renewed_certificate_is_served_as_soon_as_it_is_valid() {
    const IN_2096_S: i64 = 4_000_000_000;
    let fixture = Fixture::new();
    let (port, mut watcher) = fixture.open(Role::Clients);
    let old = port.expires_s();
    fixture.authority.issue_between("own", &["127.0.0.1"], 2090, 2099).write(fixture.path(), "own");
    assert!(watcher.look().is_none(), "a changed file is not loaded before the second poll");
    let faults = watcher.look().expect("a report").expect_err("not valid yet").to_string();
    assert!(faults.starts_with("RAFT_TLS_CERT_FILE=") && faults.contains("not valid yet"));
    assert!(watcher.look().is_none(), "a fault is reported only once");
    assert_eq!(port.expires_s(), old);
    assert_eq!(watcher.look_at(IN_2096_S), Some(Ok(())));
    assert_ne!(port.expires_s(), old);
}

#[tokio::test]
async fn tls_port_opens_even_if_its_certificate_is_not_valid_yet() {
    let fixture = Fixture::new();
    assert_eq!(fixture.open(Role::Clients).0.not_valid_yet(), None);
    let early = |until| fixture.authority.issue_between("own", &["127.0.0.1"], 2090, until);
    early(2098).write(fixture.path(), "own");
    let (port, mut watcher) = fixture.open(Role::Clients);
    assert!(port.not_valid_yet().is_some());
    let alice = fixture.client(Some(&fixture.authority.issue("alice", &[])));
    assert!(handshake(&port, &alice, None).await.is_err(), "clients decide by their own clocks");
    // A certificate that is not valid yet may replace another that is not valid yet.
    early(2099).write(fixture.path(), "own");
    assert!(watcher.look().is_none());
    assert_eq!(watcher.look(), Some(Ok(())));
}

#[test]
fn tls_files_count_as_reloaded_only_while_those_on_disk_are_in_use() {
    let fixture = Fixture::new();
    let (port, mut watcher) = fixture.open(Role::Clients);
    let mut is_confirmed = || {
        let before = port.confirmed_at();
        (0..3).for_each(|_| drop(watcher.look()));
        port.confirmed_at() > before
    };
    assert!(is_confirmed());
    fs::write(&fixture.settings.cert_file, "broken").expect("write");
    assert!(!is_confirmed());
    fixture.authority.issue("own", &["127.0.0.1"]).write(fixture.path(), "own");
    assert!(is_confirmed());
}

fn start_of(year: i32) -> i64 {
    rcgen::date_time_ymd(year, 1, 1).unix_timestamp()
}

#[test]
fn port_expires_with_the_ca_of_its_callers_only_if_it_verifies_callers() {
    let mut fixture = Fixture::new();
    write(fixture.path(), "ca.pem", &Authority::until("callers", 2090).pem);
    for (client_auth, year, is_ca) in
        [(ClientAuth::Required, 2090, true), (ClientAuth::None, 2100, false)]
    {
        fixture.settings.client_auth = client_auth;
        let (port, _) = fixture.open(Role::Clients);
        assert_eq!((port.expires_s(), port.expiring_ca().is_some()), (Some(start_of(year)), is_ca));
    }
}

#[test]
fn revocation_lists_expire_with_the_first_ca_that_has_no_newer_list() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.open(Role::Clients).0.revocations_expire_s(), None);
    let (own, other) = (&fixture.authority, Authority::new("other"));
    write(fixture.path(), "ca.pem", &(own.pem.clone() + &other.pem));
    let lists = [(own, 2021), (own, 2080), (&other, 2070)];
    let lists = lists.map(|(ca, year)| ca.revoke_until(&[], year)).concat();
    fixture.settings.crl_file = Some(write(fixture.path(), "crl.pem", &lists));
    assert_eq!(fixture.open(Role::Clients).0.revocations_expire_s(), Some(start_of(2070)));
}
