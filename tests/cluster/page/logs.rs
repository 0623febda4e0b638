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
    browser.counts("#logs .log:not(.away) line.commit", 2).await;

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
async fn console_opened_after_a_leader_was_killed_shows_all_entries_that_it_created() {
    let (browser, mut cluster, addr) = start(Options::default().long_timeouts()).await;
    cluster.lead_with(3, &[1, 2, 3]).await;
    let old = cluster.settled().await;
    for _ in 0..4 {
        cluster.client(1).surely_put("key", "value").await;
    }
    cluster.kill(3);
    let new = cluster.settled_among(&[1, 2]).await;
    browser.open(&addr, "cluster").await;
    let first_entry_and_writes = format!("{0} {0} {0} {0} {0}", old.term);
    rows_show(&browser, "the killed leader's whole log", |rows| {
        let held = rows[2].replace('?', "");
        held.ends_with(&first_entry_and_writes)
            && rows[0].starts_with(&format!("{held} {}", new.term))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_adds_to_a_silent_members_log_only_what_the_other_logs_prove() {
    let (browser, _cluster, addr) = start(Options::single()).await;
    browser.open(&addr, "cluster").await;
    // The other log has entries 1 to 7 of term 1, and 8 to 9 of term 2. Member 3 has reported
    // `last` entries of term 1.
    let script = r#"return import("/console/cluster/logs.js").then(({ logOf }) => {
        const report = (last_index, term_starts, match_indexes) =>
            ({ log: { last_index, term_starts }, commit_index: 3, match_indexes });
        const end = ({ last = 3, leader = "3", confirmed = 0, silent_ms = 1 }) => {
            const own = report(last, [[1, 1]], {});
            const other = report(9, [[1, 1], [8, 2]], { 3: confirmed });
            const member = { id: "3", silent_ms, report: last ? own : null };
            return logOf(member, [other], [{ leader, term: 1 }])?.log.last_index ?? null;
        };
        return {
            leader: end({}),
            leader_without_a_report: end({ last: 0 }),
            leader_with_a_lost_entry: end({ last: 8 }),
            leader_that_answers: end({ silent_ms: null }),
            follower: end({ leader: "1" }),
            follower_without_a_report: end({ leader: "1", last: 0 }),
            follower_that_confirmed: end({ leader: "1", last: 8, confirmed: 9 }),
        };
    });"#;
    let expected = json!({
        "leader": 7,
        "leader_without_a_report": 7,
        "leader_with_a_lost_entry": 8,
        "leader_that_answers": 3,
        "follower": 3,
        "follower_without_a_report": null,
        "follower_that_confirmed": 9,
    });
    assert_eq!(browser.run(script).await, expected);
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
