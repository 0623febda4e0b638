//! `lease`: keep-alives per second, or the time until many leases that expire together are gone.

use super::measured::Measuring;
use crate::shared::grpc::{self, Endpoint, Link};
use crate::shared::runtime;
use bytes::BytesMut;
use clap::Args;
use raft_node::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseLeasesResponse,
};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{Interval, interval_at};

const DEADLINE: Duration = Duration::from_secs(30);
/// The number of concurrent grants.
const GRANTS: u32 = 256;
/// How often etcd's client sends the keep-alives that are due.
const PACE: Duration = Duration::from_millis(500);
/// The default TTL for the keep-alive benchmark: long enough that no lease expires during a run.
const KEPT_TTL_S: i64 = 600;
/// Maximum time from the end of the TTL until the leases are gone.
const EXPIRY_MAX: Duration = Duration::from_mins(5);

/// `lease`'s arguments.
#[derive(Args)]
pub struct LeaseArgs {
    /// Client endpoints of the members; the first is used
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(default_value = crate::shared::grpc::default_endpoints())]
    endpoints: Vec<Endpoint>,
    /// Number of leases
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    leases: u32,
    /// Let the leases expire after this many seconds, instead of keeping them alive
    #[arg(long, value_name = "SECONDS")]
    expire_after_s: Option<i64>,
    /// Use this TTL in seconds, and renew each lease three times per TTL, as clients do, instead of
    /// as often as possible
    #[arg(long, value_name = "SECONDS", conflicts_with = "expire_after_s")]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    ttl_s: Option<i64>,
    /// Streams of keep-alives
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    streams: u32,
    /// Keep-alives in progress on each stream
    #[arg(long, default_value_t = 100, conflicts_with = "ttl_s")]
    window: usize,
    /// How long to measure keep-alives
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    duration_s: u64,
    #[command(flatten)]
    measuring: Measuring,
}

/// `raft-drill lease`.
pub fn run(args: &LeaseArgs) -> Result<(), String> {
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime::runtime(), async {
        let link = runtime::connect(&args.endpoints[..1], 1).await?.remove(0);
        match args.expire_after_s {
            Some(ttl_s) => expire(args, &link, ttl_s).await,
            None => keep_alive(args, &link).await,
        }
    })
}

/// The id of lease `number`. It includes the process id, so that different runs use different
/// leases.
fn lease_id(number: u32) -> i64 {
    (i64::from(std::process::id()) << 32) + i64::from(number)
}

/// Grants the leases, and returns the time of the last grant.
async fn grant(args: &LeaseArgs, link: &Arc<Link>, ttl_s: i64) -> Result<Instant, String> {
    let mut granting = Vec::new();
    for first in 1..=GRANTS.min(args.leases) {
        let (link, leases) = (link.clone(), args.leases);
        granting.push(tokio::task::spawn_local(async move {
            for id in (first..=leases).step_by(GRANTS as usize) {
                let request = LeaseGrantRequest { ttl: ttl_s, id: lease_id(id) };
                let granted: Result<LeaseGrantResponse, _> =
                    link.unary(grpc::LEASE_GRANT, &request, DEADLINE).await;
                granted.map_err(|failure| failure.to_string())?;
            }
            Ok::<(), String>(())
        }));
    }
    for grants in granting {
        grants.await.map_err(|stopped| stopped.to_string())??;
    }
    Ok(Instant::now())
}

