//! The tests of real processes in the quick tier: a few for each subject, which show that its parts
//! are wired together. `tests/tidy` caps their number; a new test belongs in `tests/cluster`.

mod api;
mod environment;
mod failover;
mod formats;
mod health;
mod lab;
mod launcher;
mod leases;
mod membership;
mod quick_start;
mod security;
mod storage;
mod watches;
