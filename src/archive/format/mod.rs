//! The names and the bytes of objects (`docs/internals/archive-format.md`). No I/O.

pub(super) mod envelope;
pub(super) mod keys;
pub(super) mod name;
pub(super) mod segment;
