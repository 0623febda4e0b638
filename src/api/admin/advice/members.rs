//! The health of every member, as this member learns it over the peer port.
//!
//! A client cannot always query each member directly, because an advertised address may not be
//! reachable from the client. For example, the compose cluster advertises ports of its host.

use serde::{Deserialize, Serialize};

use crate::handlers::MemberView;

use super::rules::Observations;

/// One line of `raft-node health --cluster`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberHealth {
    pub(crate) name: String,
    pub(crate) health: Health,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Health {
    /// The member has just reported that it is ready.
    Serving,
    NotServing,
    /// The member has announced its stop, and has not returned.
    Stopped,
    /// The member cannot be reached from the member that produces this diagnosis.
    Unreachable,
    /// The member is reachable, but its report is late.
    #[serde(other)]
    Unknown,
}

/// Determines the health of every member. `readiness` says whether a member is ready. It must
/// return `None` for a report that predates this request, since the member may have hung since.
pub(super) fn health_of_all(
    facts: &Observations<'_>,
    readiness: impl Fn(&MemberView) -> Option<bool>,
) -> Vec<MemberHealth> {
    let health = |view: &MemberView| match readiness(view).filter(|_| view.silent.is_none()) {
        Some(true) => Health::Serving,
        Some(false) => Health::NotServing,
        None if facts.view.awaits_rebuild(view) => Health::NotServing,
        None if facts.is_away(view) && view.has_stopped => Health::Stopped,
        None if facts.is_away(view) => Health::Unreachable,
        None => Health::Unknown,
    };
    let line = |view: &MemberView| MemberHealth {
        name: facts.name(view.member.id.get()),
        health: health(view),
    };
    facts.view.members.iter().map(line).collect()
}
