//! Waits for the application's start, before the first fault.

use super::{Ending, Stage};
use crate::lab::check::warm_up;
use crate::lab::check::warm_up::Awaited;
use crate::lab::history::{History, Ms};
use crate::lab::plan::Plan;
use crate::lab::report::secrets::output;
use std::time::Duration;
use tokio::time::sleep;

/// The timeout for the start, in which the application may have to compile.
const START_WITHIN: Ms = 300_000;
/// The timeout for the first acknowledgement of an application that is otherwise up.
const ACKNOWLEDGEMENT_WITHIN: Ms = 60_000;
/// The time that the application has after an init container has failed. It may not need that one.
const AFTER_FAILED_SETUP: Ms = 20_000;
const NOTED_AFTER: Ms = 5000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the application is up, and says what is missing if that takes long.
pub async fn wait(stage: &Stage, plan: &Plan, is_quiet: bool) -> Result<(), Ending> {
    let began = stage.now();
    let (mut current, mut since, mut is_noted) = (None, began, false);
    loop {
        sleep(POLL_INTERVAL).await;
        let (now, history) = (stage.now(), stage.history());
        let unread = warm_up::wrong_read(&history, now, plan.standard.limit);
        if let Some(why) = unread.or_else(|| history.final_exit()) {
            return Err(Ending::Obstacle(format!("before the first fault, {why}")));
        }
        let Some(awaited) = warm_up::awaited(&history, now) else { return Ok(()) };
        if current.replace(awaited) != Some(awaited) {
            (since, is_noted) = (now, false);
        }
        if !is_quiet && !is_noted && now > since + NOTED_AFTER {
            output::progress(&format!("The faults wait for {}", awaited.describe(&history)));
            is_noted = true;
        }
        if let Some(ending) = blame_setup(&history, awaited, began, now) {
            return Err(ending);
        }
        let has_own_timeout = matches!(awaited, Awaited::Acknowledgement | Awaited::Request);
        let waited = now - if has_own_timeout { since } else { began };
        if let Some(ending) = time_out(&history, awaited, waited, plan.profile.request_within) {
            return Err(ending);
        }
    }
}

/// Ends a run that has not come up soon after a container has failed. The wait `began` once Compose
/// had started all containers.
fn blame_setup(history: &History, awaited: Awaited, began: Ms, now: Ms) -> Option<Ending> {
    let (at, how) = history.course.failed_setup.as_ref()?;
    let is_down = matches!(
        awaited,
        Awaited::Ready | Awaited::Request | Awaited::Leader | Awaited::Acknowledgement
    );
    (is_down && now >= began.max(*at) + AFTER_FAILED_SETUP).then(|| {
        Ending::Obstacle(format!(
            "the container {how}, and the application did not come up within 20 s. Mend that \
             service, or give it `scale: 0` in a second --compose file"
        ))
    })
}

/// How the run ends after it has `waited` in vain. A slow start is inconclusive, because a busy
/// host can cause it. A command without any request fails, unless it was to show a failover.
fn time_out(history: &History, awaited: Awaited, waited: Ms, request_within: Ms) -> Option<Ending> {
    let timeout = match awaited {
        Awaited::Acknowledgement => ACKNOWLEDGEMENT_WITHIN,
        Awaited::Request => request_within,
        Awaited::AllReady(_) | Awaited::SteadyTraffic | Awaited::LateRequest => {
            return None;
        }
        Awaited::Ready | Awaited::List | Awaited::Instance(_) | Awaited::Leader => START_WITHIN,
    };
    (waited >= timeout).then(|| {
        if awaited == Awaited::Request && !history.course.knows_leader() {
            return Ending::CutShort;
        }
        let (seconds, what) = (timeout / 1000, awaited.describe(history));
        Ending::Obstacle(format!(
            "the warm-up timed out after {seconds} s while waiting for {what}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_container_ends_the_run_only_if_the_application_stays_down() {
        let mut history = History::default();
        assert_eq!(blame_setup(&history, Awaited::Acknowledgement, 0, 60_000), None);
        history.course.failed_setup = Some((5000, "init-1 has failed".to_owned()));
        assert_eq!(blame_setup(&history, Awaited::Acknowledgement, 0, 24_999), None);
        assert_eq!(blame_setup(&history, Awaited::Acknowledgement, 9000, 25_000), None);
        assert_eq!(blame_setup(&history, Awaited::LateRequest, 0, 25_000), None);
        let ending = blame_setup(&history, Awaited::Acknowledgement, 0, 25_000);
        assert!(matches!(ending, Some(Ending::Obstacle(why)) if why.contains("init-1 has failed")));
    }

    #[test]
    fn slow_start_is_inconclusive() {
        for (awaited, asks_leads, timeout, is_inconclusive) in [
            (Awaited::Ready, false, START_WITHIN, true),
            (Awaited::Leader, true, START_WITHIN, true),
            (Awaited::Acknowledgement, false, ACKNOWLEDGEMENT_WITHIN, true),
            (Awaited::Request, true, 90_000, true),
            (Awaited::Request, false, 90_000, false),
        ] {
            let mut history = History::default();
            history.course.asks_leads = asks_leads;
            assert_eq!(time_out(&history, awaited, timeout - 1, 90_000), None, "{awaited:?}");
            let ending = time_out(&history, awaited, timeout, 90_000).unwrap();
            assert_eq!(matches!(ending, Ending::Obstacle(_)), is_inconclusive, "{awaited:?}");
        }
    }
}
