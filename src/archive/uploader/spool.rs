//! Buffers the encoded parts of a base snapshot until their upload, so that a slow bucket does not
//! keep the store's history pinned. The parts go to the member's disk while it has room, and then
//! to memory.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use crate::archive::format::name::Name;

/// The space on a member's disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskRoom {
    /// The space that is currently free.
    pub free_bytes: u64,
    /// The space that must stay free for the log and the next snapshot.
    pub reserve_bytes: u64,
}

pub(super) struct Spool {
    file: Option<File>,
    file_bytes: u64,
    /// The parts in the file, with their offsets.
    on_disk: VecDeque<(Name, u64)>,
    in_memory: VecDeque<(Name, Bytes)>,
    memory_bytes_max: u64,
}

impl Spool {
    pub(super) fn new(file: Option<File>, memory_bytes_max: u64) -> Self {
        let (on_disk, in_memory) = (VecDeque::new(), VecDeque::new());
        Self { file, file_bytes: 0, on_disk, in_memory, memory_bytes_max }
    }

    /// Buffers a part of a base snapshot. Gives the part back to the caller if neither disk nor
    /// memory has room.
    pub(super) fn push(&mut self, name: Name, part: Bytes, room: DiskRoom) -> Option<Bytes> {
        let (offset, part_bytes) = (self.file_bytes, part.len() as u64);
        let has_room = room.free_bytes >= room.reserve_bytes.saturating_add(part_bytes);
        let file = self.file.as_ref().filter(|_| has_room);
        if file.is_some_and(|file| file.write_all_at(&part, offset).is_ok()) {
            self.file_bytes += part_bytes;
            self.on_disk.push_back((name, offset));
            return None;
        }
        let held_bytes: u64 = self.in_memory.iter().map(|(_, part)| part.len() as u64).sum();
        if held_bytes + part_bytes > self.memory_bytes_max {
            return Some(part);
        }
        // Copy the part, to release the unused capacity of its buffer.
        self.in_memory.push_back((name, Bytes::copy_from_slice(&part)));
        None
    }

    /// Removes and returns the next buffered part of the base snapshot. Parts on disk come first,
    /// and the file is freed after the last of them.
    pub(super) fn pop(&mut self) -> io::Result<Option<(Name, Bytes)>> {
        let Some(((name, offset), file)) = self.on_disk.pop_front().zip(self.file.as_ref()) else {
            return Ok(self.in_memory.pop_front());
        };
        let mut part = vec![0; name.size_bytes as usize];
        file.read_exact_at(&mut part, offset)?;
        if self.on_disk.is_empty() {
            self.file = None;
        }
        Ok(Some((name, part.into())))
    }

    /// Whether the Raft log needs the disk space that the buffered snapshot parts occupy. True once
    /// the free space is below half of the space reserved for the log.
    ///
    /// The threshold is only half, because buffering may legitimately fill the disk right up to the
    /// reserve. That alone must not abort the upload.
    pub(super) fn crowds_the_log(&self, room: DiskRoom) -> bool {
        !self.on_disk.is_empty() && room.free_bytes < room.reserve_bytes / 2
    }
}

#[cfg(test)]
mod tests {
    use crate::archive::format::name::{Kind, Label, Writer};
    use crate::archive::format::segment::Point;

    use super::*;

    #[test]
    fn archive_uploader_buffers_snapshot_parts_in_memory_when_disk_space_is_low() {
        let room = |free_bytes| DiskRoom { free_bytes, reserve_bytes: 100 };
        let part = |count: u32| {
            let (end, writer) = (Point::default(), Writer(1));
            let label = Label { end, time_ms: 0, writer, count, kind: Kind::Part };
            (Name { label, key_id: 0, checksum: 0, size_bytes: 4 }, vec![count as u8; 4].into())
        };
        let mut spool = Spool::new(tempfile::tempfile().ok(), 7);
        for (count, free_bytes, is_held) in
            [(0, 108, true), (1, 103, true), (2, 104, true), (3, 100, false)]
        {
            let (name, bytes) = part(count);
            assert_eq!(spool.push(name, bytes, room(free_bytes)).is_none(), is_held, "{count}");
        }
        assert_eq!([49, 50].map(|free| spool.crowds_the_log(room(free))), [true, false]);
        for count in [0, 2, 1] {
            assert_eq!(spool.pop().expect("a read"), Some(part(count)));
        }
        assert!(!spool.crowds_the_log(room(0)) && spool.pop().expect("a read").is_none());
    }
}
