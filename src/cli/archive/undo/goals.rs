//! Reads each key's goal from the archive: the state to which the undo restores the key.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::archive::{Catalog, Change, Error, KeyChange, Moment, Restored, Target, Window};
use crate::cli::archive::command::{Aim, UndoOptions};
use crate::cli::archive::listed::Listed;
use crate::cli::archive::selection::{ChangedKeys, revision_flags, time_hint};
use crate::cli::archive::text::{Refusal, keys, remark};
use crate::kv::{self, EventKind};
use crate::output::exit;
use crate::proto::mvccpb::KeyValue;

use super::cluster::Span;
use super::plan::{Goal, Left};

pub(super) const OTHER_HISTORIES: &str = "`raft-node archive list` shows the histories of other \
    cluster ids, such as those from before a restore. To use one, name it with --history";

pub(super) struct Goals<'a> {
    pub(super) by_key: BTreeMap<Bytes, Goal>,
    /// The keys to read in the cluster.
    pub(super) spans: Vec<Span>,
    /// The replayed store. The undo checks that the cluster once had this state.
    pub(super) state: Restored,
    pub(super) catalog: &'a Catalog,
    /// The first and the last revision to undo. `None` with `--to`, which restores `state`.
    pub(super) revisions: Option<(i64, i64)>,
    pub(super) ending: Ending,
}

/// The kind of the last change that is selected for the undo. With `--to`, the kind of the change
/// at the target revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// The last of the selected changes was itself written by an undo.
    Undo,
    /// The change at the revision named by `--to` deleted keys, so the user may mean the state
    /// before that change.
    DeletionAtTarget,
    Other,
}

impl Goals<'_> {
    pub(super) fn moment(&self) -> Moment {
        Moment { revision: self.state.end.revision, time_ms: self.state.time_ms }
    }

    /// The archived state of `key`, converted to the API's `KeyValue`.
    pub(super) fn archived(&self, key: &Bytes) -> Option<KeyValue> {
        self.state.keys(key.clone(), Bytes::new()).pop().map(for_client)
    }

    /// The flags that select the same changes again, whenever the command is repeated.
    pub(super) fn flags(&self) -> String {
        match self.revisions {
            Some((first, last)) => revision_flags(first, last),
            None => format!(" --to {}", self.state.end.revision),
        }
    }
}

fn for_client(kv: kv::KeyValue) -> KeyValue {
    let kv::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

/// Reads from the archive the state to which the undo restores each key. `has_others` says whether
/// the archive has histories that `listed` leaves out.
pub(super) async fn read<'a>(
    listed: &'a Listed<'_>,
    has_others: bool,
    options: &UndoOptions<'_>,
) -> Result<Goals<'a>, Refusal> {
    match options.aim {
        Aim::State(target) => of_state(listed, target, has_others, options).await,
        Aim::Changes(window) => of_changes(listed, window, options).await,
    }
}

async fn of_state<'a>(
    listed: &'a Listed<'_>,
    target: Target,
    has_others: bool,
    UndoOptions { filter, history, .. }: &UndoOptions<'_>,
) -> Result<Goals<'a>, Refusal> {
    let (catalog, state) = listed.replay(target, *history).await.map_err(|failure| {
        let is_outside = matches!(failure.error, Error::Outside(_));
        let hint = time_hint(target).or(has_others.then(|| OTHER_HISTORIES.to_owned()));
        let Refusal(code, why) = failure.into();
        Refusal(
            code,
            hint.filter(|_| is_outside).map_or(why.clone(), |hint| format!("{why}\n{hint}")),
        )
    })?;
    let spans: Vec<_> = filter.cover().iter().map(|prefix| Span::of(prefix)).collect();
    let found = spans.iter().flat_map(|span| state.keys(span.key.clone(), span.range_end.clone()));
    let by_key = found
        .filter(|kv| filter.admits(&kv.key))
        .map(|kv| (kv.key.clone(), Goal { earlier: Some(for_client(kv)), left: Left::Anything }));
    let by_key = by_key.collect();
    let revision = state.end.revision;
    let events = state.machine.store().events(revision);
    let deleted =
        events.filter(|event| event.kind != EventKind::Put && filter.admits(&event.kv.key));
    let mut ending = Ending::Other;
    if let (deleted @ 1.., Target::Revision(_)) = (deleted.count(), target) {
        ending = Ending::DeletionAtTarget;
        remark(&format!(
            "warning: revision {revision} itself deleted {}, which --to {revision} leaves deleted. \
             To take that back, replace --to {revision} with --revision {revision}",
            keys(deleted)
        ));
    }
    Ok(Goals { by_key, spans, state, catalog, revisions: None, ending })
}

/// Collects the state to restore for each key, from the changes to undo. Also marks the keys that
/// other changes wrote afterwards.
#[derive(Default)]
struct Mistakes {
    by_key: BTreeMap<Bytes, Goal>,
    revisions: Option<(i64, i64)>,
    ends_with_undo: bool,
}

impl Mistakes {
    fn add(&mut self, window: Window, change: &Change<'_>, changed: ChangedKeys) {
        let revision = change.at.revision;
        let ChangedKeys { selected, unselected } = changed;
        for kept in unselected {
            self.keep(&kept.key);
        }
        for key_change in selected {
            if window.is_before(change.at) {
                self.keep(&key_change.key);
            } else {
                self.take_back(revision, key_change);
                self.ends_with_undo = change.is_undo;
            }
        }
    }

