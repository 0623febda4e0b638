//! An `archive` subcommand with validated arguments.

use std::path::Path;
use std::time::Duration;

use crate::archive::{Target, Window};
use crate::cli::client::Connection;

use super::filter::Filter;

#[derive(Debug)]
pub(super) enum Command<'a> {
    List,
    Log(LogOptions<'a>),
    Undo(UndoOptions<'a>),
    Restore { to: Target, history: Option<&'a str>, file: &'a Path },
    Verify { history: Option<&'a str>, age_max: Duration },
}

#[derive(Debug)]
pub(super) struct LogOptions<'a> {
    pub(super) history: Option<&'a str>,
    pub(super) filter: Filter,
    pub(super) window: Window,
    pub(super) detail: Detail,
    pub(super) is_json: bool,
}

/// How much of a change is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Detail {
    Summary,
    Keys,
    Values,
}

#[derive(Debug)]
pub(super) struct UndoOptions<'a> {
    pub(super) history: Option<&'a str>,
    pub(super) filter: Filter,
    pub(super) aim: Aim,
    pub(super) scope: Scope,
    pub(super) consent: Consent,
    pub(super) lists_all_keys: bool,
    /// Whether to proceed even if the cluster never had the archived state (`--other-cluster`).
    pub(super) allows_other_cluster: bool,
    pub(super) connection: &'a Connection,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Aim {
    /// Undo the changes in this window, and keep later changes.
    Changes(Window),
    /// Restore the selected keys to this state.
    State(Target),
}

/// Which keys an undo may write: `--keep-new`, `--include-leased` and `--overwrite`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scope {
    pub(super) keeps_new: bool,
    pub(super) includes_leased: bool,
    /// Whether to also restore keys that were written again after the selected changes.
    pub(super) overwrites: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consent {
    Ask,
    Given,
    DryRun,
}
