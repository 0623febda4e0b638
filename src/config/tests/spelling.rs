//! Tests the parsing of values as people type them, with the quotes and whitespace that files and
//! shells add.

use std::path::Path;
use std::time::Duration;

use tracing::Level;
use tracing_subscriber::filter::Targets;

use crate::config::variables::Kind;

use super::*;

const TLS: [(&str, &str); 2] = [("RAFT_TLS_CERT_FILE", "/c"), ("RAFT_TLS_KEY_FILE", "/k")];

/// A valid combination of as many variables as can be set together.
const ALL: &str = "RAFT_NODE_ID=2 RAFT_NODE_NAME=two RAFT_PEERS=1=a:1,2=b:2 RAFT_JOIN=a:1 \
    RAFT_PEER_LISTEN=0.0.0.0:2 RAFT_PEER_ADVERTISE=b:2 RAFT_PEER_OVERRIDES=1=c:1 \
    RAFT_CLIENT_ADVERTISE=b:3 RAFT_ALLOWED_HOSTS=h RAFT_DATA_DIR=/no/data RAFT_RESTORE=/no/db \
    RAFT_FORCE_NEW_CLUSTER=true RAFT_BACKUP_DIR=/no/backups RAFT_PREFERRED_LEADER=true \
    RAFT_MEMORY_LIMIT_BYTES=9GiB RAFT_TRACING_ADDRESS=t:4 RAFT_AUDIT_LOG=/no/audit \
    RAFT_TLS_CERT_FILE=/no/c RAFT_TLS_KEY_FILE=/no/k RAFT_TLS_CA_FILE=/no/a \
    RAFT_TLS_CRL_FILE=/no/r RAFT_TLS_CLIENT_AUTH=optional RAFT_TLS_ALLOWED_HOSTNAMES=h \
    RAFT_PEER_TLS_CERT_FILE=/no/c RAFT_PEER_TLS_KEY_FILE=/no/k RAFT_PEER_TLS_CA_FILE=/no/a \
    RAFT_PEER_TLS_CRL_FILE=/no/r RAFT_PEER_SECRET_FILE=/no/s";

fn only_warning(pairs: &[(&str, &str)]) -> String {
    let warnings = config(pairs).warnings;
    assert_eq!(warnings.len(), 1, "{warnings:#?}");
    warnings[0].clone()
}

