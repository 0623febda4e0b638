//! Tests of certificates, keys and revocation lists from openssl, cfssl and keytool
//! (`tests/fixtures/pki/make.sh`), against both a member and etcd. Both must give the same verdict,
//! except in the cases marked `OnlyEtcd`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::launch::{self, Process};
use harness::{Client, Member, etcd, eventually, free_port, http};
use raft_node::net::dial::Dialer;
use raft_node::net::tls::{
    ClientAuth, Dialling, MinVersion, PeerIdentity, Port, PresentedCertificate, Role, Settings,
    client_config, explain,
};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

/// The path of a file in `tests/fixtures/pki/files`. The file of a leaf certificate also holds its
/// key and its chain.
fn file(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/pki/files").join(name);
    if path.extension().is_some() { path } else { path.with_extension("pem") }
}

fn text(name: &str) -> String {
    file(name).display().to_string()
}

#[derive(Clone, Copy, Debug)]
enum Verdict {
    Accepted,
    /// Refused, with this text in the error.
    Refused(&'static str),
    /// raft-node refuses the case with this error text, although etcd accepts it.
    OnlyEtcd(&'static str),
}
use Verdict::{Accepted, OnlyEtcd, Refused};

impl Verdict {
    fn assert(self, case: &str, seen: Result<(), String>) {
        match (self, seen) {
            (Accepted, Ok(())) => {}
            (Refused(words) | OnlyEtcd(words), Err(why)) if why.contains(words) => {}
            (_, seen) => panic!("{case}: expected {self:?}, found {seen:?}"),
        }
    }

    fn by_etcd(self) -> bool {
        !matches!(self, Refused(_))
    }
}

/// Certificates and their expected verdicts, with `cas.pem` as the CA file.
const CERTIFICATES: &[(&str, Verdict)] = &[
    ("plain", Accepted),
    ("version-1", Accepted),
    ("leaf-ca", Accepted),
    ("any-usage", Accepted),
    ("policy", Accepted),
    ("p384", Accepted),
    ("p521", Accepted),
    ("rsa", Accepted),
    ("ed25519", Accepted),
    ("cfssl", Accepted),
    ("java256", Accepted),
    ("java521", Accepted),
    ("p256-sha512", Accepted),
    ("p384-sha512", Accepted),
    ("p521-sha256", Accepted),
    ("p521-sha384", Accepted),
    ("p521-sha512", Accepted),
    ("pss", Accepted),
    ("of-v1-root", Accepted),
    ("of-renewed", Accepted),
    ("of-middle", Accepted),
    ("of-trusted-middle", Accepted),
    ("of-next", Accepted),
    ("pinned", Accepted),
    ("pinned-v1", Accepted),
    ("self-signed", Accepted),
    ("expired", Refused("has expired")),
    ("other-usage", Refused("lacks the extended key usage")),
    ("unknown-critical", Refused("critical extension")),
    ("sha1", Refused("SHA-1")),
    ("of-stranger", Refused("not signed by a CA")),
    ("v1-of-stranger", Refused("not signed by a CA")),
    ("of-expired", Refused("\"CN=ca-expired\" has expired")),
    ("of-pinned", Refused("\"CN=pinned\" is not a CA")),
    ("of-plain", Refused("\"CN=plain\" is not a CA")),
    ("of-version-1", Refused("is not a CA")),
    ("of-no-signing", Refused("is not a CA")),
    ("of-mail", Refused("\"CN=ca-mail\" lacks the extended key usage")),
    ("of-too-deep", Refused("pathlen")),
    ("out-of-bounds", Refused("name constraints")),
    ("of-pinned-v1", OnlyEtcd("is not a CA")),
    ("of-weak", OnlyEtcd("RSA key of 1024 bits")),
];

/// Revocation lists, each with client certificates and their expected verdicts.
const LISTS: &[(&str, &[(&str, Verdict)])] = &[
    ("version-1.crl", &[("revoked", Refused("revoked")), ("of-next", Accepted)]),
    ("cfssl.crl", &[("revoked", Refused("revoked")), ("of-next", Accepted)]),
    (
        "chain.crl",
        &[
            ("revoked", Refused("revoked")),
            ("of-middle", Refused("\"CN=middle\" is revoked")),
            ("of-trusted-middle", OnlyEtcd("\"CN=trusted-middle\" is revoked")),
        ],
    ),
];

/// Pairs of a server certificate and a key, with their expected verdicts.
const SERVERS: &[(&str, &str, Verdict)] = &[
    ("leaf-ca", "leaf-ca", Accepted),
    ("self-signed", "self-signed", Accepted),
    ("cfssl", "cfssl", Accepted),
    ("java256", "java256", Accepted),
    ("java521", "java521", Accepted),
    ("plain", "plain-old.key", Accepted),
    ("plain", "plain-parameters.key", Accepted),
    ("p384", "p384-bare.key", Accepted),
    ("p384", "p384-old.key", Accepted),
    ("p521", "p521-old.key", Accepted),
    ("rsa", "rsa-old.key", Accepted),
    ("rsa", "rsa-mislabelled.key", Accepted),
    ("plain", "encrypted.key", Refused("encrypted.key\": holds an encrypted key")),
    ("plain", "encrypted-old.key", Refused("holds an encrypted key")),
    ("plain", "secp256k1.key", Refused("a kind of key that is not supported")),
    ("plain", "p384", Refused("is not the key of the certificate")),
    ("rsa1024", "rsa1024", OnlyEtcd("rsa1024.pem\": has an RSA key of 1024 bits")),
];

fn open(name: &str, list: Option<&str>, role: Role) -> Result<Port, String> {
    let settings = Settings {
        variables: "RAFT_TLS_",
        cert_file: file(name),
        key_file: file(name),
        ca_file: Some(file("cas")),
        crl_file: list.map(file),
        client_auth: ClientAuth::Required,
        allowed_cn: Vec::new(),
        allowed_hostnames: Vec::new(),
        member: None,
        identity: PeerIdentity::Id,
        min_version: MinVersion::Tls12,
    };
    Port::open(&settings, role).map(|(port, _)| port).map_err(|faults| faults.to_string())
}

fn presenting(name: &str) -> Dialling {
    let config = client_config(&file("cas"), Some((&file(name), &file(name))));
    Dialling::Fixed(config.expect(name))
}

/// The result of a handshake at the server and at the client.
async fn handshake(port: &Port, client: &Dialling) -> [Result<(), String>; 2] {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let dialled = TcpStream::connect(listener.local_addr().expect("an address")).await;
    let (accepted, _) = listener.accept().await.expect("a connection");
    let (served, dialled) = tokio::join!(
        port.accept(accepted, PresentedCertificate::default()),
        client.secure("127.0.0.1", None, dialled.expect("a connection"))
    );
    [served.map(drop), dialled.map(drop)].map(|side| side.map_err(|why| explain(&why)))
}

#[tokio::test]
async fn certificates_are_verified_alike_on_client_peer_and_outgoing_connections() {
    let lists = LISTS.iter().map(|(list, cases)| (Some(*list), *cases));
    // Also test revocation lists in PEM and base64. They are not in `LISTS`, because etcd cannot
    // read them.
    let other_forms = ["two.crl", "cfssl-base64.crl"].map(|list| (Some(list), LISTS[0].1));
    for (list, cases) in lists.chain(other_forms).chain([(None, CERTIFICATES)]) {
        let [clients, peers] =
            [Role::Clients, Role::Peers].map(|role| open("p384", list, role).expect("sound files"));
        for (name, verdict) in cases {
            for port in [&clients, &peers] {
                let [served, _] = handshake(port, &presenting(name)).await;
                verdict.assert(&format!("the client {name}, {list:?}"), served);
            }
            let dialled = match open(name, None, Role::Peers) {
                Ok(server) => {
                    let [_, dialled] = handshake(&server, &Dialling::Members(peers.clone())).await;
                    dialled
                }
                Err(fault) => Err(fault.replace("certificate expired", "has expired")),
            };
            // Version 1 certificates are refused as server certificates: they cannot name a host.
            let has_no_host = ["version-1", "pinned-v1"].contains(name);
            let verdict = if has_no_host { Refused("not valid for 127.0.0.1") } else { *verdict };
            verdict.assert(&format!("the server {name}, {list:?}"), dialled);
        }
    }
}

#[test]
fn crl_of_unknown_ca_is_refused() {
    let fault = open("plain", Some("stranger.crl"), Role::Clients).map(drop);
    Refused("stranger.crl\": the revocation list issued by \"CN=ca\" is not signed")
        .assert("a list", fault);
}

/// A single-member cluster of this program or of etcd, stopped on drop.
struct Server {
    process: Process,
    addr: String,
    folder: TempDir,
}

impl Server {
    /// Starts a member. Each setting consists of a variable, the matching etcd flag, and the value.
    fn member(settings: &[(&str, &str, String)]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let member = Member::new(1, folder.path(), Vec::new());
        let mut command = member.command();
        command.env("RAFT_BCRYPT_COST", "4");
        command.envs(settings.iter().map(|(variable, _, value)| (variable, value)));
        Self::spawn(command, member.client_addr.clone(), folder)
    }

    fn etcd(settings: &[(&str, &str, String)]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let [addr, peer] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let has_tls = settings.iter().any(|(_, flag, _)| *flag == "cert-file");
        let url = format!("{}://{addr}", if has_tls { "https" } else { "http" });
        let (data_dir, peer_urls) = (folder.path().join("data"), [format!("http://{peer}")]);
        let mut command = launch::etcd(&etcd::binary(), &data_dir, &url, &peer_urls, 0);
        command.args(["--bcrypt-cost=4", "--heartbeat-interval=20", "--election-timeout=200"]);
        command.args(settings.iter().map(|(_, flag, value)| format!("--{flag}={value}")));
        Self::spawn(command, addr, folder)
    }

    fn spawn(mut command: Command, addr: String, folder: TempDir) -> Self {
        let process = Process::spawn_logged(&mut command, &folder.path().join("log"));
        Self { process: process.expect("a program"), addr, folder }
    }

    async fn serves(&self, client: &str) -> bool {
        let client =
            Client::dialling(&Dialer::secured(presenting(client)), 1, &self.addr, &self.addr);
        client.with_deadline(Duration::from_secs(20)).status().await.is_ok()
    }

    /// Waits until the server answers over TLS. If it exits instead, returns its log as the error.
    async fn started(&mut self) -> Result<(), String> {
        eventually("the server to serve or to end", async || {
            if self.process.try_wait().expect("a child").is_some() {
                let log = std::fs::read_to_string(self.folder.path().join("log"));
                return Ok(Err(log.expect("its log")));
            }
            if self.serves("p384").await { Ok(Ok(())) } else { Err("not serving".to_owned()) }
        })
        .await
    }

    /// Turns authentication on, and logs `root` in.
    async fn login(&self) -> String {
        eventually("the server to be healthy", async || {
            let answer = http::request(&self.addr, "GET", "/health").await;
            if answer.is_ok_and(|answer| answer.status == 200) {
                Ok(())
            } else {
                Err(String::new())
            }
        })
        .await;
        let mut last = String::new();
        for (path, body) in [
            ("user/add", r#"{"name":"root","password":"root"}"#),
            ("role/add", r#"{"name":"root"}"#),
            ("user/grant", r#"{"user":"root","role":"root"}"#),
            ("enable", "{}"),
            ("authenticate", r#"{"name":"root","password":"root"}"#),
        ] {
            let answer = http::post(&self.addr, &format!("/v3/auth/{path}"), body).await;
            assert_eq!(answer.status, 200, "{path}: {}", answer.body);
            last = answer.body;
        }
        let (_, token) = last.split_once(r#""token":""#).expect("a token");
        token.split('"').next().expect("its end").to_owned()
    }

    async fn accepts(&self, token: &str) -> bool {
        let header = format!("Authorization: {token}\r\n");
        let mut call =
            http::Exchange::begin(&self.addr, "/v3/auth/user/list", &header, Some("{}")).await;
        call.whole().await.status == 200
    }
}

fn tls(cert: &str, key: &str, list: Option<&str>) -> Vec<(&'static str, &'static str, String)> {
    let mut settings = vec![
        ("RAFT_TLS_CERT_FILE", "cert-file", text(cert)),
        ("RAFT_TLS_KEY_FILE", "key-file", text(key)),
        ("RAFT_TLS_CA_FILE", "trusted-ca-file", text("cas")),
    ];
    settings.extend(list.map(|list| ("RAFT_TLS_CRL_FILE", "client-crl-file", text(list))));
    settings
}

/// Starts a server with these settings.
type Start = fn(&[(&str, &str, String)]) -> Server;

async fn check_client_certificates(start: Start, is_accepted: fn(Verdict) -> bool) {
    let lists = LISTS.iter().map(|(list, cases)| (Some(*list), *cases));
    for (list, cases) in lists.chain([(None, CERTIFICATES)]) {
        let mut server = start(&tls("any-usage", "any-usage", list));
        server.started().await.expect("sound files");
        for (name, verdict) in cases {
            assert_eq!(server.serves(name).await, is_accepted(*verdict), "{name} {list:?}");
        }
    }
}

#[tokio::test]
async fn member_accepts_or_refuses_each_client_certificate_fixture_as_listed() {
    check_client_certificates(Server::member, |verdict| matches!(verdict, Accepted)).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_accepts_or_refuses_each_client_certificate_fixture_as_listed() {
    check_client_certificates(Server::etcd, Verdict::by_etcd).await;
}

#[tokio::test]
async fn member_accepts_only_supported_tls_server_keys() {
    for (cert, key, verdict) in SERVERS {
        verdict.assert(key, Server::member(&tls(cert, key, None)).started().await);
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_accepts_or_refuses_each_tls_server_key_fixture_as_listed() {
    // Skip the weak keys that only etcd accepts: the test's client cannot verify their signatures.
    for (cert, key, verdict) in SERVERS.iter().filter(|case| !matches!(case.2, OnlyEtcd(_))) {
        let started = Server::etcd(&tls(cert, key, None)).started().await;
        assert_eq!(started.is_ok(), verdict.by_etcd(), "{key}");
    }
}

fn jwt(method: &str, keys: &str) -> [(&'static str, &'static str, String); 1] {
    [("RAFT_AUTH_TOKEN", "auth-token", format!("jwt,sign-method={method},ttl=1.5h,{keys}"))]
}

/// JWT signing methods, each with a private key and an optional public key.
const TOKEN_KEYS: [(&str, &str, Option<&str>); 7] = [
    ("ES256", "plain-old.key", None),
    ("ES384", "p384-bare.key", None),
    ("ES512", "p521", Some("p521.pub")),
    ("RS256", "rsa-old.key", Some("rsa.crt")),
    ("PS512", "rsa", None),
    ("RS384", "rsa", Some("rsa.pub")),
    ("EdDSA", "ed25519", None),
];

fn key_options(private: &str, public: Option<&str>) -> String {
    let public = public.map_or_default(|name| format!(",pub-key={}", text(name)));
    format!("priv-key={}{public}", text(private))
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn member_and_etcd_accept_each_others_json_web_tokens() {
    // Skip EdDSA, and RS384 with its PKCS#1 public key: etcd 3.5 supports neither.
    let known = TOKEN_KEYS.into_iter().filter(|(method, ..)| !["EdDSA", "RS384"].contains(method));
    for (method, private, public) in known {
        let settings = jwt(method, &key_options(private, public));
        let (member, etcd) = (Server::member(&settings), Server::etcd(&settings));
        let (member_token, etcd_token) = (member.login().await, etcd.login().await);
        assert!(member.accepts(&etcd_token).await && etcd.accepts(&member_token).await, "{method}");
    }
}

#[tokio::test]
async fn json_web_tokens_work_with_each_signing_method() {
    for (method, private, public) in TOKEN_KEYS {
        let member = Server::member(&jwt(method, &key_options(private, public)));
        assert!(member.accepts(&member.login().await).await, "{method}");
    }
    let mut member = Server::member(&jwt("ES256", &format!("priv-key={}", text("encrypted.key"))));
    Refused("encrypted.key holds an encrypted key").assert("a token's key", member.started().await);
}

#[tokio::test]
async fn member_accepts_a_jwt_only_if_its_claims_are_valid() {
    check_claims(Server::member).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_accepts_a_jwt_only_if_its_claims_are_valid() {
    check_claims(Server::etcd).await;
}

async fn check_claims(start: Start) {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    let settings = jwt("HS256", &format!("priv-key={}", text("ca")));
    let secret = std::fs::read(file("ca")).expect("any file is a secret");
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &secret);
    let server = start(&settings);
    server.login().await;
    for (claims, is_valid) in [
        (r#""revision":4"#, true),
        (r#""revision":4.0,"aud":"other","iss":7"#, true),
        (r#""revision":4,"nbf":1,"iat":1.5,"exp":9999999999"#, true),
        (r#""revision":4,"nbf":9999999999"#, false),
        (r#""revision":4,"iat":9999999999"#, false),
        (r#""revision":4,"exp":1"#, false),
        (r#""revision":4,"exp":"never""#, false),
        (r#""revision":4,"exp":null"#, false),
        (r#""exp":9999999999"#, false),
    ] {
        let parts = [r#"{"alg":"HS256"}"#.to_owned(), format!(r#"{{"username":"root",{claims}}}"#)];
        let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = URL_SAFE_NO_PAD.encode(ring::hmac::sign(&key, signed.as_bytes()));
        assert_eq!(server.accepts(&format!("{signed}.{signature}")).await, is_valid, "{claims}");
    }
}
