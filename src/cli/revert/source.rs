//! Reads the data for a revert to etcd, from the member's data directory or from a backup.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::backup::cluster::{Cluster, Peer};
use crate::backup::{Backup, OnDisk};
use crate::config::Config;
use crate::etcd::data_dir::{NewDirectory, Position};
use crate::etcd::launcher::RevertFlags;
use crate::kv::{Envelope, LogPosition, Machine, raised_revision};
use crate::node::replay::{Replayed, replay};
use crate::raft::{Configuration, DirectoryId, Entry, EntryId, Index, NodeId, Payload};
use crate::start::cause::Cause;
use crate::start::directory::Directory;
use crate::start::file_system::RealFileSystem;
use crate::start::import::{ImportFiles, crossed, store_checksum};
use crate::start::known_members::KnownMembers;
use crate::storage::{self, Disk, Fence, Options, PeerDirectories, RealDisk};

use super::read_only::ReadOnly;
use super::settings::Recorded;
use super::{DISCARDED, Error, KEPT, decision};

/// Advice for the case that this member's data cannot be reverted, but the other members' data
/// may be usable.
const REMEDY: &str = "Start raft-node on the members that are not reverted, write a key, stop \
    them, and repeat the command. If they have no quorum, start etcd on the others, and replace \
    this member with `etcdctl member remove` and `member add`";

/// The amount added to a backup's term to get etcd's initial term. Raft treats entries with the
/// same term and index as identical. If etcd reused a term, a member reverted from a later backup
/// or its own log could look up to date while serving different data.
const TERM_GAP: u64 = 1_000_000;

/// How a revert from a backup gets its revision.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bump {
    /// From this machine's clock, so that no other revert has the same.
    ByClock,
    /// From the operator's number, or from the first voter.
    Repeatable,
}

pub(super) struct SourceDirectory {
    pub(super) directory: NewDirectory,
    /// The revision and the number of keys that etcd's new database must have when it is read back.
    pub(super) expected: (i64, u64),
    pub(super) machine: Machine,
    /// Notes to print for the operator.
    pub(super) notes: Vec<String>,
    /// `None` if the data come from the member's own log.
    pub(super) bump: Option<Bump>,
    /// The data directory's lock, which keeps the member from starting during the revert.
    _lock: Option<File>,
}

impl SourceDirectory {
    /// The member's peer address.
    pub(super) fn address(&self) -> &str {
        let NewDirectory { cluster, member_id, .. } = &self.directory;
        cluster.peer(*member_id).map_or("", |peer| &peer.address)
    }
}

pub(super) fn read(
    config: &Config,
    flags: &RevertFlags,
    is_https: bool,
) -> Result<SourceDirectory, Error> {
    match &flags.backup {
        Some(backup) => of_backup(config, backup, &other_directories(config, flags), is_https),
        None => of_member(config, is_https),
    }
}

pub(super) fn is_of_member(directory: &Path) -> bool {
    directory.join("identity").is_file()
}

/// Finds raft-node data directories other than `config.data_dir`. A member that ran with `RAFT_*`
/// variables may have its data there.
pub(super) fn other_directories(config: &Config, flags: &RevertFlags) -> Vec<PathBuf> {
    let children = config.etcd_data_dir.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let is_set_aside = |name: &str| name.starts_with(KEPT) || name.starts_with(DISCARDED);
    let children = children.filter(|child| !is_set_aside(&child.file_name().to_string_lossy()));
    let all = flags.native_dir.clone().into_iter().chain(children.map(|child| child.path()));
    all.filter(|path| *path != config.data_dir && is_of_member(path)).collect()
}

/// Whether the import in the member's directory at `path` was never used (see
/// [`decision::is_import_unused`]). Returns false if that cannot be determined.
pub(super) fn is_import_unused(path: &Path, own: &Directory, files: &ImportFiles) -> bool {
    let Some(record) = files.record.as_ref().filter(|_| path.is_dir() && own.damage.is_none())
    else {
        return false;
    };
    if !own.has_history {
        return decision::is_import_unused(&record.outcome, Index(0), &[]);
    }
    let opened = RealDisk::open(path).ok().and_then(|disk| open(&ReadOnly(disk)).ok());
    opened.is_some_and(|(Replayed { applied, restored, .. }, ..)| {
        decision::is_import_unused(&record.outcome, applied.index, &restored.entries)
    })
}

