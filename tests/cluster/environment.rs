//! Tests of wrong configurations: the process exits with the right code and one line for each
//! error.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use harness::steps::environment::{CONFIGURATION, lone, refused, told};
use harness::{Cluster, Member, Options, free_port};

pub const PORT_UNAVAILABLE: i32 = 69;

#[tokio::test]
async fn misspelt_variable_prevents_the_start() {
    let mut cluster = lone().await;
    cluster.member(1).set("RAFT_PEER", "1=127.0.0.1:5001");
    let output = refused(cluster.member(1), &[]);
    assert_eq!(output.status.code(), Some(CONFIGURATION), "{output:?}");
    assert!(told(&output).contains("did you mean RAFT_PEERS?"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_starts_despite_the_service_variables_that_kubernetes_injects() {
    let mut cluster = lone().await;
    for (name, value) in [
        ("RAFT_SERVICE_HOST", "10.0.0.7"),
        ("RAFT_PORT", "tcp://10.0.0.7:2379"),
        ("RAFT_PORT_2379_TCP_ADDR", "10.0.0.7"),
        ("RAFT_QUOTA_BYTES", ""),
    ] {
        cluster.member(1).set(name, value);
    }
    cluster.member(1).start();
    cluster.settled().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_log_has_only_json_lines() {
    let mut cluster = lone().await;
    cluster.member(1).set("RAFT_LOG_FORMAT", "json");
    cluster.member(1).start();
    cluster.settled().await;
    cluster.stop(1).await;
    let log = cluster.member(1).log();
    let events: Vec<serde_json::Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")))
        .collect();
    let elected = events.iter().any(|event| {
        event["message"] == "role changed" && event["to"] == "leader" && event["term"].is_u64()
    });
    assert!(elected, "the election is not logged:\n{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ignored_etcd_variables_are_named_in_the_log() {
    let options = Options::single().env("ETCD_AUTH_TOKEN", "hunter2").env("ETCDCTL_API", "3");
    let mut cluster = Cluster::start(options).await;
    cluster.member(1).logged("WARN etcd's settings are ignored: ETCD_AUTH_TOKEN.").await;
    assert!(!cluster.member(1).log().contains("hunter2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_password_with_a_trailing_blank_causes_a_warning() {
    for (text, warns) in [("hunter2 \n", true), ("hunter2\n", false)] {
        let mut cluster = lone().await;
        let file = cluster.root().join("password");
        std::fs::write(&file, text).expect("the file is written");
        cluster.member(1).set("RAFT_ROOT_PASSWORD_FILE", file.to_str().expect("UTF-8"));
        cluster.member(1).start();
        cluster.member(1).logged("ready to serve client requests").await;
        let log = cluster.member(1).log();
        assert_eq!(log.contains("root's password includes a blank"), warns, "{log}");
        assert!(!log.contains("hunter2"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotes_are_stripped_from_the_data_directory_unless_the_quoted_path_exists() {
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.client(1).surely_put("key", "kept").await;
    let (root, plain) = (cluster.root().to_owned(), cluster.member(1).data_dir.clone());
    let quoted = format!("\"{}\"\r", plain.display());
    let mut now = plain.clone();
    for (value, place) in [(&quoted[..], plain), ("'x' ", "'x' ".into()), ("~", "~".into())] {
        cluster.stop(1).await;
        std::fs::rename(&now, root.join(&place)).expect("the directory is moved");
        now = root.join(place);
        cluster.member(1).set("RAFT_DATA_DIR", value);
        cluster.member(1).start_after(&format!("cd '{}'", root.display()));
        cluster.settled().await;
        assert_eq!(cluster.client(1).sure_value("key").await, Some("kept".into()), "{value:?}");
    }
    cluster.member(1).logged("RAFT_DATA_DIR=\"~\" is used as written").await;
    cluster.stop(1).await;
    cluster.member(1).set("RAFT_DATA_DIR", "~/data");
    let output = cluster.member(1).command().current_dir(root).output().expect("it starts");
    assert_eq!(output.status.code(), Some(CONFIGURATION), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_on_a_wrong_peer_port_and_its_peer_both_log_which_variable_to_fix() {
    let mut cluster = Cluster::prepare(Options::default()).await;
    cluster.member(3).set("RAFT_PEER_LISTEN", &format!("localhost:{}", free_port()));
    for id in [1, 2, 3] {
        cluster.member(id).start();
    }
    for id in [1, 3] {
        cluster.member(id).logged("RAFT_PEER_LISTEN").await;
    }
}

#[tokio::test]
async fn unknown_arguments_are_refused_with_usage() {
    let mut cluster = lone().await;
    let wrong: [&[&str]; 4] =
        [&["--config"], &["start"], &["--version", "--help"], &["health", "ready", "leader"]];
    for arguments in wrong {
        let output = refused(cluster.member(1), arguments);
        assert_eq!(output.status.code(), Some(CONFIGURATION), "{arguments:?}: {output:?}");
        assert!(told(&output).contains("raft-node health ["), "{output:?}");
    }
}

#[tokio::test]
async fn version_and_help_need_no_environment() {
    let mut cluster = lone().await;
    // An invalid environment must not affect the version and the help.
    cluster.member(1).set("RAFT_NODEID", "1");
    let asked = |member: &Member, flag: &str| {
        let output = refused(member, &[flag]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        assert!(output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    let version = asked(cluster.member(1), "--version");
    assert!(version.starts_with(concat!("raft-node ", env!("CARGO_PKG_VERSION"))), "{version}");
    assert_eq!(version.lines().count(), 1, "{version}");
    let help = asked(cluster.member(1), "--help");
    for (word, same) in [("-V", &version), ("version", &version), ("-h", &help), ("help", &help)] {
        assert_eq!(&asked(cluster.member(1), word), same);
    }
    for word in ["RAFT_PEERS", "RAFT_CLUSTER_TOKEN", "health [service]"] {
        assert!(help.contains(word), "{word} in {help}");
    }
    let all = asked(cluster.member(1), "--help-all");
    assert!(all.starts_with("One member") && all.contains("\n  78 "), "{all}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_command_fails_on_an_output_error_other_than_a_closed_pipe() {
    let mut cluster = Cluster::start(Options::single()).await;
    let member = cluster.member(1);
    let drill = || Command::new(harness::programs::drill());
    let hash = format!("hash --endpoints {}", member.client_addr);
    for (mut command, line, code) in [
        (member.command(), "inspect --json", 74),
        (member.command(), "etcd --print-env --name a", 74),
        (member.command(), "completions bash", 74),
        (drill(), &hash, 1),
    ] {
        command.args(line.split(' '));
        let full = std::fs::File::options().write(true).open("/dev/full").expect("a device");
        let output = command.stdout(full).output().expect("it runs");
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        assert!(told(&output).contains("cannot write to standard output"), "{output:?}");
        let (_, closed) = std::io::pipe().expect("a pipe");
        assert!(command.stdout(closed).output().expect("it runs").status.success(), "{line}");
    }
}

#[tokio::test]
async fn bash_completes_the_words_after_a_command() {
    // Calls the completion function for the last word, as bash does.
    const SCRIPT: &str = r#"eval "$("$0" completions bash)"
        COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
        "_${1//-/__}" "$1" "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo "${COMPREPLY[*]}""#;
    let node = lone().await.member(1).command().get_program().to_owned();
    let drill = std::ffi::OsString::from(harness::programs::drill());
    for (program, line, expected) in [
        (&node, "raft-node arch", "archive"),
        (&node, "raft-node archive rest", "restore"),
        (&node, "raft-node archive undo --dry", "--dry-run"),
        (&drill, "raft-drill lab run --stri", "--strict"),
        (&drill, "raft-drill game-day --cac", "--cacert"),
    ] {
        let mut bash = Command::new("bash");
        let output = bash.args(["-c", SCRIPT]).arg(program).args(line.split(' ')).output();
        let output = output.expect("bash runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected, "{output:?}");
    }
}

/// The port may be held by the previous process, still shutting down, so a supervisor must retry.
#[tokio::test]
async fn occupied_port_is_reported_with_a_retryable_exit_code() {
    for variable in ["RAFT_PEER_LISTEN", "RAFT_CLIENT_LISTEN"] {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = taken.local_addr().expect("an address").to_string();
        let mut cluster = lone().await;
        cluster.member(1).set(variable, &addr);
        let output = refused(cluster.member(1), &[]);
        assert_eq!(output.status.code(), Some(PORT_UNAVAILABLE), "{output:?}");
        let told = told(&output);
        assert!(told.contains(&addr) && told.contains(variable), "{addr} in {told}");
    }
}

#[test]
fn local_cluster_prints_help_and_refuses_unknown_flags() {
    let run = |word| Command::new(env!("CARGO_BIN_EXE_local_cluster")).arg(word).output();
    let help = run("--help").expect("start local_cluster");
    assert!(help.status.success() && help.stdout.starts_with(b"usage: local_cluster"), "{help:?}");
    assert_eq!(run("--members=5").expect("it starts").status.code(), Some(CONFIGURATION));
}

#[test]
fn local_cluster_reports_port_in_use_in_one_line() {
    // Occupy the port. Ignore a failed bind, which means that the port is occupied already.
    let _taken = TcpListener::bind("127.0.0.1:5001");
    let output = Command::new(env!("CARGO_BIN_EXE_local_cluster"))
        .env_clear()
        .stdin(Stdio::null())
        .output()
        .expect("start local_cluster");
    let told = told(&output);
    assert_eq!(output.status.code(), Some(CONFIGURATION), "{told}");
    assert_eq!(told.lines().count(), 1, "{told}");
    for words in ["RAFT_PEER_LISTEN=127.0.0.1:5001", "cannot listen there", "another cluster"] {
        assert!(told.contains(words), "{words} in {told}");
    }
}
