//! Backs off between attempts to connect to a peer, and logs why the peer cannot be reached.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info};

use crate::net::backoff::Backoff;
use crate::net::dial::{ConnectionFailure, FailureKind};
use crate::telemetry::condition_log::REPEAT_INTERVAL;
use crate::transport::TokenHash;
use crate::transport::decode::Lane;
use crate::transport::log::{ADDRESS_HINT, LISTEN_HINT, Line, OWN_ADDRESS_HINT};
use crate::transport::occupancy::Answer;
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
    /// A process answered, and one side refused the other.
    Refused { answer: Answer<TokenHash>, why: String },
    /// The peer refused the session, because it has not verified this member's address yet. The
    /// peer now dials this member to do so.
    NotMet { process: TokenHash, why: String },
    /// The session was established, and broke after `lived`.
    Broke { why: Disconnect, lived: Duration },
}

impl End {
    /// What the attempt to open a session has found at the peer's address.
    pub(super) fn answer(&self) -> Answer<TokenHash> {
        match self {
            Self::Refused { answer, .. } => *answer,
            Self::NotMet { process, .. } => Answer::Member(*process),
            Self::NotReached(_) | Self::Broke { .. } => Answer::Nobody,
        }
    }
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

/// What keeps this member from a peer. Each has its own remedy, whereas the many errors for a peer
/// that does not answer all mean the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    NoAnswer,
    /// The peer answers, but one side does not accept the other.
    Refusal,
    /// The peer calls this member, but cannot be dialled at its address.
    WrongAddress,
}

/// The failed dials that were logged during one outage.
#[derive(Default)]
struct OutageLog(BTreeMap<Obstacle, Logged>);

struct Logged {
    at: Instant,
    why: String,
}

impl OutageLog {
    /// Whether a failure is worth a line: its obstacle is new, or its text has changed and the last
    /// line about that obstacle is a minute old.
    fn is_news(&self, obstacle: Obstacle, why: &str, now: Instant) -> bool {
        self.0.get(&obstacle).is_none_or(|last| last.why != why && now - last.at >= REPEAT_INTERVAL)
    }

    fn note(&mut self, obstacle: Obstacle, why: String, at: Instant) {
        self.0.insert(obstacle, Logged { at, why });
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
    outage: OutageLog,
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
            outage: OutageLog::default(),
            quiet_until: dialled + BRIEF_ABSENCE,
        }
    }

    pub(super) async fn pause(&mut self, end: End) {
        match end {
            End::NotReached(failure) => {
                self.unmet_since = None;
                let (obstacle, hint) = match failure.kind {
                    // A peer that was stopped does not listen, and that needs no hint.
                    FailureKind::Refused if !self.peer.contact.has_stopped() => {
                        (Obstacle::NoAnswer, Some(LISTEN_HINT))
                    }
                    FailureKind::NoTls | FailureKind::WrongName | FailureKind::UnknownCa => {
                        (Obstacle::Refusal, None)
                    }
                    FailureKind::Refused | FailureKind::Timeout | FailureKind::Other => {
                        (Obstacle::NoAnswer, None)
                    }
                };
                self.not_reached(obstacle, failure.text, hint);
            }
            End::Refused { why, .. } => {
                self.unmet_since = None;
                self.not_reached(Obstacle::Refusal, why, None);
            }
            End::NotMet { why, .. } => {
                let since = *self.unmet_since.get_or_insert_with(Instant::now);
                if since.elapsed() > FIRST_CONTACT {
                    self.not_reached(Obstacle::Refusal, why, Some(OWN_ADDRESS_HINT));
                }
            }
            End::Broke { why, lived } => {
                let absence =
                    if why == Disconnect::Closed { PLANNED_ABSENCE } else { BRIEF_ABSENCE };
                let why = why.to_string();
                debug!(peer = self.peer.id.get(), lane = ?self.lane, why, "connection broke");
                self.quiet_until = Instant::now() + absence;
                self.outage = OutageLog::default();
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

    fn not_reached(&mut self, obstacle: Obstacle, why: String, hint: Option<&'static str>) {
        self.peers.counters.dials_failed.add();
        let (now, is_calling) = (Instant::now(), self.peer.is_unproven());
        let (obstacle, hint) = match obstacle {
            Obstacle::NoAnswer if is_calling => (Obstacle::WrongAddress, Some(ADDRESS_HINT)),
            _ if is_calling => (obstacle, Some(ADDRESS_HINT)),
            _ => (obstacle, hint),
        };
        if self.lane == Lane::Control
            && (is_calling || now >= self.quiet_until)
            && self.outage.is_news(obstacle, &why, now)
            && self.peers.log.admits(self.peer.id, Line::NotReached)
        {
            let (peer, addr) = (self.peer.id.get(), self.peer.addr());
            info!(peer, addr, why, hint, "peer not reached; retrying");
            self.outage.note(obstacle, why, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Obstacle::{NoAnswer, Refusal};
    use super::*;

    #[test]
    fn changing_error_text_is_logged_once_a_minute_but_a_new_obstacle_at_once() {
        let (mut outage, start) = (OutageLog::default(), Instant::now());
        for (second, obstacle, why, expected) in [
            (0, NoAnswer, "no route to host", true),
            (5, NoAnswer, "deadline has elapsed", false),
            (10, Refusal, "another cluster", true),
            (59, NoAnswer, "no such name", false),
            (60, NoAnswer, "no such name", true),
            (600, NoAnswer, "no such name", false),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(outage.is_news(obstacle, why, now), expected, "after {second} s");
            if expected {
                outage.note(obstacle, why.to_owned(), now);
            }
        }
    }
}
