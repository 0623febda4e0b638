//! Advice: the problems that need an operator, each with its effect on clients and its remedy.
//!
//! The console receives it with `/cluster`, `raft-node doctor` from `/advice`, and the alerts as a
//! gauge. None of these needs a login, so advice never names a key.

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

use crate::handlers::{ClusterView, MemberView, Overview};
use crate::node::{Handle, clock};
use crate::telemetry::metrics::ConditionMetrics;

use super::Admin;

pub(crate) use members::{Health, MemberHealth};

/// The response of `/advice`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Diagnosis {
    /// The name of the member that produced this diagnosis.
    pub(crate) by: String,
    pub(crate) advice: Vec<Advice>,
    /// The health of each member.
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

impl Severity {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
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
    rules::advise(&facts(admin.server.handle(), &admin.overview, view))
}

/// Sets the gauge of findings. It uses the members' last reports, which may be some seconds old, so
/// that a scrape sends no message and never waits for a peer.
pub(crate) fn export(handle: &Handle, overview: &Overview, metrics: &ConditionMetrics) {
    let advice = rules::advise(&facts(handle, overview, &overview.view()));
    for card in cards::ALL {
        let is_shown = |one: &&Advice| one.kind == card.kind && one.severity == card.severity;
        let count = advice.iter().find(is_shown).map_or(0, |one| one.findings.len());
        metrics.set_findings(card.kind, card.severity.as_str(), count);
    }
}

fn facts<'a>(
    handle: &Handle,
    overview: &Overview,
    view: &'a ClusterView,
) -> rules::Observations<'a> {
    let reached = overview.contacts().into_iter().filter(|peer| peer.reached);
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
    let facts = facts(admin.server.handle(), &admin.overview, &view);
    let readiness = |other: &MemberView| match other.member.id {
        id if id == view.by => Some(local_status.is_ready()),
        id => admin.overview.report_since(id, asked_at).map(|report| report.ready),
    };
    let diagnosis = Diagnosis {
        by: local_status.name.to_string(),
        advice: rules::advise(&facts),
        members: members::health_of_all(&facts, readiness),
    };
    ([(header::CACHE_CONTROL, "no-store")], Json(diagnosis)).into_response()
}
