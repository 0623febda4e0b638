//! Decides where a call is served when the member that received it is not ready (ADR 51).
//!
//! The decision is made before the call has any effect, so a refused call is safe to retry.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::handlers::{Error, Server};
use crate::node::RequestError;

use super::forwarding::{Forwarder, Upstream};
use super::methods::{LEARNER, Method};
use super::needs::Needs;

pub(super) enum Destination {
    Here,
    Peer(Upstream),
    /// Refuse the call so that the client retries at another member.
    Elsewhere(Error),
    /// Refuse the call without prompting a failover: another member would probably refuse it too.
    Nowhere(Error),
}

/// The inputs for deciding where to serve a call that arrived while this member is not ready.
pub(super) struct Diversion<'a> {
    pub(super) server: &'a Server,
    /// Forwards the call to a ready voter. `None` if the Raft node has not started yet, or if the
    /// call was already forwarded once.
    pub(super) forwarder: Option<&'a Forwarder>,
    /// Whether forwarding would reveal a password or a token.
    pub(super) is_confidential: bool,
    pub(super) method: &'static Method,
    pub(super) needs: Needs,
    pub(super) requires_leader: bool,
    /// The time until the call's deadline.
    pub(super) timeout: Option<Duration>,
    /// Whether the client's library repeats the call at another member by itself.
    pub(super) fails_over: bool,
}

impl Diversion<'_> {
    pub(super) async fn destination(self) -> Destination {
        if self.needs == Needs::OwnQuorum
            && let Err(fault) = self.server.refuse_at_fault()
        {
            return Destination::Nowhere(fault);
        }
        if self.needs == Needs::ThisMember || !self.server.diverts_calls() {
            return self.admit().await.map_or_else(Destination::Nowhere, |()| Destination::Here);
        }
        tokio::select! {
            biased;
            destination = self.diverted() => destination,
            () = self.server.stop_without_data() => Destination::Elsewhere(Error::NotReady),
        }
    }

    async fn diverted(&self) -> Destination {
        let is_draining = self.server.handle().is_draining();
        // A draining member can still serve, but its removal may cut the call off.
        if self.is_confidential && self.fails_over && is_draining {
            return Destination::Elsewhere(Error::NotReady);
        }
        let forwarder =
            self.forwarder.filter(|_| self.needs != Needs::OwnQuorum && !self.is_confidential);
        // Wait for at most half the timeout, so that the client has time to try another member.
        let limit = self.timeout.and_then(|timeout| Instant::now().checked_add(timeout / 2));
        let search = || async move { until(limit, forwarder?.search()).await? };
        let upstream =
            if is_draining { search().await } else { forwarder.and_then(Forwarder::upstream) };
        // Forward even serializable reads, so that a client sees its own forwarded writes.
        if let Some(upstream) = upstream {
            return Destination::Peer(upstream);
        }
        let refusal = match until(limit.filter(|_| self.fails_over), self.catch_up()).await {
            Some(Ok(())) => return Destination::Here,
            Some(Err(refusal)) => refusal,
            None => Error::NotReady,
        };
        if let Some(upstream) = search().await {
            return Destination::Peer(upstream);
        }
        // A start is left out, because the refusals of its first moments are ordinary.
        if self.is_confidential && self.server.refuse_at_fault().is_err() {
            self.forwarder.inspect(|forwarder| forwarder.warn_of_secrets());
        }
        self.without_voter(refusal)
    }

    /// Decides for a call that this member would rather not serve, and cannot forward.
    fn without_voter(&self, refusal: Error) -> Destination {
        let has_fault = self.server.refuse_at_fault() == Err(Error::NotReady);
        match self.needs {
            _ if self.server.is_ready() => Destination::Here,
            // The client has asked for this very error.
            _ if self.requires_leader && refusal == RequestError::NoLeader.into() => {
                Destination::Nowhere(refusal)
            }
            // These calls still succeed, and this member may be the client's only endpoint.
            Needs::Data | Needs::Leader if has_fault => Destination::Here,
            _ => Destination::Elsewhere(refusal),
        }
    }

    async fn admit(&self) -> Result<(), Error> {
        if !self.method.is(LEARNER) {
            self.server.admit()?;
        }
        if self.requires_leader {
            self.server.wait_for_leader().await?;
        }
        Ok(())
    }

    /// Waits briefly for this member to become able to serve the call, and fails if it cannot.
    async fn catch_up(&self) -> Result<(), Error> {
        match self.needs {
            Needs::ThisMember | Needs::Membership => self.admit().await,
            _ if self.server.has_diverged() => Err(Error::NotReady),
            Needs::Data | Needs::Changes => {
                self.server.refuse_without_changes()?;
                self.admit().await
            }
            Needs::Leader | Needs::Quorum | Needs::OwnQuorum => {
                self.server.admit()?;
                self.admit().await?;
                self.server.refuse_at_fault()?;
                self.server.wait_for_start().await
            }
        }
    }
}

