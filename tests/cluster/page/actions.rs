//! Tests of the console's actions on leadership, members, compaction and backups, with and without
//! authentication.

use harness::steps::browser::Browser;
use harness::{Cluster, Options};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{call, enable_users};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_actions_work_when_authentication_is_disabled() {
    let browser = Browser::start().await;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let first = cluster.settled().await;
    let successor = cluster.others(first.id)[0];
    for value in ["one", "two"] {
        cluster.client(successor).surely_put("key", value).await;
    }
    browser.open(&cluster.member(successor).client_addr, "actions").await;

    browser.press("Compact").await;
    browser.shows("dialog", "Compact to revision 3?").await;
    browser.press("Compact").await;
    browser.shows("dd", "revision 3").await;

    browser.press("Download a backup").await;
    let backup = browser.downloaded("db").await;
    let (file, hash) = backup.split_at(backup.len() - 32);
    assert_eq!(Sha256::digest(file)[..], *hash);

    // A leadership transfer must also work from a follower's console.
    browser.press(&format!("Make leader: node{successor}")).await;
    browser.shows("dialog", &format!("node{successor} leads instead of node{}.", first.id)).await;
    browser.press("Make leader").await;
    browser
        .shows(".election", &format!("node{} transferred leadership to node{successor}", first.id))
        .await;
    assert_eq!(browser.run("return location.host").await, cluster.member(successor).client_addr);
    browser.shows(".election .pause", "no writes for").await;
    let is_calm_if_short = "const pause = document.querySelector('.pause'); \
        return pause.matches('.calm') === /for [\\d.]+\\sms/.test(pause.innerText)";
    browser.until(is_calm_if_short, &[]).await;

    cluster.stop(first.id).await;
    browser.shows("#verdict", "1 of 3 stopped").await;
    browser.shows("#advice-member-down", &format!("node{} stopped cleanly", first.id)).await;
    browser.shows(".lanes > svg", "then stopped").await;
    browser.counts(".member.bad", 0).await;
    browser.press("Actions").await;
    browser.press(&format!("Remove: node{successor}")).await;
    browser.shows("dialog", "This would lose the quorum").await;
    browser.press("Cancel").await;
    browser.press(&format!("Remove: node{}", first.id)).await;
    browser.press("Remove").await;
    browser.counts(".members li", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_lets_root_remove_a_member_after_renewing_an_expired_login() {
    let browser = Browser::start().await;
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let first = cluster.settled().await;
    let addr = cluster.member(first.id).client_addr.clone();
    let remove = format!("Remove: node{}", cluster.others(first.id)[0]);
    for name in ["root\u{200b}", "root\u{3164}", "zoë b"] {
        call(&addr, "auth/user/add", json!({"name": name, "password": "secret"})).await;
    }
    enable_users(&addr).await;
    browser.open(&addr, "actions").await;
    browser.log_in("root", "secret").await;
    browser.counts(".members li", 3).await;
    browser.press("Users").await;
    browser.counts("#users tbody tr", 5).await;
    for shown in [r"root\xe2\x80\x8b", r"root\xe3\x85\xa4", "zoë b"] {
        browser.shows("#users", shown).await;
    }
    browser.press("Actions").await;
    browser.press(&remove).await;
    browser.shows("dialog", "2 members vote, and writes need 2 of them.").await;

    // Simulate an expired login by changing the password, which invalidates the token.
    let change = "return import('./console/lib/gateway.js').then(({call}) => \
        call('auth/user/changepw', {name: 'root', password: 'new'}))";
    browser.run(change).await;
    browser.press("Remove").await;
    browser.shows(".login", "The login has expired").await;
    browser.press("Cancel").await;
    browser.log_in("root", "new").await;
    browser.press(&remove).await;
    browser.press("Remove").await;
    browser.counts(".members li", 2).await;
}
