//! Hostile clients of several kinds, each beside ordinary clients. The ordinary clients write and
//! read without errors. The leader keeps its leadership, and releases its memory and descriptors.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use raft_node::proto::etcdserverpb as pb;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::common::http::gauge;
use crate::common::latency::{self, LatencyProbe};
use crate::common::silent::take_descriptors;
use crate::common::tls::Files;
use crate::common::{Client, Cluster, Member, Options, PATIENCE, despite_stalls, in_time};
use crate::frames::{self, Attack, frame, stream};
use crate::loads::{cluster_that_ships, started_as_it_ships};

/// How long an attack goes on once all of its connections have begun, and it has reached its limit.
const ATTACKED_FOR: Duration = Duration::from_secs(2);

/// A response to which the hostile clients listen with half an ear.
const LARGE: &str = "large";
const LARGE_BYTES: usize = 1 << 20;

/// What a member may keep of an attack: buffers, and what the allocator gives back slowly.
const MEMORY_LEFT_BYTES: u64 = 64 << 20;
const DESCRIPTORS_LEFT: usize = 4;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const HEALTH: &str = "/grpc.health.v1.Health/Watch";

fn nothing() -> Vec<u8> {
    Vec::new()
}

fn silence(_: u32) -> Vec<u8> {
    Vec::new()
}

fn pings(_: u32) -> Vec<u8> {
    frame(frames::PING, 0, 0, &[7; 8]).repeat(1000)
}

/// Each adjusts the window of each stream: the library ignores one that changes nothing.
fn settings(_: u32) -> Vec<u8> {
    [frames::window(1000), frames::window(1001)].concat().repeat(500)
}

fn idle_streams(path: &str, count: u32) -> Vec<u8> {
    (0..count).flat_map(|number| frames::call(stream(number), path)).collect()
}

/// Requests that are cancelled at once.
fn resets(round: u32) -> Vec<u8> {
    let reset = |number| {
        let cancel = frame(frames::RESET, 0, stream(number), &8_u32.to_be_bytes());
        [frames::call(stream(number), "/etcdserverpb.KV/Range"), cancel].concat()
    };
    (round * 100..(round + 1) * 100).flat_map(reset).collect()
}

fn headers_without_end() -> Vec<u8> {
    frame(frames::HEADERS, 0, 1, &[])
}

fn continuations(_: u32) -> Vec<u8> {
    // An empty name and value.
    frame(frames::CONTINUATION, 0, 1, &[0, 0, 0]).repeat(1000)
}

/// A frame for which the server has to end the connection, so the attacker opens the next one.
fn misplaced() -> Vec<u8> {
    frame(frames::DATA, 0, 0, &[])
}

/// Requests of a megabyte each, whose rest never comes. All of them together fit into the window
/// that a connection begins with.
fn requests_without_end(path: &str) -> Vec<u8> {
    let request = |number| {
        let head = [&[0][..], &(1_u32 << 20).to_be_bytes(), &[7; 500]].concat();
        let call = frames::call(stream(number), path);
        [call, frame(frames::DATA, 0, stream(number), &head)].concat()
    };
    (0..100).flat_map(request).collect()
}

/// Reads of a large value, for whose responses there is no room at the client.
fn unread_responses() -> Vec<u8> {
    let range = pb::RangeRequest { key: LARGE.into(), ..Default::default() };
    let read = |number| {
        let call = frames::call(stream(number), "/etcdserverpb.KV/Range");
        [call, frames::data(stream(number), frames::END_STREAM, &range)].concat()
    };
    [frames::window(0), (0..100).flat_map(read).collect()].concat()
}

/// What no record of TLS begins with, so that the server ends the connection after its answer.
fn no_record(_: u32) -> Vec<u8> {
    vec![0; 1 << 14]
}

const QUIET: Attack = Attack {
    name: "",
    connections: 0,
    greeting: frames::preface,
    opening: nothing,
    burst: silence,
    reads: true,
    reaches: None,
};

