//! The threads that block on the disk: the log writer, the allocator of spare segments, the
//! applier, the snapshot writer, and the thread that frees removed files.

use std::path::Path;
use std::sync::mpsc as thread_channel;
use std::sync::{Arc, Mutex, RwLock};
use std::thread::JoinHandle;

use rustix::process::{Resource, getrlimit};
use tokio::sync::{mpsc, watch};

use crate::archive::Feed;
use crate::kv::Machine;
use crate::node::client::reply_batcher::ReplyBatch;
use crate::node::workers::applier::{self, Applier, ApplierHandle};
use crate::node::workers::persister::{self, Persister, WalHandle};
use crate::node::workers::snapshotter::Snapshotter;
use crate::node::workers::staging::Staging;
use crate::node::workers::throttle::Demand;
use crate::node::{DiskSpace, Event, ReplyChannels, StoreGate};
use crate::os::threads::{SystemError, start_thread};
use crate::output::exit;
use crate::raft::{Configuration, EntryId};
use crate::start::StartError;
use crate::storage::{RealDisk, SnapshotStore, Wal};
use crate::telemetry::metrics::Metrics;

use super::host::Host;
use super::remedies::Remedies;

/// Maximum number of removed files queued for freeing: 32 GiB of log. The queue is long because one
/// snapshot can release a log as large as the store. If the queue were full, the log writer would
/// spend seconds freeing the files itself.
pub(super) const REMOVED_MAX: u64 = 512;

/// The queue of removed files may use 1/32 of the process's file descriptors. Each queued file
/// holds one descriptor.
const DESCRIPTOR_LIMIT_DIVISOR: u64 = 32;

/// Opens the data directory, and starts the thread that frees its removed files. The thread ends
/// when the last clone of the disk is dropped.
pub(super) fn open_disk(data_dir: &Path) -> Result<RealDisk, StartError> {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let queued_max = (descriptors / DESCRIPTOR_LIMIT_DIVISOR).min(REMOVED_MAX);
    let (removed, files) = thread_channel::sync_channel(queued_max as usize);
    let disk = RealDisk::open(data_dir)?.with_deferred_freeing(removed);
    start_thread("free", move || files.into_iter().for_each(drop))?;
    Ok(disk)
}

/// The inputs of the worker threads.
pub(super) struct WorkersParts {
    pub(super) wal: Wal<RealDisk>,
    pub(super) snapshots: SnapshotStore<RealDisk>,
    pub(super) applied: EntryId,
    pub(super) config: Configuration,
    pub(super) machine: Arc<RwLock<Machine>>,
    pub(super) gate: StoreGate,
    pub(super) completions: mpsc::Sender<Event<ReplyChannels>>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) remedies: Remedies,
    pub(super) host: Host,
    pub(super) disk: RealDisk,
    pub(super) disk_space: DiskSpace,
    pub(super) revisions: watch::Sender<i64>,
    pub(super) replies: mpsc::UnboundedSender<ReplyBatch>,
    pub(super) feed: Option<Arc<Feed>>,
    pub(super) staging: Staging,
    pub(super) demand: Demand,
}

/// The running worker threads. Each ends when its job channel closes, except the log writer, which
/// needs an explicit `End` job.
pub(super) struct Workers {
    persister: thread_channel::Sender<persister::Job<RealDisk>>,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    /// Starts the threads. Also returns the driver's handles to the log writer and the applier.
    pub(super) fn start(
        parts: WorkersParts,
    ) -> Result<(Self, WalHandle<RealDisk>, ApplierHandle<RealDisk>), SystemError> {
        let (persister, persister_jobs) = thread_channel::channel();
        let (spares, spare_jobs) = thread_channel::channel();
        let (to_snapshotter, snapshotter_jobs) = thread_channel::channel();
        let (to_applier, applier_jobs) = thread_channel::channel();
        let WorkersParts { wal, snapshots, applied, config, machine, .. } = parts;
        let WorkersParts { completions, metrics, remedies, disk, disk_space, revisions, .. } =
            parts;
        let WorkersParts { replies, host, feed, staging, demand, .. } = parts;

        let wal_channels = persister::Channels {
            jobs: persister_jobs,
            done: completions.clone(),
            spares,
            metrics: Arc::clone(&metrics),
        };
        let snapshotter = Snapshotter {
            machine: Arc::clone(&machine),
            snapshots: snapshots.clone(),
            persister: persister.clone(),
            done: completions.clone(),
            metrics: Arc::clone(&metrics),
            demand: demand.clone(),
        };
        let log = Persister::new(wal, snapshots.clone()).with_disk_space(disk_space.clone());
        let log = Arc::new(Mutex::new(log));
        let wal_handle = WalHandle::new(Arc::clone(&log), persister.clone(), Arc::clone(&metrics));
        let applier = Applier {
            machine,
            gate: parts.gate,
            applied,
            config,
            snapshots,
            metrics,
            revisions,
            halted: None,
            leases: Vec::new(),
            feed,
            staging,
        };
        let applier = Arc::new(Mutex::new(applier));
        let applier_handle = ApplierHandle::new(Arc::clone(&applier), to_applier, replies.clone());
        let applier_channels = applier::Channels {
            jobs: applier_jobs,
            snapshotter: to_snapshotter,
            done: completions,
            replies,
            demand,
        };
        let to_persister = persister.clone();
        let (applier_remedies, applier_host) = (remedies.clone(), host.clone());
        let threads = vec![
            start_thread("spare", move || {
                persister::make_spares(&spare_jobs, &to_persister, &disk, &disk_space);
            })?,
            start_thread("wal", move || {
                if let Err(error) = persister::run(&log, &wal_channels) {
                    host.fail(exit::of_storage(&error), remedies.on_storage(&error));
                }
            })?,
            start_thread("snapshot", move || snapshotter.run(&snapshotter_jobs))?,
            start_thread("apply", move || {
                if let Err(error) = applier::run(&applier, &applier_channels) {
                    let why = applier_remedies.on_replay(&error);
                    applier_host.fail(StartError::from(error).exit_code(), why);
                }
            })?,
        ];
        Ok((Self { persister, threads }, wal_handle, applier_handle))
    }

    /// Ends the threads after the driver has ended. Only the log writer finishes its work.
    pub(super) fn end(self) {
        // The send fails only if the log writer has ended already.
        let _ = self.persister.send(persister::Job::End);
        for thread in self.threads {
            // Ignore a panic of the thread: in production it has already ended the process, and
            // tests detect it themselves.
            drop(thread.join());
        }
    }
}
