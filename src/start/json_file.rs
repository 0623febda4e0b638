//! Small JSON files that outlive a rebuild of the data directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// None if there is no such file.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

/// Replaces the file atomically and durably, unless it has this content already.
pub(crate) fn write<T>(path: &Path, content: &T) -> io::Result<()>
where
    T: Serialize + DeserializeOwned + PartialEq,
{
    if read::<T>(path).is_ok_and(|found| found.as_ref() == Some(content)) {
        return Ok(());
    }
    let temporary = path.with_added_extension("tmp");
    let mut file = File::create(&temporary)?;
    writeln!(file, "{}", serde_json::to_string_pretty(content)?)?;
    file.sync_data()?;
    fs::rename(&temporary, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}
