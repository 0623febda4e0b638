//! Tests of certificate chains with name constraints and policies, against both a member and etcd.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::launch::{self, Process};
use harness::tls::Files;
use harness::{Client, Member, TIMEOUT, etcd, eventually};
use raft_node::net::dial::Dialer;
use raft_node::net::tls::{Dialling, client_config};

/// Each case gives whether a chain is valid, and the extensions of its certificates from the root
/// to the leaf. ` / ` separates certificates, a space separates extensions, and `-` means no
/// extension.
const CHAINS: &[(bool, &str)] = &[
    (true, "- / permitted;URI:a.test / URI:spiffe://a.test/x"),
    (false, "- / permitted;URI:a.test / URI:spiffe://b.test/x"),
    (false, "excluded;URI:a.test / URI:spiffe://a.test/x"),
    (true, "- / permitted;email:a.test / email:u@a.test"),
    (false, "- / permitted;email:v@a.test / email:u@a.test"),
    (true, "permitted;DNS:etcd / - / DNS:*.etcd"),
    (false, "permitted;DNS:etcd / - / DNS:n1.etcd,DNS:a.test"),
    (false, "permitted;DNS:etcd / DNS:a.test / DNS:n1.etcd"),
    (true, "- / excluded;DNS:a.test / DNS:b.test"),
    (false, "- / excluded;DNS:a.test / DNS:x.a.test"),
    (true, "- / permitted;IP:10.0.0.0/255.0.0.0 / IP:10.1.1.1,DNS:a.test"),
    (false, "- / permitted;IP:10.0.0.0/255.0.0.0 / IP:11.1.1.1"),
    (true, "- / nameConstraints=permitted;dirName:name / -"),
    (false, "- / permitted;dirName:name / -"),
    (true, "1.2.3 / 1.2.3 / 1.2.4"),
    (true, "- / 1.2.3 requireExplicitPolicy:0 / 1.2.3"),
    (false, "- / 1.2.3 requireExplicitPolicy:0 / 1.2.4"),
    (false, "- / 1.2.3 requireExplicitPolicy:1 / -"),
    (true, "- / 1.2.3 requireExplicitPolicy:2 / -"),
    (false, "- / - / requireExplicitPolicy:0"),
    (true, "- / 2.5.29.32.0 requireExplicitPolicy:0 / 1.2.4"),
    (true, "- / 1.2.3 requireExplicitPolicy:0 / 2.5.29.32.0"),
    (false, "- / 1.2.3 requireExplicitPolicy:0 inhibitAnyPolicy=0 / 2.5.29.32.0"),
    (true, "- / 1.2.3 requireExplicitPolicy:0 policyMappings=1.2.3:1.2.4 / 1.2.4"),
    (false, "- / 1.2.3 requireExplicitPolicy:0 policyMappings=1.2.3:1.2.4 / 1.2.3"),
    (
        false,
        "- / 1.2.3 requireExplicitPolicy:0,inhibitPolicyMapping:0 / \
         1.2.3 policyMappings=1.2.3:1.2.4 / 1.2.4",
    ),
];

/// Translates an extension in [`CHAINS`] into a line of OpenSSL configuration.
fn extension(word: &str) -> String {
    let name = match word {
        "-" => return String::new(),
        _ if word.contains('=') => "",
        _ if word.contains(';') => "nameConstraints=critical,",
        _ if word.starts_with("require") => "policyConstraints=critical,",
        _ if word.contains(':') => "subjectAltName=",
        _ => "certificatePolicies=critical,",
    };
    format!("{name}{word}\n")
}

/// Writes the chain to `NUMBER.pem`, and returns its root. All certificates have the same key.
fn write_chain(folder: &Path, number: usize, chain: &str) -> String {
    let levels: Vec<&str> = chain.split(" / ").collect();
    let mut certificates = Vec::new();
    for (level, words) in levels.iter().enumerate() {
        let extensions: String = words.split(' ').map(extension).collect();
        let is_ca = level + 1 < levels.len();
        let settings =
            format!("[name]\nCN=a\n[own]\nbasicConstraints=critical,CA:{is_ca}\n{extensions}");
        fs::write(folder.join("settings"), settings).expect("written");
        let mut openssl = Command::new("openssl");
        openssl.current_dir(folder).args(["req", "-x509", "-key", "alice-key.pem"]);
        openssl.args(["-config", "settings", "-extensions", "own", "-subj"]);
        openssl.arg(format!("/CN={number}.{level}"));
        if level > 0 {
            openssl.args(["-CA", "issuer.pem", "-CAkey", "alice-key.pem"]);
        }
        let made = openssl.output().expect("openssl is installed");
        assert!(made.status.success(), "{chain}: {made:?}");
        fs::write(folder.join("issuer.pem"), &made.stdout).expect("written");
        certificates.insert(0, String::from_utf8(made.stdout).expect("PEM"));
    }
    let root = certificates.pop().expect("a root");
    fs::write(folder.join(format!("{number}.pem")), certificates.concat()).expect("written");
    root
}

/// Asserts that a server accepts exactly the valid [`CHAINS`]. `command` must start a server that
/// takes etcd's flags and listens at the given member's addresses.
async fn check_chains(command: fn(&Member) -> Command) {
    let files = Files::new();
    let folder = files.folder.path();
    let mut roots = files.authority.pem.clone();
    roots.extend(CHAINS.iter().enumerate().map(|(at, (_, chain))| write_chain(folder, at, chain)));
    fs::write(files.path("roots.pem"), roots).expect("written");
    files.authority.issue("server", &["127.0.0.1"]).write(folder, "server");
    let member = Member::new(1, folder, Vec::new());
    let mut command = command(&member);
    command.current_dir(folder).args(["--cert-file=server.pem", "--key-file=server-key.pem"]);
    command.arg("--trusted-ca-file=roots.pem");
    let _server = Process::spawn_logged(&mut command, &files.path("log")).expect("a program");
    let status = async |name: &str| {
        let pair = (files.path(name), files.path("alice-key.pem"));
        let config = client_config(&files.path("ca.pem"), Some((&pair.0, &pair.1)));
        let dialer = Dialer::secured(Dialling::Fixed(config.expect(name)));
        let client = Client::dialling(&dialer, 1, &member.client_addr, &member.peer_addr);
        client.with_deadline(TIMEOUT).status().await.map_err(|status| status.to_string())
    };
    eventually("the server", async || status("alice.pem").await).await;
    for (number, (is_valid, chain)) in CHAINS.iter().enumerate() {
        assert_eq!(status(&format!("{number}.pem")).await.is_ok(), *is_valid, "{chain}");
    }
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn member_enforces_x509_name_constraints_and_policies() {
    check_chains(|member| {
        let mut command = member.command();
        command.args(["etcd", "--listen-peer-urls", &format!("http://{}", member.peer_addr)]);
        command.arg(format!("--listen-client-urls=https://{}", member.client_addr));
        command
    })
    .await;
}

#[tokio::test]
#[ignore = "needs openssl, and an etcd that was built with Go 1.24 or later"]
async fn etcd_enforces_x509_name_constraints_and_policies() {
    check_chains(|member| {
        let url = format!("https://{}", member.client_addr);
        let peer_urls = [format!("http://{}", member.peer_addr)];
        launch::etcd(&etcd::binary(), &member.data_dir, &url, &peer_urls, 0)
    })
    .await;
}
