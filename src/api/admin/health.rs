//! `/health`: etcd's original health check, whose response load balancers and scripts parse.

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;

use crate::handlers::Consistency;
use crate::kv::AlarmKind;
use crate::node::Obstacle;

use super::probes;
use super::{Admin, query_values, text};

/// This member is healthy if it is ready, has space and no alarm, and a read succeeds. With
/// `?serializable=true` only this member is checked. `?exclude=NOSPACE` ignores a lack of space.
pub(super) async fn show(State(admin): State<Admin>, RawQuery(query): RawQuery) -> Response {
    let serializable = query_values(query.as_deref(), "serializable").first() == Some(&"true");
    let excluded = query_values(query.as_deref(), "exclude");
    let result = check(&admin, &excluded, serializable).await;
    admin.checks.count(result.is_ok());
    match result {
        Ok(()) => text(StatusCode::OK, body(true, "")),
        Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, body(false, &reason) + "\n"),
    }
}

async fn check(admin: &Admin, excluded: &[&str], serializable: bool) -> Result<(), String> {
    let alarms = admin.server.known_alarms();
    let mut alarms = alarms.into_iter().map(|alarm| alarm_name(alarm.kind));
    if let Some(alarm) = alarms.find(|name| !excluded.contains(name)) {
        return Err(format!("ALARM {alarm}"));
    }
    // A full disk raises no alarm, but refuses the same writes as `NOSPACE`. It passes the
    // serializable (liveness) check, because a restart would free no space.
    let is_full = admin.server.handle().disk_space().is_short();
    if is_full && !serializable && !excluded.contains(&alarm_name(AlarmKind::NoSpace)) {
        return Err("DISK FULL".to_owned());
    }
    if !serializable && admin.server.require_leader().is_err() {
        return Err("RAFT NO LEADER".to_owned());
    }
    // A member without recent data passes the serializable check, because that check is used as a
    // liveness probe, and a restart would not help.
    if serializable && admin.server.refuse_without_recent_data().is_err() {
        return Ok(());
    }
    let consistency =
        if serializable { Consistency::Serializable } else { Consistency::Linearizable };
    let read = probes::read(&admin.server, consistency).await;
    // As in etcd, a learner is healthy, and the alarms above can be excluded.
    let counts =
        |obstacle| !serializable && !matches!(obstacle, Obstacle::Learner | Obstacle::Corrupt);
    let healthy = read.and_then(|()| probes::is_clear(&admin.server, counts));
    healthy.map_err(|error| format!("RANGE ERROR:{error}"))
}

/// The name of this kind of alarm in etcd.
pub(super) const fn alarm_name(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}

/// The body in etcd's form. `health` is a string, not a boolean, because clients compare it as
/// text.
fn body(healthy: bool, reason: &str) -> String {
    serde_json::json!({ "health": healthy.to_string(), "reason": reason }).to_string()
}

#[cfg(test)]
mod tests {
    use super::body;

    #[test]
    fn health_response_body_is_identical_to_etcds() {
        assert_eq!(body(true, ""), r#"{"health":"true","reason":""}"#);
        assert_eq!(
            body(false, "RAFT NO LEADER"),
            r#"{"health":"false","reason":"RAFT NO LEADER"}"#
        );
    }
}
