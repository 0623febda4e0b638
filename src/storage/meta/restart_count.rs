//! The number of starts with this directory: a small text file, incremented durably at each start.
//!
//! Ids that a member must never reuse, such as request ids, contain this number. A timestamp or a
//! random number would not do, because clocks can go back and random numbers can repeat.

use crate::storage::disk::Disk;
use crate::storage::error::Error;
use crate::testpoints::mutate;

use super::small_file;

pub(crate) const FILE: &str = "restarts";
/// The file's former name, in directories written by commit 392f18e. That file is still read,
/// because its counts are part of request ids in the log and must not be reused.
pub(crate) const FORMER_FILE: &str = "openings";
const FILE_BYTES_MAX: usize = 256;

/// Counts this start, and returns its number: 1 for the first.
pub(crate) fn count<D: Disk>(disk: &D) -> Result<u64, Error> {
    let this = read(disk)? + 1;
    mutate!(OpeningUncounted => return Ok(this));
    small_file::replace(disk, FILE, &render(FILE, this))?;
    Ok(this)
}

/// Formats the file's content: its own name, the count and a checksum.
fn render(name: &str, count: u64) -> String {
    small_file::with_checksum(&format!("{name} {count}\n"))
}

/// The number of starts so far.
pub(crate) fn read<D: Disk>(disk: &D) -> Result<u64, Error> {
    Ok(read_file(disk, FILE)?.max(read_file(disk, FORMER_FILE)?))
}

fn read_file<D: Disk>(disk: &D, name: &str) -> Result<u64, Error> {
    let Some(bytes) = small_file::read(disk, name, FILE_BYTES_MAX)? else { return Ok(0) };
    let text = String::from_utf8_lossy(&bytes);
    let count = text.split_whitespace().nth(1).and_then(|number| number.parse().ok());
    count
        .filter(|count| text == render(name, *count))
        .ok_or_else(|| small_file::unreadable(disk, name, &text, "the restart count is damaged"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::RealDisk;

    #[test]
    fn restart_count_increases_at_each_start() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        for expected in 1..=3 {
            assert_eq!(count(&disk).expect("counts"), expected);
        }
    }

    #[test]
    fn damaged_restart_count_is_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        count(&disk).expect("counts");
        std::fs::write(directory.path().join(FILE), "restarts 7\ncrc32c 00000000\n")
            .expect("writes");
        let error = count(&disk).expect_err("damaged");
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
    }
}
