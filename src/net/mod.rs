//! The network below the protocols: addresses, dialling, TLS and listeners.

pub mod address;
pub(crate) mod backoff;
pub mod dial;
pub(crate) mod listener;
pub mod tls;
