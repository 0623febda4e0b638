//! Tests of the translation, with settings taken from real deployments.

use std::time::Duration;

use crate::config::{AutoCompaction, BootstrapPolicy, LogFormat, RootPassword, member_id};
use crate::net::tls::{ClientAuth, PeerIdentity};

use super::flags::Treatment;
use super::*;

/// Runs the launcher with `line`. Words of the form `NAME=value` are variables, as in a shell.
pub(super) fn launched(line: &str) -> Result<Launch, String> {
    let is_variable = |word: &&str| word.starts_with(|first: char| first.is_ascii_uppercase());
    let (variables, arguments): (Vec<&str>, Vec<&str>) =
        line.split_whitespace().partition(is_variable);
    let variables = variables.iter().map(|word| word.split_once('=').expect("NAME=value"));
    let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
    // Fix the memory limit, so that the default budgets do not depend on the test machine.
    let variables = variables.chain([("RAFT_MEMORY_LIMIT_BYTES", "0")]);
    launch(&arguments, variables.map(|(name, value)| (name.into(), value.into())))
}

fn config(line: &str) -> Config {
    match launched(line) {
        Ok(Launch::Run(full)) => *full,
        other => panic!("{line}: {other:?}"),
    }
}

fn refusal(line: &str) -> String {
    launched(line).expect_err(line)
}

pub(super) fn from_file(text: impl AsRef<[u8]>, line: &str) -> Result<Launch, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, text).expect("written");
    launched(&format!("--config-file {} {line}", file.path().display()))
}

#[track_caller]
pub(super) fn assert_warnings(config: &Config, beginnings: &[&str]) {
    let warnings = &config.warnings;
    let fits = |beginning: &&str| warnings.iter().any(|line| line.starts_with(beginning));
    assert!(warnings.len() == beginnings.len() && beginnings.iter().all(fits), "{warnings:#?}");
}

const KUBEADM: &str = "--advertise-client-urls=https://10.0.0.1:2379 --cert-file=/pki/server.crt \
    --client-cert-auth=true --data-dir=/no/etcd --feature-gates=InitialCorruptCheck=true \
    --initial-advertise-peer-urls=https://10.0.0.1:2380 --key-file=/pki/server.key \
    --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379 \
    --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.0.0.1:2380 \
    --name=cp1 --peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true \
    --peer-key-file=/pki/peer.key --peer-trusted-ca-file=/pki/ca.crt --snapshot-count=10000 \
    --trusted-ca-file=/pki/ca.crt --watch-progress-notify-interval=5s";

const THREE: &str = "--initial-cluster a=http://a:2380,b=http://b:2380,c=http://c:2380 \
    --listen-peer-urls http://0.0.0.0:2380";

#[test]
fn launcher_uses_etcds_defaults_for_unset_flags() {
    let plain = config("");
    assert_eq!((plain.node_name.as_str(), &*plain.cluster_token), ("default", "etcd-cluster"));
    assert_eq!(plain.client_listen.to_string(), "127.0.0.1:2379");
    assert_eq!(plain.client_advertise.as_str(), "localhost:2379");
    assert_eq!(plain.peer_listen.to_string(), "127.0.0.1:2380");
    assert_eq!(plain.peer_advertise.as_str(), "localhost:2380");
    assert_warnings(&plain, &[]);
    let named = config("--name one --initial-cluster default=http://localhost:2380");
    assert_eq!(named.etcd_data_dir, Some("one.etcd".into()));
    assert_eq!(named.data_dir.to_str(), Some("one.etcd/raft-node"));
    assert_eq!(named.peers[0].id, member_id("one"));
}