fn unfit(why: &str) -> Error {
    Error::refused(format!("{why}. {REMEDY}"))
}

fn check_fit(disk: &ReadOnly, members: &Configuration, own_id: NodeId) -> Result<(), Error> {
    let directories = PeerDirectories::open(disk, DirectoryId::new(0, 1));
    let directories = directories.map_err(|why| unreadable(&why))?;
    if Fence::read(disk).map_err(|why| unreadable(&why))?.is_some() {
        return Err(unfit("this member's data are fenced (docs/recovery.md)"));
    }
    // Refuse a member that lost its data and is not rebuilt yet: it lacks votes and entries that
    // others rely on.
    let named = members.directories.get(&own_id);
    if named.map_or(directories.rejoined().is_some(), |named| *named != directories.own()) {
        return Err(unfit("this member has lost its data, and is not rebuilt yet"));
    }
    Ok(())
}

fn of_member(config: &Config, is_https: bool) -> Result<SourceDirectory, Error> {
    let disk = RealDisk::open(&config.data_dir).map_err(|error| unreadable(&error))?;
    let disk = ReadOnly(disk);
    let lock = lock(&config.data_dir)?;
    let (replayed, own_id, cluster_id) = open(&disk).map_err(|why| unreadable(&why))?;
    let Replayed { mut machine, mut applied, config: mut members, restored, .. } = replayed;
    check_fit(&disk, restored.membership(), own_id)?;

    let first = restored.entries.partition_point(|entry| entry.id.index <= applied.index);
    let mut entries = restored.entries[first..].iter().peekable();
    // Apply further entries while this member is the only voter. A sole voter's entries are
    // committed as soon as they are on its disk.
    while let Some(entry) = entries.next_if(|entry| {
        let after = if let Payload::Config(after) = &entry.payload { after } else { &members };
        [&members, after]
            .iter()
            .all(|membership| membership.voters == [own_id].into() && !membership.is_joint())
    }) {
        if let Payload::Config(after) = &entry.payload {
            members.clone_from(after);
        }
        apply(&mut machine, entry)?;
        applied = entry.id;
    }
    if applied == EntryId::default() || !members.is_member(own_id) {
        return Err(unfit("this member has not received the cluster's data, or was removed"));
    }
    if members.is_replica(own_id) {
        return Err(Error::refused(
            "this member is a replica, and etcd has no replicas. Leave it stopped: the other \
             members leave it out of etcd's cluster",
        ));
    }
    if machine.store().is_corrupt(own_id.get()) {
        return Err(unfit("this member has the alarm CORRUPT, so it must be rebuilt first"));
    }

    let cluster_of = |members: &Configuration| {
        cluster(config, cluster_id, members).map(|cluster| Cluster { is_https, ..cluster })
    };
    let mut before = cluster_of(&members)?;
    check_owner(config, &before, own_id.get())?;
    let store = machine.store();
    let expected = (store.revision(), store.live_keys() as u64);
    let mut directory = NewDirectory::new(before.clone(), own_id.get(), position(applied), store);
    directory.term = restored.hard_state.term.0;
    directory.vote = restored.hard_state.vote.map_or(0, NodeId::get);
    for entry in entries {
        let (at, tail) = (position(entry.id), &mut directory.tail);
        let pushed = match &entry.payload {
            Payload::Noop => {
                tail.push_empty(at);
                Ok(())
            }
            Payload::Command(proposal) => {
                tail.push_command(at, &mut machine, decode(&proposal.data)?)
            }
            Payload::Config(after) => {
                let earlier = std::mem::replace(&mut before, cluster_of(after)?);
                tail.push_change(at, &earlier, &before)
            }
        };
        pushed.map_err(|why| {
            unfit(&format!("entry {} is not known to be committed, and {why}", at.index))
        })?;
    }
    let left_out = |id: NodeId| {
        format!("the replica {:x} is left out, because etcd has no replicas", id.get())
    };
    let notes = restored.membership().replicas().map(left_out).collect();
    Ok(SourceDirectory { directory, expected, machine, notes, bump: None, _lock: lock })
}

