//! Stops a node. First it becomes unready, then it transfers leadership, and last it closes its
//! ports.
//!
//! In this order, clients notice almost nothing. Leadership moves while the member still accepts
//! requests. The member forwards its in-flight requests to the new leader, and returns the
//! responses before it closes its ports.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use tokio::runtime::Builder;
use tokio::time::timeout_at;
use tracing::warn;

use crate::kv::Store;
use crate::node::survey::FIRST_INDEX;
use crate::node::{Event, Handle, Member};
use crate::os::threads::start_thread;
use crate::raft::{NodeId, Role};
use crate::telemetry::log_detail::detail;

use super::host::Host;
use super::node::Node;

/// How long to wait after a leadership transfer for the new leader's id, in order to log it.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long clients may take to read their last responses from a node that stops for a rebuild.
const ABANDON_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum time that the node's threads get to stop, even if draining the clients has used up
/// the grace period. The threads usually need milliseconds.
const THREADS_TIMEOUT: Duration = Duration::from_secs(2);

/// A part of the node: its name, and the function that stops it.
type Part = (&'static str, Box<dyn FnOnce() + Send>);

/// How a node ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shutdown {
    /// The node transfers leadership and answers the in-flight requests, within this time.
    Graceful(Duration),
    /// The node answers the in-flight requests, but does not transfer leadership. Used when its
    /// data directory is fenced (marked as unusable).
    Abandon,
    /// The node closes all connections at once.
    Abrupt,
}

impl Node {
    /// Stops the node gracefully. Clients get up to `grace`, and the archive and the node's threads
    /// may take a few seconds more. Threads that still hang after that end with the process.
    pub(crate) fn stop(self, grace: Duration) {
        self.end(Shutdown::Graceful(grace));
    }

    /// Stops a node whose data directory is fenced (marked as unusable), so that the directory can
    /// be rebuilt. Returns whether the node's store has any writes.
    pub(super) fn abandon(self) -> bool {
        let handle = self.handle.clone();
        self.end(Shutdown::Abandon);
        handle.status().last_index > FIRST_INDEX && !handle.with_store(Store::is_unused)
    }

    /// Stops the node, and blocks until it has released its ports and its data directory, so that
    /// another node can start in this process. A graceful stop of the whole process does not wait
    /// for the ports and the directory.
    pub(super) fn end(self, shutdown: Shutdown) {
        let Self { handle, mut clients, consensus, workers, archive, host, .. } = self;
        drop(self.spare_listeners);
        let deadline = match shutdown {
            Shutdown::Graceful(grace) => {
                let began = Instant::now();
                transfer_leadership(&handle, began + grace / 2);
                began + grace
            }
            Shutdown::Abandon => {
                // Announce the stop, because the streams of the health service would otherwise stay
                // open. The send fails only if the driver has ended.
                let _ = handle.requests().blocking_send(Event::Stop);
                Instant::now() + ABANDON_DRAIN_TIMEOUT
            }
            Shutdown::Abrupt => {
                clients.end();
                consensus.end();
                return workers.end();
            }
        };
        // The driver ends when there are no more senders of requests.
        drop(handle);
        if !clients.drain(deadline) {
            warn!("some clients were still waiting when the grace period ended");
        }
        // Flush the traces before the peer connections close, because the exporter asks the other
        // members when they wrote and applied each entry.
        clients.flush_traces(deadline);
        if let (Some(archive), Shutdown::Graceful(_)) = (archive, shutdown) {
            archive.finish();
        }
        if let (Host::Process, Shutdown::Graceful(_)) = (host, shutdown) {
            // The remaining connections close with the process.
            let parts: [Part; 2] = [
                ("the event loop", Box::new(move || consensus.end())),
                ("the log writer", Box::new(move || workers.end())),
            ];
            if let Some(part) = end_by(deadline.max(Instant::now() + THREADS_TIMEOUT), parts) {
                warn!(
                    "{part} did not stop in time, perhaps because the disk hangs; exiting anyway"
                );
            }
        } else {
            consensus.end();
            workers.end();
            clients.end();
        }
    }
}

/// Stops `parts` in order. Returns the name of the first part that has not stopped by `deadline`.
fn end_by(deadline: Instant, parts: [Part; 2]) -> Option<&'static str> {
    let names = [parts[0].0, parts[1].0];
    let (report_end, ended) = channel();
    let thread = start_thread("stop", move || {
        for (_, end) in parts {
            end();
            // The send fails after the deadline, when the receiver is gone.
            let _ = report_end.send(());
        }
    });
    // Detach the thread. If it failed to start, the channel is closed and the wait below returns at
    // once.
    drop(thread);
    names.into_iter().find(|_| {
        let left = deadline.saturating_duration_since(Instant::now());
        ended.recv_timeout(left).is_err()
    })
}

