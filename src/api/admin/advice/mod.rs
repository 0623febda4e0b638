//! Advice: the problems that need an operator, each with its effect on clients and its remedy.
//!
//! The console receives it with `/cluster`, and `raft-node doctor` from `/advice`. Neither route
//! needs a login, so advice never names a key.

mod cards;
mod members;
mod quorum;
mod rules;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::handlers::{ClusterView, MemberView};
use crate::node::clock;

use super::Admin;

pub(crate) use members::{Health, MemberHealth};

/// The response of `/advice`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Diagnosis {
    /// The name of the member that produced this diagnosis.
    pub(crate) by: String,
    pub(crate) advice: Vec<Advice>,
    /// The health of each member. Empty if the responder runs a release before 0.5.0.
    #[serde(default)]
    pub(crate) members: Vec<MemberHealth>,
}

/// One problem and its remedy, with findings for the affected members.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Advice {
    /// A stable name, for scripts and for the console's buttons.
    pub(crate) kind: String,
    pub(crate) severity: Severity,
    pub(crate) title: String,
    pub(crate) findings: Vec<Finding>,
    /// The effect of the problem on clients.
    pub(crate) effect: String,
    pub(crate) remedy: String,
    /// A suggested command, or an empty string. It never contains names or other user-supplied
    /// text, so it is safe to paste.
    pub(crate) command: String,
    pub(crate) manual: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    /// Client requests are failing, or data is at risk.
    Critical,
    Warning,
}

/// The evidence for a condition, in one sentence.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) text: String,
    /// The progress of a member that is catching up.
    pub(crate) percent: Option<u64>,
}

/// The advice for the cluster state in `view`, most severe first.
pub(super) fn of(admin: &Admin, view: &ClusterView) -> Vec<Advice> {
    rules::advise(&facts(admin, view))
}

fn facts<'a>(admin: &Admin, view: &'a ClusterView) -> rules::Observations<'a> {
    let handle = admin.server.handle();
    let reached = admin.overview.contacts().into_iter().filter(|peer| peer.reached);
    let store = handle.figures().summary();
    let membership = handle.membership();
    let vacant = membership.directories.iter().filter(|(_, directory)| directory.is_vacant());
    rules::Observations {
        left_behind: vacant.map(|(id, _)| *id).collect(),
        view,
        reached: reached.map(|peer| peer.id).collect(),
        has_leader: handle.status().leader.is_some(),
        alarms: handle.figures().alarms(),
        revision: store.revision,
        is_compacted: store.compacted_revision >= store.revision,
        now_ms: clock::unix_ms(),
    }
}

pub(super) async fn show(State(admin): State<Admin>) -> Response {
    let asked_at = Instant::now();
    let mut views = admin.overview.subscribe();
    // Wait for two updates of the cluster view. The first does not yet show unresponsive members.
    for _ in 0..2 {
        if views.changed().await.is_err() {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        }
    }
    let view = Arc::clone(&views.borrow());
    let local_status = admin.server.handle().status();
    let facts = facts(&admin, &view);
    let readiness = |other: &MemberView| match other.member.id {
        id if id == view.by => Some(local_status.ready),
        id => admin.overview.report_since(id, asked_at).map(|report| report.ready),
    };
    let diagnosis = Diagnosis {
        by: local_status.name.to_string(),
        advice: rules::advise(&facts),
        members: members::health_of_all(&facts, readiness),
    };
    ([(header::CACHE_CONTROL, "no-store")], Json(diagnosis)).into_response()
}
