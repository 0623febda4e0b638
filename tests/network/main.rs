//! Real members in their own network namespaces. The tests control the network between them: delay,
//! loss, one-way partitions, and ports that cannot be dialled.
//!
//! First the test process moves into a network namespace of its own, so nothing outside is
//! affected. Each member gets another one with two links: a plain one for clients, which no fault
//! affects, and one to the peers. Every packet to a peer passes through [`wire::Wire`]. A test
//! needs [`namespaces::Namespaces`], their `cluster`, a [`common::latency::LatencyProbe`] for an
//! ordinary client, and a line in [`TESTS`].
//!
//! Without the right to create namespaces, or without the tools (`unshare`, `nsenter`, `ip`), the
//! tests are ignored, and a line says why. With `REQUIRE_NETWORK=1` that is a failure. The tests
//! run one after the other, since they assert that no election happens.
//! Therefore the heavy loads of [`loads`]
//! and the hostile clients of [`floods`] are here, too.

#![allow(dead_code, reason = "the network can do more than each test asks of it")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a test tells what it found")]

#[path = "../common/mod.rs"]
mod common;

mod delays;
mod dials;
mod floods;
mod frames;
mod loads;
mod namespaces;
mod nemesis;
mod packet;
mod self_checks;
mod wire;

use std::pin::Pin;
use std::process::{Command, Stdio};

use libtest_mimic::{Arguments, Trial};

/// A test.
type Test = fn() -> Pin<Box<dyn Future<Output = ()>>>;

const TESTS: [(&str, Test); 14] = [
    ("the_network_does_what_it_is_told", || Box::pin(self_checks::as_told())),
    ("lost_packets_cost_time_and_no_answers", || Box::pin(self_checks::loss())),
    ("followers_serve_while_the_leader_rejects_connections", || Box::pin(dials::rejected())),
    ("followers_serve_while_what_is_dialled_to_the_leader_is_lost", || Box::pin(dials::silent())),
    ("everything_works_at_a_round_trip_of_80_ms", || Box::pin(delays::of_a_continent())),
    ("everything_works_at_a_round_trip_of_200_ms", || Box::pin(delays::of_an_ocean())),
    ("the_others_serve_beside_a_member_on_slow_links", || Box::pin(delays::of_one_member())),
    ("large_values_are_all_taken_and_call_no_election", || Box::pin(loads::large_values())),
    ("small_reads_are_served_beside_large_responses", || Box::pin(loads::large_responses())),
    ("writes_are_served_beside_silent_connections", || Box::pin(loads::silent_connections())),
    ("floods_at_the_client_port_harm_nobody_else", || Box::pin(floods::at_the_client_port())),
    ("floods_at_the_peer_port_harm_nobody_else", || Box::pin(floods::at_the_peer_port())),
    ("floods_of_handshakes_harm_nobody_else", || Box::pin(floods::of_handshakes())),
    ("everything_at_once_loses_nothing_and_ends_nobody", || Box::pin(nemesis::everything())),
];

/// Set in the process that runs in the namespace.
const INSIDE: &str = "NETWORK_INSIDE";

/// Moves a process into new namespaces: as root, and as another user where that is permitted.
const UNSHARE: [&[&str]; 2] = [&["--net", "--"], &["--user", "--map-root-user", "--net", "--"]];

/// Fails where a member's networks cannot be made.
const TRIAL: &str = "ip link set lo up && ip link add v0 type veth peer name v1 \
    && ip link add v2 type vxlan id 1 remote 127.0.0.1 dstport 4789 \
    && unshare --net nsenter --net=/proc/self/ns/net true";

fn main() {
    let mut arguments = Arguments::from_args();
    arguments.test_threads = Some(1);
    let inside = std::env::var_os(INSIDE).is_some();
    let mut obstacle = None;
    if !inside && !arguments.list {
        match way_in() {
            Ok(words) => std::process::exit(again(words)),
            Err(why) => obstacle = Some(why),
        }
    }
    if let Some(why) = &obstacle {
        eprintln!("\n*** No network namespaces can be made here: {why}.\n");
        if std::env::var("REQUIRE_NETWORK").is_ok_and(|value| value == "1") {
            eprintln!("*** REQUIRE_NETWORK=1 makes that a failure.");
            std::process::exit(1);
        }
    }
    let trials = TESTS.map(|(name, test)| {
        let trial = move || {
            run(test);
            Ok(())
        };
        Trial::test(name, trial).with_ignored_flag(obstacle.is_some())
    });
    libtest_mimic::run(&arguments, trials.into()).exit();
}

/// How `unshare` is called here, or what it says where no way works.
fn way_in() -> Result<&'static [&'static str], String> {
    let mut why = String::new();
    for words in UNSHARE {
        let mut command = Command::new("unshare");
        match command.args(words).args(["sh", "-c", TRIAL]).stdin(Stdio::null()).output() {
            Ok(output) if output.status.success() => return Ok(words),
            Ok(output) => why = format!("unshare: {}", String::from_utf8_lossy(&output.stderr)),
            Err(error) => why = format!("unshare: {error}"),
        }
    }
    Err(why)
}

/// Runs this very program in a new namespace; gives its exit code.
fn again(unshare: &[&str]) -> i32 {
    let own = std::env::current_exe().expect("a program has a path");
    let mut command = Command::new("unshare");
    command.args(unshare).arg(own).args(std::env::args_os().skip(1)).env(INSIDE, "1");
    command.status().expect("it just worked").code().unwrap_or(1)
}

fn run(test: Test) {
    namespaces::raise_loopback();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(test());
}