const AT_CLIENT_PORT: [Attack; 10] = [
    Attack {
        name: "pings",
        connections: 16,
        burst: pings,
        reaches: Some("raft_node_client_connections_pauses_total"),
        ..QUIET
    },
    Attack {
        name: "pings whose answers are not read",
        connections: 16,
        burst: pings,
        reads: false,
        ..QUIET
    },
    Attack {
        name: "settings",
        connections: 8,
        opening: || idle_streams(WATCH, 1000),
        burst: settings,
        ..QUIET
    },
    Attack { name: "requests cancelled at once", connections: 16, burst: resets, ..QUIET },
    Attack {
        name: "headers without end",
        connections: 8,
        opening: headers_without_end,
        burst: continuations,
        ..QUIET
    },
    Attack {
        name: "idle streams",
        connections: 200,
        opening: || idle_streams(WATCH, 200),
        reaches: Some("raft_node_streams_refused_total"),
        ..QUIET
    },
    Attack {
        name: "requests without end",
        connections: 50,
        opening: || requests_without_end("/etcdserverpb.KV/Put"),
        reaches: Some("raft_node_calls_refused_total"),
        ..QUIET
    },
    Attack { name: "unread responses", connections: 50, opening: unread_responses, ..QUIET },
    Attack { name: "connections", connections: 1000, ..QUIET },
    Attack { name: "connections that fail at once", connections: 8, opening: misplaced, ..QUIET },
];

const AT_PEER_PORT: [Attack; 5] = [
    Attack {
        name: "pings to peers",
        connections: 16,
        burst: pings,
        reaches: Some("raft_node_peer_connections_pauses_total"),
        ..QUIET
    },
    Attack { name: "cancelled calls to peers", connections: 16, burst: resets, ..QUIET },
    Attack {
        name: "idle streams to peers",
        connections: 200,
        opening: || idle_streams(HEALTH, 200),
        ..QUIET
    },
    Attack {
        name: "requests to peers without end",
        connections: 50,
        opening: || requests_without_end("/raft.v1.Raft/RequestVote"),
        ..QUIET
    },
    Attack {
        name: "connections to peers",
        connections: 300,
        reaches: Some("raft_node_peer_connections_accepts_held_back_total"),
        ..QUIET
    },
];

const HANDSHAKES: Attack = Attack {
    name: "TLS handshakes",
    connections: 64,
    greeting: frames::tls_hello,
    burst: no_record,
    ..QUIET
};

const HALF_HANDSHAKES: Attack = Attack {
    name: "TLS handshakes that stop halfway",
    connections: 300,
    greeting: || frames::tls_hello()[..100].to_vec(),
    ..QUIET
};

const AT_CLIENT_PORT_WITH_TLS: [Attack; 2] = [HANDSHAKES, HALF_HANDSHAKES];

const AT_PEER_PORT_WITH_TLS: [Attack; 2] = [
    Attack { name: "TLS handshakes with peers", ..HANDSHAKES },
    Attack { name: "TLS handshakes with peers that stop halfway", ..HALF_HANDSHAKES },
];

/// The address of one of a member's ports.
type Port = fn(&Member) -> String;

fn client_port(member: &Member) -> String {
    member.client_addr.clone()
}

fn peer_port(member: &Member) -> String {
    member.peer_addr.clone()
}

/// Floods at the client port harm nobody else.
pub async fn at_the_client_port() {
    take_descriptors();
    // A member begins only some thousands of streams in a second, so it would take long to reach
    // the default limit.
    let options = Options::default().env("RAFT_REQUEST_MEMORY_BYTES", "64MiB");
    suffer(&AT_CLIENT_PORT, client_port, &mut cluster_that_ships(options).await).await;
}

/// Floods at the peer port harm no client, and leave the leader in office.
pub async fn at_the_peer_port() {
    take_descriptors();
    let mut cluster = cluster_that_ships(Options::default()).await;
    suffer(&AT_PEER_PORT, peer_port, &mut cluster).await;
}

/// Floods of handshakes at both ports harm nobody else.
pub async fn of_handshakes() {
    take_descriptors();
    let files = Files::new();
    let mut cluster = started_as_it_ships(files.cluster(Options::default()).await).await;
    suffer(&AT_CLIENT_PORT_WITH_TLS, client_port, &mut cluster).await;
    suffer(&AT_PEER_PORT_WITH_TLS, peer_port, &mut cluster).await;
}

/// Makes each attack on this port of the leader. With `FLOOD_ONLY=pings` it makes those with that
/// word in their names.
async fn suffer(attacks: &[Attack], port: Port, cluster: &mut Cluster) {
    let lead = cluster.settled().await;
    cluster.client(lead.id).surely_put(LARGE, vec![b'x'; LARGE_BYTES]).await;
    let only = std::env::var("FLOOD_ONLY").unwrap_or_default();
    for attack in attacks.iter().filter(|attack| attack.name.contains(&only)) {
        despite_stalls(async || withstands(*attack, port, cluster).await).await;
    }
}

