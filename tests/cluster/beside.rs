//! Tests of commands that run on a member's host and take their settings from the running member.

use harness::steps::launcher::{Launched, directory};
use harness::tls::Files;
use harness::{Cluster, Member, Options, TIMEOUT, eventually};

/// A variable that distinguishes this test's members from those of concurrent tests.
const MARK: (&str, &str) = ("RAFT_SLOW_REQUEST_MS", "56056");

/// Runs `command` with only the variable [`MARK`], set to `value`. Returns its exit code and
/// output.
fn run(member: &Member, value: &str, command: &str) -> (Option<i32>, String) {
    let output = member.command().env_clear().env(MARK.0, value).arg(command).output();
    let output = output.expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

#[tokio::test]
async fn cli_commands_take_their_settings_from_the_member_running_on_the_same_host() {
    let (root, files) = (directory(), Files::new());
    let [mut first, mut second] = [1, 2].map(|n| Launched::with_certificates(n, &root, &files));
    first.member.set(MARK.0, MARK.1);
    first.start("--client-cert-auth");
    eventually("health", async || match run(&first.member, MARK.1, "health") {
        (Some(0), _) => Ok(()),
        (_, text) => Err(text),
    })
    .await;
    let (_, advice) = run(&first.member, MARK.1, "doctor");
    assert!(advice.starts_with("m1 sees"), "{advice}");
    let (code, content) = run(&first.member, MARK.1, "inspect");
    assert!(code == Some(0) && content.contains(&*root.path().to_string_lossy()), "{content}");

    let (code, why) = run(&first.member, "56057", "stop");
    assert!(code == Some(1) && why.contains("no member runs here"), "{why}");
    second.member.set(MARK.0, MARK.1);
    second.start("");
    second.member.logged("starting").await;
    let (code, why) = run(&first.member, MARK.1, "stop");
    assert!(code == Some(1) && why.contains("2 members run here"), "{why}");

    second.member.kill();
    assert_eq!(run(&first.member, MARK.1, "stop").0, Some(0));
    assert!(first.member.exit(TIMEOUT).await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_resolves_a_members_relative_archive_path_in_the_members_working_directory() {
    const URL: (&str, &str) = ("RAFT_ARCHIVE_URL", "./archive");
    let options = Options::single().env(URL.0, URL.1).env(MARK.0, "56058");
    let mut cluster = Cluster::prepare(options).await;
    let (home, elsewhere) = (cluster.root().to_owned(), directory());
    for folder in [&home, elsewhere.path()] {
        std::fs::create_dir(folder.join("archive")).expect("a folder");
    }
    cluster.member(1).start_after(&format!("cd '{}'", home.display()));
    cluster.settled().await;
    let mut list = cluster.member(1).command();
    list.args(["archive", "list"]).env_clear().env(MARK.0, "56058").current_dir(elsewhere.path());
    eventually("the member's archive", async || {
        let output = list.output().expect("it runs");
        output.status.success().then_some(()).ok_or_else(|| format!("{output:?}"))
    })
    .await;
    let output = list.env(URL.0, URL.1).output().expect("it runs");
    assert_eq!(output.status.code(), Some(1), "the caller's archive is empty: {output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_commands_use_the_running_members_data_directory_instead_of_the_default() {
    let (mut cluster, home) = (Cluster::prepare(Options::single()).await, directory());
    std::fs::create_dir_all(home.path().join("data/node1")).expect("a leftover");
    cluster.member(1).start_after(&format!("cd '{}'", home.path().display()));
    cluster.settled().await;
    let data_dir = cluster.member(1).data_dir.display().to_string();
    for (command, expected) in [("health", "SERVING"), ("inspect", &data_dir)] {
        let mut beside = cluster.member(1).command();
        // These commands must use the local member, whatever `ETCDCTL_ENDPOINTS` says.
        beside.env_clear().env("ETCDCTL_ENDPOINTS", "127.0.0.1:9").current_dir(home.path());
        let output = beside.arg(command).output().expect("it runs");
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}
