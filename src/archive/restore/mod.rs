//! From an archive to a backup: choose the history, replay it up to a target, and write the file.
//! The same replay lists the changes of keys.

pub(super) mod changes;
mod clock;
pub(super) mod file;
pub(super) mod replay;
pub(super) mod select;
pub(super) mod target;
