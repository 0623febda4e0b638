//! Reads a data directory without a lock and without changes, and reports its content and all
//! damage.
//!
//! Unlike [`WalReader`], it continues after damage: it reads each file separately, and then checks
//! whether the files form one log. The rules, and the code that reads a single file, are the same.
//!
//! The directory may be in use. A file that is written, renamed or removed at that moment can look
//! damaged, so the caller reads again, and reports only damage that it finds twice.
//!
//! [`WalReader`]: super::WalReader

use crate::raft::types::{Configuration, EntryId, HardState, Index, Payload, SnapshotMeta};

use super::disk::{Access, Disk, DiskFile};
use super::error::{Context, Error};
use super::identity::Identity;
use super::meta::fence::Fence;
use super::meta::new_cluster::{self, NewCluster};
use super::meta::peer_directories::{self, DirectoriesFile};
use super::meta::replica_progress::ReplicaProgress;
use super::meta::{identity_file, restart_count, restored};
use super::snapshot::{self, SnapshotReader};
use super::wal::record::LogRecord;
use super::wal::segment::{self, GroupReader, Next};
use super::wal::state::LogState;

/// A segment of the log.
#[derive(Debug)]
pub struct SegmentReport {
    /// The name of its file.
    pub name: String,
    /// Its number.
    pub number: u64,
    /// The length of the file.
    pub file_bytes: u64,
    /// The length of the part that is written.
    pub used_bytes: u64,
    /// The member whose log it is.
    pub identity: Option<Identity>,
    /// The first entry in it.
    pub first: Option<EntryId>,
    /// The entry that was written to it last.
    pub last: Option<EntryId>,
    /// Entries with commands.
    pub commands: u64,
    /// Entries with a membership.
    pub configurations: u64,
    /// Empty entries: one for each leader.
    pub noops: u64,
    /// Whether it ends with an incomplete write, as a crash leaves it.
    pub torn: bool,
    /// Whether the log needs it: others are removed or reused at the next start.
    pub needed: bool,
    /// Damage that would prevent a start.
    pub damage: Option<Error>,
    /// The configurations in it that no later entry of it has replaced.
    memberships: Vec<(Index, Configuration)>,
    /// The lowest index in it: this segment replaces earlier entries from there on.
    lowest: Option<Index>,
    /// The state of the log at its end.
    state: Option<LogState>,
    /// The link that its first group names, and the one that the next segment has to name.
    links: (u32, u32),
    previous_end_bytes: u64,
    is_sealed: bool,
}

/// A snapshot file.
#[derive(Debug)]
pub struct SnapshotReport {
    /// The name of the file.
    pub name: String,
    /// Its length.
    pub file_bytes: u64,
    /// The member that wrote it.
    pub identity: Option<Identity>,
    /// Its last entry and configuration.
    pub meta: Option<SnapshotMeta>,
    /// The length of the state in it, as far as it could be read.
    pub content_bytes: u64,
    /// Whether the log needs it: others are removed at the next start.
    pub needed: bool,
    /// Damage that would prevent a start.
    pub damage: Option<Error>,
}

/// The log as a whole.
#[derive(Clone, Debug)]
pub struct LogReport {
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// The snapshot or first configuration after which it begins.
    pub base: SnapshotMeta,
    /// Its last entry.
    pub last: EntryId,
    /// The first segment that is needed.
    pub keep_from: u64,
    /// The membership in force.
    pub configuration: Configuration,
}

/// A data directory.
#[derive(Debug, Default)]
pub struct DirectoryReport {
    /// Its owner.
    pub identity: Option<Identity>,
    /// The cluster that the member formed alone, if it did.
    pub new_cluster: Option<NewCluster>,
    /// The fingerprint of the backup, if its cluster was restored from one.
    pub restored_from: Option<u64>,
    /// Why it must not be served.
    pub fence: Option<Fence>,
    /// How often it was opened.
    pub restarts: u64,
    /// Its own id, and those of the directories of the peers that it knows.
    pub directories: Option<DirectoriesFile>,
    /// The log, if its newest segment can be read.
    pub log: Option<LogReport>,
    /// How far the data reach, if the member is a replica and has recorded that.
    pub replica_progress: Option<ReplicaProgress>,
    /// The segments, oldest first.
    pub segments: Vec<SegmentReport>,
    /// The snapshots, oldest first.
    pub snapshots: Vec<SnapshotReport>,
    /// The number of blank files that are kept for the log, and their bytes.
    pub spares: (usize, u64),
    /// Damage beside that of single segments and snapshots.
    pub damages: Vec<Error>,
}

impl DirectoryReport {
    /// All damage that would prevent a start.
    pub fn all_damages(&self) -> impl Iterator<Item = &Error> {
        let segments = self.segments.iter().filter(|segment| segment.needed);
        let segments = segments.filter_map(|segment| segment.damage.as_ref());
        let snapshots = self.snapshots.iter().filter(|snapshot| snapshot.needed);
        let snapshots = snapshots.filter_map(|snapshot| snapshot.damage.as_ref());
        self.damages.iter().chain(segments).chain(snapshots)
    }

