//! Tests of the unusual YAML forms and flag values that etcd accepts.

use std::time::Duration;

use crate::config::{AutoCompaction, LogOutput};
use crate::net::tls::CallerNames;

use super::tests::{assert_warnings, from_file, launched};
use super::*;

fn running(launched: Result<Launch, String>) -> Config {
    match launched {
        Ok(Launch::Run(config)) => *config,
        other => panic!("{other:?}"),
    }
}

fn of_flags(line: &str) -> Config {
    running(launched(line))
}

fn of_file(text: impl AsRef<[u8]>) -> Config {
    running(from_file(text, ""))
}

#[test]
fn yaml_merge_key_copies_tls_settings_between_sections() {
    let config = of_file(
        "listen-client-urls: https://127.0.0.1:1\n\
         peer-transport-security: &tls\n  trusted-ca-file: /ca\n  client-cert-auth: true\n  \
         cert-file: /peer\nclient-transport-security:\n  <<: *tls\n  cert-file: /c\n  key-file: /k",
    );
    let tls = config.client_tls.as_ref().expect("TLS");
    assert_eq!((&tls.ca_file, tls.cert_file.to_str()), (&Some("/ca".into()), Some("/c")));
    assert!(config.client_tls_options.names_users);
}

#[test]
fn last_value_of_a_repeated_yaml_key_wins() {
    for (text, name) in [
        ("name: a\nname: b", "b"),
        ("name: a\nname: NULL", "default"),
        ("name: 'NULL'", "NULL"),
        ("name: !!str null", "null"),
        ("<<: {name: a}\nname: b", "b"),
        ("name: a\n<<: {name: b}", "b"),
        ("<<: [{name: a}, {name: b}]", "a"),
        ("x: &x {<<: {name: a}}\n<<: *x", "a"),
        ("'<<': {name: a}", "default"),
        ("name: a\n---\nname: b", "a"),
    ] {
        assert_eq!(of_file(text).node_name, name, "{text}");
    }
}

#[test]
fn config_file_parses_the_same_in_utf16_with_tabs_or_with_other_number_notations() {
    let text = "name: one\nquota-backend-bytes: 8589934592\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
    };
    for form in [
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        text.replace(": ", ":\t").into(),
        text.replace("8589934592", "8.589934592e+09").into(),
        text.replace("8589934592", "8_589_934_592").into(),
        "{\n\t\"name\":\t\"one\",\n\t\"quota-backend-bytes\": 8589934592\n}".into(),
    ] {
        assert_eq!(of_file(&form), of_file(text), "{}", String::from_utf8_lossy(&form));
    }
}