/// Runs `work`. Returns `None` if it has not finished by the deadline `limit`.
async fn until<T>(limit: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match limit {
        Some(limit) => timeout_at(limit, work).await.ok(),
        None => Some(work.await),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;

    use super::super::methods::METHODS;
    use super::*;
    use crate::handlers::ResponseMemory;
    use crate::node::{Event, Handle, Obstacle, Status};

    /// Where a member with this `obstacle` sends a call if it reaches no ready voter: `H` for here,
    /// `E` for elsewhere, and `N` for nowhere. The member's own reads succeed.
    async fn letter(obstacle: Obstacle, needs: Needs) -> char {
        let (handle, mut ends) = Handle::for_tests(Arc::default(), Vec::new());
        ends.status.send_replace(Arc::new(Status::with(obstacle)));
        tokio::spawn(async move {
            while let Some(Event::Read { reply }) = ends.requests.recv().await {
                let _ = reply.send(Ok(()));
            }
        });
        let memory = ResponseMemory::new(0, std::sync::mpsc::sync_channel(0).0);
        let diversion = Diversion {
            server: &Server::new(handle, memory),
            forwarder: None,
            is_confidential: false,
            method: METHODS.iter().find(|method| method.name == "Put").expect("a method"),
            needs,
            requires_leader: false,
            timeout: None,
            fails_over: true,
        };
        match diversion.destination().await {
            Destination::Here => 'H',
            Destination::Elsewhere(_) => 'E',
            Destination::Nowhere(_) => 'N',
            Destination::Peer(_) => 'P',
        }
    }

    #[tokio::test]
    async fn member_with_a_fault_takes_only_the_calls_that_still_succeed() {
        use Needs::{Changes, Data, Leader, OwnQuorum, Quorum, ThisMember};
        for (obstacle, expected) in [
            (Obstacle::DiskHung, "EENHHH"),
            (Obstacle::Behind, "EENHHH"),
            (Obstacle::NoCommit, "EHNHHH"),
            (Obstacle::Frozen, "EHNHHH"),
            (Obstacle::NoLeader, "EHNEHH"),
            (Obstacle::Halted, "EENEEH"),
            (Obstacle::Election, "HHHHHH"),
            (Obstacle::Returning, "HHHHHH"),
            (Obstacle::Stopping, "HHHHHH"),
        ] {
            let mut found = String::new();
            for needs in [Quorum, Changes, OwnQuorum, Leader, Data, ThisMember] {
                found.push(letter(obstacle, needs).await);
            }
            assert_eq!(found, expected, "{obstacle:?}");
        }
    }

    #[tokio::test]
    async fn draining_member_refuses_a_confidential_call_only_if_its_client_fails_over() {
        for (is_draining, is_confidential, fails_over, is_refused) in [
            (true, true, true, true),
            (true, true, false, false),
            (true, false, true, false),
            (false, true, true, false),
        ] {
            let (handle, _ends) = Handle::for_tests(Arc::default(), Vec::new());
            if is_draining {
                assert_eq!(handle.drain().now_or_never(), None);
            }
            let memory = ResponseMemory::new(0, std::sync::mpsc::sync_channel(0).0);
            let diversion = Diversion {
                server: &Server::new(handle, memory),
                forwarder: None,
                is_confidential,
                method: METHODS.iter().find(|method| method.name == "Put").expect("a method"),
                needs: Needs::Quorum,
                requires_leader: false,
                timeout: None,
                fails_over,
            };
            let is_expected = match diversion.destination().await {
                Destination::Elsewhere(_) => is_refused,
                Destination::Here => !is_refused,
                Destination::Peer(_) | Destination::Nowhere(_) => false,
            };
            assert!(is_expected, "{is_draining} {is_confidential} {fails_over}");
        }
    }
}
