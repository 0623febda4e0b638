//! `fill` and `hash`: writes many keys, and compares the data of all members.

use crate::shared::grpc::{self, CallError, Endpoint, Link};
use crate::shared::output;
use crate::shared::runtime::{connect, runtime};
use bytes::{Bytes, BytesMut};
use clap::Args;
use raft_node::proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse, request_op,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// etcd refuses more operations than this in one transaction.
const TXN_OPS_MAX: u64 = 128;
/// Maximum size of a transaction: well below etcd's request limit of 1.5 MiB.
const TXN_BYTES_MAX: u64 = 1 << 20;
/// The deadline of one write. It is long, so that a saturated disk does not fail the run.
const WRITE_DEADLINE: Duration = Duration::from_secs(30);
/// Time allowed for a member to apply the revision that is compared.
const CATCH_UP_DEADLINE: Duration = Duration::from_mins(1);
/// Maximum attempts to get hashes that cover the same history, and the pause between them.
const HASH_ATTEMPTS_MAX: usize = 10;
const HASH_PAUSE: Duration = Duration::from_millis(100);

/// Digits of the number in a key.
const KEY_DIGITS: usize = 10;

/// `fill`'s arguments.
#[derive(Args)]
pub struct FillArgs {
    /// Client endpoints of the members
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(default_value = crate::shared::grpc::default_endpoints())]
    endpoints: Vec<Endpoint>,
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Bytes per value
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Prefix of the keys
    #[arg(long, default_value = "fill/")]
    prefix: String,
    /// Number of concurrent transactions
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..))]
    clients: u64,
}

/// `hash`'s arguments.
#[derive(Args)]
pub struct HashArgs {
    /// Client endpoints of the members
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(default_value = crate::shared::grpc::default_endpoints())]
    endpoints: Vec<Endpoint>,
    /// Revision to compare at; 0: the cluster's latest
    #[arg(long, default_value_t = 0)]
    revision: i64,
}

/// A deterministic pseudo-random generator (splitmix64).
pub struct Noise(pub u64);

impl Noise {
    /// The next number.
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Incompressible bytes.
    pub fn bytes(&mut self, length: usize) -> Bytes {
        let mut bytes = BytesMut::with_capacity(length + 8);
        while bytes.len() < length {
            bytes.extend_from_slice(&self.next().to_le_bytes());
        }
        bytes.truncate(length);
        bytes.freeze()
    }
}

/// The key with this number.
pub fn key(prefix: &str, number: u64) -> Bytes {
    Bytes::from(format!("{prefix}{number:0KEY_DIGITS$}"))
}

/// Writes keys `0..keys` in transactions, from `clients` tasks that are spread over `links`.
pub async fn fill(
    links: &[Arc<Link>],
    prefix: &str,
    keys: u64,
    value_bytes: usize,
    clients: u64,
) -> Result<(), String> {
    let per_txn = (TXN_BYTES_MAX / (value_bytes as u64 + 64)).clamp(1, TXN_OPS_MAX);
    let next = Arc::new(AtomicU64::new(0));
    let done = Arc::new(AtomicU64::new(0));
    let progress = tokio::spawn(print_progress(done.clone(), keys));
    let tasks: Vec<_> = (0..clients)
        .map(|client| {
            let link = links[client as usize % links.len()].clone();
            let (prefix, next, done) = (prefix.to_owned(), next.clone(), done.clone());
            tokio::spawn(async move {
                let mut noise = Noise(client);
                loop {
                    let from = next.fetch_add(per_txn, Ordering::Relaxed);
                    if from >= keys {
                        return Ok::<(), String>(());
                    }
                    let numbers = from..keys.min(from + per_txn);
                    let count = numbers.end - numbers.start;
                    let puts = numbers.map(|number| put(&prefix, number, value_bytes, &mut noise));
                    let txn = TxnRequest { success: puts.collect(), ..Default::default() };
                    write_with_retries(&link, &txn).await?;
                    done.fetch_add(count, Ordering::Relaxed);
                }
            })
        })
        .collect();
    let mut outcome = Ok(());
    for task in tasks {
        let ended = task.await.map_err(|stopped| stopped.to_string());
        outcome = outcome.and(ended.and_then(|ended| ended));
    }
    progress.abort();
    outcome
}

/// Prints how many of `keys` are written, until it is stopped.
async fn print_progress(done: Arc<AtomicU64>, keys: u64) {
    let (started, mut ticker) = (Instant::now(), output::Ticker::start());
    loop {
        tokio::time::sleep_until(ticker.next().into()).await;
        let written = done.load(Ordering::Relaxed);
        let rate = written as f64 / started.elapsed().as_secs_f64();
        ticker.tick(&format!("{written} of {keys} keys written, {rate:.0} keys/s"));
    }
}

fn put(prefix: &str, number: u64, value_bytes: usize, noise: &mut Noise) -> RequestOp {
    RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest {
            key: key(prefix, number),
            value: noise.bytes(value_bytes),
            ..Default::default()
        })),
    }
}

