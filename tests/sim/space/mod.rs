//! Tests the storage quota. Clients of several members concurrently send bursts of every kind of
//! command to a nearly full store. [`cluster`] has the members.

mod cluster;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use libtest_mimic::{Failed, Trial};
use raft_node::handlers::{Caller, Server};
use raft_node::kv::{
    AuthRequest, Command, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseId,
    LeaseRevokeRequest, PutRequest, RequestOp, SnapshotCursor, SnapshotError, Store, TxnRequest,
};
use raft_node::node::RequestError;
use tokio::time::{sleep, timeout};

use crate::rng::Rng;

use cluster::Cluster;

const QUOTA_BYTES: u64 = 512 << 10;
/// The request size limit. It keeps the costliest command, three puts with `ignore_value`, within a
/// sixteenth of the quota.
const REQUEST_BYTES: usize = 8 << 10;

pub fn trials() -> [Trial; 4] {
    [
        Trial::test("space::sample_bursts_stay_within_the_quota_margin", || {
            (0..6).try_for_each(bursts)
        }),
        harness::sweep::whole_only(Trial::test(
            "space::bursts_stay_within_the_quota_margin",
            bursts_stay_within_the_margin,
        )),
        Trial::test("space::smallest_quota_decides_without_flapping", smallest_quota_decides),
        Trial::test(
            "space::stalled_reader_blocks_no_write_and_fails_over_its_budget",
            reader_costs_no_write,
        ),
    ]
}

fn block_on(work: impl Future<Output = Result<(), Failed>>) -> Result<(), Failed> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(work)
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), Failed> {
    if holds { Ok(()) } else { Err(otherwise().into()) }
}

fn put(key: impl Into<Bytes>, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![7; value_bytes].into(), ..PutRequest::default() }
}

async fn write(server: &Server, request: PutRequest) -> Result<i64, Failed> {
    let written = server.put(&Caller::member(), request).await;
    Ok(written.map_err(|error| format!("a write failed: {error:?}"))?.response.revision)
}

async fn compact(server: &Server) {
    server.handle().read_index().await.expect("the read index succeeds");
    let request = CompactionRequest { revision: server.revision() };
    // Ignore the error if the revision is already compacted.
    drop(server.compact(&Caller::member(), request, false).await);
}

/// The kind of command that dominates a burst.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Values,
    TinyKeys,
    LeasedLongKeys,
    KeptValues,
    Leases,
    Roles,
    Deletions,
}

const KINDS: [Kind; 7] = [
    Kind::Values,
    Kind::TinyKeys,
    Kind::LeasedLongKeys,
    Kind::KeptValues,
    Kind::Leases,
    Kind::Roles,
    Kind::Deletions,
];

fn command(kind: Kind, rng: &mut Rng) -> Command {
    let (number, prev_kv) = (rng.next(), rng.one_in(4));
    let (hot, lease) = (format!("hot/{}", number % 3), 1 + (number % 4).cast_signed());
    let nested = |puts: Vec<PutRequest>| {
        let inner = TxnRequest {
            success: puts.into_iter().map(RequestOp::Put).collect(),
            ..Default::default()
        };
        Command::Txn(TxnRequest { success: vec![RequestOp::Txn(inner)], ..Default::default() })
    };
    let kept = |key: String| PutRequest { ignore_value: true, prev_kv, ..put(key, 0) };
    match (kind, rng.below(10)) {
        (Kind::Values, _) => {
            Command::Put(PutRequest { prev_kv, ..put(hot, rng.below(8000) as usize) })
        }
        (Kind::TinyKeys, _) => {
            nested((0..30).map(|at| put(format!("{number:x}/{at}"), 1)).collect())
        }
        (Kind::LeasedLongKeys | Kind::Leases, 0) => {
            Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(lease), ttl_s: 60 })
        }
        (Kind::LeasedLongKeys, _) => {
            Command::Put(PutRequest { lease, ..put(format!("{number:4000}"), 0) })
        }
        (Kind::KeptValues, 0) => Command::Put(put(hot, 8000)),
        (Kind::KeptValues, 1) => nested((0..3).map(|at| kept(format!("hot/{at}"))).collect()),
        (Kind::KeptValues, _) => Command::Put(kept(hot)),
        (Kind::Leases, _) => {
            Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(number.cast_signed()), ttl_s: 60 })
        }
        (Kind::Roles, _) => {
            Command::Auth(AuthRequest::RoleAdd { name: format!("{:400}", number % 40) })
        }
        (Kind::Deletions, 0..3) => {
            Command::LeaseRevoke(LeaseRevokeRequest { id: LeaseId(lease), expired_in: None })
        }
        (Kind::Deletions, _) => {
            let key = format!("{:x}", number % 4096);
            Command::DeleteRange(DeleteRangeRequest {
                range_end: format!("{key}g").into(),
                key: key.into(),
                prev_kv,
            })
        }
    }
}

/// Sends commands to all members at once. Some callers time out early. Returns true if a command
/// was refused for lack of space.
async fn burst(cluster: &Cluster, kind: Kind, rng: &mut Rng) -> bool {
    // Reset the hot keys to small values. A value can then grow after an `ignore_value` put was
    // admitted, and before that put is applied.
    for at in 0..3 {
        drop(write(&cluster.servers[0], put(format!("hot/{at}"), 1)).await);
    }
    let count = rng.pick(&[30, 100, 300]);
    let (times_out_early, spread_ms) = (rng.one_in(3), rng.pick(&[1, 1, 100]));
    let call = |_| {
        let kind = if rng.one_in(10) { rng.pick(&KINDS) } else { kind };
        let handle = cluster.servers[rng.below(cluster.servers.len() as u64) as usize].handle();
        let call_timeout =
            Duration::from_millis(if times_out_early { 1 + rng.below(5) } else { 60_000 });
        let (command, delay) = (command(kind, rng), Duration::from_millis(rng.below(spread_ms)));
        async move {
            sleep(delay).await;
            let outcome = timeout(call_timeout, handle.propose(command)).await;
            matches!(outcome, Ok(Err(RequestError::NoSpace)))
        }
    };
    join_all((0..count).map(call)).await.contains(&true)
}