    /// Marks the segments and snapshots that the log needs.
    fn find_needed(&mut self) {
        let Some(log) = &self.log else { return };
        for segment in &mut self.segments {
            segment.needed = segment.number >= log.keep_from;
        }
        let base = snapshot::file_name(log.base.last);
        for snapshot in &mut self.snapshots {
            snapshot.needed = snapshot.name == base;
        }
        // The next segment records where a full one ends. Nothing is read beyond that.
        for at in 1..self.segments.len() {
            let end_bytes = self.segments[at].previous_end_bytes;
            let full = &mut self.segments[at - 1];
            let behind = |error: &mut Error| match error {
                Error::Corrupt { offset_bytes, .. } => *offset_bytes >= end_bytes,
                _ => false,
            };
            if full.used_bytes == end_bytes && end_bytes > 0 {
                full.damage.take_if(behind);
            }
        }
    }
}

/// Reads the segment of this name, to its end or to the first damage. `None` for other names.
pub fn segment<D: Disk>(disk: &D, name: &str) -> Option<SegmentReport> {
    let number = segment::parse_name(name)?;
    let mut report = SegmentReport {
        name: name.to_owned(),
        number,
        file_bytes: 0,
        used_bytes: 0,
        identity: None,
        first: None,
        last: None,
        commands: 0,
        configurations: 0,
        noops: 0,
        torn: false,
        needed: true,
        damage: None,
        memberships: Vec::new(),
        lowest: None,
        state: None,
        links: (0, 0),
        previous_end_bytes: 0,
        is_sealed: false,
    };
    report.damage = report.read(disk).err();
    Some(report)
}

impl SegmentReport {
    fn read<D: Disk>(&mut self, disk: &D) -> Result<(), Error> {
        let mut reader = GroupReader::open(disk, self.number)?;
        self.file_bytes = reader.file_bytes();
        self.is_sealed = reader.is_sealed();
        loop {
            let at = reader.place().offset_bytes;
            let Next::Group(group) = reader.next()? else { break };
            if at == 0 {
                self.links.0 = group.header.place.previous;
            }
            for record in group.records {
                self.take(&record).map_err(|what| reader.corrupt(at, what))?;
            }
            self.used_bytes = reader.place().offset_bytes;
            self.links.1 = reader.place().previous;
        }
        self.torn = reader.examine_rest()?;
        Ok(())
    }

    fn take(&mut self, record: &LogRecord) -> Result<(), &'static str> {
        match (record, &mut self.state) {
            (LogRecord::Start(start), None) => {
                self.identity = Some(start.identity);
                self.previous_end_bytes = start.previous_end_bytes;
                self.state = Some(LogState::of_start(start));
                if start.segment_bytes != self.file_bytes {
                    return Err("the file's length has changed");
                }
                return Ok(());
            }
            (_, Some(state)) => state.apply(record, self.number)?,
            (_, None) => return Err("the segment does not begin with a start record"),
        }
        let LogRecord::Entry(entry) = record else { return Ok(()) };
        let index = entry.id.index;
        self.memberships.retain(|(before, _)| *before < index);
        self.lowest = Some(self.lowest.map_or(index, |lowest| lowest.min(index)));
        self.first = self.first.or(Some(entry.id));
        self.last = Some(entry.id);
        match &entry.payload {
            Payload::Noop => self.noops += 1,
            Payload::Command(_) => self.commands += 1,
            Payload::Config(configuration) => {
                self.configurations += 1;
                self.memberships.push((index, Configuration::clone(configuration)));
            }
        }
        Ok(())
    }

    /// Whether it continues `previous`, which is the segment before it.
    fn follows(&self, previous: &Self) -> bool {
        // Damage is reported already.
        self.state.is_none()
            || previous.damage.is_some()
            || (self.links.0, self.previous_end_bytes) == (previous.links.1, previous.used_bytes)
    }
}

/// Reads the snapshot of this name, to its end or to the first damage. `None` for other names.
pub fn snapshot<D: Disk>(disk: &D, name: &str) -> Option<SnapshotReport> {
    snapshot::parse_file_name(name)?;
    let mut report = SnapshotReport {
        name: name.to_owned(),
        file_bytes: 0,
        identity: None,
        meta: None,
        content_bytes: 0,
        needed: true,
        damage: None,
    };
    report.damage = report.read(disk).err();
    Some(report)
}

impl SnapshotReport {
    fn read<D: Disk>(&mut self, disk: &D) -> Result<(), Error> {
        let (mut reader, writer) = SnapshotReader::open(disk, &self.name)?;
        self.file_bytes = reader.info().bytes;
        self.identity = Some(writer);
        self.meta = Some(reader.info().meta.clone());
        while let Some(chunk) = reader.next_chunk()? {
            self.content_bytes += chunk.len() as u64;
        }
        Ok(())
    }
}

