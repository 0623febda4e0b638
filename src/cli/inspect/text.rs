//! Prints an inspection as text: first the facts for disaster recovery, then files, then damage.

use std::fmt::Write;

use super::Found;
use super::view::{
    BackupView, DamageView, DirectoryView, EntryView, LogView, MemberView, SegmentView,
    SnapshotView,
};

pub(super) fn render(found: &Found) -> String {
    let mut out = String::new();
    let written = match found {
        Found::Directory(view) => directory(&mut out, view),
        Found::Segment(view) => segment(&mut out, view),
        Found::Snapshot(view) => snapshot(&mut out, view),
        Found::Backup(view) => backup(&mut out, view),
    };
    written
        .and_then(|()| damages(&mut out, found.damages()))
        .expect("writing to a string cannot fail");
    out
}

type Written = std::fmt::Result;

fn or_unknown<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |value| value.to_string())
}

fn entry(entry: EntryView) -> String {
    format!("{} of term {}", entry.index, entry.term)
}

fn directory(out: &mut String, view: &DirectoryView) -> Written {
    let (node, cluster) = (or_unknown(view.node_id), or_unknown(view.cluster_id.as_ref()));
    writeln!(out, "{}: node {node} of cluster {cluster}", view.path)?;
    if let Some(reason) = view.fence {
        writeln!(out, "  fenced         {reason}: it is not served (docs/recovery.md)")?;
    }
    for left in &view.left_clusters {
        writeln!(out, "  left cluster   {left} with its data, to continue alone")?;
    }
    if let Some(file) = &view.restored_from {
        writeln!(out, "  restored from  a backup with the fingerprint {file}")?;
    }
    let directory_id = or_unknown(view.directory_id.as_ref());
    writeln!(out, "  directory id   {directory_id}")?;
    writeln!(out, "  starts         {}", view.starts)?;
    if let Some(replica) = &view.replica {
        let (revision, time) = (replica.revision, replica.current_at.as_ref());
        writeln!(out, "  replica        has revision {} or later", or_unknown(revision))?;
        writeln!(out, "                 and every write up to {}", or_unknown(time))?;
    }
    match &view.log {
        Some(view) => log(out, view)?,
        None => writeln!(out, "  log            not readable")?,
    }
    writeln!(out, "\nsegments of the log")?;
    view.segments.iter().try_for_each(|view| segment(out, view))?;
    let (files, spare_mib) = (view.spare_files, view.spare_bytes >> 20);
    writeln!(out, "  {files} blank files of {spare_mib} MiB are kept for the log")?;
    if !view.snapshots.is_empty() {
        writeln!(out, "\nsnapshots")?;
    }
    view.snapshots.iter().try_for_each(|view| snapshot(out, view))
}

fn log(out: &mut String, view: &LogView) -> Written {
    writeln!(out, "  last entry     {}", entry(view.last))?;
    let vote = view.vote.map_or_else(|| "nobody".to_owned(), |id| format!("node {id}"));
    writeln!(out, "  term           {}, in which it voted for {vote}", view.term)?;
    writeln!(out, "  committed      to {} or further", view.commit_index)?;
    if let Some(last) = view.snapshot {
        writeln!(out, "  begins after   the snapshot up to {}", entry(last))?;
    }
    members(out, &view.members)?;
    if !view.removed_ids.is_empty() {
        let ids: Vec<String> = view.removed_ids.iter().map(ToString::to_string).collect();
        writeln!(out, "  removed        {}", ids.join(", "))?;
    }
    Ok(())
}

fn members(out: &mut String, members: &[MemberView]) -> Written {
    for MemberView { id, role, name, peer_addr, client_addr } in members {
        let place = [name, peer_addr, client_addr].map(String::as_str);
        let place: Vec<&str> = place.into_iter().filter(|text| !text.is_empty()).collect();
        writeln!(out, "  member         {id} {role} {}", place.join(" "))?;
    }
    Ok(())
}

fn segment(out: &mut String, view: &SegmentView) -> Written {
    let entries = match (view.first, view.last) {
        (Some(first), Some(last)) => {
            let terms = (first.term, last.term);
            format!("entries {} to {}, terms {} to {}", first.index, last.index, terms.0, terms.1)
        }
        _ => "no entries".to_owned(),
    };
    let (commands, configurations, noops) = (view.commands, view.configurations, view.noops);
    writeln!(
        out,
        "  {}  {} of {} bytes, {entries} ({commands} commands, {configurations} memberships, \
         {noops} empty){}{}",
        view.name,
        view.used_bytes,
        view.file_bytes,
        if view.torn { ", an incomplete write at the end" } else { "" },
        if view.needed { "" } else { ", no longer needed" },
    )
}

fn snapshot(out: &mut String, view: &SnapshotView) -> Written {
    let last = view.last.map_or_else(|| "unknown".to_owned(), entry);
    let needed = if view.needed { "" } else { ", not the snapshot that the log refers to" };
    writeln!(out, "  {}  {} bytes, up to {last}{needed}", view.name, view.file_bytes)
}

fn backup(out: &mut String, view: &BackupView) -> Written {
    writeln!(out, "{}: a backup of {} bytes", view.path, view.file_bytes)?;
    if view.damages.is_empty() {
        writeln!(out, "  revision       {}", view.revision)?;
        writeln!(out, "  keys           {}", view.keys)?;
        writeln!(out, "  leases         {}", view.leases)?;
        writeln!(out, "  users, roles   {}, {}", view.users, view.roles)?;
        if !view.has_hash {
            writeln!(out, "  hash           none, so damage to a value cannot be detected")?;
        }
    }
    if !view.largest_prefixes.is_empty() {
        writeln!(out, "\nlargest prefixes, as the quota counts them")?;
    }
    for usage in &view.largest_prefixes {
        writeln!(out, "  {:<14} {}", bytesize::ByteSize(usage.bytes).to_string(), usage.prefix)?;
    }
    Ok(())
}

fn damages(out: &mut String, damages: &[DamageView]) -> Written {
    if damages.is_empty() {
        return writeln!(out, "\nno damage");
    }
    let is_unknown = damages.iter().all(|damage| damage.unknown_format);
    writeln!(out, "\n{}", if is_unknown { "unknown format" } else { "damage" })?;
    damages.iter().try_for_each(|damage| writeln!(out, "  {}", damage.what))
}