async fn delete_and_compact(server: &Server) -> Result<(), Failed> {
    let all = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    let deleted = server.delete_range(&Caller::member(), all).await;
    deleted.map_err(|error| format!("the deletion failed: {error:?}"))?;
    let leases: Vec<_> = server.handle().with_store(|store| store.leases().collect());
    let caller = Caller::member();
    join_all(leases.iter().map(|lease| server.lease_revoke(&caller, lease.id))).await;
    compact(server).await;
    Ok(())
}

pub fn bursts_stay_within_the_margin() -> Result<(), Failed> {
    (0..60).try_for_each(bursts)
}

fn bursts(seed: u64) -> Result<(), Failed> {
    let (mut rng, members) = (Rng::new(seed, 0), [1, 3][seed as usize % 2]);
    // A cluster of several members may overshoot the quota, because each member counts only its own
    // in-flight commands.
    let margin_bytes = if members == 1 { 0 } else { members * QUOTA_BYTES / 16 };
    let checked = block_on(async {
        let cluster = Cluster::new(seed, &vec![QUOTA_BYTES; members as usize], REQUEST_BYTES);
        let clients = async {
            for round in 0..3 {
                cluster.has_faults.replace(true);
                let usual = KINDS[(seed as usize / 2 + round) % 4];
                let mut bursts = 0;
                while !burst(
                    &cluster,
                    if rng.one_in(4) { rng.pick(&KINDS) } else { usual },
                    &mut rng,
                )
                .await
                {
                    bursts += 1;
                    ensure(bursts < 200, || "the store never becomes full".to_owned())?;
                }
                cluster.has_faults.replace(false);
                sleep(Duration::from_millis(rng.pick(&[100, 1500]))).await;
                let peak_bytes = cluster.truth.borrow().peak_bytes;
                let expected = QUOTA_BYTES / 3..=QUOTA_BYTES + margin_bytes;
                ensure(expected.contains(&peak_bytes), || {
                    format!("the store peaked at {peak_bytes} bytes, outside {expected:?}")
                })?;
                // Half of the time, a reader keeps the deleted keys in memory.
                let readers = cluster.servers.iter().filter(|_| rng.one_in(2));
                let _readers: Vec<_> =
                    readers.map(|server| server.handle().with_store(SnapshotCursor::new)).collect();
                delete_and_compact(&cluster.servers[rng.below(members) as usize]).await?;
                for server in &cluster.servers {
                    write(server, put("again", 8000)).await?;
                }
            }
            Ok(())
        };
        cluster.run(clients).await
    });
    checked.map_err(|why| format!("seed {seed}: {}", why.message().unwrap_or_default()).into())
}

/// One member has a smaller quota, as during a rolling change of the memory limit. That quota must
/// apply even though clients write only to the leader, whose quota is large.
pub fn smallest_quota_decides() -> Result<(), Failed> {
    block_on(async {
        let cluster =
            Cluster::new(0, &[8 * QUOTA_BYTES, 8 * QUOTA_BYTES, QUOTA_BYTES], REQUEST_BYTES);
        let large = &cluster.servers[0];
        let clients = async {
            let mut accepted = Vec::new();
            for _ in 0..200 {
                accepted.push(write(large, put("key", 8000)).await.is_ok());
                sleep(Duration::from_millis(100)).await;
            }
            let count = accepted.iter().filter(|is_accepted| **is_accepted).count();
            let changes = cluster.truth.borrow().alarm_changes;
            let is_stable =
                changes == 1 && accepted.is_sorted_by(|previous, next| previous >= next);
            ensure(is_stable && (64..80).contains(&count), || {
                format!("expected one lasting alarm; got {count} writes, {changes} alarm changes")
            })?;
            ensure(large.known_alarms()[0].member == 3, || {
                "the alarm does not name member 3".to_owned()
            })?;
            delete_and_compact(large).await?;
            write(large, put("key", 8000)).await.map(drop)
        };
        cluster.run(clients).await
    })
}

/// A snapshot reader stalls while a client overwrites and compacts. All writes must succeed, and
/// the reader must fail once it retains too much history.
pub fn reader_costs_no_write() -> Result<(), Failed> {
    const MIB: usize = 1 << 20;
    block_on(async {
        let cluster = Cluster::new(0, &[8 * MIB as u64], 2 * MIB);
        let server = &cluster.servers[0];
        let clients = async {
            let mut reader = server.handle().with_store(SnapshotCursor::new);
            let value = put("key", MIB);
            for (writes, expected) in [(250, None), (20, Some(SnapshotError::HistoryFreed))] {
                for _ in 0..writes {
                    write(server, value.clone()).await?;
                    compact(server).await;
                }
                sleep(Duration::from_secs(2)).await;
                let read = server.handle().with_store(|store| reader.next_chunk(store, 1)).err();
                ensure(read == expected, || format!("after {writes} more writes: {read:?}"))?;
            }
            let size_bytes = server.handle().with_store(Store::size_bytes);
            ensure(size_bytes < 2 * MIB as u64, || format!("{size_bytes} bytes are left"))
        };
        cluster.run(clients).await
    })
}