    /// Notes a change of `key` that the undo must not take back.
    fn keep(&mut self, key: &Bytes) {
        if let Some(goal) = self.by_key.get_mut(key) {
            goal.left = Left::Rewritten;
        }
    }

    /// Records a change to undo. The key gets back the value of the preceding write that is kept.
    /// For example, the users Ann, Bob and Ann again write a key in that order. Undoing Ann's
    /// writes restores Bob's value.
    fn take_back(&mut self, revision: i64, KeyChange { key, value, previous }: KeyChange) {
        self.revisions = Some((self.revisions.map_or(revision, |(first, _)| first), revision));
        let goal = self.by_key.entry(key).or_default();
        if !matches!(goal.left, Left::Revision(_)) {
            goal.earlier = previous.map(for_client);
        }
        goal.left = Left::Revision(if value.is_some() { revision } else { 0 });
    }
}

async fn of_changes<'a>(
    listed: &'a Listed<'_>,
    window: Window,
    UndoOptions { filter, history, .. }: &UndoOptions<'_>,
) -> Result<Goals<'a>, Refusal> {
    let (catalog, known) = listed.history_of(window, *history)?;
    match (window.since, window.until) {
        (_, Some(Target::Revision(until))) if until > known.to.revision => {
            return Err(Refusal::needs_attention(format!(
                "revision {until} is not archived. To stop at the archive's end, use --until {}",
                known.to.revision
            )));
        }
        (Some(since), _) if known.from.revision > 1 && since.compare(known.from).is_le() => {
            let why = format!("the changes up to {} are not archived", known.from);
            if let Target::Revision(_) = since {
                let remedy = format!("Begin with --since {}", known.from.revision + 1);
                return Err(Refusal::needs_attention(format!("{why}. {remedy}")));
            }
            remark(&format!("warning: {why}, so the undo does not take them back"));
        }
        _ => {}
    }
    let replay = async |replayed: Window| {
        let mut mistakes = Mistakes::default();
        let add = |change: &Change<'_>, changed| mistakes.add(window, change, changed);
        listed.select(catalog, (replayed, filter), add).await.map(|selection| (mistakes, selection))
    };
    // Also replay the changes after the selected window. They show whether a deleted key was later
    // created and deleted again.
    let (mistakes, selection) = match replay(Window { until: None, ..window }).await {
        Err(failure) if failure.error.is_unreadable_object() && window.until.is_some() => {
            remark(&format!("warning: {}", failure.error));
            replay(window).await?
        }
        replayed => replayed?,
    };
    let goes_beyond = |from: Moment| window.until.is_none_or(|until| until.compare(from).is_gt());
    if let Some((from, to)) = selection.gaps.iter().find(|(from, _)| goes_beyond(*from)) {
        let why = format!("the changes after {from} up to {to} are not known");
        return Err(Refusal(exit::DISK, format!("{why}. Choose revisions outside this gap")));
    }
    let Mistakes { by_key, revisions, ends_with_undo } = mistakes;
    let (Some(_), Some(state)) = (revisions, selection.state) else {
        let look = format!("`raft-node archive log{}` lists the changes", filter.flags());
        let hints = if selection.hints.is_empty() { look } else { selection.hints.join("\n") };
        return Err(Refusal::needs_attention(format!("no archived change matches\n{hints}")));
    };
    selection.hints.iter().for_each(|hint| remark(&format!("warning: {hint}")));
    // Narrow each key range to the changed keys, because the user may lack permission to read more.
    let spans = filter.cover().into_iter().filter_map(|prefix| {
        let mut changed = by_key.keys().filter(|key| key.starts_with(&prefix));
        let first = changed.next()?;
        Some(Span::from_to(first, changed.next_back().unwrap_or(first)))
    });
    let spans = spans.collect();
    let ending = if ends_with_undo { Ending::Undo } else { Ending::Other };
    Ok(Goals { by_key, spans, state, catalog, revisions, ending })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_restores_the_value_of_the_preceding_write_that_is_kept() {
        // Each letter is a write of the key, from revision 1 on: `s` is selected for the undo, `k`
        // is kept.
        for (writes, earlier_revision, left) in [
            ("kss", 1, Left::Revision(3)),
            ("ksks", 3, Left::Revision(4)),
            ("kskss", 3, Left::Revision(5)),
            ("kssk", 1, Left::Rewritten),
        ] {
            let (mut mistakes, key) = (Mistakes::default(), Bytes::from("key"));
            for (revision, write) in (1..).zip(writes.chars()) {
                let previous = Some(kv::KeyValue { mod_revision: revision - 1, ..<_>::default() });
                let change = KeyChange { key: key.clone(), value: Some("new".into()), previous };
                if write == 's' {
                    mistakes.take_back(revision, change);
                } else {
                    mistakes.keep(&key);
                }
            }
            let goal = &mistakes.by_key[&key];
            let found = (goal.earlier.as_ref().map(|kv| kv.mod_revision), goal.left);
            assert_eq!(found, (Some(earlier_revision), left), "{writes}");
        }
    }
}
