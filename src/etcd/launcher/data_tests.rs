//! Tests of the launcher settings whose effect depends on the files that already exist on disk.

use std::fs;

use tempfile::TempDir;

use crate::config::{BootstrapPolicy, member_id};

use super::*;

const BITNAMI: &str = "ALLOW_NONE_AUTHENTICATION=yes";

/// Creates a temporary root directory that contains these directories.
fn root(directories: &[&str]) -> TempDir {
    let root = tempfile::tempdir().expect("a directory");
    for directory in directories {
        fs::create_dir_all(root.path().join(directory)).expect("created");
    }
    root
}

/// Runs the launcher with `line`. Capitalised words are variables, and `~` stands for `root`.
fn launched(root: &TempDir, line: &str) -> Result<Config, String> {
    let line = line.replace('~', &root.path().display().to_string());
    let is_variable = |word: &&str| word.starts_with(|first: char| first.is_ascii_uppercase());
    let (variables, arguments): (Vec<&str>, Vec<&str>) = line.split(' ').partition(is_variable);
    let variables = variables.iter().filter_map(|word| word.split_once('='));
    let environment = variables.map(|(name, value)| (name.into(), value.into())).collect();
    let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
    match launch_in(root.path(), &arguments, environment)? {
        Launch::Run(config) => Ok(*config),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn launcher_refuses_a_stale_initial_cluster_flag_only_if_the_member_has_no_data() {
    let root = root(&["used/member"]);
    let flags = "--name=a --peer-auto-tls --listen-peer-urls=https://0.0.0.0:1 \
                 --initial-advertise-peer-urls=https://a:1";
    for (list, peers, others) in [
        ("a=http://a:1,b=http://b:1", 2, "b:1"),
        ("b=https://b:1,old=https://a:1", 1, "b:1"),
        ("a=http://old:1,b=https://b:1,c=https://b:1", 2, "b:1"),
        ("nonsense", 1, ""),
    ] {
        let line = |directory| format!("{flags} --data-dir=~/{directory} --initial-cluster={list}");
        launched(&root, &line("new")).expect_err(list);
        let config = launched(&root, &line("used")).expect(list);
        assert_eq!((config.peer_advertise.as_str(), config.peers.len()), ("a:1", peers), "{list}");
        assert_eq!(url::join(config.other_members()), others, "{list}");
    }
    let unlisted = launched(&root, "--data-dir=~/used --initial-cluster=b=http://b:1").unwrap();
    assert_eq!(unlisted.peers[0].id, member_id("default"));
    assert_eq!(unlisted.bootstrap, BootstrapPolicy::Never, "it is not a cluster of one");
}

#[test]
fn advertised_peer_url_defaults_to_a_non_loopback_listen_url() {
    let line = "--listen-peer-urls=http://127.0.0.1:2380,http://10.0.0.1:2380";
    assert_eq!(launched(&root(&[]), line).unwrap().peer_advertise.as_str(), "10.0.0.1:2380");
}

#[test]
fn launcher_listens_on_all_peer_urls_that_have_the_same_scheme() {
    let line = "--listen-peer-urls=http://127.0.0.1:1,https://10.0.0.1:2,http://10.0.0.1:1 \
                --initial-advertise-peer-urls=http://10.0.0.1:1";
    let config = launched(&root(&[]), line).unwrap();
    assert_eq!(config.peer_listen.to_string(), "10.0.0.1:1");
    assert_eq!(url::join(&config.more_peer_listen), "127.0.0.1:1");
    assert!(config.warnings[0].contains("https://10.0.0.1:2 is not served"));
}

#[test]
fn launcher_refuses_to_start_an_empty_member_from_a_snapshot_without_raft_restore() {
    let root = root(&["used/member"]);
    let start = |rest: &str| launched(&root, &format!("ETCD_START_FROM_SNAPSHOT=yes {rest}"));
    start("--data-dir=~/new").unwrap_err();
    start("--data-dir=~/new RAFT_RESTORE=/backup.db").unwrap();
    assert!(start("--data-dir=~/used").unwrap().warnings[0].contains("the member has data"));
}

#[test]
fn launcher_does_not_use_an_empty_data_dir_while_the_bitnami_volume_has_data() {
    let directory = |root: &TempDir, line: &str| {
        let found = launched(root, line).map(|full| full.etcd_data_dir.expect("it is set"));
        found.ok().map(|path| path.strip_prefix(root).expect("below").display().to_string())
    };
    let (used, new) = (root(&["bitnami/etcd/data/member", "own/member"]), root(&["bitnami/etcd"]));
    for (root, setting, expected) in [
        (&used, "ETCD_DATA_DIR=~/bitnami/etcd", Some("bitnami/etcd/data")),
        (&used, "ETCD_DATA_DIR=~/own", Some("own")),
        (&used, "--data-dir=~/other", None),
        (&new, "ETCD_DATA_DIR=~/other", Some("other")),
    ] {
        let found = directory(root, &format!("{BITNAMI} {setting}"));
        assert_eq!(found.as_deref(), expected, "{setting}");
    }
    assert_eq!(directory(&used, "ETCD_DATA_DIR=~/other").as_deref(), Some("other"));
}

#[test]
fn launcher_prefers_bitnamis_config_file_to_the_etcd_variables() {
    let root = root(&["opt/bitnami/etcd/conf"]);
    fs::write(root.path().join("opt/bitnami/etcd/conf/etcd.yaml"), "name: file").unwrap();
    let config = launched(&root, &format!("{BITNAMI} ETCD_NAME=variable")).unwrap();
    assert_eq!((&*config.node_name, config.client_listen.ip().is_loopback()), ("file", true));
    assert_eq!(launched(&root, "ETCD_NAME=variable").unwrap().node_name, "variable");
    let refusal = launched(&root, &format!("{BITNAMI} ETCD_CFG_CLIENT_CERT_AUTH=true"));
    assert!(refusal.unwrap_err().contains("ETCD_CFG_CLIENT_CERT_AUTH is refused"));
}

#[test]
fn launcher_replaces_a_single_members_unix_peer_socket_with_a_loopback_port() {
    let own = "--name=a --listen-peer-urls=unixs://127.0.0.1:8003 --force-new-cluster \
               --initial-advertise-peer-urls=unixs://127.0.0.1:8003 \
               --initial-cluster=a=unixs://127.0.0.1:8003";
    let config = launched(&root(&[]), own).expect("it needs no peer");
    assert_eq!(config.peer_listen.to_string(), "127.0.0.1:0");
    assert!(config.peer_secret_file.is_some());
    launched(&root(&[]), &format!("{own},b=unixs://127.0.0.1:8004")).expect_err("b dials it");
}

#[test]
fn launcher_parses_the_revert_flag_with_or_without_a_backup_path() {
    let action = |line: &str| {
        let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        match launch_in(Path::new("/no"), &arguments, Environment::new()).ok()? {
            Launch::Check(command) => command.config.is_ok().then_some(command.action),
            other => panic!("{line}: {other:?}"),
        }
    };
    for (line, backup, is_https) in [
        ("--revert --name=a", None, None),
        ("--name=a --revert now.db", Some("now.db"), None),
        ("--revert=now.db --initial-cluster-state=existing", Some("now.db"), None),
        ("--revert --initial-advertise-peer-urls=https://a:1", None, Some(true)),
        ("--revert --name=a --initial-cluster=a=https://a:1,b=https://b:1", None, Some(true)),
        // The listen URL decides the scheme, because the `--initial-*` flags may be stale.
        (
            "--revert --initial-advertise-peer-urls=https://a:1 --listen-peer-urls=http://0.0.0.0:1",
            None,
            Some(false),
        ),
    ] {
        let flags =
            super::RevertFlags { backup: backup.map(Into::into), is_https, native_dir: None };
        assert_eq!(action(line), Some(Action::Revert(flags)), "{line}");
    }
    for line in ["--revert --check", "--check --revert", "--revert=", "--revert --revert=a"] {
        assert_eq!(action(line), None, "{line}");
    }
}
