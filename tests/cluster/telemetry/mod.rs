//! The logs, metrics and traces of a cluster.

mod contacts;
mod monitoring;
mod reports;
mod traces;
