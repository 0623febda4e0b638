//! Tests that invalid commands and undecodable snapshots are rejected. In a log or a snapshot file,
//! they would crash every member at every start.

use std::sync::RwLock;

use bytes::{Bytes, BytesMut};
use raft_node::kv::{Command, LogPosition, Machine, PutRequest, SnapshotCursor};
use raft_node::node::engine::intake;
use raft_node::node::replay;
use raft_node::node::workers::received::Receiving;
use raft_node::node::workers::snapshot_stream;
use raft_node::raft::{
    Body, Configuration, EntryId, Index, Message, NodeId, Proposal, RequestId, SnapshotMeta, Term,
};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{Identity, Options};

use super::Rng;

/// Checks a few proposals and one snapshot, each of which is randomly valid or corrupt.
pub fn check(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    check_proposals(&mut rng)?;
    check_snapshot(seed, &mut rng)
}

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("ids start at 1")
}

fn put(rng: &mut Rng) -> Command {
    let key = vec![b'k', rng.below(200) as u8].into();
    Command::Put(PutRequest { key, value: vec![1; 40].into(), ..PutRequest::default() })
}

fn check_proposals(rng: &mut Rng) -> Result<(), String> {
    let proposals: Vec<Proposal> = (1..5)
        .map(|sequence| {
            let whole = put(rng).encode();
            let data = match rng.below(3) {
                0 => whole,
                1 => whole.slice(..rng.below(whole.len() as u64) as usize),
                _ => Bytes::from(vec![rng.below(256) as u8; 9]),
            };
            Proposal { id: RequestId { origin: id(2), sequence }, data }
        })
        .collect();
    let is_valid = |proposal: &Proposal| Command::decode(&proposal.data).is_ok();
    let expected: Vec<Proposal> =
        proposals.iter().filter(|proposal| is_valid(proposal)).cloned().collect();
    let (from, to, term, body) = (id(2), id(1), Term(1), Body::Propose { proposals });
    let admitted = match intake::admitted(Message { from, to, term, body }) {
        Some(Message { body: Body::Propose { proposals }, .. }) => proposals,
        _ => Vec::new(),
    };
    if admitted == expected {
        Ok(())
    } else {
        Err(format!("{admitted:?} were admitted, not {expected:?}"))
    }
}

fn check_snapshot(seed: u64, rng: &mut Rng) -> Result<(), String> {
    let mut machine = Machine::new();
    let last = 1 + rng.below(20);
    for index in 1..=last {
        let _ = machine.apply(LogPosition { term: 1, index }, put(rng));
    }
    let mut content = BytesMut::new();
    let machine = RwLock::new(machine);
    let mut cursor = {
        let machine = machine.read().map_err(|error| error.to_string())?;
        SnapshotCursor::new(machine.store())
    };
    while let Some(chunk) =
        snapshot_stream::next_chunk(&machine, &mut cursor).map_err(|error| error.to_string())?
    {
        content.extend_from_slice(&snapshot_stream::head(&chunk));
        content.extend_from_slice(&chunk);
    }
    let poisoned = rng.one_in(2);
    if poisoned {
        let length = rng.below(content.len() as u64) as usize;
        content.truncate(length);
    }
    let identity = Identity { cluster_id: 1, node_id: id(1) };
    let first = Configuration::of_voters([id(1), id(2)]);
    let disk = SimDisk::new(seed);
    let replayed = replay::replay(&disk, Options::default(), identity, &first, 0)
        .map_err(|error| error.to_string())?;
    let last = EntryId { term: Term(1), index: Index(last) };
    let meta = SnapshotMeta { last, config: first };
    let outcome = Receiving::begin(&replayed.snapshots, &meta)
        .map_err(replay::Error::from)
        .and_then(|mut file| {
            content.chunks(7).try_for_each(|piece| file.write(piece))?;
            file.finish()
        });
    match (poisoned, outcome) {
        (false, Ok(_)) | (true, Err(_)) => Ok(()),
        (true, Ok(_)) => Err("a truncated snapshot was accepted".to_owned()),
        (false, Err(error)) => Err(format!("a complete snapshot was refused: {error}")),
    }
}
