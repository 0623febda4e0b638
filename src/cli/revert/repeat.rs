//! Handles `--revert` on a member that is already reverted. If the flags differ, it rewrites
//! etcd's files, provided that etcd has appended no entry to them.

use std::path::{Path, PathBuf};

use crate::config::Config;
use crate::etcd::data_dir::{DataDir, Paths};
use crate::etcd::launcher::RevertFlags;

use super::decision::Refusal;
use super::install::{self, Earlier, has_log};
use super::settings::{OF_REVERT, Recorded, default_wal_dir, resolved, scheme};
use super::{Error, Outcome, required_flags_note, source, write};

pub(super) fn repeat(
    config: &Config,
    flags: &RevertFlags,
    directory: &Path,
    kept: &Path,
) -> Result<Outcome, Error> {
    let over_etcd = || Refusal::BackupOverEtcd.at(directory);
    let done = |notes| match flags.backup {
        Some(_) => Err(over_etcd()),
        None => install::check_done(config, directory).map(|()| Outcome::Already(notes)),
    };
    let wanted = install::wal_dir(config, directory);
    let Some(log) = only_log(directory, kept, &wanted)? else { return done(Vec::new()) };
    // If etcd's files cannot be opened, assume that the earlier revert finished, and do not
    // rewrite them. A newer etcd release may have converted them to a format that we cannot read.
    let Ok(files) = DataDir::open(&Paths::new(directory, Some(&log))) else {
        return done(Vec::new());
    };
    let (offer, term, vote) = (files.offer(), files.term(), files.vote());
    let this_member = files.members().iter().find(|member| member.id == offer.member_id).cloned();
    drop(files);
    let Some(this_member) = this_member else { return done(Vec::new()) };
    let is_https = flags.is_https.unwrap_or(this_member.is_https());
    let differs = is_https != this_member.is_https() || log != wanted;
    let notes = vec![required_flags_note(config, this_member.is_https(), this_member.address())];
    if !differs && flags.backup.is_none() {
        return done(notes);
    }

    let of_kept = Config { data_dir: kept.to_owned(), ..config.clone() };
    let source = match source::read(&of_kept, flags, is_https) {
        Err(error) if flags.backup.is_some() => return Err(error),
        source => source.ok(),
    };
    let is_unwritten = |source: &source::SourceDirectory| {
        (source.directory.cluster.id, source.directory.last()) == (offer.cluster_id, offer.last)
    };
    let Some(mut source) = source.filter(is_unwritten) else {
        let outcome = done(notes)?;
        if is_https == this_member.is_https() {
            return Ok(outcome);
        }
        return Err(Error::refused(format!(
            "etcd's files have {}:// peer URLs, but the flags say otherwise. If the first run had \
             a backup, name that backup again. Otherwise etcd has written to the files: start etcd \
             with the URLs of the files, and change them with `etcdctl member update`",
            scheme(this_member.is_https())
        )));
    };
    if !differs {
        return Ok(Outcome::Already(notes));
    }
    if let Some(recorded) = Recorded::of_start(kept) {
        recorded.check(directory, config.etcd_wal_dir.as_deref(), flags.is_https)?;
    }
    // Keep etcd's term and vote, because etcd may have voted in an election that failed.
    if term >= source.directory.term {
        source.directory.term = term;
        source.directory.vote = vote;
    }
    write(config, directory, source, Some(Earlier { kept, log: &log }))
}

/// The directory that holds etcd's log. Returns `None` unless exactly one candidate directory holds
/// a log.
fn only_log(directory: &Path, kept: &Path, wanted: &Path) -> Result<Option<PathBuf>, Error> {
    let earlier =
        Recorded::read(kept.join(OF_REVERT)).and_then(|settings| settings.wal_dir(directory));
    let mut found: Vec<PathBuf> = Vec::new();
    for place in [wanted.to_owned(), default_wal_dir(directory)].into_iter().chain(earlier) {
        if has_log(&place)? && found.iter().all(|other| resolved(other) != resolved(&place)) {
            found.push(place);
        }
    }
    Ok(found.pop().filter(|_| found.is_empty()))
}
