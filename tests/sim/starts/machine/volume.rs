//! The volume of a host: a tree of small files, etcd's data, and a simulated disk for the data
//! directory.
//!
//! The tree behaves like a journalling file system: a power cut undoes any number of the latest
//! changes that were not synced. The disk also tears and reorders its writes.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use raft_node::start::file_system::{FileSystem, Metadata};
use raft_node::start::import::Position;
use raft_node::storage::testing::{Fault, SimDisk};
use raft_node::storage::{self, Options};

use crate::rng::Rng;
use crate::starts::etcd::EtcdData;

pub const ROOT: &str = "/volume";
pub const ETCD_DIR: &str = "/volume/data";
pub const DATA_DIR: &str = "/volume/data/raft-node";
pub const MARKER: &str = "/volume/data/raft-node.imported";
pub const ETCD_FILES: &str = "/volume/data/member";
const DATABASE: &str = "/volume/data/member/snap/db";

#[derive(Clone)]
enum Node {
    Directory,
    DataDirectory(SimDisk),
    File(Vec<u8>),
    /// etcd's database and log, modelled as one file.
    Database(Arc<EtcdData>),
}

type Tree = BTreeMap<PathBuf, Node>;

/// A handle to a simulated volume. Cloned handles share the same files.
#[derive(Clone)]
pub struct Volume(Arc<Mutex<State>>);

struct State {
    tree: Tree,
    /// A copy of the tree from before each unsynced change. A power cut may leave any of them.
    unsynced: Vec<Tree>,
    rng: Rng,
    log_sizes: Options,
    /// The number of operations left before a scheduled power cut.
    countdown: Option<u64>,
    /// The disk on which the power cut is scheduled, and its operation count at the time of
    /// scheduling.
    armed: Option<(SimDisk, u64)>,
    is_powered: bool,
}

impl State {
    fn disk(&self) -> Option<SimDisk> {
        let Some(Node::DataDirectory(disk)) = self.tree.get(Path::new(DATA_DIR)) else {
            return None;
        };
        Some(disk.clone())
    }

    fn arm(&mut self) {
        if let Some((countdown, disk)) = self.countdown.zip(self.disk()) {
            let operations = disk.operations();
            disk.fault_at(operations + countdown, Fault::PowerCut);
            self.armed = Some((disk, operations));
        }
    }

    fn disarm(&mut self) {
        if let Some((disk, before)) = self.armed.take() {
            disk.clear_faults();
            self.is_powered &= disk.is_powered();
            self.countdown =
                self.countdown.map(|left| left.saturating_sub(disk.operations() - before));
        }
    }

    fn change(&mut self, change: impl FnOnce(&mut Tree)) -> io::Result<()> {
        self.disarm();
        self.is_powered &= self.countdown != Some(0);
        if self.is_powered {
            self.unsynced.push(self.tree.clone());
            change(&mut self.tree);
            self.countdown = self.countdown.map(|left| left - 1);
        }
        self.arm();
        if self.is_powered { Ok(()) } else { Err(io::Error::other("the power is off")) }
    }

    fn sync(&mut self) -> io::Result<()> {
        self.change(|_| {})?;
        self.unsynced.clear();
        Ok(())
    }

    fn get(&self, path: &Path) -> io::Result<&Node> {
        self.tree.get(path).ok_or(ErrorKind::NotFound.into())
    }
}

fn insert(tree: &mut Tree, path: &Path, node: Node) {
    for parent in path.ancestors().skip(1) {
        tree.entry(parent.into()).or_insert(Node::Directory);
    }
    tree.insert(path.into(), node);
}

