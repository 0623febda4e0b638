//! Real members in their own network namespaces. The tests control the network between them: delay,
//! loss, one-way partitions, and ports that cannot be dialled.
//!
//! First the test process moves into a network namespace of its own, so nothing outside is
//! affected. Each member gets another one with two links: a plain one for clients, which no fault
//! affects, and one to the peers. Every packet to a peer passes through [`wire::Wire`]. A test
//! needs [`namespaces::Namespaces`], their `cluster`, a [`harness::latency::LatencyProbe`] for an
//! ordinary client, and a line in [`TESTS`].
//!
//! Without the right to create namespaces, or without `unshare`, `nsenter` and `ip`, the tests are
//! ignored with the reason; with `--include-ignored` they then fail. They run one at a time, since
//! they assert that no election happens.
//!
//! With the arguments `replica-costs ROUNDS [CASE…]` it runs the benchmark in [`costs`] instead.

#![allow(dead_code, reason = "the network can do more than each test asks of it")]
#![allow(clippy::print_stdout, reason = "the tests print their results")]

mod costs;
mod delays;
mod dials;
mod namespaces;
mod nemesis;
mod packet;
mod self_checks;
mod sites;
mod thin_links;
mod wire;

use std::pin::Pin;
use std::process::{Command, Stdio};

use harness::trials;

/// A test.
type Test = fn() -> Pin<Box<dyn Future<Output = ()>>>;

const TESTS: [(&str, Test); 13] = [
    ("injected_delay_and_cut_take_effect", || Box::pin(self_checks::delay_and_cut())),
    ("packet_loss_loses_no_write", || Box::pin(self_checks::loss())),
    ("followers_serve_while_the_leader_rejects_connections", || Box::pin(dials::rejected())),
    ("followers_serve_while_dials_to_leader_are_dropped", || Box::pin(dials::silent())),
    ("everything_works_at_a_round_trip_of_80_ms", || Box::pin(delays::of_a_continent())),
    ("everything_works_at_a_round_trip_of_200_ms", || Box::pin(delays::of_an_ocean())),
    ("majority_serves_beside_a_member_on_slow_links", || Box::pin(delays::of_one_member())),
    ("read_at_a_distant_replica_takes_at_most_one_round_trip", || {
        Box::pin(sites::round_trips_of_reads())
    }),
    ("watch_at_a_distant_replica_misses_nothing", || Box::pin(sites::watch_misses_nothing())),
    ("snapshot_crosses_a_low_bandwidth_link_to_a_replica", || {
        Box::pin(thin_links::snapshot("replica"))
    }),
    ("snapshot_crosses_a_low_bandwidth_link_to_a_voter", || {
        Box::pin(thin_links::snapshot("voter"))
    }),
    ("log_and_forwarded_write_cross_a_low_bandwidth_link", || Box::pin(thin_links::log())),
    ("combined_faults_lose_no_write_and_crash_no_member", || Box::pin(nemesis::everything())),
];

/// An environment variable that is set once this program runs in its own namespace.
const INSIDE: &str = "NETWORK_INSIDE";

/// The `unshare` arguments to try: the first set needs root, the second uses a user namespace.
const UNSHARE: [&[&str]; 2] = [&["--net", "--"], &["--user", "--map-root-user", "--net", "--"]];

/// A script that checks whether this host can create the network interfaces that a member needs.
const TRIAL: &str = "ip link set lo up && ip link add v0 type veth peer name v1 \
    && ip link add v2 type vxlan id 1 remote 127.0.0.1 dstport 4789 \
    && unshare --net nsenter --net=/proc/self/ns/net true";

fn main() {
    let mut words = std::env::args().skip(1);
    if words.next().as_deref() == Some("replica-costs") {
        let rounds = words.next().and_then(|rounds| rounds.parse().ok()).filter(|count| *count > 0);
        let rounds = rounds.expect("a positive number of rounds");
        let named: Vec<_> = words.collect();
        return trials::block_on(costs::run(rounds, &named));
    }
    let arguments = trials::serial_arguments();
    let inside = std::env::var_os(INSIDE).is_some();
    let mut obstacle = None;
    if !inside && !arguments.list {
        match unshare_arguments() {
            Ok(words) => std::process::exit(rerun_in_namespace(words)),
            Err(why) => obstacle = Some(format!("needs network namespaces ({})", why.trim())),
        }
    }
    let trials = TESTS.map(|(name, test)| {
        trials::unless(obstacle.clone(), name, move || {
            namespaces::raise_loopback();
            trials::block_on(test());
            Ok(())
        })
    });
    libtest_mimic::run(&arguments, trials.into()).exit();
}

/// The `unshare` arguments that work here, or its error if none do.
fn unshare_arguments() -> Result<&'static [&'static str], String> {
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

/// Runs this program again in a new namespace, and returns its exit code.
fn rerun_in_namespace(unshare: &[&str]) -> i32 {
    let program = std::env::current_exe().expect("a program has a path");
    let mut command = Command::new("unshare");
    command.args(unshare).arg(program).args(std::env::args_os().skip(1)).env(INSIDE, "1");
    command.status().expect("unshare runs").code().unwrap_or(1)
}
