//! A benchmark: what replicas cost the leader and its writers (`docs/internals/measurements.md`).
//!
//! Each round measures every case on a new cluster on loopback, at the same rate of puts. So the
//! leader's CPU time is comparable, and each ratio is between two measurements of one round.

use std::fs;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use harness::link::Net;
use harness::member::Site;
use harness::{Client, Cluster, Options};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::watch_client::WatchClient;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval_at};

const WRITERS: u32 = 10;
/// The interval of each writer. All writers together send 500 puts a second.
const PUT_INTERVAL: Duration = Duration::from_millis(20);
const WARM_UP: Duration = Duration::from_secs(1);
const DURATION: Duration = Duration::from_secs(4);
/// The number of keys. Each has 20 watches.
const KEYS: usize = 500;
const STREAMS: usize = 10;
const WATCHES_PER_STREAM: usize = 1000;
const DISTANCE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    VotersAlone,
    /// Repeats `VotersAlone`, to show the measurement noise.
    VotersAgain,
    WatchesAtLeader,
    WatchesAtReplica,
    OneReplica,
    FrozenReplica,
    DistantReplica,
    SixteenReplicas,
}

const CASES: [Case; 8] = [
    Case::VotersAlone,
    Case::VotersAgain,
    Case::WatchesAtLeader,
    Case::WatchesAtReplica,
    Case::OneReplica,
    Case::FrozenReplica,
    Case::DistantReplica,
    Case::SixteenReplicas,
];

/// Two measurements in microseconds: the leader's CPU time per put, and the writers' p99 latency.
type Figures = [f64; 2];

/// Measures the baseline (the first case) and the cases in `named`. Measures all cases if `named`
/// is empty.
pub async fn run(rounds: usize, named: &[String]) {
    let is_wanted =
        |case: &Case| named.is_empty() || *case == CASES[0] || named.contains(&format!("{case:?}"));
    let cases: Vec<Case> = CASES.into_iter().filter(is_wanted).collect();
    assert!(cases.len() > named.len(), "name some of {:?}", &CASES[1..]);
    let mut all = vec![Vec::new(); cases.len()];
    for round in 0..rounds {
        // Rotate the order of the cases in each round, to reduce bias from the order.
        for at in (0..cases.len()).map(|at| (at + round) % cases.len()) {
            all[at].push(measure(cases[at]).await);
        }
        let load = fs::read_to_string("/proc/loadavg").expect("Linux");
        println!("round {round}, load average {}", load.trim());
    }
    println!("case: the leader's CPU time for a put; p99. Medians, and ratios to the first case");
    for (case, measured) in cases.iter().zip(&all) {
        let [cpu, p99] = [0, 1].map(|which| {
            let ratios =
                measured.iter().zip(&all[0]).map(|(figures, base)| figures[which] / base[which]);
            let [_, value, _] = spread(measured.iter().map(|figures| figures[which]));
            let [least, ratio, most] = spread(ratios);
            format!("{value:.0} µs, {ratio:.2} ({least:.2} to {most:.2})")
        });
        println!("{case:?}: {cpu}; {p99}");
    }
}

/// The lowest, the median and the highest.
fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    [0, values.len() / 2, values.len() - 1].map(|at| values[at])
}

async fn measure(case: Case) -> Figures {
    let sites: Vec<Site> = (0..4).map(|_| Site::loopback()).collect();
    let addresses: Vec<_> = (1..).zip(sites.iter().map(|site| site.peer_addr.clone())).collect();
    let net = Net::between(&addresses).await;
    let mut options = Options { sites, ..Options::default() }.long_timeouts();
    options.timing_ms.0 = Options::default().timing_ms.0;
    let to_voters = [1, 2, 3].map(|id| format!("{id}={}", net.addr(4, id))).join(",");
    let mut more = vec![("RAFT_ROLE", "replica")];
    if case == Case::DistantReplica {
        net.slow(DISTANCE);
        options = options.env("RAFT_PEER_OVERRIDES", format!("4={}", net.addr(1, 4)));
        more.push(("RAFT_PEER_OVERRIDES", to_voters.as_str()));
    }
    let mut cluster = Cluster::start(options).await;
    let replicas = match case {
        Case::VotersAlone | Case::VotersAgain | Case::WatchesAtLeader => 0,
        Case::SixteenReplicas => 16,
        _ => 1,
    };
    for id in 4..4 + replicas {
        cluster.join(id, &[1], &more);
    }
    let lead = cluster.settled().await;
    let readers = match case {
        Case::WatchesAtLeader => watch(&cluster.new_client(lead.id)).await,
        Case::WatchesAtReplica => watch(&cluster.new_client(4)).await,
        _ => Vec::new(),
    };
    let writer = cluster.new_client(lead.id);
    let pid = cluster.member(lead.id).pid();
    write(&writer, WARM_UP).await;
    if case == Case::FrozenReplica {
        cluster.member(4).freeze();
    }
    let before = cpu_time(pid);
    let latencies = write(&writer, DURATION).await;
    let cpu = cpu_time(pid).saturating_sub(before);
    assert!(readers.iter().all(|reader| !reader.is_finished()), "a watch has ended");
    readers.iter().for_each(JoinHandle::abort);
    assert_eq!(cluster.lead_by(lead.id).await, Ok(lead));
    let p99 = latencies[latencies.len() * 99 / 100];
    [cpu.as_secs_f64() * 1e6 / latencies.len() as f64, p99.as_secs_f64() * 1e6]
}

/// Sends puts for `duration`, and returns their sorted latencies.
async fn write(client: &Client, duration: Duration) -> Vec<Duration> {
    let began = Instant::now();
    let writers = (0..WRITERS).map(async |writer| {
        let mut turns = interval_at((began + PUT_INTERVAL * writer / WRITERS).into(), PUT_INTERVAL);
        turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut latencies = Vec::new();
        while began.elapsed() < duration {
            turns.tick().await;
            let key = (latencies.len() * WRITERS as usize + writer as usize) % KEYS;
            let sent = Instant::now();
            client.put(&key.to_string(), vec![7; 256]).await.expect("written");
            latencies.push(sent.elapsed());
        }
        latencies
    });
    let mut latencies = join_all(writers).await.concat();
    latencies.sort_unstable();
    latencies
}

/// Creates the watches, and returns the tasks that read their events.
async fn watch(client: &Client) -> Vec<JoinHandle<()>> {
    let create = |at: usize| {
        let key = (at % KEYS).to_string().into();
        let create = pb::WatchCreateRequest { key, ..Default::default() };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let mut readers = Vec::new();
    for _ in 0..STREAMS {
        let requests = tokio_stream::iter((0..WATCHES_PER_STREAM).map(create).collect::<Vec<_>>());
        let stream = WatchClient::new(client.channel()).watch(requests).await;
        let mut stream = stream.expect("a stream").into_inner();
        for _ in 0..WATCHES_PER_STREAM {
            let response = stream.message().await.expect("no error").expect("a response");
            assert!(response.created && !response.canceled, "{response:?}");
        }
        readers
            .push(tokio::spawn(async move { while let Ok(Some(_)) = stream.message().await {} }));
    }
    readers
}

/// The total CPU time of the process's current threads.
fn cpu_time(pid: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs").flatten();
    let times = threads.filter_map(|thread| {
        let stat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        stat.split(' ').next()?.parse::<u64>().ok()
    });
    let time = Duration::from_nanos(times.sum());
    assert!(!time.is_zero(), "this kernel reports no times of threads");
    time
}
