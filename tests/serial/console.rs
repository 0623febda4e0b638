//! Tests how soon the console shows a failover.

use std::time::{SystemTime, UNIX_EPOCH};

use harness::steps::browser::Browser;
use harness::steps::console::{LANES, leads};
use harness::{Cluster, Options, despite_stalls};

/// Maximum delay until the page shows a change.
const DELAY_MAX_MS: u64 = 1000;

pub async fn timeline_shows_a_leader_crash_within_a_second() {
    let browser = Browser::start().await;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    despite_stalls(async || {
        let first = cluster.settled().await;
        let viewed = cluster.others(first.id)[0];
        browser.open(&cluster.member(viewed).client_addr, "cluster").await;
        browser.shows("#verdict", &leads(first.id, first.term)).await;
        browser.counts(".member.bad", 0).await;
        let note_the_time = format!(
            "window.shownAt = null; const line = document.getElementById('timeline'); \
             const isShown = () => /node{}: [^.]*leader, then unreachable(\\.|$)/ \
                 .test(document.querySelector('{LANES}').ariaLabel) \
                 && !line.querySelector('.term').textContent.endsWith(' {}'); \
             window.observer?.disconnect(); \
             window.observer = new MutationObserver(() => isShown() && (shownAt ??= Date.now())); \
             observer.observe(line, {{subtree: true, attributes: true, childList: true}})",
            first.id, first.term
        );
        browser.run(&note_the_time).await;
        // Use the wall clock, so that this time is comparable with the browser's `Date.now()`.
        let killed_at = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
        cluster.kill(first.id);
        let second = cluster.settled().await;
        let (old, new) = (first.id, second.id);
        let line = format!("node{new} took over after the connection to node{old} broke");
        browser.shows(".election", &line).await;
        browser.shows(".election", "no writes for").await;
        browser.until("return shownAt !== null", &[]).await;
        let shown_ms = browser.run("return shownAt").await.as_u64().expect("a time");
        cluster.restart(first.id);
        let delay_ms = shown_ms.saturating_sub(killed_at.as_millis() as u64);
        let is_in_time = delay_ms <= DELAY_MAX_MS;
        if is_in_time { Ok(()) } else { Err(format!("the page showed it after {delay_ms} ms")) }
    })
    .await;
    browser.shows(".steps", "with the votes of node").await;
    browser.shows(LANES, "leader, then unreachable, then").await;
}
