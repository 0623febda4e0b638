//! The version and the commit of this build.

use std::sync::OnceLock;

const COMMIT_DIGITS: usize = 12;

static NAMED_COMMIT: OnceLock<&str> = OnceLock::new();

/// Names the commit of the source, for a build that has no repository, such as the image's. The
/// binary passes the commit, so that another commit of the same source recompiles no library.
pub fn name_commit(hash: &'static str) {
    if let Some(commit) = abbreviated(hash) {
        NAMED_COMMIT.get_or_init(|| commit);
    }
}

/// The abbreviated commit of the source, if the binary has named one or `build.rs` has found one.
pub(crate) fn commit() -> Option<&'static str> {
    NAMED_COMMIT.get().copied().or_else(|| abbreviated(env!("BUILD_COMMIT")))
}

/// The first digits of `hash`. `None` for other text, such as the Dockerfile's default `unknown`.
fn abbreviated(hash: &str) -> Option<&str> {
    let is_hash = !hash.is_empty() && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hash.then(|| &hash[..hash.len().min(COMMIT_DIGITS)])
}

/// The human-readable version: `0.3.0`, or `0.3.0 (commit 983b483a1c2d)`.
pub(crate) fn described() -> String {
    let number = env!("CARGO_PKG_VERSION");
    commit().map_or_else(|| number.to_owned(), |commit| format!("{number} (commit {commit})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_hash_counts_as_a_commit() {
        for (text, commit) in [
            ("983b483a1c2d4e5f60718293a4b5c6d7e8f90a1b", Some("983b483a1c2d")),
            ("983b483", Some("983b483")),
            ("unknown", None),
            ("", None),
        ] {
            assert_eq!(abbreviated(text), commit, "{text:?}");
        }
    }
}
