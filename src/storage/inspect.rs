//! Reads a data directory without a lock and without changes, and reports its content and all
//! damage.
//!
//! Unlike [`WalReader`], this module continues after damage: it reads each file separately, and
//! then checks whether the files form one log. Both use the same rules and the same file parsers.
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
pub(crate) struct SegmentReport {
    /// The name of the segment's file.
    pub(crate) name: String,
    /// The segment's sequence number.
    pub(crate) number: u64,
    /// The length of the file.
    pub(crate) file_bytes: u64,
    /// The length of the part that is written.
    pub(crate) used_bytes: u64,
    /// The member that wrote the segment.
    pub(crate) identity: Option<Identity>,
    /// The first entry in the segment.
    pub(crate) first: Option<EntryId>,
    /// The entry that was written to the segment last.
    pub(crate) last: Option<EntryId>,
    /// The number of command entries.
    pub(crate) commands: u64,
    /// The number of configuration entries.
    pub(crate) configurations: u64,
    /// The number of no-op entries. Each new leader appends one.
    pub(crate) noops: u64,
    /// Whether the segment ends with a torn write, as after a crash.
    pub(crate) torn: bool,
    /// Whether the log needs this segment. Unneeded segments are removed or reused at the next
    /// start.
    pub(crate) needed: bool,
    /// Damage that would prevent a start.
    pub(crate) damage: Option<Error>,
    /// The segment's configuration entries, except those overwritten later in the same segment.
    memberships: Vec<(Index, Configuration)>,
    /// The lowest entry index in the segment. Entries of earlier segments are overwritten from this
    /// index on.
    lowest: Option<Index>,
    /// The state of the log at the end of the segment.
    state: Option<LogState>,
    /// The checksum by which the first record group links to the previous segment.
    first_link: u32,
    /// The checksum by which the next segment must link to this one.
    last_link: u32,
    previous_end_bytes: u64,
    is_sealed: bool,
}

/// A snapshot file.
#[derive(Debug)]
pub(crate) struct SnapshotReport {
    /// The name of the file.
    pub(crate) name: String,
    /// The length of the file.
    pub(crate) file_bytes: u64,
    /// The member that wrote the snapshot.
    pub(crate) identity: Option<Identity>,
    /// The snapshot's last entry and configuration.
    pub(crate) meta: Option<SnapshotMeta>,
    /// How many bytes of state machine data could be read.
    pub(crate) content_bytes: u64,
    /// Whether the log needs this snapshot. Unneeded snapshots are removed at the next start.
    pub(crate) needed: bool,
    /// Damage that would prevent a start.
    pub(crate) damage: Option<Error>,
}

/// The log as a whole.
#[derive(Clone, Debug)]
pub(crate) struct LogReport {
    /// Term, vote and commit index.
    pub(crate) hard_state: HardState,
    /// The snapshot or initial configuration after which the log begins.
    pub(crate) base: SnapshotMeta,
    /// The log's last entry.
    pub(crate) last: EntryId,
    /// The first segment that is needed.
    pub(crate) keep_from: u64,
    /// The latest membership.
    pub(crate) configuration: Configuration,
}

/// A data directory.
#[derive(Debug, Default)]
pub(crate) struct DirectoryReport {
    /// The member that owns the directory.
    pub(crate) identity: Option<Identity>,
    /// The new cluster that this member has forced, if any.
    pub(crate) new_cluster: Option<NewCluster>,
    /// The fingerprint of the backup from which the cluster was restored, if any.
    pub(crate) restored_from: Option<u64>,
    /// The fence that keeps the directory from being served, if any.
    pub(crate) fence: Option<Fence>,
    /// How many times a member has started with this directory.
    pub(crate) restarts: u64,
    /// The id of this directory, and the recorded ids of the peers' directories.
    pub(crate) directories: Option<DirectoriesFile>,
    /// The log, if its newest segment can be read.
    pub(crate) log: Option<LogReport>,
    /// How up to date the data are, if the member is a replica and has recorded its progress.
    pub(crate) replica_progress: Option<ReplicaProgress>,
    /// The segments, oldest first.
    pub(crate) segments: Vec<SegmentReport>,
    /// The snapshots, oldest first.
    pub(crate) snapshots: Vec<SnapshotReport>,
    /// The number and the total size of the files that are preallocated for the log.
    pub(crate) spares: (usize, u64),
    /// Damage that is not listed under a single segment or snapshot.
    pub(crate) damages: Vec<Error>,
}

