//! Tests the values that valid configurations produce, and the errors for invalid ones.

mod spelling;

use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use crate::net::tls::ClientAuth;

use super::*;

pub(super) fn config(pairs: &[(&str, &str)]) -> Config {
    Config::from_pairs(pairs.iter().copied()).unwrap_or_else(|faults| panic!("{faults}"))
}

fn faults(pairs: &[(&str, &str)]) -> Vec<String> {
    let faults = Config::from_pairs(pairs.iter().copied()).expect_err("must be refused");
    let lines: Vec<String> = faults.to_string().lines().map(str::to_owned).collect();
    assert_eq!(lines.len(), faults.iter().count(), "one line each");
    lines
}

/// Asserts that `pairs` cause exactly one fault, about `variable`, and returns its text.
pub(super) fn fault(pairs: &[(&str, &str)], variable: &str) -> String {
    let lines = faults(pairs);
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].starts_with(variable), "{} is not about {variable}", lines[0]);
    lines[0].clone()
}

const THREE: (&str, &str) = ("RAFT_PEERS", "1=node1:5001,2=node2:5001,3=node3:5001");

#[test]
fn default_config_describes_a_single_member_on_localhost() {
    let config = config(&[]);
    assert_eq!(config.node_id.get(), 1);
    assert_eq!(config.node_name, "node1");
    assert_eq!(
        config.peers,
        [Peer { id: config.node_id, addr: "127.0.0.1:5001".parse().unwrap() }]
    );
    assert_eq!(config.peer_listen.to_string(), "127.0.0.1:5001");
    assert_eq!(config.peer_advertise.as_str(), "127.0.0.1:5001");
    assert_eq!(config.client_listen.to_string(), "127.0.0.1:2379");
    assert_eq!(config.client_advertise.as_str(), "127.0.0.1:2379");
    assert_eq!(config.data_dir, PathBuf::from("data/node1"));
    assert_eq!(config.cluster_token, "raft");
    assert_eq!(config.heartbeat_interval_ms, 50);
    assert_eq!((config.election_timeout_min_ms, config.election_timeout_max_ms), (150, 300));
    assert_eq!(config.quota_bytes, 2 << 30);
    assert_eq!(config.log_cache_bytes, 64 << 20);
    assert_eq!(config.max_request_bytes, 3 << 19);
    assert_eq!(config.response_memory_bytes, 512 << 20);
    assert_eq!(config.shutdown_grace_ms, 5000);
    assert_eq!(config.watch_progress_interval_ms, 600_000);
    assert_eq!(config.corrupt_check_interval_ms, 600_000);
    assert_eq!(config.scrub_interval_ms, 86_400_000);
    assert_eq!((config.log_filter.as_str(), config.log_format), ("info", LogFormat::Text));
}

#[test]
fn client_limits_have_the_documented_defaults_unless_variables_override_them() {
    let documented = ClientLimits {
        connections: 65_536,
        connections_per_address: 32_768,
        connections_per_s: 1000,
        requests_per_connection: 32_768,
        request_memory_bytes: 256 << 20,
        watch_memory_bytes: 768 << 20,
        opening_timeout_ms: 10_000,
        unread_timeout_ms: 30_000,
    };
    assert_eq!(config(&[]).client_limits, documented);
    let set = config(&[
        ("RAFT_CLIENT_CONNECTIONS_MAX", "1"),
        ("RAFT_CLIENT_CONNECTIONS_PER_ADDRESS", "2"),
        ("RAFT_CLIENT_CONNECTIONS_PER_S", "3"),
        ("RAFT_CLIENT_REQUESTS_PER_CONNECTION", "100"),
        ("RAFT_REQUEST_MEMORY_BYTES", "64MiB"),
        ("RAFT_WATCH_MEMORY_BYTES", "64GiB"),
        ("RAFT_CLIENT_OPENING_TIMEOUT_MS", "1000"),
        ("RAFT_CLIENT_UNREAD_TIMEOUT_MS", "3600000"),
    ]);
    let expected = ClientLimits {
        connections: 1,
        connections_per_address: 2,
        connections_per_s: 3,
        requests_per_connection: 100,
        request_memory_bytes: 64 << 20,
        watch_memory_bytes: 64 << 30,
        opening_timeout_ms: 1000,
        unread_timeout_ms: 3_600_000,
    };
    assert_eq!(set.client_limits, expected);
}

