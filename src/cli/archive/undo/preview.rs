//! Prints the preview of an undo, and asks for confirmation.

use std::io;

use crate::cli::archive::text::{Refusal, keys, print, remark, word};

use super::plan::{Change, Skip, Verb};

/// Maximum keys per action that a preview lists without `--keys`. Skipped keys are always listed.
const LISTED_MAX: usize = 20;
const VERBS: [(Verb, &str); 3] =
    [(Verb::Delete, "delete"), (Verb::Revert, "revert"), (Verb::Recreate, "recreate")];

pub(super) fn preview(changes: &[Change], lists_all_keys: bool) -> Result<(), Refusal> {
    let due = || changes.iter().filter(|change| change.skip.is_none());
    let mut tally = Vec::new();
    for (verb, name) in VERBS {
        let listed_max = if lists_all_keys { usize::MAX } else { LISTED_MAX };
        let of_verb = || due().filter(|change| change.verb() == verb);
        for change in of_verb().take(listed_max) {
            print(&format!("  {name:8} {}", word(&change.key)))?;
        }
        let count = of_verb().count();
        if count > listed_max {
            print(&format!("  {name:8} … and {}, which --keys lists", keys(count - listed_max)))?;
        }
        tally.extend((count > 0).then(|| format!("{name} {}", keys(count))));
    }
    skipped_lines(changes).try_for_each(|line| print(&line))?;
    let skipped = changes.len() - due().count();
    tally.extend((skipped > 0).then(|| format!("skip {}", keys(skipped))));
    if !tally.is_empty() {
        print(&format!("This will {}.", tally.join(", ")))?;
    }
    for (skip, hint) in [
        (Skip::ChangedSince, "--overwrite also restores the keys that have changed since."),
        (
            Skip::Leased,
            "--include-leased also restores the keys of live leases, which may break locks.",
        ),
    ] {
        if changes.iter().any(|change| change.skip.as_ref() == Some(&skip)) {
            print(hint)?;
        }
    }
    if let leased @ 1.. = due().filter(|change| change.is_leased).count() {
        let risk = "A client may lose a lock, or hold one again, without noticing.";
        print(&format!("That includes {} with a live lease. {risk}", keys(leased)))?;
    }
    Ok(())
}

pub(super) fn skipped_lines(changes: &[Change]) -> impl Iterator<Item = String> {
    changes.iter().filter_map(|change| {
        Some(format!("  skip     {}: {}", word(&change.key), change.skip.as_ref()?.reason()))
    })
}

pub(super) fn confirm(due: usize) -> Result<(), Refusal> {
    remark(&format!("Write {}? Type yes:", keys(due)));
    let mut answer = String::new();
    let is_read = io::stdin().read_line(&mut answer).is_ok();
    if is_read && ["yes", "y"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        return Ok(());
    }
    Err(Refusal::needs_attention("Nothing was written. To write without confirmation, add --yes"))
}
