//! The parser for every argument that names a file or a directory.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

use crate::config::refuse_url;

/// Accepts any path, and refuses a URL.
pub fn local_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| match refuse_url(&path) {
        Ok(()) => Ok(path),
        Err(expected) => Err(format!("expected {expected}")),
    })
}