#[test]
fn launcher_refuses_a_config_file_with_invalid_or_unsupported_yaml() {
    let deep = format!("a: {}{}", "[".repeat(40), "]".repeat(40));
    for (text, expected) in [
        (&b"<<: text"[..], "needs a mapping"),
        (b"<<: *missing", "is not YAML"),
        (b"a: &a {<<: *a}", "contains itself"),
        (b"name: !!binary YQ==", "not supported"),
        (b"name: [[a]]", "plain value"),
        (b"quota-backend-bytes: 1.5", "a whole number"),
        (b"\xff\xfea", "UTF-16"),
        (deep.as_bytes(), "levels"),
    ] {
        let refusal = from_file(text, "").expect_err(expected);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn logins_are_disabled_only_if_the_auth_token_flag_is_explicitly_empty() {
    assert!(!of_flags("--auth-token=").has_tokens);
    assert!(!of_file("auth-token: ''").has_tokens);
    assert!(of_flags("ETCD_AUTH_TOKEN=").has_tokens);
    assert!(of_file("auth-token:").has_tokens);
}

#[test]
fn launcher_enables_the_json_gateway_by_default() {
    assert!(!of_flags("ETCD_ENABLE_GRPC_GATEWAY=0").has_gateway);
    assert!(!of_file("enable-grpc-gateway: No").has_gateway);
    assert_eq!(of_flags("--enable-grpc-gateway"), of_flags(""));
}

#[test]
fn launcher_keeps_the_scheme_and_port_of_cors_origins() {
    let port = of_flags("--cors=HTTPS://a.org:8443,https://b.org:443/,c --host-whitelist=d,::1");
    let origins = ["https://a.org:8443", "https://b.org", "http://c", "https://c"];
    assert_eq!(port.allowed_origins.expect("a list"), origins);
    assert_eq!(port.plain_http_hosts.expect("a list"), ["d", "[::1]"]);
}

#[test]
fn launcher_only_warns_about_unusual_flag_values_that_etcd_accepts() {
    let config = of_flags(
        "--auth-token-ttl=315360000 --bcrypt-cost=0 --auto-compaction-mode=revision \
         --auto-compaction-retention=1h --quota-backend-bytes=1048576",
    );
    let logins = &config.authentication;
    assert_eq!((logins.token_ttl_ms, logins.bcrypt_cost), (365 * 86_400_000, 10));
    assert_eq!(config.auto_compaction, AutoCompaction::Revisions(3_600_000_000_000));
    assert_warnings(&config, &["--auth-token-ttl", "--bcrypt-cost", "--auto-compaction-retention"]);
    for (retention, seconds) in [("500ms", 1), ("1.5h", 5400), ("2", 7200), ("7d", 604_800)] {
        let kept = of_flags(&format!("--auto-compaction-retention={retention}")).auto_compaction;
        assert_eq!(kept, AutoCompaction::Period(Duration::from_secs(seconds)), "{retention}");
    }
}

#[test]
fn launcher_ignores_brackets_around_an_ipv4_address() {
    let flags = "--listen-client-urls=http://H:1 --advertise-client-urls=http://H:1 \
        --listen-peer-urls=http://H:2 --initial-cluster=default=http://H:2 \
        --listen-metrics-urls=http://H:3";
    assert_eq!(
        of_flags(&flags.replace('H', "[10.0.0.1]")),
        of_flags(&flags.replace('H', "10.0.0.1"))
    );
}

#[test]
fn launcher_translates_log_outputs_to_standard_streams_or_files() {
    let outputs = of_flags("--log-outputs=systemd/journal,stderr,stdout,file:///a.log").log_outputs;
    let file = LogOutput::File("/a.log".into());
    assert_eq!(outputs, [LogOutput::StandardError, LogOutput::StandardOutput, file]);
    assert_eq!(of_file("log-outputs: [default]"), of_flags(""));
}

#[test]
fn skip_client_san_verification_takes_effect_only_in_the_peer_tls_section() {
    let file = "listen-peer-urls: https://127.0.0.1:1\npeer-transport-security:\n  \
        cert-file: /c\n  key-file: /k\n  trusted-ca-file: /ca\n";
    let client = "  client-cert-file: /cc\n  client-key-file: /ck\n";
    let skip = "  skip-client-san-verification: true\n";
    for (more, names) in [
        (skip.to_owned(), CallerNames::Required),
        (client.to_owned(), CallerNames::Optional),
        (format!("{client}client-transport-security:\n{skip}"), CallerNames::Optional),
        (format!("{client}{skip}"), CallerNames::Ignored),
    ] {
        assert_eq!(of_file(format!("{file}{more}")).peer_tls_options.caller_names, names, "{more}");
    }
}

#[test]
fn any_printable_name_has_etcds_default_directory() {
    for name in ["büro-1", "eu/a", "/no/a", "~a", "s3://a", "me@host:a", "$a", "'t Hof", "a#1"] {
        let config = of_file(format!("name: {name:?}"));
        assert_eq!(config.node_name, name);
        let here = std::path::Path::new(".");
        assert_eq!(here.join(&config.data_dir), here.join(format!("{name}.etcd/raft-node")));
    }
}

#[test]
fn name_that_a_variable_would_change_is_refused() {
    for name in [" a", "'a'", "a\r"] {
        let refusal = from_file(format!("name: {name:?}"), "").expect_err(name);
        assert!(refusal.contains("is refused") && refusal.contains("remove"), "{refusal}");
    }
}

#[test]
fn name_that_seems_to_end_in_a_comment_needs_a_data_directory() {
    let refusal = from_file("name: 'a #1'", "").expect_err("no data directory");
    assert!(refusal.contains("give --data-dir"), "{refusal}");
    assert_eq!(of_file("name: 'a #1'\ndata-dir: /no/a").node_name, "a #1");
}