#[test]
fn all_spellings_of_a_flag_give_the_same_configuration() {
    let expected = config("--name=one --debug=true");
    for line in [
        "--name one --debug",
        "-name one -debug",
        "-name=two -name=one --debug=T --",
        "ETCD_NAME=one ETCD_DEBUG=1",
        "ETCD_NAME=one ETCD_DEBUG=true ETCD_DATA_DIR= ETCD_SERVICE_HOST=10.0.0.7 --cert-file=",
    ] {
        assert_eq!(config(line), expected, "{line}");
    }
    let old = config("--experimental-watch-progress-notify-interval=1.5s");
    assert_eq!(old.watch_progress_interval_ms, 1500);
}

#[test]
fn launcher_prefers_flags_to_variables_but_keeps_unrelated_raft_variables() {
    let config = config("ETCD_NAME=b --name a RAFT_DATA_DIR=/data RAFT_BACKUP_DIR=/b ETCD_NAEM=c");
    assert_eq!(config.data_dir.to_str(), Some("a.etcd/raft-node"));
    assert!(config.backups.is_some());
    assert_warnings(&config, &["ETCD_NAME is ignored", "RAFT_DATA_DIR is ignored", "ETCD_NAEM"]);
}

#[test]
fn launcher_translates_the_etcd_flags_of_kubeadm_init() {
    let config = config(&format!("{KUBEADM} --initial-cluster=cp1=https://10.0.0.1:2380"));
    assert_eq!(config.more_client_listen[0].address.to_string(), "10.0.0.1:2379");
    assert!(config.more_client_listen[0].tls && !config.metrics_listen[0].tls);
    assert_eq!(config.client_tls.as_ref().expect("TLS").client_auth, ClientAuth::Required);
    assert!(config.client_tls_options.names_users);
    assert_eq!(config.peer_tls.as_ref().expect("TLS").identity, PeerIdentity::Host);
    assert_eq!(config.watch_progress_interval_ms, 5000);
    assert_eq!((config.bootstrap, config.join.len()), (BootstrapPolicy::Majority, 0));
    assert_warnings(&config, &["--snapshot-count is ignored", "--feature-gates is ignored"]);
}

#[test]
fn member_with_the_flags_of_kubeadm_join_never_bootstraps_a_new_cluster() {
    let config = config(&format!(
        "{KUBEADM} --initial-cluster=cp0=https://10.0.0.9:2380,cp1=https://10.0.0.1:2380 \
         --initial-cluster-state=existing"
    ));
    assert_eq!(url::join(&config.join), "10.0.0.9:2380");
    assert_eq!((config.bootstrap, config.node_id_is_auto), (BootstrapPolicy::Never, true));
}

#[test]
fn launcher_translates_the_etcd_settings_of_milvus() {
    let config = config(
        "ETCD_AUTO_COMPACTION_MODE=revision ETCD_AUTO_COMPACTION_RETENTION=1000 \
         ETCD_QUOTA_BACKEND_BYTES=4294967296 ETCD_SNAPSHOT_COUNT=50000 \
         -advertise-client-urls=http://etcd:2379 -listen-client-urls http://0.0.0.0:2379 \
         --data-dir /no/etcd",
    );
    assert_eq!(config.auto_compaction, AutoCompaction::Revisions(1000));
    assert_eq!((config.quota_bytes, config.client_advertise.as_str()), (4 << 30, "etcd:2379"));
    assert_warnings(&config, &["ETCD_SNAPSHOT_COUNT is ignored"]);
}

#[test]
fn launcher_translates_the_bitnami_etcd_settings_of_apisix() {
    let config = config(
        "ETCD_ENABLE_V2=true ALLOW_NONE_AUTHENTICATION=yes \
         ETCD_ADVERTISE_CLIENT_URLS=http://0.0.0.0:2379",
    );
    assert_eq!(config.client_listen.to_string(), "0.0.0.0:2379");
    assert_eq!(
        (config.client_advertise.as_str(), &config.root_password),
        ("127.0.0.1:2379", &None)
    );
    assert_warnings(&config, &["ETCD_ENABLE_V2 is ignored: there is no v2 API"]);
}