#[test]
fn alternative_spellings_of_a_value_parse_to_the_same_config() {
    for (name, plain, spellings) in [
        ("CLIENT_LISTEN", "127.0.0.1:7", &["localhost:7", "http://LocalHost:7/"][..]),
        ("CLIENT_LISTEN", "0.0.0.0:2379", &[":2379", "http://0.0.0.0:2379", "HTTP://:2379,"]),
        ("PEER_LISTEN", "[::]:5001", &["http://[::]:5001/"]),
        ("CLIENT_ADVERTISE", "a:1", &["http://a:1", "a:1/", "http://a:1/"]),
        ("TRACING_ADDRESS", "a:1", &["http://a:1/"]),
        ("PEERS", "1=a:1,2=b:2", &["1=http://a:1/,2=http://b:2", "1 = a:1, 2 = b:2,"]),
        ("ALLOWED_HOSTS", "a,b", &["a, b,"]),
        ("QUOTA_BYTES", "2147483648", &["2Gi", "2GiB", "2 GiB", "2gib"]),
        ("QUOTA_BYTES", "2000000000", &["2G", "2GB", "2gb", "2000M"]),
        ("QUOTA_BYTES", "1610612736", &["1.5GiB", "1536Mi"]),
        ("SLOW_REQUEST_MS", "500", &["500ms", "500 ms", "500MS", "0.5s"]),
        ("SHUTDOWN_GRACE_MS", "1000", &["1s", "1S"]),
        ("CLIENT_UNREAD_TIMEOUT_MS", "3600000", &["1h", "60m", "59m60s"]),
        ("SCRUB_INTERVAL_MS", "604800000", &["7d"]),
        ("SCRUB_INTERVAL_MS", "0", &["0s", "off"]),
        ("AUTO_COMPACTION_RETENTION", "168", &["7d", "7D", "168h"]),
        ("AUTO_COMPACTION_RETENTION", "90m", &["1.5h", "1h30m"]),
        ("AUTO_COMPACTION_RETENTION", "0", &["0s", "0h", "off"]),
        ("AUTO_COMPACTION_MODE", "revision", &["Revision"]),
        ("LOG_FORMAT", "json", &["JSON", "Json"]),
        ("BOOTSTRAP", "never", &["NEVER"]),
        ("FORCE_NEW_CLUSTER", "", &["false", "0", "no", "False", "OFF"]),
        ("FORCE_NEW_CLUSTER", "true", &["TRUE", "yes"]),
        ("PREFERRED_LEADER", "", &["false", "0", "no"]),
        ("PREFERRED_LEADER", "true", &["True", "1", "yes", "on"]),
        ("NODE_ID", "", &[" ", "\r", "\"\"", "''\r"]),
    ] {
        let name = format!("{PREFIX}{name}");
        for spelling in spellings {
            assert_eq!(config(&[(&name, spelling)]), config(&[(&name, plain)]), "{spelling:?}");
        }
    }
    let id = ("RAFT_NODE_ID", "4");
    assert_eq!(config(&[id, ("RAFT_JOIN", "http://a:1/,")]), config(&[id, ("RAFT_JOIN", "a:1")]));
    let tls = |name, value| config(&[TLS[0], TLS[1], ("RAFT_TLS_CA_FILE", "/a"), (name, value)]);
    for (name, plain, spelling) in [
        ("RAFT_TLS_CLIENT_AUTH", "optional", "Optional"),
        ("RAFT_TLS_MIN_VERSION", "1.3", "TLS1.3"),
        ("RAFT_TLS_ALLOWED_CN", "alice", "alice,\r"),
        ("RAFT_CLIENT_LISTEN", "0.0.0.0:1", "https://0.0.0.0:1"),
    ] {
        assert_eq!(tls(name, spelling), tls(name, plain), "{spelling:?}");
    }
    let week = AutoCompaction::Period(Duration::from_hours(168));
    assert_eq!(config(&[("RAFT_AUTO_COMPACTION_RETENTION", "7d")]).auto_compaction, week);
    assert_eq!(config(&[("RAFT_PREFERRED_LEADER", "yes")]).role.priority, 100);
}

#[test]
fn surrounding_whitespace_and_quotes_are_stripped_from_variable_values() {
    let quotable = VARIABLES.iter().filter(|variable| !matches!(variable.kind, Kind::Literal));
    let defaults = quotable.filter_map(|variable| Some((variable.name, variable.fixed?)));
    let pairs: Vec<_> = defaults.chain(ALL.split(' ').filter_map(|p| p.split_once('='))).collect();
    let plain = config(&pairs);
    assert_eq!(plain.data_dir, Path::new("/no/data"));
    for (before, after) in [(" ", " "), ("", "\r"), ("\"", "\""), ("'", "'\r"), ("\t\" ", " \" ")] {
        let wrapped = pairs.iter().map(|(name, value)| (*name, format!("{before}{value}{after}")));
        assert_eq!(Config::from_pairs(wrapped).as_ref(), Ok(&plain), "{before:?} {after:?}");
    }
}

