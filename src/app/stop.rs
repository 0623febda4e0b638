//! Stops a node. First it becomes unready, then it transfers leadership, and last it closes its
//! ports.
//!
//! So clients notice almost nothing. Leadership moves while the member still accepts requests. It
//! forwards the requests in progress to the new leader, and returns the responses before it closes.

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

/// How long the log line about the transfer waits until the new leader is known.
const NAMING_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the clients of an abandoned node have to read their last responses.
const PARTING_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the threads of the node have to end if its clients have used up the grace period.
/// Usually they need milliseconds.
const THREADS_TIMEOUT: Duration = Duration::from_secs(2);

/// A part of the node: its name, and what ends it.
type Part = (&'static str, Box<dyn FnOnce() + Send>);

/// How a node ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shutdown {
    /// It transfers leadership and answers the requests in progress, within this time.
    Graceful(Duration),
    /// It answers the requests in progress, but transfers nothing: its directory is fenced.
    Abandon,
    /// It closes all connections at once.
    Abrupt,
}

impl Node {
    /// Stops the node gracefully, within `grace`. Blocks the thread. Threads that the disk blocks
    /// for longer end with the process.
    pub fn stop(self, grace: Duration) {
        self.end(Shutdown::Graceful(grace));
    }

    /// Ends a node whose fence asks for a rebuild. Returns whether its store has any writes.
    pub(super) fn abandon(self) -> bool {
        let handle = self.handle.clone();
        self.end(Shutdown::Abandon);
        handle.status().last_index > FIRST_INDEX && !handle.with_store(Store::is_unused)
    }

    /// Blocks the thread until the node has freed its ports and its data directory, so that another
    /// one can start in this process. Only the graceful end of a process does not wait for that.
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
                // The streams of the health service end only when they know that the node stops. An
                // error means that the driver has ended.
                let _ = handle.requests().blocking_send(Event::Stop);
                Instant::now() + PARTING_TIMEOUT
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
        // Traces need the other members' entry times, so flush before the peer connections close.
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
                    "{part} did not end in time, perhaps because of the disk: the process ends now"
                );
            }
        } else {
            consensus.end();
            workers.end();
            clients.end();
        }
    }
}

/// Ends `parts` in this order. Returns the first that has not ended by `deadline`.
fn end_by(deadline: Instant, parts: [Part; 2]) -> Option<&'static str> {
    let names = [parts[0].0, parts[1].0];
    let (tell, ended) = channel();
    let thread = start_thread("stop", move || {
        for (_, end) in parts {
            end();
            // After the deadline, nobody receives it.
            let _ = tell.send(());
        }
    });
    // If the thread could not be started, nothing is awaited.
    drop(thread);
    names.into_iter().find(|_| {
        let left = deadline.saturating_duration_since(Instant::now());
        ended.recv_timeout(left).is_err()
    })
}

/// Makes the member unready, and transfers leadership. Waits for that until `deadline`.
fn transfer_leadership(handle: &Handle, deadline: Instant) {
    let mut status = handle.watch_status();
    let alone = !has_successor(&handle.members(), handle.status().node_id);
    let Ok(runtime) = Builder::new_current_thread().enable_time().build() else { return };
    runtime.block_on(async move {
        let led = handle.status().role == Role::Leader;
        match timeout_at(deadline.into(), handle.begin_stop()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => return warn!("leadership was not handed over: the event loop hangs"),
        }
        let parted = status
            .wait_for(|status| status.shutting_down && (alone || status.role != Role::Leader));
        match timeout_at(deadline.into(), parted).await {
            Ok(_) if alone => return,
            Ok(_) => {}
            Err(_) => {
                return warn!("leadership could not be handed over in time: no voter took it");
            }
        }
        if led {
            // The new leader is known only after another message. Only the log line waits for that.
            let named = status.wait_for(|status| status.leader.is_some());
            drop(tokio::time::timeout(NAMING_TIMEOUT, named).await);
        }
        match parting(led, handle.status().leader) {
            Ok(said) => detail!("{said}"),
            Err(said) => warn!("{said}"),
        }
    });
}

/// Whether a member other than `own` can lead. A learner cannot.
fn has_successor(members: &[Member], own: NodeId) -> bool {
    members.iter().any(|member| member.id != own && !member.learner)
}

/// Describes the leadership after this member has stopped leading. `led` is whether it led when it
/// was told to stop. `Err` if the cluster may have no leader.
fn parting(led: bool, leader: Option<NodeId>) -> Result<String, String> {
    match (led, leader) {
        (true, Some(next)) => Ok(format!("leadership handed over to member {next}")),
        (false, Some(leader)) => Ok(format!("member {leader} leads: nothing to hand over")),
        (true, None) => {
            Err("leadership given up; no other leader is known here: is there a quorum?".to_owned())
        }
        (false, None) => {
            Err("no leader is known here: nothing to hand over; is there a quorum?".to_owned())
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
    fn hung_thread_is_named_and_not_awaited() {
        let (release, held) = channel::<()>();
        let wait_for_release = move || held.recv_timeout(TIMEOUT).unwrap_or_default();
        let hung: Part = ("hung", Box::new(wait_for_release));
        let sound = || -> Part { ("sound", Box::new(|| ())) };
        assert_eq!(end_by(Instant::now(), [hung, sound()]), Some("hung"));
        drop(release);
        assert_eq!(end_by(Instant::now() + TIMEOUT, [sound(), sound()]), None);
    }

    #[test]
    fn hung_event_loop_does_not_block_the_stop() {
        let (handle, _ends) = Handle::for_tests(Arc::default(), vec![]);
        while handle.requests().try_send(Event::Stop).is_ok() {}
        let (tell, ended) = channel();
        thread::spawn(move || {
            transfer_leadership(&handle, Instant::now());
            tell.send(())
        });
        ended.recv_timeout(TIMEOUT).expect("it returns");
    }

    #[test]
    fn learner_is_not_a_successor() {
        let member = |id, learner| Member {
            id: NodeId::new(id).expect("positive"),
            name: String::new(),
            peer_addr: String::new(),
            client_addrs: Vec::new(),
            learner,
            replica: false,
        };
        let own = member(1, false);
        assert!(!has_successor(&[own.clone(), member(2, true)], own.id));
        assert!(has_successor(&[own.clone(), member(2, true), member(3, false)], own.id));
    }

    #[test]
    fn stop_logs_the_known_leader() {
        let two = NodeId::new(2);
        let said = |led, leader| parting(led, leader).unwrap_or_else(|said| said);
        assert_eq!(said(true, two), "leadership handed over to member 2");
        assert_eq!(said(false, two), "member 2 leads: nothing to hand over");
        for led in [true, false] {
            assert!(parting(led, None).is_err(), "this is no ordinary end");
            assert!(said(led, None).contains("is there a quorum?"));
        }
    }
}