#[test]
fn launcher_passes_on_the_bitnami_root_password_without_printing_it() {
    let line = "ETCD_ROOT_PASSWORD='hunter2' ALLOW_NONE_AUTHENTICATION=no";
    let config = config(line);
    assert_eq!(config.root_password, Some(RootPassword::Text("'hunter2'".to_owned())));
    let printed = launched(&format!("{line} --print-env"));
    let shown = format!("{config:?} {printed:?} {}", refusal("RAFT_ROOT_PASSWD=hunter2"));
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[test]
fn launcher_enables_both_https_and_http_for_the_etcd_flags_of_kubeasz() {
    let config = config(
        "--listen-client-urls=http://127.0.0.1:2379,https://10.0.0.1:2379 --cert-file=/c \
         --key-file=/k --trusted-ca-file=/ca --wal-dir=/no/wal --max-request-bytes=10485760 \
         --advertise-client-urls=http://127.0.0.1:2379,https://10.0.0.1:2379 \
         --auto-compaction-retention=1 --auto-compaction-mode=periodic",
    );
    assert_eq!(config.client_listen.to_string(), "10.0.0.1:2379");
    let published = config.published_client_addrs(2379);
    assert_eq!(published, "10.0.0.1:2379,http://127.0.0.1:2379");
    assert!(!config.client_tls_options.names_users, "certificate users need --client-cert-auth");
    assert_eq!(config.auto_compaction, AutoCompaction::Period(Duration::from_hours(1)));
    assert_eq!(config.etcd_wal_dir, Some("/no/wal".into()));
}

#[test]
fn launcher_translates_the_etcd_variables_of_kubespray() {
    let config = config(
        "ETCD_ELECTION_TIMEOUT=5000 ETCD_HEARTBEAT_INTERVAL=250 ETCD_PROXY=off ETCD_METRICS=basic \
         ETCD_LOG_LEVEL=fatal ETCD_LOGGER=zap ETCD_UNSUPPORTED_ARCH=arm64 ETCD_AUTH_TOKEN_TTL=60 \
         ETCDCTL_ENDPOINTS=https://127.0.0.1:2379",
    );
    let timeouts = (config.election_timeout_min_ms, config.election_timeout_max_ms);
    assert_eq!((config.heartbeat_interval_ms, timeouts), (250, (5000, 6666)));
    assert_eq!((config.log_filter.as_str(), config.log_format), ("error", LogFormat::Json));
    assert_eq!(config.authentication.token_ttl_ms, 60_000);
    assert_warnings(&config, &["ETCD_METRICS", "ETCD_UNSUPPORTED_ARCH"]);
}

#[test]
fn member_ids_do_not_depend_on_the_order_of_initial_cluster() {
    let first = config(&format!("--name a {THREE}"));
    let second = config(
        "--name b --initial-cluster c=http://c:2380,b=http://b:2380,a=http://a:2380,a=http://a:1 \
         --listen-peer-urls http://localhost:2380,http://10.0.0.2:2380",
    );
    assert_eq!(
        (&first.peers, first.cluster_id_of(&first.peers)),
        (&second.peers, second.cluster_id_of(&second.peers))
    );
    assert_eq!((first.node_id, second.node_id), (member_id("a"), member_id("b")));
    assert_eq!(second.peer_listen.to_string(), "10.0.0.2:2380");
    assert_warnings(&second, &["--initial-cluster: "]);
}

#[test]
fn tls_flags_apply_only_with_an_https_url() {
    let unused = config("--cert-file /c --key-file /k --peer-auto-tls");
    assert_eq!((&unused.client_tls, &unused.peer_tls), (&None, &None));
    assert_warnings(&unused, &["--cert-file is ignored", "--key-file", "--peer-auto-tls"]);
    let automatic = config(
        "--auto-tls --peer-auto-tls --listen-client-urls https://127.0.0.1:1 \
         --listen-peer-urls https://127.0.0.1:2 --tls-max-version=TLS1.2 \
         --cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    );
    for options in [automatic.client_tls_options, automatic.peer_tls_options] {
        assert!(options.is_self_signed && !options.offers_tls13);
        assert_eq!(options.cipher_suites, ["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"]);
    }
}

#[test]
fn launcher_clamps_out_of_range_limits_with_a_warning() {
    let config = config("--max-request-bytes=33554432 --quota-backend-bytes=-1 --max-txn-ops=0");
    assert_eq!((config.max_request_bytes, config.quota_bytes), (16 << 20, 1 << 40));
    assert_eq!(config.max_txn_ops, 128);
    assert_warnings(
        &config,
        &["--max-request-bytes is outside", "--quota-backend-bytes is outside"],
    );
}

#[test]
fn launcher_accepts_the_minimum_and_maximum_of_every_numeric_flag() {
    for flag in flags::all() {
        let (bounded, unit) = match flag.treatment {
            Treatment::Number(bounded) => (bounded, ""),
            Treatment::Duration(bounded) => (bounded, "ms"),
            _ => continue,
        };
        for bound in [bounded.min, bounded.max] {
            let line = format!("--max-request-bytes=1024 --{}={bound}{unit}", flag.name);
            assert_warnings(&config(&line), &[]);
        }
    }
}

#[test]
fn launcher_derives_the_allowed_hosts_from_the_cors_and_host_whitelist_flags() {
    let hosts = |line| config(line).allowed_hosts;
    assert_eq!(
        hosts("--cors=https://a.org:8443,http://b.org --host-whitelist=c.org"),
        ["a.org", "b.org", "c.org"]
    );
    assert_eq!(hosts("--cors=*"), ["*"]);
    assert_eq!(hosts("--host-whitelist=*"), [""; 0]);
}

#[test]
fn launcher_errors_name_the_refused_setting_and_the_reason() {
    let https = "--listen-client-urls=https://127.0.0.1:1";
    for (line, expected) in [
        ("--data-dri=x", "did you mean --data-dir?"),
        ("--name", "--name needs a value"),
        ("--pre-vote false", "--flag=false"),
        ("grpc-proxy start", "`etcd grpc-proxy` is not supported"),
        ("ETCD_PROXY=on", "ETCD_PROXY is refused"),
        ("--discovery-srv example.org", "--discovery-srv is refused"),
        ("--listen-peer-urls=unix://a:0 --initial-cluster=b=unix://b:0", "unix sockets"),
        ("--listen-client-urls=localhost:2379", "expected URLs such as"),
        ("--election-timeout=1s", "--election-timeout=\"1s\": expected a whole number"),
        ("--initial-cluster-state=existing", "names no other to join"),
        ("--initial-cluster-state=old", "new or existing"),
        (format!("--name d {THREE}").as_str(), "does not include this member"),
        ("--auth-token=other", "(from --auth-token)"),
        (https, "RAFT_TLS_CERT_FILE to be set too"),
        (
            format!("{https} --cert-file=/c --key-file=/k --client-cert-auth").as_str(),
            "--trusted-ca-file",
        ),
        ("ALLOW_NONE_AUTHENTICATION=no", "ETCD_ROOT_PASSWORD must be set"),
        ("ETCD_START_FROM_SNAPSHOT=yes", "RAFT_RESTORE"),
        ("--config-file=/no/file", "--config-file=\"/no/file\": cannot be read"),
    ] {
        let refusal = refusal(line);
        assert!(refusal.contains(expected), "{line}: {refusal}");
    }
}

#[test]
fn bootstrap_flags_do_not_prevent_the_start_of_a_member_that_has_data() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(directory.path().join("member")).expect("created");
    for flag in ["--discovery=https://example.org/token", "--initial-cluster-state=existing"] {
        let config = config(&format!("--data-dir {} {flag}", directory.path().display()));
        assert_eq!(config.bootstrap, BootstrapPolicy::Never);
    }
}

#[test]
fn launcher_ignores_etcd_flags_and_variables_when_given_a_config_file() {
    let text = "\u{feff}name: 'one'\r\nwal-dir:\r\nproxy: off\nheartbeat-interval: 200\n\
        listen-client-urls: https://127.0.0.1:1\ntrusted-ca-file: /misplaced\n\
        experimental-watch-progress-notify-interval: 5000000000\n\
        cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_AES_128_GCM_SHA256]\n\
        client-transport-security:\n  cert-file: /c\n  key-file: /k\n  trusted-ca-file: /ca\n  \
        client-cert-auth: yes\n  auto-tls: false\n  allowed-cn: [alice, bob]\n\
        peer-transport-security:\n  auto-tls: false\n";
    let launched = from_file(text, "--name two ETCD_DATA_DIR=/elsewhere");
    let Ok(Launch::Run(config)) = launched else { panic!("{launched:?}") };
    assert_eq!(config.data_dir.to_str(), Some("one.etcd/raft-node"));
    assert_eq!((config.heartbeat_interval_ms, config.election_timeout_min_ms), (200, 1000));
    assert_eq!(config.watch_progress_interval_ms, 5000);
    let tls = config.client_tls.as_ref().expect("TLS");
    assert_eq!((&tls.ca_file, tls.allowed_cn.join(" ")), (&Some("/ca".into()), "alice bob".into()));
    assert!(config.client_tls_options.names_users);
    assert_warnings(&config, &["--name is", "ETCD_DATA_DIR is", "trusted-ca-file in the"]);
}

#[test]
fn config_file_may_be_json_or_empty_but_not_malformed() {
    for valid in ["", "# nothing\n", r#"{"name": "one", "socket-options": {"reuse-port": true}}"#] {
        from_file(valid, "").expect(valid);
    }
    for (text, expected) in [
        ("name: [", "is not YAML"),
        ("ETCD_NAME=one", "`key: value`"),
        ("name: {a: b}", "name must be a plain value"),
        ("discovery-config: {endpoints: [a]}", "there is no discovery"),
    ] {
        let refusal = from_file(text, "").expect_err(text);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn output_of_print_env_gives_the_same_configuration_as_the_etcd_flags() {
    let line = format!("{KUBEADM} --election-timeout=2000");
    let Ok(Launch::PrintEnv { variables, warnings }) = launched(&format!("{line} --print-env"))
    else {
        panic!("nothing is printed");
    };
    let pairs = variables.lines().map(|line| line.split_once('=').expect("NAME=value"));
    let converted = Config::from_pairs(pairs).expect("valid");
    assert_eq!(Config { warnings, ..converted }, config(&line));
}

#[test]
fn launcher_drops_no_etcd_flag_silently() {
    let plain = config("");
    for flag in flags::all() {
        let switch = if flag.name == "enable-grpc-gateway" { "false" } else { "true" };
        let value = if flag.takes_value { "7" } else { switch };
        if let Ok(Launch::Run(config)) = launched(&format!("--{}={value}", flag.name)) {
            assert_ne!(*config, plain, "--{}", flag.name);
        }
    }
}

#[test]
fn flag_table_has_no_duplicate_flags_or_unknown_variables() {
    for flag in flags::all() {
        assert_eq!(
            flags::all().filter(|other| other.name == flag.name).count(),
            1,
            "{}",
            flag.name
        );
        if let Treatment::Derived(variables, _) = flag.treatment {
            let is_known = |name: &&str| config::VARIABLES.iter().any(|known| known.name == *name);
            assert!(variables.iter().all(is_known), "{variables:?}");
        }
    }
}

#[test]
fn docs_contain_the_current_flag_table() {
    let rows = flags::TABLE.iter().map(|row| {
        let names: Vec<String> = row.flags().map(|flag| format!("`--{}`", flag.name)).collect();
        format!("| {} | {} |\n", names.join(", "), row.treatment)
    });
    let table = format!("\n| flag | becomes |\n|---|---|\n{}", rows.collect::<Vec<_>>().concat());
    harness::generated::assert_section("docs/etcd-flags.md", "## All flags", &table);
}
