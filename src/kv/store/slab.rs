//! A slab: values addressed by number and stored in chunks. Growing never moves existing values,
//! and empty chunks are freed. The cost of an operation does not depend on the number of values.

/// The number of values in a chunk.
const CHUNK: usize = 1024;

/// A collection of values addressed by number. The numbers of removed values are reused.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    /// Each chunk has `CHUNK` slots, or none if it was freed. The last chunk may still grow.
    chunks: Vec<Vec<Option<T>>>,
    /// The free slots of each chunk.
    free: Vec<Free>,
    /// A stack of the chunks in which to look for a free slot. An entry may be stale: its chunk may
    /// have no free slot any more.
    open: Vec<usize>,
    /// The chunks that were freed. One is reallocated when no other chunk has a free slot.
    freed: Vec<usize>,
    /// The number of free slots.
    unused: usize,
}

/// The free slots of a chunk.
#[derive(Debug, Default)]
struct Free {
    slots: Vec<u16>,
    /// Whether the chunk is in [`Slab::open`].
    is_open: bool,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            free: Vec::new(),
            open: Vec::new(),
            freed: Vec::new(),
            unused: 0,
        }
    }
}

impl<T> Slab<T> {
    /// The value at `number`.
    #[inline]
    pub(crate) fn get(&self, number: u32) -> Option<&T> {
        let number = number as usize;
        self.chunks.get(number / CHUNK)?.get(number % CHUNK)?.as_ref()
    }

    /// A mutable reference to the value at `number`.
    pub(crate) fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        let number = number as usize;
        self.chunks.get_mut(number / CHUNK)?.get_mut(number % CHUNK)?.as_mut()
    }

    /// Adds a value, and returns its number, which is below `limit`.
    pub(crate) fn insert(&mut self, value: T, limit: usize) -> u32 {
        if let Some((chunk, slot)) = self.take_slot() {
            self.chunks[chunk][slot] = Some(value);
            return (chunk * CHUNK + slot) as u32;
        }
        if self.chunks.last().is_none_or(|chunk| chunk.len() == CHUNK) {
            self.chunks.push(Vec::with_capacity(CHUNK));
            self.free.push(Free::default());
        }
        let slot = (self.chunks.len() - 1) * CHUNK;
        let chunk = self.chunks.last_mut().expect("there is at least one chunk");
        let number = slot + chunk.len();
        assert!(number < limit, "too many keys: the slab is full");
        chunk.push(Some(value));
        number as u32
    }

    /// Takes a free slot, if there is one. Returns its chunk and its index in the chunk.
    fn take_slot(&mut self) -> Option<(usize, usize)> {
        while let Some(chunk) = self.open.last().copied() {
            let free = &mut self.free[chunk];
            if let Some(slot) = free.slots.pop() {
                self.unused -= 1;
                return Some((chunk, usize::from(slot)));
            }
            free.is_open = false;
            self.open.pop();
        }
        let chunk = self.freed.pop()?;
        self.chunks[chunk].resize_with(CHUNK, || None);
        self.free[chunk] = Free { slots: (1..CHUNK as u16).collect(), is_open: true };
        self.open.push(chunk);
        self.unused += CHUNK - 1;
        Some((chunk, 0))
    }

    /// Removes and returns the value at `number`. A chunk that becomes empty is freed, unless it is
    /// the last chunk.
    pub(crate) fn remove(&mut self, number: u32) -> Option<T> {
        let (chunk, slot) = (number as usize / CHUNK, number as usize % CHUNK);
        let value = self.chunks.get_mut(chunk)?.get_mut(slot)?.take()?;
        self.unused += 1;
        let free = &mut self.free[chunk];
        free.slots.push(slot as u16);
        if free.slots.len() == CHUNK && chunk + 1 < self.chunks.len() {
            self.chunks[chunk] = Vec::new();
            free.slots = Vec::new();
            self.freed.push(chunk);
            self.unused -= CHUNK;
        } else if !std::mem::replace(&mut free.is_open, true) {
            self.open.push(chunk);
        }
        Some(value)
    }

    /// An exclusive upper bound of all slot numbers used so far.
    pub(crate) fn end(&self) -> u32 {
        let full = self.chunks.len().saturating_sub(1) * CHUNK;
        (full + self.chunks.last().map_or(0, Vec::len)) as u32
    }

    /// The memory of unused slots.
    pub(super) fn unused_bytes(&self) -> u64 {
        (self.unused * size_of::<Option<T>>()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(count: u32) -> Slab<u32> {
        let mut slab = Slab::default();
        for number in 0..count {
            assert_eq!(slab.insert(number, usize::MAX), number);
        }
        slab
    }

    #[test]
    fn slab_reuses_the_slot_of_a_removed_value() {
        let mut slab = filled(3000);
        assert_eq!((slab.remove(7), slab.remove(7), slab.get(7)), (Some(7), None, None));
        assert_eq!(slab.unused_bytes(), size_of::<Option<u32>>() as u64);
        assert_eq!(slab.insert(70, usize::MAX), 7);
        assert_eq!((slab.get(7), slab.unused_bytes(), slab.end()), (Some(&70), 0, 3000));
    }

    #[test]
    fn slab_frees_a_chunk_when_all_its_slots_are_empty() {
        let mut slab = filled(4 * CHUNK as u32);
        for number in (0..4 * CHUNK as u32).filter(|number| *number != 1030) {
            slab.remove(number);
        }
        let slot = size_of::<Option<u32>>();
        // Two chunks stay allocated: the chunk that holds value 1030, and the last chunk.
        assert_eq!(slab.unused_bytes(), ((2 * CHUNK - 1) * slot) as u64);
        assert_eq!((slab.remove(5), slab.get(0), slab.get(1030)), (None, None, Some(&1030)));
        for count in 0..2 * CHUNK - 1 {
            slab.insert(count as u32, usize::MAX);
        }
        assert_eq!(slab.unused_bytes(), 0, "allocated slots are reused first");
        slab.insert(0, usize::MAX);
        assert_eq!(slab.unused_bytes(), ((CHUNK - 1) * slot) as u64);
        for _ in 0..2 * CHUNK - 1 {
            slab.insert(0, usize::MAX);
        }
        assert_eq!((slab.unused_bytes(), slab.end()), (0, 4 * CHUNK as u32));
        assert_eq!(slab.insert(0, usize::MAX), 4 * CHUNK as u32);
    }
}