/// Reads the data to revert from the backup at `path`. Refuses if the member's directory, or one
/// of `others` (see [`other_directories`]), has writes that the backup lacks.
fn of_backup(
    config: &Config,
    path: &Path,
    others: &[PathBuf],
    is_https: bool,
) -> Result<SourceDirectory, Error> {
    let own_lock = lock(&config.data_dir)?;
    let unusable = |why: &dyn Display| Error::refused(format!("{}: {why}", path.display()));
    let file = OnDisk::open(path).map_err(|why| unusable(&why))?;
    // Ignore unreadable directories, because damage may be the reason for using a backup.
    let places = [&config.data_dir].into_iter().chain(others);
    let ends: Vec<_> = places.filter_map(|place| Some((place, end_of_log(place)?))).collect();
    let backup = Backup::read_checked(&file, config.skips_hash_check);
    let backup = backup.map_err(|why| unusable(&why))?;
    let named = Cluster::of_backup(&file).map_err(|why| unusable(&why))?;
    let Some((cluster, LogPosition { term, index })) = named else {
        return Err(unusable(
            &"the backup names no members, because it was written by etcd, from the archive, or by \
              raft-node 0.2.0 or earlier. If the members have no data, first start them with this \
              file in RAFT_RESTORE (docs/backup.md). In either case, use --revert without a file",
        ));
    };
    if cluster.peers.iter().any(|peer| peer.address.is_empty()) {
        return Err(unusable(&"the backup lacks the peer URL of a member. Back up another member"));
    }
    let cluster = Cluster { is_https, ..cluster };
    let store = backup.into_store().map_err(|why| unusable(&why))?;
    let mut notes = vec![
        "no data of this member were found, so the backup was not checked for missing writes. If \
         the data exist, repeat the command with their directory in RAFT_DATA_DIR"
            .to_owned(),
    ];
    for (place, end) in ends {
        let (is_own, shown) = (*place == config.data_dir, place.display());
        let to_lose = format!("To discard that data, move the contents of {shown} away");
        if end.cluster_id != cluster.id && is_own {
            return Err(unusable(&format!("this member has data of another cluster. {to_lose}")));
        } else if end.cluster_id != cluster.id {
            continue;
        }
        if end.index > index && end.checksum != store_checksum(&store) {
            let flag =
                if is_own { String::new() } else { format!(", here with --data-dir={shown}") };
            return Err(unusable(&format!(
                "this member has writes that the backup lacks. Use --revert without a file on all \
                 members{flag}. {to_lose}"
            )));
        }
        if !is_own {
            lock(place)?;
        }
        notes.clear();
    }
    let member_id = own_id(config, &cluster).map_err(|why| unusable(&why))?;
    check_owner(config, &cluster, member_id)?;
    let saved_at = Position { term: term.max(1), index: index.max(1) };
    let saved_revision = store.revision();
    let (machine, mut directory) =
        bumped(config, cluster, member_id, Machine::restore(store, index), saved_at, &mut notes)?;
    let expected = (machine.store().revision(), machine.store().live_keys() as u64);
    directory.term = saved_at.term.saturating_add(TERM_GAP);
    let is_by_clock = config.restore_bump_is_auto && machine.store().revision() != saved_revision;
    let bump = Some(if is_by_clock { Bump::ByClock } else { Bump::Repeatable });
    Ok(SourceDirectory { directory, expected, machine, notes, bump, _lock: own_lock })
}

/// Finds this member among those of a backup, by its peer address or else by its name.
fn own_id(config: &Config, cluster: &Cluster) -> Result<u64, String> {
    let only = |is_own: &dyn Fn(&Peer) -> bool| {
        let found: Vec<_> = cluster.peers.iter().filter(|peer| is_own(peer)).collect();
        (found.len() == 1).then(|| found[0].id)
    };
    let found = only(&|peer| peer.address == config.peer_advertise.as_str())
        .or_else(|| only(&|peer| peer.name == config.node_name));
    found.ok_or_else(|| {
        let members = cluster.peers.iter().map(|peer| format!("{}={}", peer.name, peer.address));
        format!(
            "no member in the backup has this name or peer URL. The backup's members are {}",
            members.collect::<Vec<_>>().join(",")
        )
    })
}