impl Volume {
    pub fn new(seed: u64, log_sizes: Options) -> Self {
        Self(Arc::new(Mutex::new(State {
            tree: [(ROOT.into(), Node::Directory)].into(),
            unsynced: Vec::new(),
            rng: Rng::new(seed, 0),
            log_sizes,
            countdown: None,
            armed: None,
            is_powered: true,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a panic ends the run")
    }

    /// Returns an independent copy of the volume.
    pub fn fork(&self) -> Self {
        let mut state = self.state();
        let copy = Self::new(state.rng.next(), state.log_sizes);
        let fork = |(path, node): (&PathBuf, &Node)| match node {
            Node::DataDirectory(disk) => (path.clone(), Node::DataDirectory(disk.fork())),
            other => (path.clone(), other.clone()),
        };
        copy.state().tree = state.tree.iter().map(fork).collect();
        copy
    }

    /// The disk of the data directory, or a new empty disk if that directory does not exist.
    pub fn disk(&self) -> SimDisk {
        self.state().disk().unwrap_or_else(|| SimDisk::new(0))
    }

    pub fn etcd(&self) -> Option<Arc<EtcdData>> {
        match self.state().get(Path::new(DATABASE)) {
            Ok(Node::Database(data)) => Some(Arc::clone(data)),
            _ => None,
        }
    }

    /// All etcd databases on the volume, including those that were moved aside.
    pub fn etcd_databases(&self) -> Vec<Arc<EtcdData>> {
        let database = |node: &Node| match node {
            Node::Database(data) => Some(Arc::clone(data)),
            _ => None,
        };
        self.state().tree.values().filter_map(database).collect()
    }

    pub fn set_etcd(&self, data: EtcdData) {
        self.delete(ETCD_FILES);
        insert(&mut self.state().tree, Path::new(DATABASE), Node::Database(Arc::new(data)));
    }

    pub fn has(&self, path: &str) -> bool {
        self.exists(Path::new(path))
    }

    /// Removes a file or a directory durably, as an operator does.
    pub fn delete(&self, path: &str) {
        let mut state = self.state();
        state.tree.retain(|known, _| !known.starts_with(path));
        state.unsynced.clear();
    }

    /// Runs `work`, and cuts the power after `countdown` file operations. Returns `None` if the
    /// power was cut.
    pub fn with_countdown<T>(
        &self,
        countdown: &mut Option<u64>,
        work: impl FnOnce() -> T,
    ) -> Option<T> {
        self.state().countdown = countdown.take();
        self.state().arm();
        let result = work();
        let state = &mut *self.state();
        state.disarm();
        *countdown = state.countdown.take().filter(|_| state.is_powered);
        if std::mem::replace(&mut state.is_powered, true) {
            return Some(result);
        }
        state.disk().iter().for_each(SimDisk::power_cut);
        let kept = state.rng.below(state.unsynced.len() as u64 + 1) as usize;
        if let Some(earlier) = state.unsynced.drain(..).nth(kept) {
            state.tree = earlier;
        }
        None
    }
}

impl FileSystem for Volume {
    type Disk = SimDisk;

    fn open_disk(&self, path: &Path) -> Result<SimDisk, storage::Error> {
        let mut state = self.state();
        if let Some(disk) = state.disk() {
            return Ok(disk);
        }
        let disk = SimDisk::new(state.rng.next());
        let created = state.change(|tree| insert(tree, path, Node::DataDirectory(disk.clone())));
        let failed = |source| storage::Error::Io { path: path.into(), op: "create", source };
        created.and_then(|()| state.sync()).map(|()| disk).map_err(failed)
    }

    fn log_sizes(&self, _: &SimDisk) -> Result<Options, storage::Error> {
        Ok(self.state().log_sizes)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let is_dir = matches!(self.state().get(path)?, Node::Directory | Node::DataDirectory(_));
        Ok(Metadata { is_dir, inode: 0, modified: SystemTime::UNIX_EPOCH })
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.into())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self.state().get(path)? {
            Node::File(content) => Ok(content.clone()),
            _ => Err(ErrorKind::IsADirectory.into()),
        }
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.state();
        state.get(path)?;
        Ok(state.tree.keys().filter(|known| known.parent() == Some(path)).cloned().collect())
    }

    fn replace(&self, path: &Path, _: u32, content: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        state.get(path.parent().expect("a file is in a directory"))?;
        state.change(|tree| insert(tree, path, Node::File(content.to_vec())))?;
        state.sync()
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.state().change(|tree| insert(tree, path, Node::Directory))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert!(self.exists(from) && !self.exists(to), "{} cannot be renamed", from.display());
        let moved = |(path, node): (PathBuf, Node)| {
            (path.strip_prefix(from).map_or_else(|_| path.clone(), |rest| to.join(rest)), node)
        };
        self.state().change(|tree| *tree = std::mem::take(tree).into_iter().map(moved).collect())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.remove_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.get(path)?;
        state.change(|tree| tree.retain(|known, _| !known.starts_with(path)))
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        self.state().sync()
    }

    fn has_etcd_data(&self, _: &Path, _: Option<&Path>) -> Result<bool, String> {
        Ok(self.etcd().is_some())
    }

    fn last_etcd_entry(&self, _: &Path, _: Option<&Path>) -> Result<Option<Position>, String> {
        Ok(self.etcd().map(|data| data.last))
    }

    fn etcd_checksum(&self, _: &Path, _: usize) -> Result<Option<u32>, String> {
        Ok(self.etcd().map(|data| data.checksum()))
    }
}
