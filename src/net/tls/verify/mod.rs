//! Verification of the other side's certificate.

pub(crate) mod der;
pub(crate) mod leaf;
pub(crate) mod revocations;
pub(crate) mod trust;
pub(crate) mod verifier;
pub(crate) mod x509;
