//! The path of a request from a client's connection to its handler.
//!
//! 1. `http_server` runs hyper, which calls the `service` for each request.
//! 2. The `service` reserves memory. Requests that a browser may have sent pass `origin`.
//! 3. `request_body` assembles the messages.
//! 4. The `router` finds the call in the table of `methods`, and runs its handler. An `observer`
//!    reports the call to the metrics, the `audit` log and the `slow_log`.
//! 5. The handler returns a `response_body`. A large one is cancelled after a `stall`.
//!
//! At a member that is not ready, a call takes the `diversion` first. If the member lacks what the
//! call `needs`, the `forwarder` passes the call to a ready voter. Without such a voter, `failover`
//! refuses the call so that its client tries another member, and `reconnects` slows its return.

mod answer;
pub(super) mod audit;
mod batching;
mod compression;
mod diversion;
mod failover;
pub(super) mod forwarder;
pub(super) mod http_server;
mod json_lines;
pub(super) mod methods;
mod needs;
pub(super) mod observer;
pub(super) mod origin;
mod reconnects;
mod request_body;
pub(super) mod response_body;
pub(super) mod router;
pub(super) mod service;
pub(super) mod slow_log;
pub(super) mod stall;