impl DirectoryReport {
    /// All damage that would prevent a start.
    pub(crate) fn all_damages(&self) -> impl Iterator<Item = &Error> {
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
        // Ignore damage past the end of a full segment's data, because a start does not read that
        // far. The end offset is recorded in the next segment.
        for at in 1..self.segments.len() {
            let end_bytes = self.segments[at].previous_end_bytes;
            let full = &mut self.segments[at - 1];
            let is_past_end = |error: &mut Error| match error {
                Error::Corrupt { offset_bytes, .. } => *offset_bytes >= end_bytes,
                _ => false,
            };
            if full.used_bytes == end_bytes && end_bytes > 0 {
                full.damage.take_if(is_past_end);
            }
        }
    }
}

/// Reads the segment `name` up to its end or the first damage. Returns `None` if `name` is not a
/// segment name.
pub(crate) fn segment<D: Disk>(disk: &D, name: &str) -> Option<SegmentReport> {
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
        first_link: 0,
        last_link: 0,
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
                self.first_link = group.header.place.previous;
            }
            for record in group.records {
                self.take(&record).map_err(|what| reader.corrupt(at, what))?;
            }
            self.used_bytes = reader.place().offset_bytes;
            self.last_link = reader.place().previous;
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
                    return Err(
                        "the segment file's length has changed since the segment was started",
                    );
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

    /// Whether this segment continues exactly where the `previous` segment ends.
    fn follows(&self, previous: &Self) -> bool {
        // Skip the check if either segment is unreadable: such damage is reported separately.
        self.state.is_none()
            || previous.damage.is_some()
            || (self.first_link == previous.last_link
                && self.previous_end_bytes == previous.used_bytes)
    }
}

/// Reads the snapshot `name` up to its end or the first damage. Returns `None` if `name` is not a
/// snapshot name.
pub(crate) fn snapshot<D: Disk>(disk: &D, name: &str) -> Option<SnapshotReport> {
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
pub(crate) fn directory<D: Disk>(disk: &D) -> Result<DirectoryReport, Error> {
    let mut names = disk.list().context("list", || disk.path(""))?;
    names.sort_unstable();
    let mut report = DirectoryReport::default();
    let mut damages = Vec::new();
    let mut note_damage = |error: Error| damages.push(error);
    report.identity = identity_file::read(disk).map_err(&mut note_damage).ok().flatten();
    report.new_cluster = new_cluster::read(disk).map_err(&mut note_damage).ok().flatten();
    report.fence = Fence::read(disk).map_err(&mut note_damage).ok().flatten();
    report.restored_from = restored::read(disk).map_err(&mut note_damage).ok().flatten();
    report.restarts = restart_count::read(disk).map_err(&mut note_damage).unwrap_or_default();
    report.directories = peer_directories::read(disk).map_err(&mut note_damage).ok().flatten();
    report.damages = damages;
    for name in &names {
        if segment::parse_spare_name(name).is_some() || name == segment::RESERVE {
            // Ignore errors: a running member may have renamed the spare file to a segment.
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
    // Skip segments without a start record, which are not part of the log.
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

/// Finds inconsistencies between files, such as a missing segment or snapshot.
fn contradictions<D: Disk>(disk: &D, report: &DirectoryReport) -> Vec<Error> {
    let mut found = Vec::new();
    // Skip these checks if a file has an unknown format: the log may then only appear incomplete.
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
            let what = "the segment does not continue the previous segment";
            found.push(Error::corrupt(disk.path(&pair[1].name), 0, what));
        }
    }
    let newest = needed.iter().rfind(|segment| segment.state.is_some() || segment.damage.is_some());
    if let Some(newest) = newest.filter(|newest| newest.is_sealed) {
        found.push(segment::successor_lost(disk, newest.number));
    }
    // Report a missing identity file only if the term is above 0. The first start creates the log
    // before that file, but raises the term only afterwards.
    if report.identity.is_none() && report.damages.is_empty() && log.hard_state.term.0 > 0 {
        found.push(Error::corrupt(
            disk.path(identity_file::FILE),
            0,
            "the identity file is missing",
        ));
    }
    let name = snapshot::file_name(log.base.last);
    let has_base = report.snapshots.iter().any(|snapshot| snapshot.name == name);
    if log.base.last.index.0 > 0 && !has_base {
        let what = "the log's base snapshot is missing";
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
