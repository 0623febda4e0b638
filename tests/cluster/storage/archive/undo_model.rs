//! Tests of the undo of a random range of revisions, compared with a model while other clients
//! write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use harness::steps::archive::{archived, command};
use harness::{Client, Cluster};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::request_op::Request as Op;
use raft_node::proto::etcdserverpb::response_op::Response as Outcome;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::undo::archiving;

const SEEDS: u64 = 12;

/// A filter's flags, and a predicate for the keys that it selects. `@` stands for the key prefix of
/// the current seed.
type Filter = (&'static str, fn(&str) -> bool);

const FILTERS: [Filter; 4] = [
    ("", |_| true),
    ("--prefix @a/ --prefix @c/", |key| !key.contains("/b/")),
    ("--match @*/1 --match @b/*", |key| key.ends_with("/1") || key.contains("/b/")),
    ("--prefix @a/ --match *2", |key| key.ends_with("/a/2")),
];

/// The values of the keys after each revision.
type History = BTreeMap<i64, BTreeMap<String, Vec<u8>>>;

/// Makes a random put or deletion below `root`, in one of the first `folders` folders. Each value
/// is unique. Returns the revision, or `None` if nothing changed.
async fn write(client: &Client, rng: &mut StdRng, root: &str, folders: usize) -> Option<i64> {
    let folder = format!("{root}{}", ["a", "b", "c"][rng.random_range(0..folders)]);
    let (number, value) = (rng.random_range(0..4), rng.random::<u64>().to_string());
    let key = |number: u32| format!("{folder}/{}", number % 4).into();
    let put =
        |key| Op::RequestPut(pb::PutRequest { key, value: value.clone().into(), ..<_>::default() });
    let delete = |key, range_end| {
        Op::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
    };
    let ops = match rng.random_range(0..10) {
        0 => vec![delete(key(0), format!("{folder}0").into())],
        1 | 2 => vec![delete(key(number), <_>::default())],
        3 => vec![put(key(number)), delete(key(number + 1), <_>::default())],
        _ => vec![put(key(number))],
    };
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    let done = client.kv().txn(pb::TxnRequest { success, ..<_>::default() }).await;
    let done = done.expect("a write").into_inner();
    let has_changed = done.responses.iter().any(
        |op| !matches!(&op.response, Some(Outcome::ResponseDeleteRange(of)) if of.deleted == 0),
    );
    has_changed.then(|| done.header.expect("a header").revision)
}

async fn revision(client: &Client) -> i64 {
    client.get("any").await.expect("a read").header.expect("a header").revision
}

async fn history(client: &Client, root: &str, first: i64) -> History {
    let mut history = History::new();
    for revision in first..=revision(client).await {
        let (key, range_end) = (root.to_owned().into(), format!("{root}z").into());
        let found = client.range(pb::RangeRequest { key, range_end, revision, ..<_>::default() });
        let pairs = found.await.expect("a read").kvs.into_iter();
        let pairs = pairs.map(|kv| (String::from_utf8_lossy(&kv.key).into(), kv.value.to_vec()));
        history.insert(revision, pairs.collect());
    }
    history
}

/// The parameters of one undo, and the writes that other clients made.
struct Trial {
    since: i64,
    until: i64,
    overwrites: bool,
    /// The store's revision when the undo command started.
    began: i64,
    /// The revisions written by other clients, rather than by the undo command.
    foreign: BTreeSet<i64>,
}

/// How the undo has treated a key.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Treatment {
    /// The key needed no undo.
    Unaffected,
    /// The undo restored the earlier state.
    Restored,
    /// The undo skipped the key to preserve a later write.
    Skipped,
}

