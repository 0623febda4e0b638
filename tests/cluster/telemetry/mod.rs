//! Tests of the logs, metrics and traces of a cluster.

mod monitoring;
mod reports;
mod traces;
