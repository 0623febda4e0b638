//! The version and the commit of this build.

/// The abbreviated commit of the source, if `build.rs` has found one.
pub(crate) fn commit() -> Option<&'static str> {
    Some(env!("BUILD_COMMIT")).filter(|commit| !commit.is_empty())
}

/// The human-readable version: `0.3.0`, or `0.3.0 (commit 983b483a1c2d)`.
pub(crate) fn described() -> String {
    let number = env!("CARGO_PKG_VERSION");
    commit().map_or_else(|| number.to_owned(), |commit| format!("{number} (commit {commit})"))
}
