//! Floods the leader while ordinary clients run, which must see no error. The leader must keep its
//! leadership, bound its memory, and afterwards release memory and descriptors.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use harness::http::gauge;
use harness::latency::{self, LatencyProbe};
use harness::tls::Files;
use harness::trials::{block_on, unless};
use harness::{Client, Cluster, Member, Options, TIMEOUT, despite_stalls, in_time};
use libtest_mimic::Trial;
use tokio::sync::oneshot;

use crate::attacks::{self, AT_CLIENT_PORT, AT_PEER_PORT, WITH_TLS};
use crate::frames::Attack;
use crate::loads::{cluster_that_ships, started_as_it_ships};

/// How long a flood continues after all its connections are open and it has hit the member's limit.
const ATTACKED_FOR: Duration = Duration::from_secs(2);

/// How much a member's memory may grow during a flood. For comparison, one flood requests 5 GiB of
/// responses that it never reads.
const GROWTH_BYTES_MAX: u64 = 1 << 30;

/// Maximum memory that a member keeps after a flood: buffers, and pages that the allocator holds.
const MEMORY_LEFT_BYTES: u64 = 64 << 20;
/// How far a member's number of open file descriptors may have grown after a flood. The margin
/// allows for new peer connections.
const DESCRIPTORS_LEFT: usize = 8;

/// The timeout for releasing a flood's resources. It is long, because the member first drains its
/// sockets at a limited rate.
const RELEASE_TIMEOUT: Duration = Duration::from_mins(2);

/// Whether the name of `attack` contains the value of `FLOOD_ONLY`. True if that is not set.
fn is_selected(attack: &Attack) -> bool {
    attack.name.contains(&std::env::var("FLOOD_ONLY").unwrap_or_default())
}

/// The tests, one for each group of floods. Fails if `FLOOD_ONLY` selects no flood at all.
pub fn trials() -> [Trial; 3] {
    let all = || AT_CLIENT_PORT.iter().chain(&AT_PEER_PORT).chain(&WITH_TLS);
    let names: Vec<&str> = all().map(|attack| attack.name).collect();
    assert!(all().any(is_selected), "FLOOD_ONLY matches none of {names:?}");
    let trial = |name, attacks: &[Attack], test: fn()| {
        let left_out = !attacks.iter().any(is_selected);
        unless(left_out.then(|| "FLOOD_ONLY selects none of these".to_owned()), name, move || {
            test();
            Ok(())
        })
    };
    [
        trial("clients_are_served_during_client_port_floods", &AT_CLIENT_PORT, || {
            block_on(at_the_client_port());
        }),
        trial("clients_are_served_during_peer_port_floods", &AT_PEER_PORT, || {
            block_on(at_the_peer_port());
        }),
        trial("clients_are_served_during_tls_handshake_floods", &WITH_TLS, || {
            block_on(of_handshakes());
        }),
    ]
}

async fn at_the_client_port() {
    // Lower the request memory limit. A member opens only a few thousand streams per second, so a
    // flood would take long to reach the default.
    let options = Options::default().env("RAFT_REQUEST_MEMORY_BYTES", "64MiB");
    flood(&AT_CLIENT_PORT, &mut cluster_that_ships(options).await).await;
}

async fn at_the_peer_port() {
    flood(&AT_PEER_PORT, &mut cluster_that_ships(Options::default()).await).await;
}

async fn of_handshakes() {
    let files = Files::new();
    flood(&WITH_TLS, &mut started_as_it_ships(files.cluster(Options::default()).await).await).await;
}

/// Sends each selected flood to the leader.
async fn flood(attacks: &[Attack], cluster: &mut Cluster) {
    let lead = cluster.settled().await;
    attacks::prepare(cluster.client(lead.id)).await;
    for attack in attacks.iter().filter(|attack| is_selected(attack)) {
        despite_stalls(async || withstands(*attack, cluster).await).await;
    }
}

/// Whether the leader withstands the attack.
async fn withstands(attack: Attack, cluster: &mut Cluster) -> Result<(), String> {
    let name = attack.name;
    let lead = cluster.settled().await;
    let clients = LatencyProbe::start_all(&[cluster.client(lead.id).clone()]).await;
    let before = Resources::of(cluster.member(lead.id));
    let newcomer = cluster.new_client(lead.id).with_deadline(TIMEOUT).reconnected();
    let member = cluster.member(lead.id);
    let during = run_attack(attack, &newcomer, member).await?;
    resources_released(name, before, member).await?;
    let mut wrong = Vec::from_iter(latency::all_served(clients, name).await.err());
    let more_bytes = during.memory_bytes.saturating_sub(before.memory_bytes);
    println!("memory beside {name}: {} MiB more", more_bytes >> 20);
    assert!(more_bytes <= GROWTH_BYTES_MAX, "beside {name}: {during:?} after {before:?}");
    let after = cluster.settled().await;
    if after != lead {
        wrong.push(format!("beside {name}: {after:?} followed {lead:?}"));
    }
    if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) }
}

/// Sends the flood once. Returns the member's resource usage, measured shortly before the flood
/// ends.
async fn run_attack(
    attack: Attack,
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
    let addr = if attack.at_peer_port { &member.peer_addr } else { &member.client_addr };
    let hostile = attack.flood(addr.clone(), Arc::clone(&begun), ended);
    let meanwhile = async {
        // Dropping this sender at the end of the block stops the flood.
        let _end = end;
        // Wait until the member counts refusals. The flood's data may stay unread for seconds.
        in_time(TIMEOUT, &format!("{} to reach its limit", attack.name), async || {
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

/// Whether a client that connects after all attack connections have begun can write and read.
async fn is_served(newcomer: &Client, attack: Attack, begun: &AtomicUsize) -> Result<(), String> {
    let Attack { name, connections, .. } = attack;
    in_time(TIMEOUT, &format!("{name} to begin"), async || {
        let begun = begun.load(Ordering::Relaxed);
        if begun >= connections { Ok(()) } else { Err(format!("{begun} connections")) }
    })
    .await?;
    let refused = |status| format!("a new client beside {name}: {status}");
    newcomer.put("newcomer", name).await.map_err(refused)?;
    let value = newcomer.value("newcomer").await.map_err(refused)?;
    assert_eq!(value.as_deref(), Some(name.as_bytes()), "the new client must read its own write");
    Ok(())
}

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

/// Waits until the member has released the resources that the flood took.
async fn resources_released(name: &str, before: Resources, member: &Member) -> Result<(), String> {
    in_time(RELEASE_TIMEOUT, &format!("the resources of {name} to be released"), async || {
        let now = Resources::of(member);
        let is_back = now.memory_bytes <= before.memory_bytes + MEMORY_LEFT_BYTES
            && now.descriptors <= before.descriptors + DESCRIPTORS_LEFT;
        if is_back { Ok(()) } else { Err(format!("{now:?} after {before:?}")) }
    })
    .await
}
