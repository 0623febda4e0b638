//! Verification of the other side's certificate.

pub(crate) mod der;
pub(crate) mod expiry;
mod name_constraints;
pub(crate) mod names;
mod policies;
pub(crate) mod revocations;
pub(crate) mod stand_in;
pub(crate) mod trust;
pub(crate) mod verifier;
pub(crate) mod x509;
