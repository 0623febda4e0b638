//! Sends the same requests to real etcd and to a member, and compares every field of the responses.
//!
//! Requests are JSON on the gateways of both, so this also compares paths, JSON forms, status codes
//! and messages. `ETCD` names etcd's binary (`.ci/fetch-etcd` gets one).
//!
//! Deliberately absent: how responses of streams are batched and timed, which clients cannot rely
//! on.

mod borderline;
mod compare;
mod generate;
mod post;
mod users;
mod watches;

use compare::Difference;
use generate::Generator;
use harness::etcd::Etcd;
use harness::http::Answer;
use harness::{Cluster, Options};
use post::Gateway;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

/// An etcd server and a raft-node member that receive the same requests.
struct Pair {
    _etcd: Etcd,
    _cluster: Cluster,
    theirs: Gateway,
    ours: Gateway,
    /// All requests so far, for the failure message.
    sent: Vec<(String, String)>,
}

impl Pair {
    async fn start() -> Self {
        let etcd = Etcd::start().await;
        let mut cluster = Cluster::start(Options::single()).await;
        let theirs = Gateway::connect(&etcd.client_addr).await;
        let ours = Gateway::connect(&cluster.member(1).client_addr).await;
        Self { _etcd: etcd, _cluster: cluster, theirs, ours, sent: Vec::new() }
    }

    /// Sends a request to etcd and to raft-node. Returns etcd's response, and any unexpected
    /// difference between the two responses.
    async fn ask(&mut self, path: &str, body: &str) -> (Answer, Option<Difference>) {
        self.sent.push((path.to_owned(), body.to_owned()));
        let etcd_answer = self.theirs.post(path, body).await;
        let ours = self.ours.post(path, body).await;
        let difference = compare::differ(path, &etcd_answer, &ours);
        (etcd_answer, difference)
    }

    /// Sends a request to etcd and to raft-node, and fails the test on an unexpected difference.
    async fn send(&mut self, path: &str, body: &str) -> Answer {
        let (etcd_answer, difference) = self.ask(path, body).await;
        if let Some(difference) = difference {
            let before = self.sent.iter().rev().take(12).rev();
            let before: Vec<_> = before.map(|(path, body)| format!("{path} {body}")).collect();
            panic!("{difference}\nafter:\n{}", before.join("\n"));
        }
        etcd_answer
    }

    async fn revision(&mut self) -> i64 {
        let answer = self.send("kv/range", &json!({"key": "YQ=="}).to_string()).await;
        let header: Value = serde_json::from_str(&answer.body).expect("JSON");
        let revision = header["header"]["revision"].as_str().expect("in every header");
        revision.parse().expect("a number")
    }
}

async fn random(seed: u64, requests: usize) {
    let mut pair = Pair::start().await;
    let mut generator = Generator::new(StdRng::seed_from_u64(seed));
    for _ in 0..requests {
        let (path, body) = generator.request();
        let answer = pair.send(path, &body.to_string()).await;
        generator.learn(&answer.body);
    }
    watches::compare_history(&mut pair, &mut generator).await;
}

/// How many requests one test sends.
const REQUESTS: usize = 1500;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn random_requests_get_the_same_responses_as_from_etcd() {
    random(1, REQUESTS).await;
}

/// Takes its seed and number of requests from the developer, as in `just differential 7 20000`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn random_requests_from_a_custom_seed_get_the_same_responses_as_from_etcd() {
    let number = |name| Some(std::env::var(name).ok()?.parse::<usize>().expect("a number"));
    let seed = number("DIFFERENTIAL_SEED").unwrap_or(2);
    random(seed as u64, number("DIFFERENTIAL_REQUESTS").unwrap_or(REQUESTS)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn auth_requests_get_the_same_responses_as_from_etcd() {
    let mut pair = Pair::start().await;
    users::compare(&mut pair, StdRng::seed_from_u64(3), 700).await;
}

/// Requests that no client library would send.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn malformed_and_borderline_requests_get_the_same_responses_as_from_etcd() {
    let mut pair = Pair::start().await;
    let mut differences = Vec::new();
    for (path, body) in borderline::requests() {
        let (_, difference) = pair.ask(&path, &body).await;
        let shown: String = body.chars().take(200).collect();
        differences.extend(difference.map(|difference| format!("{path} {shown}\n{difference}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
