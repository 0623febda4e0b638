//! The page of `raft-drill lab`.

use harness::http::Exchange;
use harness::lab::Lab;
use harness::steps::browser::Browser;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn kill_button_kills_the_leader_and_the_page_shows_the_election() {
    let (browser, lab) = tokio::join!(Browser::start(), Lab::start(&[]));
    browser.open(&lab.addr, "").await;
    browser.press("Start a load").await;
    browser.shows("#load", "writes").await;
    browser.press("30 s").await;
    browser.press("Kill").await;
    browser.shows(".events", "Kill node").await;
    let state = lab.state().await;
    let old = state["faults"][0]["target"].as_str().expect("a member");
    // The events are listed newest first, so the election must appear above the kill.
    let is_succeeded = "const [text, old] = [document.querySelector('.events').innerText, \
        arguments[0]]; return new RegExp(`(?!${old})node. was elected[^]*Kill ${old}`).test(text)";
    browser.until(is_succeeded, &[old]).await;
    browser.shows(".lanes > svg", "leader, then unreachable").await;
    browser.counts(".lanes .mark", 1).await;
    browser.press("Kill").await;
    browser.shows("#verdict", "no leader").await;
    browser.press("Heal").await;
    browser.shows("#verdict", "leads in term").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn lab_page_shows_an_applications_watch_and_the_resulting_finding() {
    let (browser, lab) = tokio::join!(Browser::start(), Lab::start(&[]));
    browser.open(&lab.addr, "").await;
    browser.shows("#application", "No client is connected").await;
    // The key is `<b>`.
    let create = r#"{"create_request":{"key":"PGI+"}}"#;
    let mut watch = Exchange::begin(&lab.endpoints[1], "/v3/watch", "", Some(create)).await;
    watch.until("created").await;
    browser.shows(".instances h3", &std::process::id().to_string()).await;
    browser.shows(".instances", "\"<b>\" at node2").await;
    browser.press("Reset").await;
    browser.shows(".instances .state", "not recovered").await;
    browser.shows(".charges", "warning watch-abandoned").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn lab_page_shows_a_failed_application_instance_as_down_and_failed() {
    let options = ["--ready=test ! -e broken", "--leads=true", "--recovery-timeout-s=1"];
    let (browser, lab) = tokio::join!(Browser::start(), Lab::start(&options));
    browser.open(&lab.addr, "").await;
    let create = r#"{"create_request":{"key":"YQ=="}}"#;
    let mut watch = Exchange::begin(&lab.endpoints[1], "/v3/watch", "", Some(create)).await;
    watch.until("created").await;
    browser.shows(".lanes > svg", "leads").await;
    browser.press("Client delay").await;
    std::fs::write(lab.dir.path().join("broken"), "").expect("a file");
    browser.shows(".lanes > svg", "leads, then down").await;
    browser.shows(".charges", "FAILED not-ready").await;
    browser.shows(".instances .state", "failed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn lab_pages_header_is_red_while_two_instances_lead() {
    let leads = "--leads=test $LAB_INSTANCE = 1 || test -e split";
    let options = ["--instances=2", "--scenario=none", leads, "--write=true", "--", "sleep", "600"];
    let (browser, lab) = tokio::join!(Browser::start(), Lab::run(&options));
    browser.open(&lab.addr, "").await;
    browser.shows(".lanes > svg", "acknowledged writes").await;
    browser.shows("#verdict", "running").await;
    std::fs::write(lab.dir.path().join("split"), "").expect("a file");
    browser.shows(".top.bad", "instance 1 and instance 2 lead").await;
    std::fs::remove_file(lab.dir.path().join("split")).expect("the file");
    browser.shows("#verdict", "running").await;
}