/// Retries the transaction until it is accepted: writing it twice does no harm.
async fn write_with_retries(link: &Link, txn: &TxnRequest) -> Result<(), String> {
    let started = Instant::now();
    loop {
        match link.unary::<TxnResponse>(grpc::TXN, txn, WRITE_DEADLINE).await {
            Ok(_) => return Ok(()),
            Err(CallError::Status { code: 3, message }) => return Err(message),
            Err(failure) if started.elapsed() > WRITE_DEADLINE => {
                return Err(format!("{}: {failure}", link.endpoint()));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// `raft-drill fill`.
pub fn run_fill(args: &FillArgs) -> Result<(), String> {
    runtime().block_on(async {
        let links = connect(&args.endpoints, args.endpoints.len()).await?;
        let started = Instant::now();
        fill(&links, &args.prefix, args.keys, args.value_bytes, args.clients).await?;
        let seconds = started.elapsed().as_secs_f64();
        output::line(&format!(
            "{} keys of {} bytes in {seconds:.1} s: {:.0} keys/s",
            args.keys,
            args.value_bytes,
            args.keys as f64 / seconds
        ));
        Ok(())
    })
}

/// `raft-drill hash`.
pub fn run_hash(args: &HashArgs) -> Result<(), String> {
    runtime().block_on(async {
        let links = connect(&args.endpoints, args.endpoints.len()).await?;
        output::line(compare(&links, args.revision).await?);
        Ok(())
    })
}

/// Compares the members' hashes at `revision`, or at the newest revision if it is 0. Prints the
/// hashes, and returns a one-line conclusion.
async fn compare(links: &[Arc<Link>], revision: i64) -> Result<&'static str, String> {
    let mut attempts = 1;
    let (revision, answers) = loop {
        let (revision, answers) = hashes(links, revision).await?;
        if same_compact_revision(&answers) || attempts == HASH_ATTEMPTS_MAX {
            break (revision, answers);
        }
        attempts += 1;
        tokio::time::sleep(HASH_PAUSE).await;
    };
    let row = |(link, answer): (&Arc<Link>, &HashKvResponse)| {
        vec![
            link.endpoint().to_string(),
            revision.to_string(),
            answer.compact_revision.to_string(),
            format!("{:08x}", answer.hash),
        ]
    };
    let rows: Vec<_> = links.iter().zip(&answers).map(row).collect();
    output::table(&["member", "revision", "compacted", "hash"], &rows);
    if !same_compact_revision(&answers) {
        return Err("cannot compare the hashes: the members have compacted up to different \
                    revisions"
            .to_owned());
    }
    if answers.windows(2).any(|pair| pair[0].hash != pair[1].hash) {
        return Err("the members DISAGREE".to_owned());
    }
    Ok(match answers.len() {
        1 => "only this member was asked: list the others in --endpoints",
        _ => "all members agree",
    })
}

/// Whether all members have compacted up to the same revision. Only then are their hashes
/// comparable.
fn same_compact_revision(answers: &[HashKvResponse]) -> bool {
    answers.windows(2).all(|pair| pair[0].compact_revision == pair[1].compact_revision)
}

/// Returns the revision, and each member's hash at it.
async fn hashes(links: &[Arc<Link>], revision: i64) -> Result<(i64, Vec<HashKvResponse>), String> {
    let revision = match revision {
        0 => newest_revision(&links[0]).await?,
        given => given,
    };
    let mut answers = Vec::new();
    for link in links {
        answers.push(hash_at(link, revision).await?);
    }
    Ok((revision, answers))
}

async fn newest_revision(link: &Link) -> Result<i64, String> {
    let probe = RangeRequest { key: Bytes::from_static(b"\0"), ..Default::default() };
    let answer: Result<RangeResponse, _> = link.unary(grpc::RANGE, &probe, WRITE_DEADLINE).await;
    let answer = answer.map_err(|failure| format!("{}: {failure}", link.endpoint()))?;
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// Returns a member's hash at `revision`. Retries while a lagging member answers "future revision".
async fn hash_at(link: &Link, revision: i64) -> Result<HashKvResponse, String> {
    let started = Instant::now();
    loop {
        let request = HashKvRequest { revision };
        match link.unary(grpc::HASH_KV, &request, CATCH_UP_DEADLINE).await {
            Ok(answer) => return Ok(answer),
            Err(CallError::Status { code: 11, message })
                if message.contains("future") && started.elapsed() < CATCH_UP_DEADLINE =>
            {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(failure) => return Err(format!("{}: {failure}", link.endpoint())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::fake::{self, Flaw};
    use raft_node::proto::etcdserverpb::PutResponse;

    /// Writes ten keys to a correct member and to one with `flaw`, and compares the two.
    async fn compared(flaw: Flaw) -> Result<&'static str, String> {
        let endpoints = [fake::member(Flaw::None).await, fake::member(flaw).await];
        let links = connect(&endpoints, endpoints.len()).await?;
        for link in &links {
            for number in 0..10 {
                let put = PutRequest { key: key("key", number), ..Default::default() };
                let put: Result<PutResponse, _> = link.unary(grpc::PUT, &put, WRITE_DEADLINE).await;
                put.map_err(|failure| failure.to_string())?;
            }
        }
        compare(&links, 0).await
    }

    #[tokio::test]
    async fn hashes_are_compared_only_when_members_have_the_same_compact_revision() {
        for flaw in [Flaw::None, Flaw::CompactsLate] {
            assert_eq!(compared(flaw).await, Ok("all members agree"), "{flaw:?}");
        }
        let lost = compared(Flaw::Forgets).await.expect_err("one member lacks a key");
        assert!(lost.contains("DISAGREE"), "{lost}");
        let unlike = compared(Flaw::KeepsHistory).await.expect_err("the retries are limited");
        assert!(unlike.contains("cannot compare"), "{unlike}");
    }
}
