//! Tests of the console's picture of the replicated log, and of its story of an election.

use harness::steps::browser::Browser;
use harness::{Options, eventually};
use serde_json::json;

use super::start;

/// Each row of the picture as text: an entry is its term, with `?` while it is not committed.
const ROWS: &str = "return [...document.querySelectorAll('#logs .log')].map((row) => \
    [...row.querySelectorAll('.entry')].map((entry) => entry.querySelector('text')?.textContent \
    + (entry.classList.contains('uncommitted') ? '?' : '')).join(' '))";

/// Waits until the rows of the three members satisfy `are_right`.
async fn rows_show(browser: &Browser, what: &str, are_right: impl Fn(&[String]) -> bool) {
    eventually(what, async || {
        let rows: Vec<String> = serde_json::from_value(browser.run(ROWS).await).expect("texts");
        if rows.len() == 3 && are_right(&rows) { Ok(()) } else { Err(format!("{rows:?}")) }
    })
    .await;
}

fn are_equal_and_committed(rows: &[String]) -> bool {
    rows.iter().all(|row| *row == rows[0] && !row.is_empty() && !row.contains('?'))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_a_stopped_member_fall_behind_and_catch_up() {
    let (browser, mut cluster, addr) = start(Options::default().long_timeouts()).await;
    cluster.lead_with(3, &[1, 2, 3]).await;
    cluster.client(1).surely_put("secret-key", "secret-value").await;
    browser.open(&addr, "cluster").await;
    rows_show(&browser, "equal logs", are_equal_and_committed).await;

    cluster.stop(3).await;
    let lead = cluster.settled_among(&[1, 2]).await;
    cluster.client(1).surely_put("secret-key", "secret-value").await;
    // Member 3 lacks the write, but may hold its successor's first entry, because a leader
    // transfers its leadership before it exits.
    let first_entry_and_write = format!(" {0} {0}", lead.term);
    rows_show(&browser, "a short log", |rows| {
        let held = rows[2].trim_end_matches('?');
        let is_shorter_prefix = !held.is_empty() && rows[0].starts_with(&format!("{held} "));
        is_shorter_prefix
            && rows[0].ends_with(&first_entry_and_write)
            && are_equal_and_committed(&rows[..2])
    })
    .await;
    browser.counts("#logs line.commit", 3).await;

    // The newest election is open, and tells of no failure.
    browser.counts(".election[open]", 1).await;
    let candidacy = format!("becomes a candidate: it raises the term from {}", lead.term - 1);
    browser.shows(".election[open] .steps", &candidacy).await;
    browser.shows(".election[open] .steps", "accepts the offer of node3").await;
    let page = browser.run("return document.body.innerHTML").await.to_string();
    assert!(!page.contains("secret-") && !page.contains(">-1 ms"), "{page}");

    cluster.restart(3);
    rows_show(&browser, "equal logs again", are_equal_and_committed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_the_entries_of_a_cut_off_leader_until_they_are_replaced() {
    let (browser, mut cluster, addr) = start(Options::default().linked().long_timeouts()).await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    let old = cluster.settled().await;
    browser.open(&addr, "cluster").await;
    cluster.net().cut(1);
    cluster.client(1).put("key", "never committed").await.expect_err("no quorum");
    rows_show(&browser, "a waiting entry", |rows| rows[0].ends_with(&format!("{}?", old.term)))
        .await;

    let new = cluster.settled_among(&[2, 3]).await;
    cluster.net().heal();
    rows_show(&browser, "the new leader's entry", |rows| {
        are_equal_and_committed(rows) && rows[0].ends_with(&format!(" {}", new.term))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_leaves_out_the_entries_between_logs_that_are_far_apart() {
    let (browser, _cluster, addr) = start(Options::single()).await;
    browser.open(&addr, "cluster").await;
    let script = r#"return import("/console/cluster/logs.js").then(({ columnsOf }) =>
        [[0, 2], [9, 8], [900, 900, 4]].map((ends) => columnsOf(ends, 5)));"#;
    let expected = json!([[1, 2], [5, 6, 7, 8, 9], [3, 4, null, 899, 900]]);
    assert_eq!(browser.run(script).await, expected);
}