/// Reads all of a data directory.
pub fn directory<D: Disk>(disk: &D) -> Result<DirectoryReport, Error> {
    let mut names = disk.list().context("list", || disk.path(""))?;
    names.sort_unstable();
    let mut report = DirectoryReport::default();
    let mut damages = Vec::new();
    let mut sound = |error: Error| damages.push(error);
    report.identity = identity_file::read(disk).map_err(&mut sound).ok().flatten();
    report.new_cluster = new_cluster::read(disk).map_err(&mut sound).ok().flatten();
    report.fence = Fence::read(disk).map_err(&mut sound).ok().flatten();
    report.restored_from = restored::read(disk).map_err(&mut sound).ok().flatten();
    report.restarts = restart_count::read(disk).map_err(&mut sound).unwrap_or_default();
    report.directories = peer_directories::read(disk).map_err(&mut sound).ok().flatten();
    report.damages = damages;
    for name in &names {
        if segment::parse_spare_name(name).is_some() || name == segment::RESERVE {
            // It may have become a segment since.
            let bytes = disk.open(name, Access::Read).and_then(|file| file.len_bytes());
            report.spares.0 += 1;
            report.spares.1 += bytes.unwrap_or_default();
        }
        report.segments.extend(segment(disk, name));
        report.snapshots.extend(snapshot(disk, name));
    }
    report.segments.sort_unstable_by_key(|segment| segment.number);
    report.log = log(&report.segments);
    let last = report.log.as_ref().map(|log| log.last.index);
    report.replica_progress = last.and_then(|last| ReplicaProgress::read(disk, last));
    report.find_needed();
    report.damages.extend(contradictions(disk, &report));
    Ok(report)
}

/// The state of the log at the end of its newest segment.
fn log(segments: &[SegmentReport]) -> Option<LogReport> {
    // A segment that was never begun is not part of the log.
    let state = segments.iter().rev().find_map(|segment| segment.state.as_ref())?;
    let LogState { hard_state, base, last, keep_from } = state.clone();
    let mut memberships: Vec<&(Index, Configuration)> = Vec::new();
    for segment in segments {
        memberships.retain(|(index, _)| segment.lowest.is_none_or(|lowest| *index < lowest));
        memberships.extend(&segment.memberships);
    }
    let latest = memberships.last().filter(|(index, _)| *index > base.last.index);
    let configuration = latest.map_or(&base.config, |(_, config)| config).clone();
    Some(LogReport { hard_state, base, last, keep_from, configuration })
}

/// Damage that shows only across files.
fn contradictions<D: Disk>(disk: &D, report: &DirectoryReport) -> Vec<Error> {
    let mut found = Vec::new();
    // The files that the log needs may be in a format that this program cannot read.
    if report.all_damages().any(|error| matches!(error, Error::Version { .. })) {
        return found;
    }
    let Some(log) = &report.log else {
        if report.identity.is_some() {
            found.push(Error::corrupt(disk.path(""), 0, "the log is missing"));
        }
        return found;
    };
    let needed = report.segments.iter().filter(|segment| segment.needed);
    let needed: Vec<&SegmentReport> = needed.collect();
    if needed.first().is_some_and(|first| first.number != log.keep_from) {
        let path = disk.path(&segment::name(log.keep_from));
        found.push(Error::corrupt(path, 0, "the segment is missing"));
    }
    for pair in needed.windows(2) {
        let after = pair[0].number + 1;
        if pair[1].number != after {
            let path = disk.path(&segment::name(after));
            found.push(Error::corrupt(path, 0, "the segment is missing"));
        } else if !pair[1].follows(pair[0]) {
            let what = "the segment does not continue the one before";
            found.push(Error::corrupt(disk.path(&pair[1].name), 0, what));
        }
    }
    let newest = needed.iter().rfind(|segment| segment.state.is_some() || segment.damage.is_some());
    if let Some(newest) = newest.filter(|newest| newest.is_sealed) {
        found.push(segment::successor_lost(disk, newest.number));
    }
    // A first start writes the identity before any term.
    if report.identity.is_none() && report.damages.is_empty() && log.hard_state.term.0 > 0 {
        found.push(Error::corrupt(disk.path(identity_file::FILE), 0, "the identity is missing"));
    }
    let name = snapshot::file_name(log.base.last);
    let has_base = report.snapshots.iter().any(|snapshot| snapshot.name == name);
    if log.base.last.index.0 > 0 && !has_base {
        let what = "the snapshot that the log names is missing";
        found.push(Error::corrupt(disk.path(&name), 0, what));
    }
    let files = needed.iter().map(|segment| (&segment.name, segment.identity));
    let snapshots = report.snapshots.iter().filter(|snapshot| snapshot.needed);
    let files = files.chain(snapshots.map(|snapshot| (&snapshot.name, snapshot.identity)));
    if let Some(identity) = report.identity {
        for (name, owner) in files {
            found.extend(owner.and_then(|owner| identity.check(disk, name, owner).err()));
        }
    }
    found
}
