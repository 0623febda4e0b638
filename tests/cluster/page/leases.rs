//! The view of leases and locks.

use harness::steps::browser::Browser;
use harness::{Cluster, Options};
use serde_json::json;

use super::{base64, call};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_the_holder_and_the_waiter_of_a_lock() {
    // These ids are equal as JavaScript numbers, so they reveal any loss of precision.
    const HOLDER: i64 = i64::MAX;
    const WAITER: i64 = i64::MAX - 1;
    let browser = Browser::start().await;
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.settled().await;
    let addr = cluster.member(1).client_addr.clone();
    for lease in [HOLDER, WAITER] {
        call(&addr, "lease/grant", json!({"ID": lease, "TTL": 600})).await;
    }
    let lock = |lease| call(&addr, "lock/lock", json!({"name": base64("deploy"), "lease": lease}));
    lock(HOLDER).await;
    browser.open(&addr, "leases").await;
    browser.shows("#leases tbody tr", "of 10\u{a0}min").await;
    tokio::join!(lock(WAITER), async {
        browser.shows(".queue li:first-child", &format!("holds\n{HOLDER:x}")).await;
        browser.shows(".queue li:last-child", &format!("waits\n{WAITER:x}")).await;
        browser.press(&format!("Revoke: {HOLDER:x}")).await;
        browser.press("Revoke").await;
    });
    browser.shows(".queue li", &format!("holds\n{WAITER:x}")).await;
    browser.counts("#leases tbody tr", 1).await;
    browser.press(&format!("deploy/{WAITER:x}")).await;
    browser.shows("#detail dd", &format!("{WAITER:x}")).await;

    for lease in 1..=100 {
        call(&addr, "lease/grant", json!({"ID": lease, "TTL": 600})).await;
    }
    browser.press("Leases").await;
    browser.shows("#locks", "No lock uses these 100 of 101 leases").await;
    browser.press("Next").await;
    browser.shows(".queue", "deploy").await;
}