#[test]
fn config_error_explains_why_an_ambiguous_value_is_rejected() {
    for (name, value, cause) in [
        ("RAFT_QUOTA_BYTES", "1,5GiB", "a comma may be"),
        ("RAFT_QUOTA_BYTES", "2", "this is 2 bytes"),
        ("RAFT_SCRUB_INTERVAL_MS", "5M", "minutes or months"),
        ("RAFT_SLOW_REQUEST_MS", "1.5", "whole number of milliseconds"),
        ("RAFT_SLOW_REQUEST_MS", "1500us", "whole number of milliseconds"),
        ("RAFT_PEER_LISTEN", "0.0.0.0:5001,127.0.0.1:5001", "another port"),
        ("RAFT_CLIENT_LISTEN", "https://0.0.0.0:2379", "RAFT_TLS_CERT_FILE"),
        ("RAFT_PEERS", "1=HTTPS://a:1", "RAFT_PEER_TLS_CERT_FILE"),
        ("RAFT_CLIENT_ADVERTISE", "http://node1", "has no port"),
        ("RAFT_LOG_FORMAT", "\"json'", "text or json"),
        ("RAFT_NODE_ID", "2  # the second", "a line of its own"),
        ("RAFT_DATA_DIR", "/no/data # the volume", "a line of its own"),
        ("RAFT_DATA_DIR", "\"/no/data", "matching quotes"),
    ] {
        let line = fault(&[(name, value)], name);
        assert!(line.contains(cause), "{line}");
    }
    fault(&[TLS[0], TLS[1], ("RAFT_CLIENT_LISTEN", "http://0.0.0.0:1")], "RAFT_CLIENT_LISTEN");
}

#[test]
fn default_maximum_election_timeout_is_derived_from_the_minimum() {
    for (shortest, longest) in [("100", 300), ("250", 300), ("251", 502), ("1s", 2000)] {
        let config = config(&[("RAFT_ELECTION_TIMEOUT_MIN_MS", shortest)]);
        assert_eq!(config.election_timeout_max_ms, longest);
    }
}

#[test]
fn quoted_cluster_token_keeps_its_quotes_and_causes_a_warning() {
    let quoted = [("RAFT_CLUSTER_TOKEN", "\"prod\"")];
    assert_eq!(config(&quoted).cluster_token, "\"prod\"");
    assert!(only_warning(&quoted).starts_with("RAFT_CLUSTER_TOKEN"));
    assert_eq!(config(&[("RAFT_CLUSTER_TOKEN", "\"prod\"\r")]), config(&quoted));
    assert_eq!(config(&[("RAFT_CLUSTER_TOKEN", " prod\r")]).cluster_token, "prod");
}

#[test]
fn every_path_variable_rejects_a_leading_tilde() {
    let paths = ALL.split(' ').filter_map(|pair| Some(pair.split_once("=/no/")?.0));
    for name in paths {
        for value in ["~/no/such", "~", "\"~/no/such\""] {
            let faults = Config::from_pairs([(name, value)]).expect_err("must be refused");
            let is_named = |fault: &Fault| fault.variable == name && fault.expected.contains('~');
            assert!(faults.iter().any(is_named), "{faults}");
        }
    }
    assert!(only_warning(&[("RAFT_DATA_DIR", "$HOME/data")]).contains("not expanded"));
}

#[test]
fn path_variable_is_not_trimmed_when_the_untrimmed_directory_has_files() {
    let root = tempfile::tempdir().expect("a directory");
    let exact = root.path().join("data\r");
    let pairs = [("RAFT_DATA_DIR", exact.to_str().expect("text"))];
    std::fs::create_dir(&exact).expect("a directory");
    assert_eq!(config(&pairs).data_dir, root.path().join("data"), "an empty directory is ignored");
    std::fs::write(exact.join("identity"), "").expect("a file");
    assert_eq!(config(&pairs).data_dir, exact);
    assert!(only_warning(&pairs).contains("exactly this name"));
}

