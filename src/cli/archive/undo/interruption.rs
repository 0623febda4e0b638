//! Ends an undo on Ctrl-C or SIGTERM, and says how to continue it.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::archive::command::{Consent, UndoOptions};
use crate::cli::archive::text::Refusal;
use crate::output::exit;

/// A shell reports a process killed by a signal with this exit code plus the signal's number.
const SIGNAL_EXIT_BASE: u8 = 128;

/// Handlers for SIGINT and SIGTERM. Install them only after the confirmation prompt: the prompt
/// blocks the thread, so Ctrl-C could no longer abort it.
pub(super) struct Interruptions {
    interrupt: Signal,
    terminate: Signal,
}

impl Interruptions {
    pub(super) fn catch() -> Result<Self, Refusal> {
        let catch = |kind| {
            signal(kind)
                .map_err(|error| Refusal(exit::BUG, format!("cannot catch signals: {error}")))
        };
        let (interrupt, terminate) = (SignalKind::interrupt(), SignalKind::terminate());
        Ok(Self { interrupt: catch(interrupt)?, terminate: catch(terminate)? })
    }

    /// Waits for a signal. The exit code is the one that a shell would report without the handler.
    pub(super) async fn next(&mut self) -> Refusal {
        let kind = tokio::select! {
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
        };
        let code = SIGNAL_EXIT_BASE + kind.as_raw_value().unsigned_abs() as u8;
        Refusal(code, "The undo was interrupted".to_owned())
    }
}

/// Returns a message with the command that resumes an interrupted undo. `selection` must name
/// absolute revisions, because a relative time such as `10m` would select other changes later.
pub(super) fn continuation(options: &UndoOptions<'_>, selection: &str) -> String {
    let UndoOptions { filter, scope, connection, .. } = options;
    let switches = [
        (scope.overwrites, " --overwrite"),
        (scope.keeps_new, " --keep-new"),
        (scope.includes_leased, " --include-leased"),
        (options.allows_other_cluster, " --other-cluster"),
        (options.consent == Consent::Given, " --yes"),
    ];
    let switches: String =
        switches.iter().filter(|(is_on, _)| *is_on).map(|(_, flag)| *flag).collect();
    let secret = if connection.has_secret_flag() {
        " with your password in ETCDCTL_PASSWORD, or your token in ETCDCTL_AUTH_JWT_TOKEN"
    } else {
        ""
    };
    let flags = [&filter.flags(), selection, &switches, &connection.flags()].concat();
    format!("To write the rest, run this command{secret}:\n  raft-node archive undo{flags}")
}
