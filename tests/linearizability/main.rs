//! Tests of the checkers: histories that are linearizable and histories that are not, written by
//! hand and generated, and the bugs of the production store that the checkers must find.

#![allow(clippy::print_stdout, reason = "for whoever reads the test's output")]

#[path = "../checkers/mod.rs"]
mod checkers;
#[path = "../components/mod.rs"]
mod components;
#[allow(dead_code, reason = "only its checks are compared")]
#[path = "../../src/bin/raft-drill/probe/ledger.rs"]
mod ledger;

mod drill;
mod examples;
mod generated;
mod users;
