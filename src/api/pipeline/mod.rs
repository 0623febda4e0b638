//! The way of a request from a client's connection to its service: checks, limits, routing, metrics.

pub(crate) mod assembly;
pub(crate) mod audit;
pub(crate) mod compression;
pub(crate) mod http_server;
pub(crate) mod json_lines;
pub(crate) mod logs;
pub(crate) mod methods;
pub(crate) mod metrics;
pub(crate) mod origin;
pub(crate) mod request_body;
pub(crate) mod request_memory;
pub(crate) mod response_body;
pub(crate) mod router;
pub(crate) mod service;
pub(crate) mod slow_log;
pub(crate) mod timed;
pub(crate) mod unary;
