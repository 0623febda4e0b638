//! Which calls a member takes while it starts, joins, is rebuilt, or is a replica that is behind.
//!
//! Each refusal here comes before the call has any effect, so another member can serve the call
//! instead (ADR 51).

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use crate::node::RequestError;
use crate::raft::NodeId;

use super::{Error, Server};

/// How long a call waits at a member that has a leader, and still catches up after its start. That
/// usually takes milliseconds, but minutes if the member needs a snapshot.
const CATCH_UP_WAIT: Duration = Duration::from_millis(250);

/// A member that hangs delays its own removal by this much.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl Server {
    /// For the server of a start that has no node yet.
    #[must_use]
    pub(crate) fn without_node(self) -> Self {
        Self { has_node: false, ..self }
    }

    /// Whether this member serves every call itself, without a wait for a leader or for its start.
    pub(crate) fn is_ready(&self) -> bool {
        let status = self.handle.status();
        status.ready && !status.removed && !self.handle.is_draining()
    }

    /// Whether this member starts, joins, is rebuilt, is removed, or is a stale replica. A halted
    /// member, and a learner that an operator asked for, stay as they are until the operator acts.
    pub(crate) fn is_in_passing_state(&self) -> bool {
        let status = self.handle.status();
        match self.admit() {
            _ if status.halted_before.is_some() => false,
            Ok(()) => status.lacks_data || !status.applied_at_start || self.handle.is_draining(),
            Err(error) => error != Error::Learner,
        }
    }

    /// Rejects a call that only voters and replicas serve, unless this member is one of these now.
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

    /// Waits until this member has caught up after its start. A write that is proposed earlier may
    /// time out, and then its client cannot know whether a retry is safe.
    pub(crate) async fn wait_for_start(&self) -> Result<(), Error> {
        let status = self.handle.status();
        if status.applied_at_start && !status.lacks_data {
            return Ok(());
        }
        // Boxed, so that the future of every request stays small.
        Box::pin(self.catch_up()).await
    }

    async fn catch_up(&self) -> Result<(), Error> {
        // A halted member never catches up, so the client gets that reason.
        self.refuse_when_halted()?;
        let mut read = pin!(self.handle.read_index());
        loop {
            // Without a leader, the read waits for the election.
            let had_leader = self.handle.status().leader.is_some();
            match timeout(CATCH_UP_WAIT, &mut read).await {
                Ok(Err(_)) if self.handle.status().lacks_data => return Err(Error::NotReady),
                Ok(outcome) => return Ok(outcome?),
                Err(_) if had_leader => return Err(Error::NotReady),
                Err(_) => {}
            }
        }
    }

    /// Rejects a request that is answered from this member's store alone, if the store lacks the
    /// cluster's data.
    pub(crate) fn refuse_without_data(&self) -> Result<(), Error> {
        if self.handle.status().lacks_data { Err(Error::NotReady) } else { Ok(()) }
    }

    /// Like [`Self::refuse_without_data`], and also at a replica whose store may be older than
    /// `RAFT_REPLICA_MAX_LAG`.
    pub(crate) fn refuse_without_recent_data(&self) -> Result<(), Error> {
        self.refuse_without_data()?;
        self.refuse_when_stale()
    }

    fn refuse_when_stale(&self) -> Result<(), Error> {
        if self.handle.is_stale() { Err(Error::ReplicaStale) } else { Ok(()) }
    }

    /// Rejects serializable reads and watches while the state machine is halted, since their data
    /// would become ever more stale.
    pub fn refuse_when_halted(&self) -> Result<(), Error> {
        match self.handle.status().halted_before {
            Some(_) => Err(RequestError::ApplyHalted.into()),
            None => Ok(()),
        }
    }

    /// Rejects a request that learners do not serve, if this member is a learner and no replica.
    pub fn refuse_at_learner(&self) -> Result<(), Error> {
        let status = self.handle.status();
        if status.learner && !status.replica { Err(Error::Learner) } else { Ok(()) }
    }

    /// Like [`Self::require_leader`], but first waits for an election, as long as an open stream
    /// does.
    pub(crate) async fn wait_for_leader(&self) -> Result<(), Error> {
        let (mut health, mut leaderless) = (self.health.changes(), self.health.leaderless());
        tokio::select! {
            biased;
            Ok(_) = health.wait_for(|status| status.leader.is_some()) => return Ok(()),
            _ = leaderless.wait_for(|is_leaderless| *is_leaderless) => {}
        }
        self.require_leader()
    }

    /// Prepares the removal of `member`. The leader ignores a removed member, so the calls in
    /// progress there would time out.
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

    /// Resolves once this member stops without the cluster's data, as it does before a rebuild. No
    /// call should hold up that stop with a wait for the data.
    pub(crate) async fn stop_without_data(&self) {
        drop(self.health.changes().wait_for(|now| now.shutting_down && now.lacks_data).await);
    }

    /// Ends the streams of clients. A leader that stops does so only after the leadership transfer,
    /// so that the streams find a leader at their next member.
    pub(crate) fn end_streams(&self) {
        self.health.set_stopping();
        self.watches.end_streams();
    }

    /// Rejects a request that requires a leader, if this member knows none. A member that starts or
    /// stops cannot tell whether the cluster has a leader, and `no leader` would end a watch.
    pub fn require_leader(&self) -> Result<(), Error> {
        let status = self.handle.status();
        match status.leader {
            Some(_) => Ok(()),
            None if !status.applied_at_start || status.shutting_down => Err(Error::NotReady),
            None => Err(RequestError::NoLeader.into()),
        }
    }
}
