//! Tests of the logs, metrics and traces of a cluster.

mod monitoring;
mod overdue;
mod prometheus;
mod reports;
mod signals;
mod traces;
