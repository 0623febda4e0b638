//! `/livez` and `/readyz`: named checks, each also available under its own path.
//!
//! A member is alive if a restart would not help it, and ready if it should receive requests. The
//! names and texts are those of etcd, which lacks the checks `event_loop` and `started`. Each
//! [`Obstacle`] fails a check of `/readyz`.

use std::fmt::Write as _;
use std::time::Duration;

use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;

use crate::handlers::{self, Consistency, Server};
use crate::node::{Obstacle, Status};

use super::{Admin, query_values, text};

/// A check, which succeeds or fails with a reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// The event loop has run recently.
    EventLoop,
    /// Checks that no CORRUPT alarm names this member. (Damage on disk stops the process instead.)
    DataCorruption,
    /// Checks that the local store is readable. A member without data passes this check, since a
    /// restart would not help it.
    StoreRead,
    /// A client's serializable read succeeds.
    SerializableRead,
    /// A client's linearizable read succeeds, and writes are committed.
    LinearizableRead,
    /// Checks that the member still applies entries. Applying halts at a committed entry that this
    /// release is too old to understand.
    Apply,
    /// This member is a voter or a replica.
    NonLearner,
    /// This member has applied all that was committed when it started, and is not leaving.
    Started,
}

const LIVEZ: &[Check] = &[Check::EventLoop, Check::StoreRead];

const READYZ: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::Apply,
    Check::NonLearner,
    Check::Started,
];

/// A write that locks the store for longer than this counts as hung. The slowest legitimate write,
/// loading a snapshot, takes seconds per gigabyte.
const WRITE_TIME_MAX: Duration = Duration::from_mins(5);

/// Fails if one write has locked the store for longer than `WRITE_TIME_MAX`. A merely slow write
/// does not fail the check, because a restart would only repeat that write.
fn store_is_readable(server: &Server) -> Result<(), String> {
    check_write_time(server.handle().store_gate().closed_for())
}

fn check_write_time(held: Duration) -> Result<(), String> {
    if held > WRITE_TIME_MAX {
        return Err(format!("the store has been locked by one write for {} s", held.as_secs()));
    }
    Ok(())
}

/// The check of `/readyz` that `obstacle` fails.
const fn check_of(obstacle: Obstacle) -> Check {
    use Obstacle::{
        AuthenticationOff, Behind, Corrupt, DiskHung, Draining, Election, Frozen, Halted, Learner,
        NoCommit, NoData, NoLeader, Removed, Returning, Stale, Starting, Stopping,
    };
    match obstacle {
        Corrupt => Check::DataCorruption,
        Halted => Check::Apply,
        Learner => Check::NonLearner,
        Starting | Stopping | Draining | Removed => Check::Started,
        NoData | Stale => Check::SerializableRead,
        Frozen | DiskHung | NoLeader | Election | Behind | NoCommit | Returning
        | AuthenticationOff => Check::LinearizableRead,
    }
}

/// Describes `obstacle`, with etcd's text if etcd has one.
fn reason(server: &Server, status: &Status, obstacle: Obstacle) -> String {
    match (obstacle, status.halted_before) {
        (Obstacle::Corrupt, _) => "alarm activated: CORRUPT".to_owned(),
        (Obstacle::Learner, _) => "not supported for learner".to_owned(),
        (Obstacle::NoLeader | Obstacle::Election, _) => "etcdserver: no leader".to_owned(),
        (Obstacle::Stale, _) => handlers::REPLICA_STALE.to_owned(),
        (Obstacle::Halted, Some(index)) => {
            format!("log entry {index} is not understood by this release: upgrade this member")
        }
        (Obstacle::NoData, _) => {
            let conditions = server.handle().conditions();
            let awaited = conditions.start_awaits.as_ref().or(conditions.survey_awaits.as_ref());
            let awaited = awaited.map_or_default(|awaited| format!(": it {awaited}"));
            format!("this member {obstacle}{awaited}")
        }
        _ => format!("this member {obstacle}"),
    }
}

/// Fails with the first obstacle that `counts`.
pub(super) fn is_clear(server: &Server, counts: impl Fn(Obstacle) -> bool) -> Result<(), String> {
    let status = server.handle().status();
    let obstacle = status.obstacles().find(|obstacle| counts(*obstacle));
    obstacle.map_or(Ok(()), |obstacle| Err(reason(server, &status, obstacle)))
}

