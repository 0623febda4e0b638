//! Small JSON files that outlive a rebuild of the data directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::file_system::FileSystem;

/// Reads and parses a JSON file. Returns `None` if the file does not exist.
pub(crate) fn read<T: DeserializeOwned>(
    fs: &impl FileSystem,
    path: &Path,
) -> io::Result<Option<T>> {
    match fs.read(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

/// Replaces the file atomically and durably, unless it has this content already.
pub(crate) fn write<T>(fs: &impl FileSystem, path: &Path, content: &T) -> io::Result<()>
where
    T: Serialize + DeserializeOwned + PartialEq,
{
    if read::<T>(fs, path).is_ok_and(|found| found.as_ref() == Some(content)) {
        return Ok(());
    }
    let text = serde_json::to_string_pretty(content)?;
    fs.replace(path, 0o666, (text + "\n").as_bytes())
}
