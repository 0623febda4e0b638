//! Tests of members whose log contains a command that their release does not understand.
//!
//! No later release exists to produce such a command, so the tests append it to the logs of stopped
//! members. To imitate a member that understood the command, they give it a snapshot that covers
//! the entry.

use std::path::Path;
use std::sync::RwLock;

use bytes::Bytes;
use harness::http::gauge;
use harness::steps::snapshots::{FAR_BEHIND_BYTES, churn};
use harness::{Cluster, Options, eventually, http};
use raft_node::kv::{Command, Envelope, LogPosition, SnapshotCursor};
use raft_node::node::replay;
use raft_node::node::replay::Replayed;
use raft_node::node::workers::persister::{Job, Persister};
use raft_node::node::workers::snapshotter;
use raft_node::node::workers::snapshotter::Saving;
use raft_node::raft::{
    Configuration, Entry, EntryId, HardState, Index, NodeId, Payload, Persist, PersistSeq,
    Proposal, RequestId, SnapshotMeta,
};
use raft_node::storage::{Identity, Options as LogOptions, RealDisk};

/// The data directory of a stopped member.
pub(crate) struct Directory {
    replayed: Replayed<RealDisk>,
    unknown: EntryId,
}

impl Directory {
    pub(crate) fn open(path: &Path, cluster_id: u64, id: u64) -> Self {
        let disk = RealDisk::open(path).expect("the directory opens");
        let identity = Identity { cluster_id, node_id: NodeId::new(id).expect("positive") };
        let total_bytes = disk.total_bytes().expect("a file system has a size");
        let options = LogOptions::for_disk(total_bytes);
        let first = Configuration::of_voters([]);
        let replayed = replay::replay(&disk, options, identity, &first, 1 << 30)
            .unwrap_or_else(|error| panic!("member {id}: {error}"));
        let last = replayed.wal.last();
        let unknown = EntryId { index: last.index.next(), ..last };
        Self { replayed, unknown }
    }

    fn batch(&self, commit: Index) -> Persist {
        let HardState { term, vote, .. } = self.replayed.restored.hard_state;
        Persist {
            seq: PersistSeq(1),
            hard_state: HardState { term, vote, commit },
            snapshot: None,
            entries: Vec::new(),
            messages_after: Vec::new(),
        }
    }

    /// Appends a command of a later release as the last entry of the log.
    pub(crate) fn append_unknown(self) {
        let origin = NodeId::new(1).expect("positive");
        let id = RequestId { origin, sequence: u64::MAX >> 1 };
        let proposal = Proposal { id, data: Bytes::from_static(&[200, 1, 2, 3]) };
        let entry = Entry { id: self.unknown, payload: Payload::Command(proposal) };
        let batch = Persist { entries: vec![entry], ..self.batch(self.unknown.index) };
        let mut log = Persister::new(self.replayed.wal, self.replayed.snapshots);
        log.take(Job::Write(batch)).expect("room");
        log.sync().expect("a sound disk");
    }

    /// Saves a snapshot as if the member had understood and applied the unknown command.
    pub(crate) fn save_as_understood(mut self) {
        self.apply_whole_log();
        let last = self.unknown;
        self.save(last);
    }

    /// Saves a snapshot of the state after the last entry, with the unlogged `command` also
    /// applied.
    pub(crate) fn save_altered(mut self, command: Command) {
        self.apply_whole_log();
        let last = self.replayed.wal.last();
        let at = LogPosition { term: last.term.0, index: last.index.next().0 };
        self.replayed.machine.apply(at, command).expect("it has an effect");
        self.save(last);
    }

    /// Applies the rest of the log. A replay stops at the durable commit index, which can differ
    /// between members with equal logs.
    fn apply_whole_log(&mut self) {
        let Replayed { machine, restored, .. } = &mut self.replayed;
        let applied = Index(machine.applied());
        for Entry { id, payload } in
            restored.entries.iter().filter(|entry| entry.id.index > applied)
        {
            let Payload::Command(proposal) = payload else { continue };
            let at = LogPosition { term: id.term.0, index: id.index.0 };
            let proposed = Envelope::decode(&proposal.data).expect("it is understood");
            // Ignore a rejection: a rejected command still counts as applied.
            let _ = machine.apply(at, proposed);
        }
    }

    /// Saves the state machine as a snapshot that ends at the entry `last`.
    fn save(self, last: EntryId) {
        let batch = self.batch(last.index);
        let Replayed { machine, snapshots, wal, restored, .. } = self.replayed;
        let config = restored.entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Config(config) => Some(Configuration::clone(config)),
            Payload::Noop | Payload::Command(_) => None,
        });
        let config = config.unwrap_or(restored.base.config);
        let meta = SnapshotMeta { last, config };
        let cursor = SnapshotCursor::new(machine.store());
        let job = snapshotter::Job { meta: meta.clone(), cursor };
        let machine = RwLock::new(machine);
        let mut saving = Saving::begin(job, &snapshots).expect("room");
        while saving.write(&machine).expect("room") {}
        saving.finish().expect("room");
        let mut log = Persister::new(wal, snapshots);
        log.take(Job::Write(Persist { snapshot: Some(meta), ..batch })).expect("room");
        log.sync().expect("a sound disk");
    }
}

