//! Decides whether an *applicant*, a process that asks to join or to be rebuilt, may take a
//! member's place. Settings and credentials get copied, so only the process that answers at the
//! member's address may (ADR 61).
//!
//! Example: a restore drill has a copy of member 1's settings, and an empty directory. It asks to
//! be rebuilt while the real member 1 restarts. Nobody answers at member 1's address, so the drill
//! is refused.

use serde::{Deserialize, Serialize};

use crate::raft::{DirectoryId, NodeId};
use crate::testpoints::mutate;

/// Maximum number of refused applicants that are remembered.
const REFUSED_MAX: usize = 8;
/// How long a refused applicant is remembered. An applicant repeats its request sooner.
const MEMORY_MS: u64 = 30_000;
/// How long an applicant must have been refused to be reported. A new pod's name needs some seconds
/// to resolve.
const REPORTED_AFTER_MS: u64 = 5000;

/// A request for a member's place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Application {
    pub id: NodeId,
    /// The directory id that the applicant offers for a rebuild. It is the same in all requests of
    /// one process.
    pub directory: Option<DirectoryId>,
    /// The IP address from which the request came, as text.
    pub caller: String,
}

/// Who answers at the address that an applicant claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occupant {
    Applicant,
    /// Another process of that member, or another applicant.
    OtherProcess,
    Nobody,
}

/// The applicants that this member has lately refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicants(Vec<Refused>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refused {
    pub(crate) id: u64,
    pub(crate) caller: String,
    /// Not sent to peers, because a directory id is a credential.
    #[serde(skip)]
    directory: Option<DirectoryId>,
    first_ms: u64,
    latest_ms: u64,
}

impl Applicants {
    /// Whether the applicant may take the member's place. Remembers a refusal.
    pub fn admits(&mut self, application: Application, occupant: Occupant, now_ms: u64) -> bool {
        mutate!(ClaimedAddressTrusted => return true);
        let Application { id, directory, caller } = application;
        self.expire(now_ms);
        let is_same = |known: &Refused| (known.id, known.directory) == (id.get(), directory);
        let earlier = self.0.iter().position(is_same).map(|at| self.0.remove(at));
        let is_admitted = occupant == Occupant::Applicant;
        if !is_admitted {
            self.0.truncate(REFUSED_MAX - 1);
            let first_ms = earlier.map_or(now_ms, |earlier| earlier.first_ms);
            self.0.insert(
                0,
                Refused { id: id.get(), caller, directory, first_ms, latest_ms: now_ms },
            );
        }
        is_admitted
    }

    /// Forgets the applicants that have stopped asking.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|refused| now_ms.abs_diff(refused.latest_ms) < MEMORY_MS);
    }

    /// The applicants that keep being refused.
    pub(crate) fn persistent(&self) -> impl Iterator<Item = &Refused> {
        self.0
            .iter()
            .filter(|refused| refused.latest_ms.abs_diff(refused.first_ms) >= REPORTED_AFTER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::Occupant::{Applicant, Nobody, OtherProcess};
    use super::*;

    fn application(directory: Option<u64>) -> Application {
        let (id, directory) = (NodeId::new(1).unwrap(), directory.map(DirectoryId));
        Application { id, directory, caller: "10.0.0.9".to_owned() }
    }

    #[test]
    fn applicant_is_admitted_only_if_it_answers_at_the_address() {
        let mut applicants = Applicants::default();
        let answers = [OtherProcess, Nobody, Applicant]
            .map(|occupant| applicants.admits(application(Some(5)), occupant, 0));
        assert_eq!(answers, [false, false, true]);
        assert_eq!(applicants, Applicants::default());
    }

    #[test]
    fn refused_applicant_is_reported_from_five_seconds_on_until_it_stops_asking() {
        let mut applicants = Applicants::default();
        for (now_ms, reported) in [(0, 0), (4999, 0), (5000, 1)] {
            applicants.admits(application(Some(5)), Nobody, now_ms);
            assert_eq!(applicants.persistent().count(), reported, "after {now_ms} ms");
        }
        applicants.expire(35_000);
        assert_eq!(applicants.persistent().count(), 0);
        for directory in 1..100 {
            applicants.admits(application(Some(directory)), Nobody, 35_000);
        }
        assert_eq!(applicants.0.len(), REFUSED_MAX);
    }
}
