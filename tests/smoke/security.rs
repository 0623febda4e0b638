//! Tests of user authentication, TLS and the peers' shared secret.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use harness::certificates::{Authority, write};
use harness::steps::tls::{addresses, logs, run, started};
use harness::steps::users::{PUT, call, done, login, refused, with_users};
use harness::tls::Files;
use harness::{Client, Cluster, Options, eventually, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_honours_auth_tokens_and_role_revocations_even_after_a_restart() {
    let (mut cluster, lead) = with_users(Options::default().long_timeouts()).await;
    let root = login(&mut cluster, 1, "root").await;
    let ann = login(&mut cluster, 1, "ann").await;
    for id in [1, 2, 3] {
        done(&mut cluster, id, "kv/put", &ann, PUT).await;
        let nobody = call(&mut cluster, id, "kv/put", "", PUT).await;
        assert_eq!(nobody.status, 400, "{}", nobody.body);
    }

    cluster.kill(lead);
    cluster.restart(lead);
    for id in [1, 2, 3] {
        eventually("the member to be ready", async || {
            if cluster.client(id).serves("ready").await { Ok(()) } else { Err(id.to_string()) }
        })
        .await;
        eventually("the token to be accepted again", async || {
            let answer = call(&mut cluster, id, "kv/put", &ann, PUT).await;
            if answer.status == 200 { Ok(()) } else { Err(answer.body) }
        })
        .await;
    }

    let [first, other] = cluster.others(lead)[..] else { panic!("three members") };
    done(&mut cluster, first, "auth/user/revoke", &root, r#"{"name":"ann","role":"a"}"#).await;
    for id in [lead, other] {
        refused(&mut cluster, id, "kv/put", &ann, 403).await;
        refused(&mut cluster, id, "kv/range", &ann, 403).await;
    }
    done(&mut cluster, other, "auth/user/delete", &root, r#"{"name":"ann"}"#).await;
    refused(&mut cluster, first, "kv/put", &ann, 401).await;
}

/// Replaces the certificates as Kubernetes does: each file is a symlink into `..data`, which is
/// itself a symlink that is switched to a new folder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_loads_renewed_tls_certificates_without_a_restart() {
    let files = Files::new();
    let folder = |name: &str, authority: &Authority| {
        let folder = files.path(name);
        std::fs::create_dir(&folder).expect("a folder");
        authority.issue("node1", &["127.0.0.1"]).write(&folder, "tls");
        folder
    };
    let renewed = Authority::new("renewed");
    write(files.folder.path(), "renewed-ca.pem", &renewed.pem);
    let (old, new) = (folder("old", &files.authority), folder("new", &renewed));
    let broken = files.path("broken");
    std::fs::create_dir(&broken).expect("a folder");
    let data = files.path("..data");
    let switch_to = |to: &Path| {
        let next = files.path("..next");
        symlink(to, &next).expect("a link");
        std::fs::rename(next, &data).expect("the link is replaced");
    };
    switch_to(&old);

    let mut cluster = files.cluster(Options::single()).await;
    for (variable, name) in [("CERT_FILE", "tls.pem"), ("KEY_FILE", "tls-key.pem")] {
        let link = files.path(name);
        symlink(Path::new("..data").join(name), &link).expect("a link");
        cluster.member(1).set(&format!("RAFT_TLS_{variable}"), &link.display().to_string());
    }
    let mut cluster = started(cluster).await;
    let (client_addr, peer_addr) = addresses(&mut cluster);
    let serves = async |ca: &str| {
        // A new client, so that no earlier connection is reused.
        let client = Client::dialling(&files.dialer(ca), 1, &client_addr, &peer_addr);
        client.serves("ready").await
    };
    assert!(serves("ca.pem").await && !serves("renewed-ca.pem").await);

    switch_to(&broken);
    logs(&mut cluster, 1, "the old ones stay").await;
    assert!(serves("ca.pem").await);
    assert_eq!(run(cluster.member(1).command().arg("health")), (true, "SERVING\n".to_owned()));
    switch_to(&new);
    within(Duration::from_secs(20), "the new certificate to be served", async || {
        if serves("renewed-ca.pem").await { Ok(()) } else { Err("not serving".to_owned()) }
    })
    .await;
    assert!(!serves("ca.pem").await);
    let warnings = cluster.member(1).log().matches("the old ones stay").count();
    assert_eq!(warnings, 1, "repeated reload failures are logged once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_rejects_callers_without_the_shared_secret() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = |name: &str, text: &str| write(folder.path(), name, text).display().to_string();
    let secret = file("secret", "a-secret-of-this-cluster\n");
    let other = file("other", "a-secret-of-some-other-cluster\n");
    let options = Options::default().env("RAFT_PEER_SECRET_FILE", secret.clone());
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await;
    cluster.client(lead.id).surely_put("k", "v").await;

    cluster.join(4, &[lead.id], &[("RAFT_PEER_SECRET_FILE", &other)]);
    logs(&mut cluster, 4, "does not match this member's RAFT_PEER_SECRET_FILE").await;
    logs(&mut cluster, lead.id, "call refused").await;
    cluster.member(4).kill();
    let log = cluster.member(lead.id).log();
    assert!(!log.contains("a-secret-of"), "secrets are not logged");
    cluster.member(4).set("RAFT_PEER_SECRET_FILE", &secret);
    cluster.restart(4);
    cluster.voters(&[1, 2, 3, 4], lead.id).await;
}
