//! One endpoint for all members, like a TCP load balancer with health checks.

use super::{BACKOFF, Route, relay};
use crate::lab::faults::Kind;
use crate::lab::history::Role;
use crate::lab::run::Stage;
use crate::shared::cluster::port::Port;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// After this many failed checks in a row, the connections to a member are closed.
const FAILURES_MAX: u32 = 4;

/// Gives each connection to the next healthy member of the `routes`.
pub async fn serve(port: Port, routes: Vec<Route>, stage: Arc<Stage>) {
    let mut last = 0;
    loop {
        let Ok(listener) = port.listen() else {
            sleep(BACKOFF).await;
            continue;
        };
        loop {
            let Ok((caller, _)) = listener.accept().await else {
                sleep(BACKOFF).await;
                continue;
            };
            let in_turn = || (1..=stage.size).map(|step| (last + step) % stage.size);
            let listening = in_turn().find(|member| stage.listening.borrow()[*member]);
            let healthy = in_turn().find(|member| is_healthy(&stage, *member));
            last = healthy.or(listening).unwrap_or(last);
            let eviction = eviction(stage.clone(), last);
            tokio::spawn(relay(caller, routes[last].clone(), stage.clone(), eviction));
        }
    }
}

fn is_healthy(stage: &Stage, member: usize) -> bool {
    let role = stage.history().etcd.lanes[member].last().map(|(_, role)| *role);
    matches!(role, Some(Role::Leader | Role::Follower))
        && stage.listening.borrow()[member]
        && !stage.is_active(Kind::Silent, member)
}

/// Completes once `member` has failed `FAILURES_MAX` health checks in a row and another member is
/// healthy.
async fn eviction(stage: Arc<Stage>, member: usize) {
    let mut failures = 0;
    while failures < FAILURES_MAX || !(0..stage.size).any(|other| is_healthy(&stage, other)) {
        sleep(CHECK_INTERVAL).await;
        failures = if is_healthy(&stage, member) { 0 } else { failures + 1 };
    }
}
