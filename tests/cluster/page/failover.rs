//! Tests of the console's cluster page while members fail.

use std::time::{Duration, Instant};

use harness::steps::browser::Browser;
use harness::steps::console::{LANES, leads};
use harness::{Cluster, Options, eventually};
use serde_json::json;

use super::{call, enable_users, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_key_list_fails_over_to_another_member() {
    let browser = Browser::start().await;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let first = cluster.settled().await;
    let addr = cluster.member(first.id).client_addr.clone();
    cluster.client(first.id).surely_put("/app/before", "1").await;
    browser.open(&addr, "keys?prefix=/app/").await;
    browser.shows(".entries", "before").await;

    cluster.kill(first.id);
    let second = cluster.settled().await;
    cluster.client(second.id).surely_put("/app/after", "2").await;
    browser.shows(".entries", "after").await;
    assert_ne!(browser.run("return location.host").await, addr);
    cluster.client(second.id).delete("/app/before").await.expect("a deletion");
    browser.counts(".entries li:not(.deleted)", 1).await;

    browser.press("Cluster").await;
    let verdict = format!("{}; 1 of 3 unreachable", leads(second.id, second.term));
    browser.shows("#verdict", &verdict).await;
    browser.shows(".election", &format!("node{} ", first.id)).await;
    browser.shows(LANES, "leader, then unreachable").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_reports_a_lost_quorum_and_still_shows_the_keys() {
    let browser = Browser::start().await;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let first = cluster.settled().await;
    let [viewed, other] = cluster.others(first.id)[..] else { panic!("three members") };
    cluster.client(viewed).surely_put("kept", "old value").await;
    browser.open(&cluster.member(viewed).client_addr, "cluster").await;
    browser.shows("#verdict", &leads(first.id, first.term)).await;
    let all_at_revision_2 = "return [...document.querySelectorAll('.member > dl')] \
        .every((facts) => facts.querySelector('dd').textContent === '2')";
    browser.until(all_at_revision_2, &[]).await;

    cluster.kill(other);
    cluster.kill(first.id);
    browser.shows("#verdict", "no quorum: 1 of 3 voters reachable").await;
    browser.counts(".member.bad", 2).await;
    browser.shows(LANES, "follower, then no leader").await;
    browser.counts("#load-hint", 0).await;
    let only_errors = "const [reads, writes, errors, ...latencies] = \
        [...document.querySelectorAll('.plot .legend b')].map((b) => parseFloat(b.textContent)); \
        return reads === 0 && writes === 0 && errors > 0 && latencies.every(Number.isNaN)";
    eventually("errors, and no service, in the plots", async || {
        cluster.client(viewed).get("kept").await.expect_err("no quorum");
        cluster.client(viewed).put("refused", "").await.expect_err("no quorum");
        if browser.run(only_errors).await == true { Ok(()) } else { Err(String::new()) }
    })
    .await;
    assert_eq!(browser.run(all_at_revision_2).await, true, "dead members keep their last values");

    browser.press("Keys").await;
    browser.press("kept").await;
    browser.shows("pre.value", "old value").await;
    browser.shows(".notice", "may be out of date").await;
    browser.press("Edit").await;
    browser.fill("#value", "new value").await;
    browser.press("Save").await;
    browser.counts(".editor [role=alert]", 1).await;

    cluster.restart(other);
    browser.shows("#verdict", "1 of 3 unreachable").await;
    assert_eq!(browser.run("return document.getElementById('value').value").await, "new value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_does_not_switch_to_another_member_while_an_edit_is_unsaved() {
    let browser = Browser::start().await;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let first = cluster.settled().await;
    let [viewed, frozen] = cluster.others(first.id)[..] else { panic!("three members") };
    let addr = cluster.member(viewed).client_addr.clone();
    browser.open(&addr, "cluster").await;
    browser.shows("#verdict", &leads(first.id, first.term)).await;
    cluster.member(frozen).freeze();
    cluster.client(first.id).surely_put("key", "value").await;
    browser.shows(".member.bad", "entr").await;
    // Wait until the console shows the member as unreachable for two seconds. A shorter time may
    // only mean that the member's status report is late.
    let is_outage = r"return /unreachable for ([2-9]|\d\d)/.test(document.body.innerText)";
    browser.until(is_outage, &[]).await;
    cluster.member(frozen).thaw();
    browser.shows(LANES, "follower, then unreachable, then").await;
    browser.counts(".member.bad", 0).await;

    browser.open(&addr, "keys?key=key").await;
    browser.press("Edit").await;
    browser.fill("#value", "unsaved").await;
    cluster.kill(viewed);
    browser.shows(".notice a", "continue at node").await;
    assert_eq!(browser.run("return location.host").await, addr);
    browser.press("Cancel").await;
    browser.until("return location.host !== arguments[0]", &[&addr]).await;
    browser.shows("pre.value", "value").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_of_a_partitioned_member_keeps_the_user_logged_in_and_reports_no_quorum() {
    let options = Options::default().linked().env("RAFT_BCRYPT_COST", "4");
    let (browser, mut cluster, addr) =
        start(Options { timing_ms: (100, 1000, 2000), ..options }).await;
    cluster.client(1).surely_put("/app/colour", "blue").await;
    enable_users(&addr).await;
    browser.open(&addr, "keys?prefix=/app/").await;
    browser.log_in("ann", "secret").await;
    browser.shows(".entries", "colour").await;
    cluster.net().cut(1);
    browser.shows(".notice", "nothing can be written at node1").await;
    browser.reload().await;
    browser.shows(".entries", "colour").await;
    browser.press("Log out").await;
    browser.reload().await;
    browser.shows(".login", "A new login needs a leader").await;

    browser.press("Cluster").await;
    browser.shows("#verdict", "node1 has no quorum").await;
    browser.shows("#advice-no-quorum", "they still serve their own clients").await;
    browser.counts(".member.bad h3 a", 2).await;
    browser.open(&cluster.member(2).client_addr, "cluster").await;
    browser.shows("#advice-member-down", "node1 has not answered").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_does_not_count_idle_time_before_a_leadership_transfer_as_downtime() {
    let (browser, mut cluster, addr) =
        start(Options { timing_ms: (1000, 3000, 4000), ..Options::default() }).await;
    browser.open(&addr, "cluster").await;
    let old = cluster.settled().await.id;
    let successor = cluster.others(old)[0];
    // Stay idle for a while. This time must not count towards the reported pause.
    tokio::time::sleep(Duration::from_millis(700)).await;
    let began = Instant::now();
    call(
        &cluster.member(old).client_addr,
        "maintenance/transfer-leadership",
        json!({"targetID": successor}),
    )
    .await;
    cluster.client(successor).surely_put("key", "value").await;
    let took_ms = began.elapsed().as_millis().to_string();
    let is_within =
        r"return document.querySelector('.pause').innerText.replace(/\D/g, '') <= +arguments[0]";
    browser.until(is_within, &[&took_ms]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_explains_how_to_generate_load_when_its_plots_are_empty() {
    let (browser, cluster, addr) = start(Options::single()).await;
    cluster.client(1).surely_put("greeting", "hello").await;
    browser.open(&addr, "cluster").await;
    browser.counts("#plots:not([open])", 1).await;
    browser.run("document.querySelector('#plots > summary').click()").await;
    browser.shows("#load-hint", "raft-drill load").await;
    for _ in 0..100 {
        cluster.client(1).surely_put("key", "value").await;
    }
    browser.counts("#load-hint", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_timeline_shows_no_overlapping_leaders_after_restarts() {
    let (browser, _cluster, addr) = start(Options::single()).await;
    browser.open(&addr, "cluster").await;
    // Leadership went from member 1 to member 2 and back, but only member 3 has recorded these
    // events.
    let script = r#"
        const event = (at_ms, term, text) => ({ at_ms, term, text });
        const member = (id, events) =>
            ({ id, name: id, report: { events }, outages: [], silent_ms: null });
        const reported =
            [1, 2, 1].map((id, at) => event(10 + 10 * at, at + 1, `follows member ${id}`));
        const members = [member("1", []), member("2", []), member("3", reported)];
        return import("/console/cluster/history.js").then(({ historyOf }) =>
            historyOf({ members, now_ms: 40 }).lanes.map(({ periods }) => periods
                .filter(({ role }) => role === "leader").map(({ from, to }) => [from, to])));"#;
    assert_eq!(browser.run(script).await, json!([[[10, 20], [30, 40]], [[20, 30]], []]));
}