impl Trial {
    /// Returns how the undo has treated `key`, or how that deviates from the model.
    fn check(&self, history: &History, key: &str, is_selected: bool) -> Result<Treatment, &str> {
        let value = |revision: i64| history[&revision].get(key);
        let changes: Vec<i64> =
            history.keys().skip(1).copied().filter(|at| value(*at) != value(at - 1)).collect();
        let (by_clients, by_undo): (Vec<i64>, Vec<i64>) =
            changes.iter().partition(|at| self.foreign.contains(at));
        let is_mistake =
            is_selected && by_clients.iter().any(|at| (self.since..=self.until).contains(at));
        let later = |up_to: i64| {
            let after = if self.overwrites { self.began } else { self.until };
            by_clients.iter().copied().filter(move |at| (after + 1..up_to).contains(at))
        };
        match by_undo[..] {
            [] if !is_mistake || value(self.began) == value(self.since - 1) => {
                Ok(Treatment::Unaffected)
            }
            [] if later(i64::MAX).next().is_some() => Ok(Treatment::Skipped),
            [] => Err("is not restored"),
            [_] if !is_mistake => Err("is written without a selected change"),
            [at] if value(at) != value(self.since - 1) => Err("has a wrong value"),
            // The undo may overwrite later writes in two cases. Either `--overwrite` is set, or
            // another client created and deleted the key while the undo ran. The undo's transaction
            // cannot detect the second case.
            [at] if self.overwrites
                || later(at).all(|change| change > self.began && value(at - 1).is_none()) =>
            {
                Ok(Treatment::Restored)
            }
            [_] => Err("has lost later work"),
            _ => Err("is written twice"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_of_a_revision_range_matches_a_reference_model() {
    let (_folder, options) = archiving();
    let mut cluster = Cluster::start(options).await;
    archived(&mut cluster, 1).await;
    let client = cluster.client(1).clone();
    let mut reached = BTreeSet::new();
    for seed in 0..SEEDS {
        let mut rng = StdRng::seed_from_u64(seed);
        let root = format!("/{seed:02}/");
        let first = revision(&client).await;
        let mut made = Vec::new();
        while made.len() < 30 {
            made.extend(write(&client, &mut rng, &root, 3).await);
        }
        let (since, until) = (made[rng.random_range(8..16)], made[rng.random_range(16..30)]);
        let (filter, selects) = FILTERS[seed as usize % FILTERS.len()];
        let began = made[29];
        archived(&mut cluster, began).await;

        // Use the first command that `archive log` suggests, which undoes all listed changes.
        let log = format!("log {} --since {since} --until {until}", filter.replace('@', &root));
        let (_, listed) = command(&mut cluster, &log.split_whitespace().collect::<Vec<_>>());
        let pasted = listed.lines().find_map(|line| line.strip_prefix("  raft-node archive "));
        let pasted = pasted.unwrap_or("list");
        let overwrites = rng.random_ratio(1, 4);
        let undo = format!(
            "{} --yes {}",
            pasted.replace('\'', ""),
            if overwrites { "--overwrite" } else { "" }
        );
        let is_done = Arc::new(AtomicBool::new(false));
        let writers = [1, 2].map(|number| {
            let (client, root, is_done) = (client.clone(), root.clone(), Arc::clone(&is_done));
            tokio::spawn(async move {
                let (mut rng, mut made) = (StdRng::seed_from_u64(seed + 100 * number), Vec::new());
                while !is_done.load(Ordering::Relaxed) && made.len() < 40 {
                    tokio::time::sleep(Duration::from_millis(rng.random_range(0..120))).await;
                    made.extend(write(&client, &mut rng, &root, 1).await);
                }
                made
            })
        });
        let (_, text) = command(&mut cluster, &undo.split_whitespace().collect::<Vec<_>>());
        is_done.store(true, Ordering::Relaxed);
        for writer in writers {
            made.extend(writer.await.expect("a writer"));
        }

        let trial = Trial { since, until, overwrites, began, foreign: made.into_iter().collect() };
        let history = history(&client, &root, first).await;
        for key in history.values().flat_map(BTreeMap::keys).collect::<BTreeSet<_>>() {
            let seen = trial.check(&history, key, selects(key));
            let seen = seen.unwrap_or_else(|why| panic!("{key} {why}: {undo}\n{listed}\n{text}"));
            reached.insert(seen);
        }
    }
    for treatment in [Treatment::Restored, Treatment::Skipped] {
        assert!(reached.contains(&treatment), "no key was {treatment:?}");
    }
}
