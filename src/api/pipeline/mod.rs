//! The path of a request from a client's connection to its handler.
//!
//! 1. `http_server` runs hyper, which calls the `service` for each request.
//! 2. The `service` reserves memory. Requests that a browser may have sent pass `origin`.
//! 3. `request_body` assembles the messages.
//! 4. The `router` finds the call in the table of `methods`, and runs its handler. An `observer`
//!    reports the call to the metrics, the `audit` log and the `slow_log`. `failover` words a
//!    refusal so that the client tries another member.
//! 5. The handler returns a `response_body`. A large one is cancelled after a `stall`.

pub(super) mod audit;
mod compression;
mod failover;
pub(super) mod http_server;
mod json_lines;
pub(super) mod methods;
pub(super) mod observer;
pub(super) mod origin;
mod request_body;
pub(super) mod response_body;
pub(super) mod router;
pub(super) mod service;
pub(super) mod slow_log;
pub(super) mod stall;