/// Raises the revision of a backup that was saved at the log position `saved_at`, as
/// `RAFT_RESTORE_BUMP_REVISION` says, and adds to the `notes` what the operator must know of that.
///
/// By default the revision comes from the clock, so that every later restore exceeds it. Members
/// without contact cannot agree on a time, so the first voter chooses it, and the others get that
/// voter's data from etcd.
fn bumped(
    config: &Config,
    cluster: Cluster,
    member_id: u64,
    machine: Machine,
    saved_at: Position,
    notes: &mut Vec<String>,
) -> Result<(Machine, NewDirectory), Error> {
    let saved = machine.store().revision();
    let first_voter = cluster.peers.iter().find(|peer| !peer.is_learner);
    let revision = match first_voter.filter(|_| config.restore_bump_is_auto) {
        Some(first) if first.id != member_id => {
            notes.push(format!(
                "etcd serves only once the member {} ({}) is reverted and started too. This member \
                 then gets that member's data, with a higher revision. If that member's machine is \
                 lost, see \"From a backup\" in docs/from-etcd.md",
                first.name, first.address
            ));
            let directory = NewDirectory::awaiting_snapshot(cluster, member_id, machine.store());
            return Ok((machine, directory));
        }
        Some(_) => raised_revision(saved, SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()),
        None => saved.checked_add_unsigned(config.restore_bump_revision).ok_or_else(|| {
            Error::refused("the revision would overflow: lower RAFT_RESTORE_BUMP_REVISION")
        })?,
    };
    let (machine, last) = if revision == saved {
        (machine, saved_at)
    } else {
        (machine.raised_to(revision), raised_position(saved_at, config.restore_bump_is_auto))
    };
    let directory = NewDirectory::new(cluster, member_id, last, machine.store());
    Ok((machine, directory))
}

/// The log position of a state whose revision was raised. etcd takes equal positions for equal
/// states, and replaces any other state by a snapshot.
///
/// The term tells the state from that of a member which was reverted from its own log. The index
/// tells the clock's revision from one that the operator has chosen for the other members.
fn raised_position(saved_at: Position, is_by_clock: bool) -> Position {
    let term = if saved_at.term > 1 { saved_at.term - 1 } else { 2 };
    Position { term, index: saved_at.index.max(3) - u64::from(is_by_clock) }
}

/// The state that the member would reach by applying its whole log, committed or not.
#[derive(Clone, Copy)]
struct EndOfLog {
    cluster_id: u64,
    index: u64,
    checksum: u32,
}

fn end_of_log(directory: &Path) -> Option<EndOfLog> {
    // Check that the directory exists, because opening would create it.
    let disk = &ReadOnly(RealDisk::open(Some(directory).filter(|path| path.is_dir())?).ok()?);
    let (Replayed { mut machine, mut applied, restored, .. }, _, cluster_id) = open(disk).ok()?;
    for entry in restored.entries.iter().filter(|entry| entry.id.index > restored.applied) {
        apply(&mut machine, entry).ok()?;
        applied = entry.id;
    }
    Some(EndOfLog { cluster_id, index: applied.index.0, checksum: store_checksum(machine.store()) })
}

/// Replays the directory. Returns the ids of its member and its present cluster too.
fn open(disk: &ReadOnly) -> Result<(Replayed<ReadOnly>, NodeId, u64), String> {
    let text = |error: storage::Error| error.to_string();
    let owner = storage::identity(disk).map_err(text)?;
    let owner = owner.ok_or_else(|| format!("{} is missing", disk.path("identity").display()))?;
    let cluster_id = storage::cluster(disk).map_err(text)?.unwrap_or(owner.cluster_id);
    let options = Options::for_disk(disk.0.total_bytes().map_err(text)?);
    let replayed = replay(disk, options, owner, &Configuration::default(), 0);
    Ok((replayed.map_err(|error| error.to_string())?, owner.node_id, cluster_id))
}

/// Locks a data directory. Returns `None` if it has no lock file, because no member has ever run
/// there.
pub(super) fn lock(directory: &Path) -> Result<Option<File>, Error> {
    let path = directory.join("lock");
    let failed =
        |why| Error::refused(format!("cannot lock {}: {why}. Run as its owner", path.display()));
    let file = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(failed)?,
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => {
            Err(Error::refused("raft-node is running on this directory. Stop all members first"))
        }
        Err(TryLockError::Error(why)) => Err(failed(why)),
    }
}

