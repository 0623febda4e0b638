//! Decides which calls a member accepts while it is not ready.
//!
//! Each refusal here comes before the call has any effect, so another member can serve the call
//! instead (ADR 51).

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use crate::node::status::Lag;
use crate::node::{Obstacle, RequestError, Status};
use crate::raft::NodeId;

use super::{Error, Server};

/// How long a call waits for a newly started member to catch up, once a leader is known. Catching
/// up usually takes milliseconds, but minutes if the member needs a snapshot.
const CATCH_UP_WAIT: Duration = Duration::from_millis(250);

/// How long the removal of a member waits for that member to drain its calls.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl Server {
    /// Marks this server as a startup placeholder whose node does not exist yet.
    #[must_use]
    pub(crate) fn without_node(self) -> Self {
        Self { has_node: false, ..self }
    }

    /// Whether this member can serve every call itself, without waiting for a leader or startup.
    pub(crate) fn is_ready(&self) -> bool {
        self.handle.status().is_ready()
    }

    /// Whether this member sends its clients' calls to other members. Every obstacle has that
    /// effect, unless the member still answers a call as well as another member would.
    pub(crate) fn diverts_calls(&self) -> bool {
        let status = self.handle.status();
        match status.obstacle() {
            // A call waits for the next leader or for root, and a stopping member answers its last
            // calls.
            None | Some(Obstacle::Election | Obstacle::AuthenticationOff | Obstacle::Stopping) => {
                false
            }
            // A learner that an operator asked for refuses as in etcd.
            Some(Obstacle::Learner) => !self.handle.membership().stays_learner(status.node_id),
            // A client's alarm concerns every member, and one of them must take its disarming.
            Some(Obstacle::Corrupt) => self.has_diverged(),
            Some(_) => true,
        }
    }

    /// Rejects a call that needs a quorum, if a fault would make it fail or time out here. Other
    /// obstacles often end within moments, so a call may wait for that.
    pub(crate) fn refuse_at_fault(&self) -> Result<(), Error> {
        use Obstacle::{Behind, DiskHung, Frozen, Halted, NoCommit, NoLeader};
        match self.handle.status().obstacle() {
            Some(Halted) => Err(RequestError::ApplyHalted.into()),
            Some(NoLeader) => Err(RequestError::NoLeader.into()),
            Some(Frozen | DiskHung | Behind | NoCommit) => Err(Error::NotReady),
            _ => Ok(()),
        }
    }

    /// Rejects a call unless this member is currently a voter or an up-to-date replica.
    pub(crate) fn admit(&self) -> Result<(), Error> {
        let status = self.handle.status();
        if !self.has_node || status.removed || (status.learner && status.lacks_data) {
            Err(Error::NotReady)
        } else if status.replica {
            self.refuse_when_stale()
        } else if !status.learner {
            Ok(())
        } else if self.handle.membership().stays_learner(status.node_id) {
            Err(Error::Learner)
        } else {
            Err(Error::NotReady)
        }
    }

    /// Waits until this member has caught up after its start, or after it was cut off. A write that
    /// is proposed earlier may time out, and then its client cannot know whether a retry is safe.
    pub(crate) async fn wait_for_start(&self) -> Result<(), Error> {
        let status = self.handle.status();
        if status.applied_at_start && !status.lacks_data && status.lag != Lag::Unknown {
            return Ok(());
        }
        // Boxed, so that the future of every request stays small.
        Box::pin(self.catch_up()).await
    }

    async fn catch_up(&self) -> Result<(), Error> {
        // Fail at once if the member is halted, because it would never catch up.
        self.refuse_when_halted()?;
        let mut read = pin!(self.handle.read_index());
        loop {
            // `CATCH_UP_WAIT` applies only while a leader is known. During an election, keep
            // waiting.
            let had_leader = self.handle.status().leader.is_some();
            match timeout(CATCH_UP_WAIT, &mut read).await {
                Ok(Err(_)) if self.handle.status().lacks_data => return Err(Error::NotReady),
                Ok(outcome) => return Ok(outcome?),
                Err(_) if had_leader => return Err(Error::NotReady),
                Err(_) => {}
            }
        }
    }

    /// Rejects a local read if this member's store does not have the cluster's data yet.
    pub(crate) fn refuse_without_data(&self) -> Result<(), Error> {
        if self.handle.status().lacks_data { Err(Error::NotReady) } else { Ok(()) }
    }

    /// Rejects a local read if this member lacks the cluster's data, or is a replica that may lag
    /// by more than `RAFT_REPLICA_MAX_LAG`.
    pub(crate) fn refuse_without_recent_data(&self) -> Result<(), Error> {
        self.refuse_without_data()?;
        self.refuse_when_stale()
    }

    fn refuse_when_stale(&self) -> Result<(), Error> {
        if self.handle.is_stale() { Err(Error::ReplicaStale) } else { Ok(()) }
    }

    /// Rejects serializable reads and watches while the state machine is halted, since their data
    /// would become ever more stale.
    pub(crate) fn refuse_when_halted(&self) -> Result<(), Error> {
        match self.handle.status().halted_before {
            Some(_) => Err(RequestError::ApplyHalted.into()),
            None => Ok(()),
        }
    }

    /// Rejects a watch if this member's store does not follow the cluster's.
    pub(crate) fn refuse_without_changes(&self) -> Result<(), Error> {
        self.refuse_without_data()?;
        standstill(&self.handle.status()).map_or(Ok(()), Err)
    }

    /// Like [`Self::require_leader`], but first waits for an election. The timeout is the same as
    /// for open streams that require a leader.
    pub(crate) async fn wait_for_leader(&self) -> Result<(), Error> {
        let (mut health, mut leaderless) = (self.health.changes(), self.health.leaderless());
        tokio::select! {
            biased;
            Ok(_) = health.wait_for(|status| status.leader.is_some()) => return Ok(()),
            _ = leaderless.wait_for(|is_leaderless| *is_leaderless) => {}
        }
        self.require_leader()
    }

    /// Lets the in-flight calls at `member` finish before that member is removed. They would time
    /// out afterwards, because the leader ignores a removed member.
    pub(crate) async fn drain(&self, member: NodeId) {
        let drained = async {
            if member == self.handle.status().node_id {
                self.handle.drain().await;
            } else if let Some(calls) = &self.transfers {
                calls.drain(member).await;
            }
        };
        drop(timeout(DRAIN_TIMEOUT, drained).await);
    }

    /// Resolves once this member is shutting down and lacks the cluster's data, as happens before a
    /// rebuild. Calls that wait for the data must give up then, or they would delay the shutdown.
    pub(crate) async fn stop_without_data(&self) {
        drop(self.health.changes().wait_for(|now| now.shutting_down && now.lacks_data).await);
    }

    /// Ends all client streams. A stopping leader calls this only after its leadership transfer, so
    /// that clients find a leader when they reconnect to another member.
    pub(crate) fn end_streams(&self) {
        self.health.set_stopping();
        self.watches.end_streams();
    }

    /// Rejects a request if this member knows no leader. During startup and shutdown the error is
    /// `NotReady`, because the cluster may well have a leader. `NoLeader` would make a client give
    /// up its watch.
    pub(crate) fn require_leader(&self) -> Result<(), Error> {
        let status = self.handle.status();
        match status.leader {
            Some(_) => Ok(()),
            None if !status.applied_at_start || status.shutting_down => Err(Error::NotReady),
            None => Err(RequestError::NoLeader.into()),
        }
    }
}

/// Why this member's watches miss the cluster's changes, if they do. A member that reaches no
/// ready voter cannot tell, so as in etcd it ends only the watches that require a leader.
pub(super) fn standstill(status: &Status) -> Option<Error> {
    if status.halted_before.is_some() {
        Some(RequestError::ApplyHalted.into())
    } else if status.circumstances.is_stale {
        Some(Error::ReplicaStale)
    } else {
        status.is_left_behind().then_some(Error::NotReady)
    }
}
