//! Notifies systemd, for units of `Type=notify`.

use sd_notify::NotifyState;
use tracing::warn;

use crate::node::Handle;

/// As in etcd, a member has started once it knows a leader and has applied its log. That includes a
/// learner, which is promoted only after its unit has started.
pub(crate) async fn notify(handle: Handle) {
    let mut status = handle.watch_status();
    let started = status.wait_for(|status| {
        status.shutting_down || status.leader.is_some() && status.applied_at_start
    });
    if started.await.is_ok_and(|status| !status.shutting_down) {
        send(NotifyState::Ready);
    }
    if status.wait_for(|status| status.shutting_down).await.is_ok() {
        send(NotifyState::Stopping);
    }
}

fn send(state: NotifyState) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "systemd cannot be notified at NOTIFY_SOCKET");
    }
}