/// Whether the leader withstands the attack.
async fn withstands(attack: Attack, port: Port, cluster: &mut Cluster) -> Result<(), String> {
    let name = attack.name;
    let lead = cluster.settled().await;
    let addr = port(cluster.member(lead.id));
    let clients = LatencyProbe::start_all(&[cluster.client(lead.id).clone()]).await;
    let before = Resources::of(cluster.member(lead.id));
    let newcomer = cluster.new_client(lead.id);
    let member = cluster.member(lead.id);
    let during = run_attack(attack, &addr, &newcomer, member).await?;
    given_back(name, before, member).await?;
    let mut wrong = Vec::from_iter(latency::all_served(clients, name).await.err());
    let more_bytes = during.memory_bytes.saturating_sub(before.memory_bytes);
    println!("memory beside {name}: {} MiB more", more_bytes >> 20);
    let after = cluster.settled().await;
    if after != lead {
        wrong.push(format!("beside {name}: {after:?} followed {lead:?}"));
    }
    if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) }
}

/// Makes the attack once. Gives what the member has near its end.
async fn run_attack(
    attack: Attack,
    addr: &str,
    newcomer: &Client,
    member: &Member,
) -> Result<Resources, String> {
    let limit_count = async || match attack.reaches {
        Some(metric) => Some(gauge(&member.client_addr, metric).await),
        None => None,
    };
    let count_before = limit_count().await;
    let begun = Arc::new(AtomicUsize::new(0));
    let (end, ended) = oneshot::channel();
    let hostile = {
        let (addr, begun) = (addr.to_owned(), Arc::clone(&begun));
        latency::run_load(move || flood(attack, addr, begun, ended))
    };
    let meanwhile = async {
        // Ends the attack when it is dropped.
        let _end = end;
        // What the attack has written may wait in the sockets for seconds.
        in_time(PATIENCE, &format!("{} to reach its limit", attack.name), async || {
            let count = limit_count().await;
            if count.is_none() || count > count_before { Ok(()) } else { Err(format!("{count:?}")) }
        })
        .await?;
        is_served(newcomer, attack, &begun).await?;
        tokio::time::sleep(ATTACKED_FOR).await;
        Ok(Resources::of(member))
    };
    tokio::join!(hostile, meanwhile).1
}

/// Attacks until the other end of `ended` is dropped.
async fn flood(
    attack: Attack,
    addr: String,
    begun: Arc<AtomicUsize>,
    ended: oneshot::Receiver<()>,
) {
    let mut hostile = JoinSet::new();
    for _ in 0..attack.connections {
        hostile.spawn(attack.run(addr.clone(), Arc::clone(&begun)));
    }
    ended.await.ok();
}

/// Whether a client that comes once all connections of the attack have begun can write and read.
async fn is_served(newcomer: &Client, attack: Attack, begun: &AtomicUsize) -> Result<(), String> {
    let Attack { name, connections, .. } = attack;
    in_time(PATIENCE, &format!("{name} to begin"), async || {
        let begun = begun.load(Ordering::Relaxed);
        if begun >= connections { Ok(()) } else { Err(format!("{begun} connections")) }
    })
    .await?;
    let refused = |status| format!("a new client beside {name}: {status}");
    newcomer.put("newcomer", name).await.map_err(refused)?;
    let value = newcomer.value("newcomer").await.map_err(refused)?;
    assert_eq!(value.as_deref(), Some(name.as_bytes()), "it reads what it wrote");
    Ok(())
}

/// What a process has taken of its host.
#[derive(Clone, Copy, Debug)]
struct Resources {
    memory_bytes: u64,
    descriptors: usize,
}

impl Resources {
    fn of(member: &Member) -> Self {
        Self { memory_bytes: member.memory_bytes(), descriptors: member.descriptors() }
    }
}

/// Waits until the member has no more than `before`, but for what it may keep.
async fn given_back(name: &str, before: Resources, member: &Member) -> Result<(), String> {
    in_time(PATIENCE, &format!("what {name} took to be given back"), async || {
        let now = Resources::of(member);
        let is_back = now.memory_bytes <= before.memory_bytes + MEMORY_LEFT_BYTES
            && now.descriptors <= before.descriptors + DESCRIPTORS_LEFT;
        if is_back { Ok(()) } else { Err(format!("{now:?} after {before:?}")) }
    })
    .await
}
