//! A simple model of the store, written after etcd's documentation. The random tests of this module
//! compare the store with it, and the checkers of clients' histories
//! (`tests/harness/checkers`) compare responses with it.
//!
//! It shares the types of requests, responses and errors with the store, but no code.

mod model;
mod validation;

pub use model::{Change, Execution, Leases, Model};
pub use validation::{validate, validate_key, validate_txn, within};
