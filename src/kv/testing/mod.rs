//! A simple reference model of the store, based on etcd's documentation. The randomized tests of
//! `kv` compare the store with the model. The history checkers (`tests/harness/checkers`) compare
//! the responses that clients received with it.
//!
//! It shares the types of requests, responses and errors with the store, but no code.

mod model;
mod validation;

pub use model::{Change, Execution, Leases, Model};
pub use validation::{validate, validate_key, validate_txn, within};
