//! Tests the advice that operators get when the members run different releases.

use harness::steps::browser::Browser;
use harness::steps::console::advised;
use harness::{Cluster, Options};

use crate::scenarios::release;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver and the earlier release"]
async fn console_and_doctor_name_the_member_that_runs_an_older_release() {
    let browser = Browser::start().await;
    let mut cluster = Cluster::prepare(Options::default()).await;
    cluster.member(3).program = release("0.1.0");
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.settled().await;
    advised(&browser, cluster.member(1), "versions", "node3 runs 0.1.0").await;
}