#[test]
fn member_listening_on_a_wildcard_address_advertises_its_host_from_the_peer_list() {
    let config = config(&[
        ("RAFT_NODE_ID", "2"),
        ("RAFT_PEERS", " 3=node3:5001, 1=node1:5001 ,2=node2:5001"),
        ("RAFT_PEER_LISTEN", "0.0.0.0:5001"),
        ("RAFT_CLIENT_LISTEN", "[::]:2379"),
        ("RAFT_QUOTA_BYTES", "512MiB"),
        ("RAFT_LOG_CACHE_BYTES", "4MiB"),
        ("RAFT_LOG", "warn,raft_node::raft=debug"),
        ("RAFT_LOG_FORMAT", "json"),
        ("PATH", "/bin"),
        ("RAFTING", "fun"),
    ]);
    let ids: Vec<u64> = config.peers.iter().map(|peer| peer.id.get()).collect();
    assert_eq!(ids, [1, 2, 3]);
    assert_eq!(config.peer_advertise.as_str(), "node2:5001");
    assert_eq!(config.client_advertise.as_str(), "node2:2379", "a wildcard is not advertised");
    assert_eq!(config.client_loopback().to_string(), "[::1]:2379");
    assert_eq!(config.data_dir, PathBuf::from("data/node2"));
    assert_eq!(config.quota_bytes, 512 << 20);
    assert_eq!(config.log_cache_bytes, 4 << 20);
    assert_eq!(config.log_format, LogFormat::Json);
}

#[test]
fn wildcard_listen_address_maps_to_loopback_for_local_clients() {
    for (listen, reached) in [
        ("0.0.0.0:2379", "127.0.0.1:2379"),
        ("[::]:2379", "[::1]:2379"),
        ("10.1.2.3:2379", "10.1.2.3:2379"),
        ("[fe80::1%2]:2379", "[fe80::1]:2379"),
    ] {
        let config = config(&[("RAFT_CLIENT_LISTEN", listen)]);
        assert_eq!(config.client_loopback().as_str(), reached);
    }
}

#[test]
fn other_members_are_collected_from_the_peers_overrides_and_join_variables() {
    let others = |config: Config| -> Vec<String> {
        config.other_members().iter().map(ToString::to_string).collect()
    };
    assert_eq!(others(config(&[])), [""; 0]);
    let config = config(&[
        THREE,
        ("RAFT_NODE_ID", "2"),
        ("RAFT_PEER_OVERRIDES", "3=host3:5001"),
        ("RAFT_JOIN", "node1:5001,node2:5001,node4:5001"),
    ]);
    assert_eq!(others(config), ["node1:5001", "node3:5001", "host3:5001", "node4:5001"]);
}

#[test]
fn auto_compaction_retention_is_parsed_as_a_period_or_a_revision_count() {
    let read = |mode: &str, retention: &str| {
        let pairs =
            [("RAFT_AUTO_COMPACTION_MODE", mode), ("RAFT_AUTO_COMPACTION_RETENTION", retention)];
        config(&pairs).auto_compaction
    };
    let period = |seconds| AutoCompaction::Period(Duration::from_secs(seconds));
    assert_eq!(config(&[]).auto_compaction, AutoCompaction::Off);
    assert_eq!(read("periodic", "0"), AutoCompaction::Off);
    assert_eq!(read("revision", "0"), AutoCompaction::Off);
    assert_eq!(read("periodic", "8"), period(8 * 3600));
    assert_eq!(read("periodic", "90s"), period(90));
    assert_eq!(read("", "1h30m"), period(5400));
    assert_eq!(read("revision", "1000"), AutoCompaction::Revisions(1000));
    let retention = "RAFT_AUTO_COMPACTION_RETENTION";
    fault(&[("RAFT_AUTO_COMPACTION_MODE", "revision"), (retention, "1h")], retention);
    // A negative retention is rejected (etcd's advisory GHSA-pm3m-32r3-7mfh).
    fault(&[("RAFT_AUTO_COMPACTION_MODE", "revision"), (retention, "-1")], retention);
    fault(&[(retention, "-1h")], retention);
}

#[test]
fn token_and_name_stay_verbatim_when_they_look_like_numbers() {
    let config = config(&[("RAFT_CLUSTER_TOKEN", "00123"), ("RAFT_NODE_NAME", "1.50")]);
    assert_eq!((config.cluster_token.as_str(), config.node_name.as_str()), ("00123", "1.50"));
}