/// Lets all leases expire, and reports the time from the end of the last TTL until all are revoked.
async fn expire(args: &LeaseArgs, link: &Arc<Link>, ttl_s: i64) -> Result<(), String> {
    let due = grant(args, link, ttl_s).await? + Duration::from_secs(ttl_s.unsigned_abs());
    let cpu_s = args.measuring.cpu_s();
    loop {
        let request = LeaseLeasesRequest {};
        let left: LeaseLeasesResponse = link
            .unary(grpc::LEASE_LEASES, &request, DEADLINE)
            .await
            .map_err(|failure| failure.to_string())?;
        let granted_ids = lease_id(1)..=lease_id(args.leases);
        let left = left.leases.iter().filter(|lease| granted_ids.contains(&lease.id)).count();
        if left == 0 {
            break;
        }
        if Instant::now() > due + EXPIRY_MAX {
            return Err(format!("timed out waiting for expiry: {left} leases are left"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let late_ms = Instant::now().saturating_duration_since(due).as_secs_f64() * 1e3;
    let spent_us = (args.measuring.cpu_s() - cpu_s) * 1e6;
    args.measuring.report(
        format!("{} leases expire together", args.leases),
        &[
            ("ms until the last one is gone", late_ms),
            ("µs of the servers' processors per expiry", spent_us / f64::from(args.leases)),
        ],
    );
    Ok(())
}

async fn keep_alive(args: &LeaseArgs, link: &Arc<Link>) -> Result<(), String> {
    let ttl_s = args.ttl_s.unwrap_or(KEPT_TTL_S);
    grant(args, link, ttl_s).await?;
    let answered = Rc::new(Cell::new(0_u64));
    for stream in 0..args.streams {
        let (link, answered) = (link.clone(), answered.clone());
        let numbers = (stream + 1..=args.leases).step_by(args.streams as usize);
        let ids: Vec<i64> = numbers.map(lease_id).collect();
        let (window, pace) = if args.ttl_s.is_some() {
            let due = (PACE * 3 * ids.len() as u32).as_secs().div_ceil(ttl_s.unsigned_abs());
            let first = Instant::now() + PACE * stream / args.streams;
            (due as usize, Some(interval_at(first.into(), PACE)))
        } else {
            (args.window, None)
        };
        tokio::task::spawn_local(async move {
            renew_leases(&link, &ids, &answered, window, pace).await
        });
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = answered.get();
    let cpu_s = args.measuring.cpu_s();
    let began = Instant::now();
    tokio::time::sleep(Duration::from_secs(args.duration_s)).await;
    let count = (answered.get() - before) as f64;
    let cpu_s = args.measuring.cpu_s() - cpu_s;
    let seconds = began.elapsed().as_secs_f64();
    if count == 0.0 {
        return Err("not one keep-alive was answered".to_owned());
    }
    let paced = args.ttl_s.map_or(String::new(), |ttl_s| format!(" of {ttl_s} s"));
    args.measuring.report(
        format!("keep-alives of {} leases{paced} on {} streams", args.leases, args.streams),
        &[
            ("keep-alives/s", count / seconds),
            ("µs of the servers' processors per keep-alive", cpu_s * 1e6 / count),
            ("% of a processor, by all servers", cpu_s * 1e2 / seconds),
        ],
    );
    Ok(())
}

/// Renews the leases round-robin. With `pace`, sends `window` keep-alives at each tick. Otherwise
/// keeps `window` keep-alives in flight.
async fn renew_leases(
    link: &Link,
    ids: &[i64],
    answered: &Cell<u64>,
    window: usize,
    mut pace: Option<Interval>,
) -> Option<()> {
    let mut ids = ids.iter().cycle();
    let mut requests = |count: usize| {
        let mut frames = BytesMut::new();
        for id in ids.by_ref().take(count) {
            frames.extend_from_slice(&grpc::encode_frame(&LeaseKeepAliveRequest { id: *id }));
        }
        frames.freeze()
    };
    let step = if pace.is_some() { window.max(1) } else { 1 };
    let mut stream = link.open_stream(grpc::KEEP_ALIVE, requests(window)).await.ok()?;
    loop {
        for _ in 0..step {
            stream.next().await.ok()??;
            answered.set(answered.get() + 1);
        }
        if let Some(pace) = &mut pace {
            pace.tick().await;
        }
        stream.send(requests(step)).ok()?;
    }
}
