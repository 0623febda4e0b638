//! Commands that run beside a member, and take their settings from that member.

use harness::steps::launcher::{Launched, directory};
use harness::tls::Files;
use harness::{Member, PATIENCE, eventually};

/// Tells the members of this test from those of all others, which run the same executable.
const MARK: (&str, &str) = ("RAFT_SLOW_REQUEST_MS", "56056");

/// The exit code and the output of `command`, whose only variable is [`MARK`] with this `value`.
fn run(member: &Member, value: &str, command: &str) -> (Option<i32>, String) {
    let output = member.command().env_clear().env(MARK.0, value).arg(command).output();
    let output = output.expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

#[tokio::test]
async fn commands_find_the_flags_of_the_only_matching_member() {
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
    assert!(first.member.exit(PATIENCE).await.success());
}
