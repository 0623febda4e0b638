//! Benchmark of the consensus core: a leader with two followers in one thread, with a disk and a
//! network that take no time. Prints the time per proposal, from `propose` on the leader to
//! `applied` on all three members, for different numbers of proposals per round, and the time per
//! linearizable read.

#![expect(clippy::print_stdout, reason = "a benchmark reports to whoever runs it")]

use std::time::Instant;

use bytes::Bytes;
use raft_node::raft::{Proposal, RequestId};

#[path = "common/consensus.rs"]
mod consensus;

use crate::consensus::{Cluster, id};

const OPERATIONS: u64 = 200_000;

fn report(what: &str, operations: u64, started: Instant, messages: u64) {
    let nanos = started.elapsed().as_nanos() / u128::from(operations);
    let per = messages as f64 / operations as f64;
    println!("{what:32} {nanos:6} ns each, {per:.2} messages each");
}

fn main() {
    for batch in [1, 16, 256] {
        let mut cluster = Cluster::new();
        let (data, origin) = (Bytes::from(vec![7; 256]), id(1));
        let mut sequence = 0;
        let (before, started) = (cluster.messages, Instant::now());
        for _ in 0..OPERATIONS / batch {
            let proposals = (0..batch).map(|_| {
                sequence += 1;
                Proposal { id: RequestId { origin, sequence }, data: data.clone() }
            });
            cluster.nodes[0].propose(proposals.collect());
            cluster.settle();
        }
        assert!(cluster.applied > sequence * 3, "all members apply all proposals and a no-op");
        let what = format!("propose to applied, {batch} at a time");
        report(&what, sequence, started, cluster.messages - before);
    }
    for batch in [1, 256] {
        let mut cluster = Cluster::new();
        let (before, started) = (cluster.messages, Instant::now());
        for round in 0..OPERATIONS / batch {
            for nth in 0..batch {
                let sequence = round * batch + nth;
                cluster.nodes[0].read_index(RequestId { origin: id(1), sequence });
            }
            cluster.settle();
        }
        let what = format!("read, {batch} at a time");
        report(&what, cluster.reads, started, cluster.messages - before);
    }
}
