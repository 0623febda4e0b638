//! Test helpers that check the output of the console and of `raft-node doctor`.

use crate::steps::browser::Browser;
use crate::{Member, eventually};

pub const LANES: &str = "#timeline > .lanes > svg";

/// Waits until `raft-node doctor`, run with the variables of `member`, prints `text` and exits with
/// `code`.
pub async fn doctor_says(member: &Member, code: i32, text: &str) {
    eventually(text, async || {
        let output = member.command().arg("doctor").output().expect("the command runs");
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        if output.status.code() == Some(code) && printed.contains(text) {
            Ok(())
        } else {
            Err(printed)
        }
    })
    .await;
}

/// Waits until both `raft-node doctor` and the console's advice card `kind` show `text`.
pub async fn advised(browser: &Browser, member: &Member, kind: &str, text: &str) {
    doctor_says(member, 1, text).await;
    browser.open(&member.client_addr, "cluster").await;
    browser.shows(&format!("#advice-{kind}"), text).await;
}

pub fn leads(id: u64, term: u64) -> String {
    format!("node{id} leads in term {term}")
}
