//! The network below the protocols: addresses, dialling, TLS, listeners, and their limits.

pub mod address;
pub(crate) mod address_token;
pub(crate) mod backoff;
pub(crate) mod budget;
pub mod dial;
pub(crate) mod guesses;
pub(crate) mod listener;
pub mod tls;
mod token_bucket;
pub(crate) mod tunnel;
