//! A command whose arguments have been checked.

use std::path::Path;
use std::time::Duration;

use crate::archive::{Target, Window};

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
    pub(super) prefix: Vec<u8>,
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
    pub(super) prefix: Vec<u8>,
    pub(super) to: Target,
    pub(super) scope: Scope,
    pub(super) consent: Consent,
    pub(super) lists_all_keys: bool,
    /// Whether the undo goes on although the cluster never had the target.
    pub(super) allows_other_cluster: bool,
    pub(super) connection: &'a Connection,
}

/// Which differences an undo takes back.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scope {
    pub(super) keeps_new: bool,
    pub(super) includes_leased: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consent {
    Ask,
    Given,
    DryRun,
}

// The flags that etcdctl has too.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Connection (etcdctl's ETCDCTL_* variables work too)")]
pub(super) struct Connection {
    /// The members [default: the member that runs here]
    #[arg(long, value_name = "HOST:PORT,...")]
    pub(super) endpoints: Option<String>,
    /// Log in as this user
    #[arg(long, value_name = "NAME[:PASSWORD]", allow_hyphen_values = true)]
    pub(super) user: Option<String>,
    /// The user's password
    #[arg(long, allow_hyphen_values = true)]
    pub(super) password: Option<String>,
    /// Verify members with the CAs in this file
    #[arg(long, value_name = "FILE")]
    pub(super) cacert: Option<String>,
    /// The client certificate
    #[arg(long, value_name = "FILE")]
    pub(super) cert: Option<String>,
    /// The certificate's key
    #[arg(long, value_name = "FILE")]
    pub(super) key: Option<String>,
}
