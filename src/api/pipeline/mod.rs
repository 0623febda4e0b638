//! The path of a request from a client's connection to its handler.
//!
//! 1. `http_server` runs hyper, which calls the `service` for each request.
//! 2. The `service` reserves memory from the `budgets`. `origin` checks requests that a browser may
//!    have sent.
//! 3. `request_body` assembles the messages.
//! 4. The `router` finds the call in the table of `methods`, and runs its handler. An `observer`
//!    reports the call to the metrics, the `audit` log and the `slow_log`.
//! 5. The handler returns a `response_body`. A large one is cancelled after a `stall`.
//!
//! If the member is not ready, `diversion` first decides where the call is served, based on what
//! the call `needs`. `forwarding` can pass the call through a `pipe` to the `tunnel_server` of a
//! ready voter. If there is none, `failover` refuses the call so that the client tries another
//! member, and `reconnects` paces the client's next connections to this one.

mod answer;
pub(super) mod audit;
mod batching;
pub(super) mod budgets;
mod compression;
mod diversion;
mod failover;
pub(super) mod forwarding;
pub(super) mod http_server;
mod json_lines;
pub(super) mod methods;
mod needs;
pub(super) mod observer;
pub(super) mod origin;
mod pipe;
mod reconnects;
mod request_body;
pub(super) mod response_body;
pub(super) mod router;
pub(super) mod service;
pub(super) mod slow_log;
pub(super) mod stall;
mod tunnel_server;
