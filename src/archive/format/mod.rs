//! The names and the bytes of objects, as `docs/archive-format.md` describes them. No I/O.

pub(super) mod envelope;
pub(super) mod keys;
pub(super) mod name;
pub(super) mod segment;
