//! Tests a member that is rebuilt after losing its disk. The log still holds requests that the
//! member made before the loss. No new caller may receive the result of such an old request.

use bytes::Bytes;
use raft_node::kv::{Command, Envelope, Principal, PutRequest};
use raft_node::node::Event;
use raft_node::raft::{
    Configuration, DirectoryId, Entry, EntryId, HardState, Index, Payload, Proposal, RequestId,
    Restored, Term,
};

use super::Rng;
use super::pair::{Pair, blank, id, settings};

/// The id of the directory that replaces the lost directory.
const SECOND: DirectoryId = DirectoryId(2);

/// Simulates a member that lost its disk, and receives a log with its own earlier requests.
/// Meanwhile, callers send the member new requests at random times.
pub fn check(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let mut second = settings(2, seed);
    second.raft.directory_id = SECOND;
    let empty = Restored { rejoined_in: Some(Term(1)), ..blank() };
    let mut pair = Pair::new([(settings(1, seed), with_old_requests(&mut rng)), (second, empty)]);
    let mut asked = 0;
    for _ in 0..200 {
        if rng.one_in(4) {
            let data = write_of("new", asked.into());
            pair.members[1].handle(Event::Propose { data, reply: asked });
            asked += 1;
        }
        pair.run(1);
    }
    let foreign =
        pair.answers.iter().find(|(reply, data)| *data != write_of("new", (*reply).into()));
    match foreign {
        Some((reply, data)) => Err(format!("request {reply} got the outcome of {data:?}")),
        None if pair.answers.is_empty() => Err("the member never serves again".to_owned()),
        None => Ok(()),
    }
}

/// Encodes a unique put. It must be a valid command, or the leader would drop the proposal.
fn write_of(directory: &str, count: u64) -> Bytes {
    let key = format!("{directory} {count}").into();
    let command = Command::Put(PutRequest { key, ..PutRequest::default() });
    Envelope { origin: Principal::Member, command }.encode()
}

/// A log with requests from member 2's old directory, followed by the entry that names its new
/// directory. Member 1 is the only voter, because member 2 cannot vote before it has that entry.
fn with_old_requests(rng: &mut Rng) -> Restored {
    let count = 1 + rng.below(20);
    let entry = |index: u64| {
        let payload = if index <= count {
            let data = write_of("old", index);
            Payload::Command(Proposal { id: RequestId { origin: id(2), sequence: index }, data })
        } else {
            let directories = [(id(2), SECOND)].into();
            let config = Configuration::of_voters([id(1)]);
            let learners = [id(2)].into();
            Payload::Config(Box::new(Configuration { learners, directories, ..config }))
        };
        Entry { id: EntryId { term: Term(1), index: Index(index) }, payload }
    };
    Restored {
        hard_state: HardState { term: Term(1), vote: Some(id(1)), commit: Index(0) },
        entries: (1..=count + 1).map(entry).collect(),
        ..blank()
    }
}