pub(super) fn unreadable(why: &impl Display) -> Error {
    Error::refused(format!(
        "{why}. If this user may not read the data, run as their owner. If they are damaged, \
         revert the other members, and replace this one with `etcdctl member remove` and `member \
         add`; or use --revert=BACKUP on all members"
    ))
}

fn decode(command: &bytes::Bytes) -> Result<Envelope, Error> {
    Envelope::decode(command).map_err(|why| {
        Error::refused(format!(
            "cannot decode a log entry written by a later release ({why}): revert with that release"
        ))
    })
}

fn apply(machine: &mut Machine, entry: &Entry) -> Result<(), Error> {
    if let Payload::Command(proposal) = &entry.payload {
        let Position { term, index } = position(entry.id);
        // Ignore the result: a rejected command still counts as applied.
        let _ = machine.apply(LogPosition { term, index }, decode(&proposal.data)?);
    }
    Ok(())
}

fn position(id: EntryId) -> Position {
    Position { term: id.term.0, index: id.index.0 }
}

/// Converts the membership to etcd's form. For a joint configuration, only the new voters are used,
/// because Raft lets them decide alone once it is committed. Replicas are left out: each would
/// become a learner that never runs, and keep etcd from adding another learner.
fn cluster(config: &Config, id: u64, members: &Configuration) -> Result<Cluster, Error> {
    // Collect addresses from all sources, because the log lacks those of the initial members until
    // the membership changes.
    let mut addresses: BTreeMap<NodeId, String> =
        config.peers.iter().map(|peer| (peer.id.into(), peer.addr.to_string())).collect();
    let recorded =
        Recorded::of_start(&config.data_dir).into_iter().flat_map(|settings| settings.record.peers);
    addresses.extend(recorded.filter_map(|(id, at)| Some((NodeId::new(id)?, at))));
    let known =
        KnownMembers::read(&RealFileSystem, config).into_iter().flat_map(|known| known.members);
    addresses.extend(known.map(|(id, at)| (id.into(), at)));
    addresses.extend(members.addresses.clone());
    let peer = |id: &NodeId| {
        let address = addresses.get(id).cloned().ok_or_else(|| {
            let why = "has no recorded peer URL. List all members in --initial-cluster";
            Error::refused(format!("member {:x} {why}", id.get()))
        })?;
        let name = members.published(*id).map_or_default(|attributes| attributes.name);
        Ok(Peer { id: id.get(), name, address, is_learner: !members.voters.contains(id) })
    };
    let peers = members
        .voters
        .union(&members.learners)
        .filter(|id| !members.is_replica(**id))
        .map(peer)
        .collect::<Result<_, Error>>()?;
    let removed = members.removed.iter().filter(|id| !members.is_member(**id));
    Ok(Cluster { id, peers, removed: removed.map(|id| id.get()).collect(), is_https: false })
}

fn check_owner(config: &Config, cluster: &Cluster, own_id: u64) -> Result<(), Error> {
    let Some(owner) = cluster.peer(own_id) else {
        return Err(Error::refused("this member was removed. Revert the other members"));
    };
    let others = cluster.peers.iter().filter(|peer| peer.id != own_id);
    let others: Vec<_> = others.map(|peer| (peer.name.as_str(), peer.address.as_str())).collect();
    let fault = crossed(config, (&owner.name, &owner.address), &others);
    fault.map_or(Ok(()), |why| Err(Error::Refused(Cause::Crossed(why).explain(config))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_with_different_revisions_get_different_log_positions() {
        for (term, index) in [(1, 1), (1, 2), (2, 3), (7, 9000)] {
            let saved_at = Position { term, index };
            let [by_clock, by_number] = [true, false].map(|it| raised_position(saved_at, it));
            assert!(by_clock.term != term && by_number.term != term, "{saved_at:?}");
            // The members that await a snapshot have a log of one entry.
            assert!(1 < by_clock.index && by_clock.index < by_number.index, "{saved_at:?}");
        }
    }
}