#[test]
fn warning_about_ignored_etcd_variables_omits_their_values() {
    let others = [
        ("ETCDCTL_API", "3"),
        ("ETCD", "/usr/bin/etcd"),
        ("ETCD_SERVICE_HOST", "10.0.0.7"),
        ("ETCD_CLIENT_SERVICE_PORT_HTTP", "2379"),
        ("ETCD_PORT", "tcp://10.0.0.7:2379"),
        ("ETCD_PORT_2379_TCP_ADDR", "10.0.0.7"),
        ("ETCD_DEBUG", ""),
    ];
    assert_eq!(config(&others), config(&[]));
    let settings =
        [("ETCD_NAME", "etcd1"), ("ETCD_ROOT_PASSWORD", "hunter2"), ("RAFT_ROOT_PASSWORD", "p")];
    let line = only_warning(&[&others[..], &settings].concat());
    assert!(line.contains("ignored: ETCD_NAME, ETCD_ROOT_PASSWORD. "), "{line}");
    assert!(!line.contains("hunter2") && !line.contains("etcd1"), "{line}");
}

#[test]
fn variable_name_with_a_malformed_raft_prefix_causes_a_warning() {
    for name in ["raft_node_id", "\u{feff}RAFT_NODE_ID", " RAFT_NODE_ID"] {
        assert!(only_warning(&[(name, "2")]).ends_with("did you mean RAFT_NODE_ID?"));
    }
}

#[test]
fn raft_log_variable_overrides_the_rust_log_variable() {
    let logs = |pairs: &[(&str, &str)], level: Level| {
        let filter: Targets = config(pairs).log_filter.parse().expect("it is checked");
        filter.would_enable("raft_node::raft", &level)
    };
    assert!(logs(&[("RUST_LOG", "debug")], Level::DEBUG));
    assert!(logs(&[("RAFT_LOG", "raft-node=DEBUG")], Level::DEBUG));
    assert!(!logs(&[("RUST_LOG", "debug"), ("RAFT_LOG", "Info")], Level::DEBUG));
    assert!(logs(&[("RUST_LOG", "other_program=debug")], Level::INFO));
    assert!(!logs(&[("RAFT_LOG", "off,h2=debug")], Level::ERROR));
    let foreign = [("RUST_LOG", "other[span]=debug")];
    assert!(logs(&foreign, Level::INFO) && only_warning(&foreign).contains("is ignored"));
}

#[test]
fn warning_for_an_unreachable_peer_port_suggests_a_listen_address() {
    let line = only_warning(&[("RAFT_PEERS", "1=node1:5001,2=node2:5001")]);
    assert!(line.ends_with("RAFT_PEER_LISTEN=0.0.0.0:5001"), "{line}");
    let line = only_warning(&[("RAFT_PEERS", "1=127.0.0.1:7001,2=127.0.0.1:7002")]);
    assert!(line.ends_with("RAFT_PEER_LISTEN=127.0.0.1:7001"), "{line}");
    let mapped = config(&[("RAFT_PEERS", "1=host:7001"), ("RAFT_PEER_LISTEN", ":5001")]);
    assert_eq!(mapped.warnings, [""; 0]);
}

#[test]
fn ignored_variable_that_asks_for_a_protection_is_refused() {
    for (name, remedy) in [
        ("ETCD_ROOT_PASSWORD", "set RAFT_ROOT_PASSWORD or"),
        ("ETCD_CERT_FILE", "set RAFT_TLS_CERT_FILE or"),
        ("ETCD_CLIENT_CERT_AUTH", "set RAFT_TLS_CA_FILE instead"),
        ("ETCD_PEER_CERT_FILE", "set RAFT_PEER_TLS_CERT_FILE or"),
        ("raft_root_password", "spell it RAFT_ROOT_PASSWORD"),
        ("\u{feff}RAFT_ROOT_PASSWORD", "spell it RAFT_ROOT_PASSWORD"),
        (" RAFT_PEER_SECRET_FILE", "spell it RAFT_PEER_SECRET_FILE"),
    ] {
        let faults = Config::from_pairs([(name, "hunter2")]).expect_err(name).to_string();
        assert!(faults.contains(remedy) && !faults.contains("hunter2"), "{faults}");
    }
    assert!(only_warning(&[("ETCD_CLIENT_CERT_AUTH", "false")]).contains("are ignored"));
    assert!(only_warning(&[TLS[0], TLS[1], ("ETCD_CERT_FILE", "/c")]).contains("are ignored"));
}