/// Makes the member unready, and transfers leadership. Waits for the transfer until `deadline`.
fn transfer_leadership(handle: &Handle, deadline: Instant) {
    let mut status = handle.watch_status();
    let alone = !has_successor(&handle.members(), handle.status().node_id);
    let Ok(runtime) = Builder::new_current_thread().enable_time().build() else { return };
    runtime.block_on(async move {
        let led = handle.status().role == Role::Leader;
        match timeout_at(deadline.into(), handle.begin_stop()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => {
                return warn!("could not transfer leadership: the event loop is not responding");
            }
        }
        let stepped_down = status
            .wait_for(|status| status.shutting_down && (alone || status.role != Role::Leader));
        match timeout_at(deadline.into(), stepped_down).await {
            Ok(_) if alone => return,
            Ok(_) => {}
            Err(_) => {
                return warn!(
                    "could not transfer leadership in time: no other voter became leader"
                );
            }
        }
        if led {
            // Wait briefly for a message from the new leader, only so that the log line can name
            // it.
            let named = status.wait_for(|status| status.leader.is_some());
            drop(tokio::time::timeout(NEW_LEADER_TIMEOUT, named).await);
        }
        match describe_leadership(led, handle.status().leader) {
            Ok(message) => detail!("{message}"),
            Err(message) => warn!("{message}"),
        }
    });
}

/// Whether a member other than `local` can become leader. Learners cannot.
fn has_successor(members: &[Member], local: NodeId) -> bool {
    members.iter().any(|member| member.id != local && !member.learner)
}

/// The log message that says who leads as this member stops. `led` is whether this member was the
/// leader when the stop began. Returns `Err` if the cluster may have no leader.
fn describe_leadership(led: bool, leader: Option<NodeId>) -> Result<String, String> {
    match (led, leader) {
        (true, Some(next)) => Ok(format!("leadership transferred to member {next}")),
        (false, Some(leader)) => Ok(format!("member {leader} leads: no leadership to transfer")),
        (true, None) => {
            Err("this member stepped down, but knows of no new leader; check that the cluster \
                 has a quorum"
                .to_owned())
        }
        (false, None) => {
            Err("this member is stopping and knows of no leader; check that the cluster has a \
                 quorum"
                .to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::thread;

    use super::*;

    const TIMEOUT: Duration = Duration::from_mins(1);

    #[test]
    fn shutdown_reports_a_hung_thread_instead_of_waiting_for_it() {
        let (release, held) = channel::<()>();
        let wait_for_release = move || held.recv_timeout(TIMEOUT).unwrap_or_default();
        let hung: Part = ("hung", Box::new(wait_for_release));
        let sound = || -> Part { ("sound", Box::new(|| ())) };
        assert_eq!(end_by(Instant::now(), [hung, sound()]), Some("hung"));
        drop(release);
        assert_eq!(end_by(Instant::now() + TIMEOUT, [sound(), sound()]), None);
    }

    #[test]
    fn leadership_transfer_at_shutdown_gives_up_if_the_event_loop_hangs() {
        let (handle, _ends) = Handle::for_tests(Arc::default(), vec![]);
        while handle.requests().try_send(Event::Stop).is_ok() {}
        let (report_end, ended) = channel();
        thread::spawn(move || {
            transfer_leadership(&handle, Instant::now());
            report_end.send(())
        });
        ended.recv_timeout(TIMEOUT).expect("the transfer gives up at its deadline");
    }

    #[test]
    fn shutdown_does_not_count_a_learner_as_a_possible_next_leader() {
        let member = |id, learner| Member {
            id: NodeId::new(id).expect("positive"),
            name: String::new(),
            peer_addr: String::new(),
            client_addrs: Vec::new(),
            learner,
            replica: false,
        };
        let local = member(1, false);
        assert!(!has_successor(&[local.clone(), member(2, true)], local.id));
        assert!(has_successor(&[local.clone(), member(2, true), member(3, false)], local.id));
    }

    #[test]
    fn shutdown_log_message_names_the_current_leader() {
        let two = NodeId::new(2);
        let message =
            |led, leader| describe_leadership(led, leader).unwrap_or_else(|message| message);
        assert_eq!(message(true, two), "leadership transferred to member 2");
        assert_eq!(message(false, two), "member 2 leads: no leadership to transfer");
        for led in [true, false] {
            assert!(describe_leadership(led, None).is_err(), "a stop without a leader must warn");
            assert!(message(led, None).contains("cluster has a quorum"));
        }
    }
}