/// Checks that a read with this consistency would succeed, without reading a key. As in etcd, a
/// linearizable read stands for the ability to commit, and it waits for an election.
pub(super) async fn read(server: &Server, consistency: Consistency) -> Result<(), String> {
    // Fail at once at an obstacle, because the read could block the probe until its timeout.
    is_clear(server, |obstacle| match check_of(obstacle) {
        Check::SerializableRead => true,
        Check::LinearizableRead => {
            consistency == Consistency::Linearizable && obstacle != Obstacle::Election
        }
        _ => false,
    })?;
    server.wait_for(consistency).await.map_err(|error| match error {
        handlers::Error::Request(error) => format!("etcdserver: {error}"),
        handlers::Error::NotReady => handlers::NOT_READY.to_owned(),
        handlers::Error::ReplicaStale => handlers::REPLICA_STALE.to_owned(),
        other => format!("{other:?}"),
    })?;
    store_is_readable(server)
}

pub(super) async fn livez(State(admin): State<Admin>, RawQuery(query): RawQuery) -> Response {
    answer(&admin.server, LIVEZ, query.as_deref()).await
}

pub(super) async fn readyz(State(admin): State<Admin>, RawQuery(query): RawQuery) -> Response {
    answer(&admin.server, READYZ, query.as_deref()).await
}

pub(super) async fn livez_one(
    State(admin): State<Admin>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    answer_one(&admin.server, LIVEZ, &name, query.as_deref()).await
}

pub(super) async fn readyz_one(
    State(admin): State<Admin>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    answer_one(&admin.server, READYZ, &name, query.as_deref()).await
}

/// Runs all checks except those in `?exclude=`.
async fn answer(server: &Server, checks: &[Check], query: Option<&str>) -> Response {
    let excluded = query_values(query, "exclude");
    let checks: Vec<Check> =
        checks.iter().copied().filter(|check| !excluded.contains(&check.name())).collect();
    run(server, &checks, query).await
}

/// Runs the check with this name. `?exclude=` has no effect here.
async fn answer_one(
    server: &Server,
    checks: &[Check],
    name: &str,
    query: Option<&str>,
) -> Response {
    match checks.iter().find(|check| check.name() == name) {
        Some(check) => run(server, &[*check], query).await,
        None => text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
    }
}

async fn run(server: &Server, checks: &[Check], query: Option<&str>) -> Response {
    let mut report = String::new();
    let mut passed = true;
    for check in checks {
        let written = match check.run(server).await {
            Ok(()) => writeln!(report, "[+]{} ok", check.name()),
            Err(reason) => {
                passed = false;
                writeln!(report, "[-]{} failed: {reason}", check.name())
            }
        };
        written.expect("writing to a string succeeds");
    }
    if !passed {
        // A failure lists all checks, even without `?verbose`. The extra newline matches etcd,
        // where Go's `http.Error` appends one.
        return text(StatusCode::SERVICE_UNAVAILABLE, report + "\n");
    }
    if query_values(query, "verbose").is_empty() {
        report.clear();
    }
    text(StatusCode::OK, report + "ok\n")
}

impl Check {
    const fn name(self) -> &'static str {
        match self {
            Self::EventLoop => "event_loop",
            Self::DataCorruption => "data_corruption",
            Self::StoreRead | Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::Apply => "apply",
            Self::NonLearner => "non_learner",
            Self::Started => "started",
        }
    }

    async fn run(self, server: &Server) -> Result<(), String> {
        match self {
            Self::EventLoop if server.handle().status().alive => Ok(()),
            Self::EventLoop => Err("the event loop is stalled".to_owned()),
            Self::StoreRead => store_is_readable(server),
            Self::SerializableRead => read(server, Consistency::Serializable).await,
            Self::LinearizableRead => read(server, Consistency::Linearizable).await,
            Self::DataCorruption | Self::Apply | Self::NonLearner | Self::Started => {
                is_clear(server, |obstacle| check_of(obstacle) == self)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_probe_fails_when_a_write_locks_the_store_for_too_long() {
        assert_eq!(check_write_time(Duration::from_mins(4)), Ok(()));
        let hung = check_write_time(Duration::from_mins(6));
        assert_eq!(hung, Err("the store has been locked by one write for 360 s".to_owned()));
    }
}
