//! The commands of the binary that start no member.

pub(crate) mod inspect;
