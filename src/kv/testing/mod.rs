//! A simple reference model of the store, based on etcd's documentation. The randomised tests of
//! `kv` compare the store with the model. The history checkers (`tests/harness/checkers`) use the
//! model to check the responses that clients received.
//!
//! It shares the types of requests, responses and errors with the store, but no code.

mod model;
mod validation;

pub use model::{Change, Execution, Leases, Model};
pub use validation::{validate, validate_key, validate_txn, within};
