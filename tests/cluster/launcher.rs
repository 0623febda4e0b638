//! Tests of members that are started with etcd's command line.

use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use harness::steps::launcher::{Launched, directory, free_address, initial_cluster, voters};
use harness::tls::Files;
use harness::{Client, TIMEOUT, etcd, eventually, http};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use tonic::Code;

async fn responds(addr: &str, path: &str, status: u16) {
    eventually(&format!("{status} from {path}"), async || {
        match http::request(addr, "GET", path).await {
            Ok(response) if response.status == status => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test]
async fn kubeadms_steps_to_add_start_and_promote_a_learner_succeed() {
    let (root, files, probes) = (directory(), Files::new(), free_address());
    let [mut first, mut second] = [1, 2].map(|n| Launched::with_certificates(n, &root, &files));
    first.start(&initial_cluster(&[&first]));
    let client = first.tls_client(&files);
    client.surely_put("key", "value").await;

    let joining = format!(
        "{} --initial-cluster-state=existing --listen-metrics-urls=http://{probes}",
        initial_cluster(&[&first, &second])
    );
    second.start(&joining);
    second.member.logged("Run `etcdctl member add m2 --peer-urls=https://").await;
    voters(&client, &["m1"]).await;

    let add = pb::MemberAddRequest { peer_ur_ls: vec![second.peer_url.clone()], is_learner: true };
    let added = client.members().member_add(add).await.expect("added").into_inner();
    let id = added.member.expect("the new member").id;
    responds(&probes, "/readyz/serializable_read", 200).await;
    responds(&probes, "/readyz/non_learner", 503).await;
    eventually("the promotion", async || {
        let promoted = client.members().member_promote(pb::MemberPromoteRequest { id }).await;
        promoted.map_err(|status| status.to_string())
    })
    .await;
    responds(&probes, "/readyz", 200).await;

    second.member.kill();
    second.start(&joining);
    assert_eq!(second.tls_client(&files).sure_value("key").await, Some(b"value".to_vec()));
    assert_eq!(voters(&client, &["m1", "m2"]).await[1].id, id);
}

#[tokio::test]
async fn replica_joins_only_after_member_add() {
    let root = directory();
    let [mut first, mut replica] = [1, 2].map(|number| Launched::plain(number, &root));
    first.start("");
    let client = first.client();
    client.surely_put("key", "value").await;
    replica.member.set("RAFT_ROLE", "replica");
    let flags =
        format!("{} --initial-cluster-state=existing", initial_cluster(&[&first, &replica]));
    replica.start(&flags);
    replica.member.logged("etcdctl member add m2").await;
    let add = pb::MemberAddRequest { peer_ur_ls: vec![replica.peer_url.clone()], is_learner: true };
    assert_eq!(client.members().member_add(add).await.expect("added").get_ref().members.len(), 2);
    for _ in 0..2 {
        // The write proves that the member is a replica: a plain learner refuses writes.
        replica.client().surely_put("at", "the replica").await;
        replica.member.kill();
        replica.start(&flags);
    }
}

#[tokio::test]
async fn node_with_variables_does_not_add_itself_to_an_open_cluster_with_etcds_flags() {
    let root = directory();
    let mut first = Launched::plain(1, &root);
    first.start("");
    first.client().surely_put("key", "value").await;
    let mut stranger = harness::Member::new(9, root.path(), Vec::new());
    stranger.set("RAFT_JOIN", &first.member.peer_addr);
    stranger.set("RAFT_CLUSTER_TOKEN", "etcd-cluster");
    stranger.start();
    stranger.logged("admits a new member only after `etcdctl member add`").await;
    voters(&first.client(), &["m1"]).await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn member_joins_with_the_variables_that_etcdctl_prints() {
    let root = directory();
    let [mut first, mut second] = [1, 2].map(|number| Launched::plain(number, &root));
    first.start("");
    first.client().surely_put("key", "value").await;
    let added = Command::new("etcdctl")
        .args(["--endpoints", &first.member.client_addr, "--command-timeout", "30s"])
        .args(["member", "add", &second.name, "--peer-urls", &second.peer_url])
        .output()
        .expect("etcdctl is installed");
    assert!(added.status.success(), "{added:?}");
    let printed = String::from_utf8_lossy(&added.stdout);
    for (name, value) in printed.lines().filter_map(|line| line.split_once('=')) {
        second.member.set(name, value.trim_matches('"'));
    }
    second.start("");
    voters(&first.client(), &["m1", "m2"]).await;
    assert_eq!(second.client().sure_value("key").await, Some(b"value".to_vec()));
}

#[tokio::test]
async fn member_serves_keys_on_plain_and_tls_client_urls_but_not_on_its_metrics_port() {
    let (root, files) = (directory(), Files::new());
    let (plain, metrics) = (free_address(), free_address());
    let mut launched = Launched::with_certificates(1, &root, &files);
    let urls = [format!("https://{}", launched.member.client_addr), format!("http://{plain}")];
    launched.start(&format!(
        "--listen-client-urls {0} --advertise-client-urls {0} \
         --listen-metrics-urls http://{metrics}",
        urls.join(",")
    ));
    launched.tls_client(&files).surely_put("key", "value").await;
    let client = Client::new(1, &plain, &launched.member.peer_addr);
    assert_eq!(client.sure_value("key").await, Some(b"value".to_vec()));
    assert_eq!(voters(&client, &["m1"]).await[0].client_ur_ls, urls);
    launched.client().get("key").await.expect_err("that address has TLS");

    for path in ["/metrics", "/health", "/livez", "/readyz", "/version"] {
        responds(&metrics, path, 200).await;
    }
    for path in ["/", "/status", "/cluster"] {
        assert_eq!(http::get(&metrics, path).await.status, 404, "{path}");
    }
    assert_eq!(http::post(&metrics, "/v3/kv/range", r#"{"key":"a2V5"}"#).await.status, 404);
    Client::new(1, &metrics, &metrics).get("key").await.expect_err("there is no gRPC");
}

#[tokio::test]
async fn root_password_guards_a_new_cluster_from_its_first_request() {
    let root = directory();
    let mut all = [1, 2].map(|number| Launched::plain(number, &root));
    let flags = initial_cluster(&all.each_ref());
    for launched in &mut all {
        launched.member.set("ETCD_ROOT_PASSWORD", "first");
        launched.start(&flags);
    }
    let client = all[0].client();
    eventually("a refusal for lack of a user", async || {
        client.get_local("key").await.expect_err("nothing is read without a user");
        let status = client.put("key", "value").await.expect_err("a write needs a user");
        if status.message().contains("user name is empty") {
            Ok(())
        } else {
            Err(status.to_string())
        }
    })
    .await;

    all[1].member.kill();
    all[1].member.set("ETCD_ROOT_PASSWORD", "second");
    all[1].start(&flags);
    let mut auth = AuthClient::new(all[1].client().channel());
    let login =
        |password: &str| pb::AuthenticateRequest { name: "root".into(), password: password.into() };
    eventually("a login", async || {
        auth.authenticate(login("first")).await.map_err(|status| status.to_string())
    })
    .await;
    let refused = auth.authenticate(login("second")).await.expect_err("the cluster is not new");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
}

#[tokio::test]
async fn member_applies_a_replicated_transaction_that_exceeds_its_own_max_txn_ops() {
    let root = directory();
    let mut all = [1, 2].map(|number| Launched::plain(number, &root));
    let flags = initial_cluster(&all.each_ref());
    all[0].start(&format!("{flags} --max-txn-ops 200"));
    all[1].start(&flags);
    let txn = |count: usize| {
        let put = |number| pb::PutRequest {
            key: format!("key{number}").into(),
            value: "value".into(),
            ..Default::default()
        };
        let op = |number| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put(number))),
        };
        pb::TxnRequest { success: (1..=count).map(op).collect(), ..Default::default() }
    };
    let [generous, strict] = all.each_ref().map(Launched::client);
    eventually("the transaction", async || {
        generous.kv().txn(txn(200)).await.map_err(|status| status.to_string())
    })
    .await;
    assert_eq!(strict.sure_value("key200").await, Some(b"value".to_vec()));
    for (client, count) in [(&generous, 201), (&strict, 129)] {
        let refused = client.kv().txn(txn(count)).await.expect_err("beyond the limit");
        assert!(refused.message().contains("too many operations"), "{refused}");
    }
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn self_signed_port_offers_only_the_configured_tls_version_and_cipher_suite() {
    let root = directory();
    let mut launched = Launched::new(1, &root, "http", "https");
    launched.start(
        "--auto-tls --tls-max-version TLS1.2 --cipher-suites \
         TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_RSA_WITH_AES_128_CBC_SHA",
    );
    let addr = &launched.member.client_addr;
    eventually("the port", async || TcpStream::connect(addr).map_err(|error| error.to_string()))
        .await;
    let connects = |options: &[&str]| {
        let mut openssl = Command::new("openssl");
        openssl.args(["s_client", "-connect", addr]).args(options);
        openssl.output().expect("openssl is installed").status.success()
    };
    assert!(connects(&["-cipher", "ECDHE-ECDSA-AES256-GCM-SHA384"]));
    assert!(!connects(&["-cipher", "ECDHE-ECDSA-AES128-GCM-SHA256"]));
    assert!(!connects(&["-tls1_3"]));
}

#[tokio::test]
async fn client_certificate_identifies_a_user_only_with_client_cert_auth() {
    let (root, files) = (directory(), Files::new());
    let mut launched = Launched::with_certificates(1, &root, &files);
    launched.member.set("RAFT_ROOT_PASSWORD", "secret");
    // The certificate is valid, but its name matches no user.
    for (flag, refusal) in [("", "user name is empty"), ("--client-cert-auth", "permission denied")]
    {
        launched.start(flag);
        let client = launched.tls_client(&files);
        eventually(refusal, async || {
            let status = client.put("key", "value").await.expect_err("it has no permission");
            if status.message().contains(refusal) { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
        launched.member.kill();
    }
}

#[tokio::test]
async fn binary_named_etcd_notifies_systemd() {
    let root = directory();
    let (socket_path, program) = (root.path().join("notify"), root.path().join("etcd"));
    let socket = UnixDatagram::bind(&socket_path).expect("a socket");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a time limit");
    let received = || {
        let mut buffer = [0; 64];
        let length = socket.recv(&mut buffer).expect("a notification");
        String::from_utf8_lossy(&buffer[..length]).trim().to_owned()
    };
    let mut launched = Launched::plain(1, &root);
    std::os::unix::fs::symlink(&launched.member.program, &program).expect("a link");
    launched.member.program = program;
    launched.member.set("NOTIFY_SOCKET", &socket_path.display().to_string());
    launched.member.start_after(&format!("set -- {}", launched.flags));
    assert_eq!(received(), "READY=1");
    launched.client().with_deadline(TIMEOUT).put("key", "value").await.expect("it is ready");
    assert!(launched.member.data_dir.join("raft-node").is_dir());
    launched.member.terminate();
    assert_eq!(received(), "STOPPING=1");
    assert!(launched.member.exit(TIMEOUT).await.success());
}

#[test]
fn launcher_creates_no_files_for_version_help_or_print_env() {
    let root = directory();
    let run = |arguments: &[&str]| {
        let mut command = Launched::plain(1, &root).member.command();
        let output =
            command.current_dir(&root).arg("etcd").args(arguments).output().expect("it runs");
        (
            output.status.code(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    };
    for (arguments, code, expected) in [
        (&["--version"][..], 0, "etcd Version: 3."),
        (&["-h"], 0, "--listen-client-urls"),
        (&["--name=a", "--print-env"], 0, "RAFT_DATA_DIR=a.etcd/raft-node\n"),
        (&["--proxy=on"], 78, "--proxy is refused"),
    ] {
        let (exit, text) = run(arguments);
        assert!(exit == Some(code) && text.contains(expected), "{arguments:?}: {exit:?} {text}");
    }
    assert_eq!(root.path().read_dir().expect("listed").count(), 0);
}

#[test]
#[ignore = "needs etcd"]
fn every_flag_in_the_help_of_etcd_is_known() {
    let help = Command::new(etcd::binary()).arg("--help").output().expect("etcd runs");
    let help = String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).into_owned();
    let flags = help.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next());
    let flags: Vec<String> = flags.map(|name| format!("--{name}=")).collect();
    assert!(flags.len() > 80, "{help}");
    let mut command = Launched::plain(1, &directory()).member.command();
    let output = command.arg("etcd").args(flags).arg("--print-env").output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
}
