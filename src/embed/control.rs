//! Queries and fault injection for the whole embedded cluster. These functions need no exclusive
//! access, so they work while another thread stops or starts a member.

use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::runtime::Builder;

use crate::app::{Presence, State};
use crate::kv::{self, Command, LeaseId, LeaseRevokeRequest};
use crate::node::Handle;
use crate::raft::{Role, is_quorum};

use super::links::Links;
use super::{Error, LEADER_TIMEOUT};

const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Control {
    members: Vec<Presence>,
    links: Option<Links>,
}

impl Control {
    pub(super) fn new(members: Vec<Presence>, links: Option<Links>) -> Self {
        Self { members, links }
    }

    pub(super) fn isolate(&self, index: usize) -> Result<(), Error> {
        assert!(index < self.members.len(), "there is no member at index {index}");
        self.links.as_ref().ok_or(Error::NotIsolable)?.isolate(index);
        Ok(())
    }

    pub(super) fn heal(&self, index: usize) {
        if let Some(links) = &self.links {
            links.heal(index);
        }
    }

    /// The members that are not isolated, with their indexes.
    fn connected(&self) -> impl Iterator<Item = (usize, State)> {
        // Ignore the isolation of a sole member, because it is a quorum by itself.
        let links = self.links.as_ref().filter(|_| self.members.len() > 1);
        let states = self.members.iter().map(Presence::get).enumerate();
        states.filter(move |(index, _)| !links.is_some_and(|links| links.is_isolated(*index)))
    }

    fn serving(&self) -> Vec<(usize, Handle)> {
        let serving = |(index, state): (usize, State)| match state {
            State::Up(handle) => Some((index, *handle)),
            State::Down | State::Changing => None,
        };
        self.connected().filter_map(serving).collect()
    }

    /// The index of the leader that a quorum of connected members follows. The leader's own status
    /// is not enough, because it notices the loss of its quorum only after a timeout.
    pub(super) fn current_leader(&self) -> Option<usize> {
        let serving = self.serving();
        let statuses: Vec<_> = serving.iter().map(|(_, handle)| handle.status()).collect();
        let mut members = serving.iter().zip(&statuses);
        let ((index, _), _) = members.find(|((_, handle), leader)| {
            let follows = |id| {
                let follower = statuses.iter().find(|status| status.node_id == id);
                follower.is_some_and(|status| {
                    (status.leader, status.term) == (leader.leader, leader.term)
                })
            };
            leader.role == Role::Leader && is_quorum(&handle.membership(), follows)
        })?;
        Some(*index)
    }

    /// The leader, if all members that run and are not isolated serve under it.
    fn agreed_leader(&self) -> Option<(usize, Handle)> {
        let index = self.current_leader()?;
        let leader = self.members[index].handle()?;
        let id = leader.status().node_id;
        let follows = |(_, state): (usize, State)| match state {
            State::Down => true,
            State::Changing => false,
            State::Up(handle) => {
                let status = handle.status();
                status.is_ready() && status.leader == Some(id)
            }
        };
        self.connected().all(follows).then_some((index, leader))
    }

    /// Waits until all connected members follow one leader, or until `check` fails.
    pub(super) fn await_leader(
        &self,
        check: impl FnMut() -> Result<(), Error>,
    ) -> Result<usize, Error> {
        self.poll(check, |(index, _)| Ok(Some(index)))
    }

    /// Calls `step` repeatedly with the leader that all connected members follow, until `step`
    /// returns a value. Fails if `check` or `step` fails, or after [`LEADER_TIMEOUT`].
    fn poll<T>(
        &self,
        mut check: impl FnMut() -> Result<(), Error>,
        mut step: impl FnMut((usize, Handle)) -> Result<Option<T>, Error>,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while Instant::now() < deadline {
            check()?;
            if let Some(done) = self.agreed_leader().map(&mut step).transpose()?.flatten() {
                return Ok(done);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(Error::NoLeader)
    }

    pub(super) fn transfer_leadership(&self, to: usize) -> Result<(), Error> {
        assert!(to < self.members.len(), "there is no member at index {to}");
        let step = |(index, leader): (usize, Handle)| {
            if index == to {
                return Ok(Some(()));
            }
            let Some((_, target)) = self.serving().into_iter().find(|(at, _)| *at == to) else {
                return Err(Error::Refused {
                    what: format!("transfer leadership to the member at index {to}"),
                    why: "that member is stopped or isolated".to_owned(),
                });
            };
            if target.status().learner {
                let what = format!("transfer leadership to the member at index {to}");
                return Err(Error::Refused { what, why: "that member does not vote".to_owned() });
            }
            // Ignore the outcome and poll again: on a busy machine a transfer can time out, or
            // another member can win.
            let _ = block_on(leader.transfer_leadership(Some(target.status().node_id)))?;
            Ok(None)
        };
        self.poll(|| Ok(()), step)
    }

    pub(super) fn expire_lease(&self, id: i64) -> Result<(), Error> {
        let mut may_be_revoked = false;
        let step = |(_, leader): (usize, Handle)| {
            let revoke = LeaseRevokeRequest { id: LeaseId(id), expired_in: None };
            match block_on(leader.propose(Command::LeaseRevoke(revoke)))?
                .map(|outcome| outcome.answer)
            {
                Ok(Ok(_)) => Ok(Some(())),
                Ok(Err(kv::Error::LeaseNotFound)) if may_be_revoked => Ok(Some(())),
                Ok(Err(kv::Error::LeaseNotFound)) => Err(Error::NoLease(id)),
                Ok(Err(why)) => {
                    Err(Error::Refused { what: format!("end lease {id}"), why: why.to_string() })
                }
                Err(error) => {
                    may_be_revoked |= !error.is_definite();
                    Ok(None)
                }
            }
        };
        self.poll(|| Ok(()), step)
    }
}

/// Blocks on `work` in a new thread, because the calling thread may already be inside a runtime.
fn block_on<T: Send>(work: impl Future<Output = T> + Send) -> io::Result<T> {
    let run = || Ok(Builder::new_current_thread().enable_time().build()?.block_on(work));
    thread::scope(|scope| scope.spawn(run).join().expect("a request does not panic"))
}
