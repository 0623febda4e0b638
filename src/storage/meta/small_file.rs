//! Small text files, which are read and replaced as a whole. After a crash, a file has its old
//! content or the new one.
//!
//! Future formats will begin with the line `version N`. The current format omits that line to allow
//! downgrades, because raft-node's first release would treat it as damage
//! (`docs/adr/0024-the-version-of-a-cluster.md`).

use std::io::ErrorKind;

use crate::storage::disk::{Access, Disk, DiskFile};
use crate::storage::error::{Context, Error};

/// The only known version of each format.
const VERSION: u32 = 1;

/// The first `bytes_max` bytes of the file `name`; `None` if there is no such file.
///
/// # Errors
///
/// [`Error::Version`] if a later release wrote the file.
pub(crate) fn read<D: Disk>(
    disk: &D,
    name: &str,
    bytes_max: usize,
) -> Result<Option<Vec<u8>>, Error> {
    let path = || disk.path(name);
    let file = match disk.open(name, Access::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(Error::Io { path: path(), op: "open", source }),
    };
    let mut bytes = vec![0; bytes_max];
    let count = file.read_at(&mut bytes, 0).context("read", path)?;
    bytes.truncate(count);
    match later_version(&bytes) {
        Some(found) => Err(Error::Version { path: path(), found, supported: VERSION }),
        None => Ok(Some(bytes)),
    }
}

/// Returns `N` if the first line is `version N`.
fn later_version(bytes: &[u8]) -> Option<u32> {
    let first = bytes.split(|byte| *byte == b'\n').next()?;
    std::str::from_utf8(first).ok()?.strip_prefix("version ")?.parse().ok()
}

/// Replaces the content of the file `name`, atomically and durably. The file need not exist.
pub(crate) fn replace<D: Disk>(disk: &D, name: &str, content: &str) -> Result<(), Error> {
    let temporary = format!("{name}.tmp");
    let path = || disk.path(&temporary);
    match disk.remove(&temporary) {
        // An earlier crash left the temporary file behind.
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(source) => return Err(Error::Io { path: path(), op: "remove", source }),
    }
    let file = disk.open(&temporary, Access::Create).context("create", path)?;
    file.write_at(content.as_bytes(), 0).context("write", path)?;
    file.sync_data().context("sync", path)?;
    disk.rename(&temporary, name).context("rename", path)?;
    disk.sync_dir().context("sync the directory", || disk.path(""))
}

/// Returns `body` followed by a line with its checksum.
pub(crate) fn with_checksum(body: &str) -> String {
    format!("{body}crc32c {:08x}\n", crc32c::crc32c(body.as_bytes()))
}

/// The error for a file whose `text` cannot be parsed: an unknown layout if its checksum is valid,
/// and damage otherwise.
pub(super) fn unreadable<D: Disk>(disk: &D, name: &str, text: &str, what: &str) -> Error {
    match text.rfind("crc32c ") {
        Some(end) if text == with_checksum(&text[..end]) => {
            Error::unknown_layout(disk.path(name), VERSION)
        }
        Some(_) | None => Error::corrupt(disk.path(name), 0, what),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::RealDisk;

    #[test]
    fn metadata_file_is_replaced_atomically_despite_leftovers_of_a_crash() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        assert_eq!(read(&disk, "note", 9).expect("reads"), None);
        std::fs::write(directory.path().join("note.tmp"), "never finished").expect("writes");
        for content in ["a long line\n", "short\n"] {
            replace(&disk, "note", content).expect("writes");
            let found = read(&disk, "note", 99).expect("reads");
            assert_eq!(found.as_deref(), Some(content.as_bytes()));
        }
        assert_eq!(read(&disk, "note", 2).expect("reads").as_deref(), Some(&b"sh"[..]));
        assert_eq!(disk.list().expect("lists"), ["note"]);
    }

    #[test]
    fn metadata_file_in_a_newer_format_is_not_reported_as_damaged() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        replace(&disk, "note", "version 2\nanything\n").expect("writes");
        let error = read(&disk, "note", 99).expect_err("version 2 is unknown");
        assert!(matches!(error, Error::Version { found: 2, supported: 1, .. }), "{error}");
        replace(&disk, "note", "versions\nversion 2\n").expect("writes");
        read(&disk, "note", 99).expect("only the first line counts");
    }
}
