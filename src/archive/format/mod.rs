//! The naming and encoding of archive objects (`docs/internals/archive-format.md`). This module
//! does no I/O.

pub(super) mod envelope;
pub(super) mod keys;
pub(super) mod name;
pub(super) mod segment;
