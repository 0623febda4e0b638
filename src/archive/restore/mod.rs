//! From an archive to a backup: choose the history, replay it up to a target, and write the file.

pub(super) mod file;
pub(super) mod replay;
pub(super) mod target;