/// The maximum number of attempts to kill the members while their logs are equal.
const KILLS_MAX: usize = 20;

/// Returns a killed cluster whose members all have the same log, and its cluster id.
///
/// Members are killed one after the other, so the last ones may append entries that the others
/// lack. The cluster is then restarted and killed again, until no entry was in flight.
///
/// `options` must not make the members write periodically. Each attempt kills at about the same
/// time after a start, so a periodic write can be in flight at every attempt.
pub(crate) async fn killed(options: Options) -> (Cluster, u64) {
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await;
    cluster.client(lead.id).surely_put("before", "it").await;
    let header = cluster.client(1).status().await.expect("it serves").header.expect("a header");
    for _ in 0..KILLS_MAX {
        let lead = cluster.settled().await;
        for id in cluster.others(lead.id) {
            cluster.caught_up(id, lead.id).await;
        }
        // Kill the leader last, because its crash would make the followers elect a successor at
        // once.
        for id in cluster.others(lead.id).into_iter().chain([lead.id]) {
            cluster.kill(id);
        }
        let mut ends = Vec::new();
        for id in cluster.ids() {
            let directory = Directory::open(&cluster.member(id).data_dir, header.cluster_id, id);
            ends.push(directory.replayed.wal.last());
        }
        if ends.iter().all(|end| *end == ends[0]) {
            return (cluster, header.cluster_id);
        }
        for id in cluster.ids() {
            cluster.restart(id);
        }
    }
    panic!("the logs of the members differ each time");
}

/// Waits until member `id` has stopped applying entries. Asserts that it stays live, but is not
/// ready.
async fn assert_halted(cluster: &mut Cluster, id: u64) {
    let addr = cluster.member(id).client_addr.clone();
    eventually(&format!("member {id} to halt"), async || {
        cluster.member(id).assert_runs();
        let answer = http::request(&addr, "GET", "/readyz").await.map_err(|e| e.to_string())?;
        let is_halted = answer.status == 503 && answer.body.contains("[-]apply failed");
        if is_halted { Ok(()) } else { Err(answer.body) }
    })
    .await;
    assert_eq!(http::get(&addr, "/livez").await.status, 200);
    assert_eq!(gauge(&addr, "raft_node_apply_halted").await, 1);
    assert!(!cluster.client(id).serves("ready").await);
    cluster.member(id).logged("apply halted").await;
    assert_refused(cluster.client(id).get("health").await.err());
}

fn assert_refused(status: Option<tonic::Status>) {
    let status = status.expect("it cannot answer");
    assert_eq!(status.code(), tonic::Code::Unavailable, "{status:?}");
    assert!(status.message().contains("apply halted"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_halted_by_an_unknown_command_stays_in_the_quorum_and_can_resume() {
    let (mut cluster, cluster_id) = killed(Options::default()).await;
    let old = 1;
    for id in cluster.ids() {
        let directory = Directory::open(&cluster.member(id).data_dir, cluster_id, id);
        if id == old {
            directory.append_unknown();
        } else {
            directory.save_as_understood();
        }
        cluster.restart(id);
    }
    assert_halted(&mut cluster, old).await;
    let lead = cluster.settled_among(&[2, 3]).await;
    cluster.client(lead.id).surely_put("after", "it").await;
    assert_eq!(cluster.client(old).sure_value("after").await, Some("it".into()), "forwarded");

    // The outdated member halts again after a restart, but still counts towards the quorum.
    cluster.kill(old);
    cluster.member(old).clear_log();
    cluster.restart(old);
    assert_halted(&mut cluster, old).await;
    cluster.kill(3);
    let lead = cluster.settled_among(&[2]).await;
    assert_eq!(lead.id, 2, "a halted member must not lead while another member can");
    cluster.client(2).surely_put("with the old one", "it").await;
    cluster.restart(3);
    let lead = cluster.settled_among(&[2, 3]).await;

    cluster.kill(old);
    churn(cluster.client(lead.id), FAR_BEHIND_BYTES).await;
    cluster.restart(old);
    let lead = cluster.settled().await;
    cluster.caught_up(old, lead.id).await;
    let addr = cluster.member(old).client_addr.clone();
    assert_eq!(gauge(&addr, "raft_node_apply_halted").await, 0);
    harness::load::same_data(&cluster, &cluster.ids()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_keep_running_but_stop_applying_at_a_command_that_none_understands() {
    let (mut cluster, cluster_id) = killed(Options::default()).await;
    for id in cluster.ids() {
        let directory = Directory::open(&cluster.member(id).data_dir, cluster_id, id);
        directory.append_unknown();
        cluster.restart(id);
    }
    for id in cluster.ids() {
        assert_halted(&mut cluster, id).await;
    }
    let client = cluster.client(1);
    assert_refused(client.put("at the old one", "it").await.err());
    assert_refused(client.get("before").await.err());
    assert_refused(client.get_local("before").await.err());
    for id in cluster.ids() {
        cluster.kill(id);
        cluster.member(id).clear_log();
        cluster.restart(id);
        assert_halted(&mut cluster, id).await;
    }
}