#[test]
fn variable_with_an_empty_value_counts_as_unset() {
    let with_empty: Vec<(&str, &str)> =
        VARIABLES.iter().map(|variable| (variable.name, "")).chain([("RAFT_TYPO", "")]).collect();
    assert_eq!(config(&with_empty), config(&[]));
}

#[test]
fn all_configuration_errors_are_reported_at_once() {
    let lines = faults(&[
        ("RAFT_NODE_ID", "0"),
        ("RAFT_PEER_LISTEN", "node1:5001"),
        ("RAFT_HEARTBEAT_INTERVAL_MS", "fast"),
        ("RAFT_QUOTA_BYTES", "2 gigabytes"),
        ("RAFT_LOG_FORMAT", "xml"),
        ("RAFT_NODEID", "1"),
    ]);
    assert_eq!(lines.len(), 6, "{lines:#?}");
    assert!(lines.contains(
        &r#"RAFT_NODEID="1": expected a known variable; did you mean RAFT_NODE_ID?"#.to_owned()
    ));
    assert!(lines.contains(&r#"RAFT_LOG_FORMAT="xml": expected text or json"#.to_owned()));
}

#[test]
fn invalid_values_of_config_variables_are_rejected() {
    for (name, value) in [
        ("RAFT_NODE_ID", "-1"),
        ("RAFT_NODE_ID", "+1"),
        ("RAFT_NODE_ID", "18446744073709551616"),
        ("RAFT_NODE_NAME", "two\nlines"),
        ("RAFT_PEER_LISTEN", "127.0.0.1"),
        ("RAFT_PEER_LISTEN", "127.0.0.1:0"),
        ("RAFT_CLIENT_LISTEN", "127.0.0.1:65536"),
        ("RAFT_CLIENT_LISTEN", "0.0.0.0:5001"),
        ("RAFT_PEER_ADVERTISE", "node1"),
        ("RAFT_PEER_ADVERTISE", "0.0.0.0:5001"),
        ("RAFT_CLIENT_ADVERTISE", "http://node1:2379/v3"),
        ("RAFT_CLIENT_ADVERTISE", "10.0.0.300:2379"),
        ("RAFT_CLIENT_ADVERTISE", "fd00::1:2379"),
        ("RAFT_CLUSTER_TOKEN", "a b"),
        ("RAFT_HEARTBEAT_INTERVAL_MS", "0"),
        ("RAFT_HEARTBEAT_INTERVAL_MS", "76"),
        ("RAFT_ELECTION_TIMEOUT_MIN_MS", "99"),
        ("RAFT_ELECTION_TIMEOUT_MAX_MS", "199"),
        ("RAFT_QUOTA_BYTES", "1023KiB"),
        ("RAFT_QUOTA_BYTES", "99999999999999TiB"),
        ("RAFT_MAX_REQUEST_BYTES", "17MiB"),
        ("RAFT_RESPONSE_MEMORY_BYTES", "5MiB"),
        ("RAFT_RESPONSE_MEMORY_BYTES", "65GiB"),
        ("RAFT_REQUEST_MEMORY_BYTES", "5MiB"),
        ("RAFT_WATCH_MEMORY_BYTES", "65GiB"),
        ("RAFT_CLIENT_THREADS", "1025"),
        ("RAFT_CLIENT_CONNECTIONS_MAX", "0"),
        ("RAFT_CLIENT_CONNECTIONS_PER_ADDRESS", "1000001"),
        ("RAFT_CLIENT_CONNECTIONS_PER_S", "100001"),
        ("RAFT_CLIENT_REQUESTS_PER_CONNECTION", "99"),
        ("RAFT_CLIENT_OPENING_TIMEOUT_MS", "999"),
        ("RAFT_CLIENT_UNREAD_TIMEOUT_MS", "3600001"),
        ("RAFT_SHUTDOWN_GRACE_MS", "11m"),
        ("RAFT_AUTO_COMPACTION_MODE", "hourly"),
        ("RAFT_AUTO_COMPACTION_RETENTION", "-1"),
        ("RAFT_AUTO_COMPACTION_RETENTION", "-1h"),
        ("RAFT_AUTO_COMPACTION_RETENTION", "1h30"),
        ("RAFT_AUTO_COMPACTION_RETENTION", "500ms"),
        ("RAFT_MEMORY_LIMIT_BYTES", "256"),
        ("RAFT_PREFERRED_LEADER", "node1"),
        ("RAFT_AUTO_COMPACTION_RETENTION", "5124095576030431h"),
        ("RAFT_LOG", "inof"),
        ("RAFT_LOG", "raft_node=loud"),
        ("RAFT_LOG", "[span]=debug"),
        ("RAFT_MAX_TXN_OPS", "32769"),
        ("RAFT_ETCD_WAL_DIR", "/no/wal"),
        ("RAFT_REPLACES", "2"),
        ("RAFT_TLS_CRL_FILE", "/etc/crl.pem"),
        ("RAFT_TLS_MIN_VERSION", "1.1"),
        ("RAFT_PEER_TLS_CA_FILE", "/etc/ca.pem"),
    ] {
        let lines = faults(&[(name, value)]);
        let variable = if value == "76" { "RAFT_ELECTION_TIMEOUT_MIN_MS" } else { name };
        assert!(lines.len() == 1 && lines[0].starts_with(variable), "{name}={value:?}: {lines:#?}");
    }
}

#[test]
fn trace_sampling_rate_is_rejected_without_a_collector_address() {
    let address = ("RAFT_TRACING_ADDRESS", "collector:4317");
    let samples = ("RAFT_TRACING_SAMPLES_PER_MILLION", "1000000");
    assert_eq!(config(&[]).traces, None);
    let traces = |pairs: &[(&str, &str)]| config(pairs).traces.expect("a collector");
    assert_eq!(traces(&[address]).service_name, "raft-node");
    assert_eq!(traces(&[address]).samples_per_million, 0);
    assert_eq!(traces(&[address, samples]).samples_per_million, 1_000_000);
    fault(&[samples], "RAFT_TRACING_SAMPLES_PER_MILLION");
    fault(&[("RAFT_TRACING_ADDRESS", "https://collector:4317"), samples], "RAFT_TRACING_ADDRESS");
    let too_many = ("RAFT_TRACING_SAMPLES_PER_MILLION", "1000001");
    fault(&[address, too_many], "RAFT_TRACING_SAMPLES_PER_MILLION");
}

#[test]
fn tls_config_is_rejected_when_a_required_certificate_key_or_ca_is_unset() {
    let cert = ("RAFT_TLS_CERT_FILE", "/etc/cert.pem");
    let key = ("RAFT_TLS_KEY_FILE", "/etc/key.pem");
    let ca = ("RAFT_TLS_CA_FILE", "/etc/ca.pem");
    let clients = |pairs: &[(&str, &str)]| config(pairs).client_tls.expect("TLS");
    assert_eq!(config(&[]).client_tls, None);
    assert_eq!(clients(&[cert, key]).client_auth, ClientAuth::None);
    assert_eq!(clients(&[cert, key, ca]).client_auth, ClientAuth::Required);
    let optional = ("RAFT_TLS_CLIENT_AUTH", "optional");
    assert_eq!(clients(&[cert, key, ca, optional]).client_auth, ClientAuth::Optional);
    let hosts = ("RAFT_TLS_ALLOWED_HOSTNAMES", "node1, fd00::1,10.0.0.1");
    let allowed = clients(&[cert, key, ca, hosts]).allowed_hostnames;
    assert_eq!(allowed, ["node1", "fd00::1", "10.0.0.1"]);
    fault(&[cert], "RAFT_TLS_KEY_FILE");
    fault(&[key], "RAFT_TLS_CERT_FILE");
    fault(&[cert, key, ca, ("RAFT_TLS_ALLOWED_CN", "alice,,bob")], "RAFT_TLS_ALLOWED_CN");
    fault(&[cert, key, optional], "RAFT_TLS_CLIENT_AUTH");
    fault(&[cert, key, hosts], "RAFT_TLS_ALLOWED_HOSTNAMES");
    fault(&[cert, key, ca, ("RAFT_TLS_CLIENT_AUTH", "none")], "RAFT_TLS_CLIENT_AUTH");
    let peer = ("RAFT_PEER_TLS_CERT_FILE", "/etc/cert.pem");
    fault(&[peer, ("RAFT_PEER_TLS_KEY_FILE", "/etc/key.pem")], "RAFT_PEER_TLS_CA_FILE");
    fault(&[("RAFT_PEER_TLS_CLIENT_CERT_FILE", "/c")], "RAFT_PEER_TLS_CLIENT_CERT_FILE");
}

#[test]
fn client_address_list_may_mix_plain_and_tls_addresses() {
    let tls = ("RAFT_TLS_SELF_SIGNED", "true");
    let listen = ("RAFT_CLIENT_LISTEN", "http://127.0.0.1:1, 10.0.0.1:1");
    let mixed = config(&[tls, listen, ("RAFT_CLIENT_ADVERTISE", "http://a:1,b:1,https://c:1")]);
    assert_eq!(mixed.client_listen.to_string(), "10.0.0.1:1");
    assert_eq!(
        mixed.more_client_listen,
        [Endpoint { address: ([127, 0, 0, 1], 1).into(), tls: false }]
    );
    assert_eq!(mixed.published_client_addrs(1), "b:1,http://a:1,c:1");
    assert!(!config(&[tls, ("RAFT_METRICS_LISTEN", ":2381")]).metrics_listen[0].tls);
    fault(&[tls, ("RAFT_CLIENT_ADVERTISE", "http://a:1")], "RAFT_CLIENT_ADVERTISE");
    fault(&[("RAFT_CLIENT_ADVERTISE", &"host:2379,".repeat(60))], "RAFT_CLIENT_ADVERTISE");
    fault(&[("RAFT_CLIENT_LISTEN", "0.0.0.0:1,127.0.0.1:1")], "RAFT_CLIENT_LISTEN");
    fault(&[("RAFT_METRICS_LISTEN", ":2379")], "RAFT_METRICS_LISTEN");
    fault(&[("RAFT_METRICS_LISTEN", "https://:2381")], "RAFT_METRICS_LISTEN");
}

#[test]
fn contradictory_tls_options_are_rejected() {
    let (clients, peers) =
        (("RAFT_TLS_SELF_SIGNED", "true"), ("RAFT_PEER_TLS_SELF_SIGNED", "true"));
    let (max, suites) = (("RAFT_TLS_MAX_VERSION", "1.2"), "RAFT_TLS_CIPHER_SUITES");
    fault(&[clients, ("RAFT_TLS_CERT_FILE", "/c")], "RAFT_TLS_SELF_SIGNED");
    fault(&[peers, ("RAFT_PEER_TLS_CA_FILE", "/ca")], "RAFT_PEER_TLS_CA_FILE");
    fault(&[clients, max, ("RAFT_TLS_MIN_VERSION", "1.3")], "RAFT_TLS_MAX_VERSION");
    fault(&[clients, (suites, "TLS_RSA_WITH_AES_128_CBC_SHA")], suites);
    fault(&[clients, max, (suites, "TLS_AES_128_GCM_SHA256")], suites);
    fault(&[(suites, "TLS_AES_128_GCM_SHA256")], suites);
}

#[test]
fn variables_accept_values_at_the_limits_of_their_ranges() {
    for (name, value) in [
        ("RAFT_NODE_ID", "18446744073709551615"),
        ("RAFT_PEER_LISTEN", "[::1]:65535"),
        ("RAFT_PEER_ADVERTISE", "[fd00::1]:1"),
        ("RAFT_CLIENT_ADVERTISE", "node_1.example.org.:2379"),
        ("RAFT_HEARTBEAT_INTERVAL_MS", "75"),
        ("RAFT_ELECTION_TIMEOUT_MIN_MS", "100"),
        ("RAFT_ELECTION_TIMEOUT_MAX_MS", "200"),
        ("RAFT_QUOTA_BYTES", "1073741824"),
        ("RAFT_QUOTA_BYTES", "1MiB"),
        ("RAFT_MAX_REQUEST_BYTES", "16MiB"),
        ("RAFT_RESPONSE_MEMORY_BYTES", "6MiB"),
        ("RAFT_SHUTDOWN_GRACE_MS", "0"),
        ("RAFT_LOG", "off"),
        ("RAFT_LOG", "raft_node::raft=trace"),
    ] {
        config(&[(name, value)]);
    }
}

#[test]
fn invalid_peer_lists_are_rejected() {
    for value in [
        "1=node1:5001,1=node2:5001",
        "1=node1:5001,2=NODE1:5001",
        "2=node2:5001",
        "node1:5001",
        "1=node1:5001,,2=node2:5001",
        "0=node0:5001,1=node1:5001",
        "1=node1",
    ] {
        fault(&[("RAFT_PEERS", value)], "RAFT_PEERS");
    }
    let many: Vec<String> = (1..=16).map(|id| format!("{id}=node{id}:5001")).collect();
    fault(&[("RAFT_PEERS", &many.join(","))], "RAFT_PEERS");
    let line = fault(&[("RAFT_NODE_ID", "4"), THREE], "RAFT_PEERS");
    assert!(
        line.contains("expected an entry for this node, RAFT_NODE_ID=4, or RAFT_JOIN"),
        "{line}"
    );
    config(&[("RAFT_PEERS", "1=a:1,2=b:1")]);
}

#[test]
fn config_of_a_joining_node_requires_a_node_id_and_a_peer_address() {
    const JOIN: (&str, &str) = ("RAFT_JOIN", "node1:5001, node2:5001");
    const ID: (&str, &str) = ("RAFT_NODE_ID", "4");
    let joins = config(&[JOIN, ID, ("RAFT_REPLACES", "1")]);
    let asked: Vec<&str> = joins.join.iter().map(HostPort::as_str).collect();
    assert_eq!(asked, ["node1:5001", "node2:5001"]);
    assert_eq!((joins.peers.len(), joins.replaces.map(NonZeroU64::get)), (0, Some(1)));
    fault(&[JOIN], "RAFT_NODE_ID");
    fault(&[JOIN, THREE], "RAFT_NODE_ID");
    let founder = config(&[JOIN, ("RAFT_BOOTSTRAP", "never")]);
    assert_eq!((founder.node_id, founder.data_dir), (config(&[]).node_id, config(&[]).data_dir));
    fault(&[JOIN, ID, ("RAFT_REPLACES", "4")], "RAFT_REPLACES");
    fault(&[JOIN, ID, ("RAFT_PEER_LISTEN", "0.0.0.0:5001")], "RAFT_PEER_ADVERTISE");
    for wrong in ["node1", ",", "unix://node1:5001", "1=node1:5001"] {
        fault(&[("RAFT_JOIN", wrong), ID], "RAFT_JOIN");
    }
}

#[test]
fn node_in_the_peer_list_is_an_initial_member_even_when_join_addresses_are_set() {
    const JOIN: (&str, &str) = ("RAFT_JOIN", "node1:5001,node2:5001");
    let first = config(&[THREE, JOIN, ("RAFT_NODE_ID", "2")]);
    assert_eq!((first.peers.len(), first.join.len()), (3, 2));
    assert_eq!(first.cluster_id(), config(&[THREE]).cluster_id());
    let joins = config(&[THREE, JOIN, ("RAFT_NODE_ID", "4"), ("RAFT_REPLACES", "2")]);
    assert_eq!((joins.peers.len(), joins.join.len()), (0, 2));
    // An initial member cannot replace another member.
    fault(&[THREE, JOIN, ("RAFT_NODE_ID", "2"), ("RAFT_REPLACES", "1")], "RAFT_REPLACES");
}

#[test]
fn config_error_says_when_the_conflicting_value_is_a_default() {
    let line = fault(&[("RAFT_HEARTBEAT_INTERVAL_MS", "500")], "RAFT_ELECTION_TIMEOUT_MIN_MS");
    assert!(line.contains(r#"="150" (the default): expected at least 1000"#), "{line}");
}

#[test]
fn default_quota_and_memory_budgets_shrink_under_a_low_memory_limit() {
    let under = |limit: u64, pairs: &[(&str, &str)]| {
        let pairs = pairs.iter().map(|(name, value)| (name.into(), value.into()));
        Config::read(pairs, Some(limit)).unwrap_or_else(|faults| panic!("{faults}"))
    };
    let mebibytes = |config: &Config| {
        let ClientLimits { request_memory_bytes, watch_memory_bytes, .. } = config.client_limits;
        let (log, watches) = (config.log_cache_bytes as u64, watch_memory_bytes as u64);
        [config.quota_bytes, log, config.response_memory_bytes, request_memory_bytes, watches]
            .map(|bytes| bytes >> 20)
    };
    let full = [2048, 64, 512, 256, 768];
    assert_eq!(mebibytes(&under(256 << 20, &[])), [85, 2, 16, 8, 24]);
    assert_eq!(mebibytes(&under(128 << 20, &[])), [32, 1, 8, 6, 12]);
    assert_eq!(under(128 << 20, &[]).client_limits.connections, 1024);
    assert_eq!(mebibytes(&under(1 << 40, &[])), full);
    assert_eq!(mebibytes(&under(128 << 20, &[("RAFT_MEMORY_LIMIT_BYTES", "0")])), full);
    assert_eq!(config(&[("RAFT_MEMORY_LIMIT_BYTES", "1Gi")]).quota_bytes >> 20, 597);
    for (limit, least, most) in
        [(384, 96, 170), (512, 128, 256), (3200, 800, 2048), (8192, 2048, 2048)]
    {
        let Config { memory_limit, quota_bytes, warnings, .. } = under(limit << 20, &[]);
        let range = (memory_limit.quota_bytes_min(quota_bytes, 0) >> 20, quota_bytes >> 20);
        assert_eq!((range, warnings), ((least, most), Vec::new()));
    }
    let large_requests = under(128 << 20, &[("RAFT_MAX_REQUEST_BYTES", "16MiB")]);
    assert_eq!(mebibytes(&large_requests), [64, 1, 64, 64, 64]);
    let set = under(128 << 20, &[("RAFT_QUOTA_BYTES", "2GiB"), ("RAFT_LOG_CACHE_BYTES", "3Mi")]);
    assert_eq!(mebibytes(&set), [2048, 3, 8, 6, 12]);
    assert_eq!(set.memory_limit.quota_bytes_min(set.quota_bytes, 0), 2 << 30);
    assert!(set.warnings[0].contains("more than half of the memory limit"), "{:?}", set.warnings);
}

#[test]
fn service_variables_injected_by_kubernetes_are_ignored() {
    config(&[
        ("RAFT_SERVICE_HOST", "10.0.0.7"),
        ("RAFT_SERVICE_PORT", "2379"),
        ("RAFT_PORT", "tcp://10.0.0.7:2379"),
        ("RAFT_PORT_2379_TCP_ADDR", "10.0.0.7"),
    ]);
    fault(&[("RAFT_PORT", "2379")], "RAFT_PORT");
}

#[test]
fn value_with_invalid_utf8_is_rejected() {
    let pairs = [("RAFT_CLUSTER_TOKEN", OsString::from_vec(vec![b'a', 0xff]))];
    let faults = Config::from_pairs(pairs).expect_err("must be refused");
    assert_eq!(faults.to_string(), "RAFT_CLUSTER_TOKEN=\"a\u{fffd}\": expected UTF-8 text");
}

#[test]
fn error_message_truncates_a_long_value() {
    let line = fault(&[("RAFT_LOG_FORMAT", &"é".repeat(5000))], "RAFT_LOG_FORMAT");
    assert!(line.len() < 400, "{line}");
}

/// Data directories store the cluster id. If it changed, existing directories would be refused.
#[test]
fn derived_cluster_id_does_not_change_between_releases() {
    assert_eq!(config(&[THREE]).cluster_id(), 0x9cfd_5727_218b_6704);
    assert_eq!(config(&[]).cluster_id(), 0x7d38_a937_df40_ddea);
}

/// Data directories store the derived id, so the expected value must never change.
#[test]
fn automatic_node_id_is_a_fixed_hash_of_the_node_name() {
    let auto = ("RAFT_NODE_ID", "auto");
    let config = config(&[auto, ("RAFT_NODE_NAME", "default")]);
    assert_eq!((config.node_id.get(), config.node_id_is_auto), (0x3e03_9001_4323, true));
    fault(&[auto], "RAFT_NODE_NAME");
}

#[test]
fn cluster_id_is_derived_only_from_the_cluster_token_and_the_member_ids() {
    let first = config(&[THREE]);
    let second = config(&[
        ("RAFT_NODE_ID", "2"),
        ("RAFT_PEERS", "3=127.0.0.1:1,2=127.0.0.1:2,1=127.0.0.1:3"),
        ("RAFT_HEARTBEAT_INTERVAL_MS", "20"),
    ]);
    assert_eq!(first.cluster_id(), second.cluster_id());
    let other_token = config(&[THREE, ("RAFT_CLUSTER_TOKEN", "raft2")]);
    let other_ids = config(&[("RAFT_PEERS", "1=node1:5001,2=node2:5001,4=node4:5001")]);
    assert_ne!(first.cluster_id(), other_token.cluster_id());
    assert_ne!(first.cluster_id(), other_ids.cluster_id());
}
