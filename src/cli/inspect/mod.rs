//! The command `raft-node inspect`: prints what a data directory, a segment of the log, a snapshot
//! or a backup contains, and where it is damaged. It takes no lock and writes nothing, so the
//! member may be running.

mod text;
mod view;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

use serde::Serialize;

use crate::backup::{self, Content, OnDisk};
use crate::output::exit;
use crate::storage::{self, RealDisk, inspect};

use super::local_member::{Uses, with_local_config};
use super::outcome::{answer, complain};

use view::{BackupView, DamageView, DirectoryView, SegmentView, SnapshotView};

const PREFIXES_SHOWN: usize = 10;

/// The content at a path.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum Found {
    Directory(Box<DirectoryView>),
    Segment(SegmentView),
    Snapshot(SnapshotView),
    Backup(BackupView),
}

impl Found {
    fn damages(&self) -> &[DamageView] {
        match self {
            Self::Directory(view) => &view.damages,
            Self::Segment(view) => &view.damages,
            Self::Snapshot(view) => &view.damages,
            Self::Backup(view) => &view.damages,
        }
    }

    /// Removes all damage that is not in `seen`.
    fn retain_damages(&mut self, seen: &[DamageView]) {
        let is_seen = |damage: &DamageView| seen.contains(damage);
        match self {
            Self::Directory(view) => {
                view.damages.retain(is_seen);
                view.segments.iter_mut().for_each(|segment| segment.damages.retain(is_seen));
                view.snapshots.iter_mut().for_each(|snapshot| snapshot.damages.retain(is_seen));
            }
            Self::Segment(view) => view.damages.retain(is_seen),
            Self::Snapshot(view) => view.damages.retain(is_seen),
            Self::Backup(view) => view.damages.retain(is_seen),
        }
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The directory or file [default: the data directory of the member that runs here]
    #[arg(value_parser = super::local_path())]
    path: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(Arguments { path, json }: &Arguments) -> ExitCode {
    match path {
        Some(path) if path.as_os_str() == "-" => {
            complain(exit::CONFIGURATION, "cannot inspect a pipe: name a file")
        }
        Some(path) => show(path, *json),
        None => with_local_config(Uses::DataDirectory, |config| show(&config.data_dir, *json)),
    }
}

fn show(path: &Path, as_json: bool) -> ExitCode {
    let found = match read_twice(path) {
        Ok(found) => found,
        Err(why) => return complain(exit::DISK, &why),
    };
    let output = if as_json {
        serde_json::to_string_pretty(&found).expect("the views always serialize")
    } else {
        text::render(&found)
    };
    let printed = answer(output.trim_end());
    if found.damages().is_empty() { printed } else { ExitCode::from(exit::DISK) }
}

/// If there is damage, reads everything again, and keeps only the damage that was found both times.
/// A running member may change a file while it is read, which can look like damage, but not twice
/// at the same place.
fn read_twice(path: &Path) -> Result<Found, String> {
    let first = read(path)?;
    if first.damages().is_empty() {
        return Ok(first);
    }
    let mut second = read(path)?;
    second.retain_damages(first.damages());
    Ok(second)
}

fn read(path: &Path) -> Result<Found, String> {
    let unreadable = |error: io::Error| format!("{}: {error}", path.display());
    // Check that the path exists first, because opening a missing data directory would create it.
    let metadata = fs::metadata(path).map_err(unreadable)?;
    let open = |directory: &Path| RealDisk::open(directory).map_err(|error| error.to_string());
    if metadata.is_dir() {
        let report = inspect::directory(&open(path)?);
        let report = report.map_err(|error: storage::Error| error.to_string())?;
        let has_files = !(report.segments.is_empty() && report.snapshots.is_empty());
        if report.identity.is_none() && !has_files && report.damages.is_empty() {
            let why = "found no member data: the directory is new, or it was emptied";
            return Err(format!("{}: {why}", path.display()));
        }
        return Ok(Found::Directory(Box::new(DirectoryView::of(path, &report))));
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let disk = open(directory.unwrap_or(Path::new(".")))?;
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if let Some(report) = inspect::segment(&disk, name) {
        return Ok(Found::Segment(SegmentView::of(&report)));
    }
    if let Some(report) = inspect::snapshot(&disk, name) {
        return Ok(Found::Snapshot(SnapshotView::of(&report)));
    }
    let file = OnDisk::open(path).map_err(unreadable)?;
    let content = Content::check(&file)
        .and_then(|content| Ok((content, backup::largest_prefixes(&file, PREFIXES_SHOWN)?)));
    Ok(Found::Backup(BackupView::of(path, metadata.len(), backup::has_hash(&file), content)))
}
