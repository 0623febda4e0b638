//! Backs off between attempts to connect to a peer, and logs why the peer cannot be reached.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info};

use crate::net::backoff::Backoff;
use crate::net::dial::{ConnectionFailure, FailureKind};
use crate::transport::decode::Lane;
use crate::transport::log::{ADDRESS_HINT, LISTEN_HINT, Line, OWN_ADDRESS_HINT};
use crate::transport::peer::Peer;
use crate::transport::peers::Peers;

/// A connection that lasted this long resets the backoff.
const STABLE_CONNECTION: Duration = Duration::from_secs(1);
/// On first contact, a peer dials this member back to verify its address. A line is logged if
/// that has not succeeded within this time.
const FIRST_CONTACT: Duration = Duration::from_secs(5);
/// The grace period after this member starts or a connection breaks. Failed dials are not logged
/// during this period.
const BRIEF_ABSENCE: Duration = Duration::from_secs(3);
/// How long a peer that stopped gracefully may stay unreachable before failed dials are logged.
const PLANNED_ABSENCE: Duration = Duration::from_mins(1);

/// Why an established session ended.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Disconnect {
    /// The peer closed a stream gracefully, as it does when it stops.
    #[error("closed by the peer")]
    Closed,
    #[error("{0}")]
    Failed(String),
}

/// How a session ended.
pub(super) enum End {
    /// The connection failed.
    NotReached(ConnectionFailure),
    /// The peer refused the session, because it has not verified this member's address yet. The
    /// peer now dials this member to do so.
    NotMet(String),
    /// The session was established, and broke after `lived`.
    Broke { why: Disconnect, lived: Duration },
}

impl From<String> for End {
    fn from(why: String) -> Self {
        Self::NotReached(why.into())
    }
}

impl From<ConnectionFailure> for End {
    fn from(failure: ConnectionFailure) -> Self {
        Self::NotReached(failure)
    }
}

/// Waits with backoff between attempts to connect to a peer, and logs the failures.
pub(super) struct Redial<'a> {
    peers: &'a Peers,
    peer: &'a Peer,
    lane: Lane,
    backoff: Backoff,
    /// When the last session began.
    dialled: Instant,
    /// Since when the peer has been refusing connections because it has not verified this member's
    /// address yet ([`End::NotMet`]).
    unmet_since: Option<Instant>,
    /// The reason and the hint of the last logged dial failure. An identical failure is not logged
    /// again.
    last_logged: Option<(String, Option<&'static str>)>,
    /// The end of the grace period in which failed dials are not logged. Members start at slightly
    /// different times, and a broken connection has already been logged.
    quiet_until: Instant,
}

impl<'a> Redial<'a> {
    pub(super) fn new(peers: &'a Peers, peer: &'a Peer, lane: Lane) -> Self {
        let backoff = Backoff::new(peers.config.redial_min, peers.config.redial_max);
        let dialled = Instant::now();
        Self {
            peers,
            peer,
            lane,
            backoff,
            dialled,
            unmet_since: None,
            last_logged: None,
            quiet_until: dialled + BRIEF_ABSENCE,
        }
    }

    pub(super) async fn pause(&mut self, end: End) {
        match end {
            End::NotReached(failure) => {
                self.unmet_since = None;
                let is_refused = failure.kind == FailureKind::Refused;
                self.not_reached(failure.text, is_refused.then_some(LISTEN_HINT));
            }
            End::NotMet(why) => {
                let since = *self.unmet_since.get_or_insert_with(Instant::now);
                if since.elapsed() > FIRST_CONTACT {
                    self.not_reached(why, Some(OWN_ADDRESS_HINT));
                }
            }
            End::Broke { why, lived } => {
                let absence =
                    if why == Disconnect::Closed { PLANNED_ABSENCE } else { BRIEF_ABSENCE };
                let why = why.to_string();
                debug!(peer = self.peer.id.get(), lane = ?self.lane, why, "connection broke");
                self.quiet_until = Instant::now() + absence;
                self.last_logged = None;
                self.unmet_since = None;
                if lived >= STABLE_CONNECTION {
                    self.backoff.reset();
                }
            }
        }
        let (peer, lane) = (self.peer, self.lane);
        // Keep dials at least `redial_min` apart, so that incoming calls with the peer's id cannot
        // trigger unlimited dials.
        let earliest = self.dialled + self.peers.config.redial_min;
        let woken = async move {
            peer.redial(lane).notified().await;
            tokio::time::sleep_until(earliest).await;
        };
        tokio::select! {
            () = tokio::time::sleep(self.backoff.wait()) => {}
            () = woken => self.backoff.reset(),
        }
        self.dialled = Instant::now();
    }

    fn not_reached(&mut self, why: String, hint: Option<&'static str>) {
        self.peers.counters.dials_failed.add();
        let is_calling = self.peer.is_unproven();
        let hint = if is_calling { Some(ADDRESS_HINT) } else { hint };
        let line = (why, hint);
        let is_expected = Instant::now() < self.quiet_until;
        if self.lane == Lane::Control
            && (is_calling || !is_expected)
            && self.last_logged.as_ref() != Some(&line)
            && self.peers.log.admits(self.peer.id, Line::NotReached)
        {
            let (peer, addr) = (self.peer.id.get(), self.peer.addr());
            info!(peer, addr, why = line.0, hint, "peer not reached; retrying");
            self.last_logged = Some(line);
        }
    }
}
