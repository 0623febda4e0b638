//! The content of a simulated file, both in the page cache and on the disk.

use std::collections::BTreeMap;

use super::rng::Rng;

/// The unit that is written atomically.
pub(super) const SECTOR_BYTES: usize = 512;

/// A silent fault that affects the next sync of a sector.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lie {
    /// The sync succeeds, but the sector is not written.
    Lost,
    /// The data is written to another sector of the file.
    Misdirected { to_sector: u64 },
}

/// The data of a file, independent of its names.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    /// The content that reads return.
    pub(crate) content: Vec<u8>,
    /// The content that survives any power cut.
    pub(crate) durable: Vec<u8>,
    /// The sectors that may differ from the disk, each with all of its versions since the last
    /// sync: any of them may have reached the disk.
    dirty: BTreeMap<u64, Vec<Vec<u8>>>,
    lies: BTreeMap<u64, Lie>,
    /// The number of open handles.
    pub(crate) handles: usize,
}

/// How much unsynced data survives a power cut.
#[derive(Clone, Copy, Debug)]
pub(super) enum Keep {
    Nothing,
    Everything,
    /// Each sector survives with a probability of one half.
    Some,
}

impl Inode {
    pub(super) fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if self.content.len() < end {
            self.content.resize(end, 0);
        }
        for sector in sectors(offset, bytes.len()) {
            let old = sector_of(&self.content, sector).to_vec();
            let versions = self.dirty.entry(sector).or_default();
            if !versions.contains(&old) {
                versions.push(old);
            }
        }
        self.content[offset..end].copy_from_slice(bytes);
    }

    /// Injects a silent fault into each sector of the given range.
    pub(super) fn lie(&mut self, offset: usize, length: usize, lie: impl Fn(u64) -> Lie) {
        for sector in sectors(offset, length) {
            self.lies.insert(sector, lie(sector));
        }
    }

    pub(super) fn sync(&mut self) {
        self.durable.resize(self.content.len().max(self.durable.len()), 0);
        for sector in std::mem::take(&mut self.dirty).into_keys() {
            let bytes = sector_of(&self.content, sector).to_vec();
            match self.lies.remove(&sector) {
                None => put_sector(&mut self.durable, sector, &bytes),
                Some(Lie::Lost) => {}
                Some(Lie::Misdirected { to_sector }) => {
                    put_sector(&mut self.durable, to_sector, &bytes);
                }
            }
        }
    }

    /// Fails a sync as Linux does: only some sectors reach the disk, but all are marked clean. The
    /// next sync then has nothing to write, and succeeds.
    pub(super) fn fail_sync(&mut self, rng: &mut Rng) {
        for sector in std::mem::take(&mut self.dirty).into_keys() {
            if rng.one_in(2) {
                put_sector(&mut self.durable, sector, sector_of(&self.content, sector));
            }
        }
    }

    /// Cuts the power: unsynced data survives at random.
    pub(super) fn power_cut(&mut self, keep: Keep, rng: &mut Rng) {
        for (sector, mut versions) in std::mem::take(&mut self.dirty) {
            versions.push(sector_of(&self.content, sector).to_vec());
            let kept = match keep {
                Keep::Nothing => false,
                Keep::Everything => true,
                Keep::Some => rng.one_in(2),
            };
            if kept {
                // Usually keep the sector's last version, but sometimes an earlier unsynced
                // version.
                let older = matches!(keep, Keep::Some) && rng.one_in(4);
                let at = if older {
                    rng.below(versions.len() as u64) as usize
                } else {
                    versions.len() - 1
                };
                put_sector(&mut self.durable, sector, &versions[at]);
            }
        }
        // Sometimes let the file's new length survive the power cut even though the appended data
        // is lost.
        if self.durable.len() < self.content.len() && rng.one_in(3) {
            self.durable.resize(self.content.len(), 0);
        }
        self.durable.truncate(self.content.len());
        self.lies.clear();
        self.content = self.durable.clone();
    }

    /// Corrupts both the visible and the durable content.
    pub(super) fn rot(&mut self, change: impl Fn(&mut Vec<u8>)) {
        change(&mut self.content);
        change(&mut self.durable);
    }
}

fn sectors(offset: usize, length: usize) -> std::ops::Range<u64> {
    (offset / SECTOR_BYTES) as u64..(offset + length).div_ceil(SECTOR_BYTES) as u64
}

fn sector_of(content: &[u8], sector: u64) -> &[u8] {
    let from = (sector as usize * SECTOR_BYTES).min(content.len());
    &content[from..(from + SECTOR_BYTES).min(content.len())]
}

fn put_sector(durable: &mut Vec<u8>, sector: u64, bytes: &[u8]) {
    let from = sector as usize * SECTOR_BYTES;
    if durable.len() < from + bytes.len() {
        durable.resize(from + bytes.len(), 0);
    }
    durable[from..from + bytes.len()].copy_from_slice(bytes);
}
