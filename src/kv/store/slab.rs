//! Values by number, stored in chunks. Growing never moves existing values, and empty chunks are
//! freed. No operation takes longer the more values there are, or were.

/// The number of values in a chunk.
const CHUNK: usize = 1024;

/// Values by number. The numbers of removed values are used again.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    /// Each chunk has `CHUNK` places, or none if it was freed. The last one may still grow.
    chunks: Vec<Vec<Option<T>>>,
    /// The free places of each chunk.
    free: Vec<Free>,
    /// All chunks with free places, and some without. The last one is used first.
    open: Vec<usize>,
    /// The chunks that were freed. They are used when no other has a free place.
    freed: Vec<usize>,
    /// The number of free places.
    unused: usize,
}

/// The free places of a chunk.
#[derive(Debug, Default)]
struct Free {
    places: Vec<u16>,
    /// Whether the chunk is in [`Slab::open`].
    is_open: bool,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        let (chunks, free, open, freed) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        Self { chunks, free, open, freed, unused: 0 }
    }
}

impl<T> Slab<T> {
    /// The value at `number`.
    pub(crate) fn get(&self, number: u32) -> Option<&T> {
        let number = number as usize;
        self.chunks.get(number / CHUNK)?.get(number % CHUNK)?.as_ref()
    }

    /// The value at `number`, for changing it.
    pub(crate) fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        let number = number as usize;
        self.chunks.get_mut(number / CHUNK)?.get_mut(number % CHUNK)?.as_mut()
    }

    /// Adds a value, and returns its number, which is below `limit`.
    pub(crate) fn insert(&mut self, thing: T, limit: usize) -> u32 {
        if let Some((chunk, place)) = self.take_place() {
            self.chunks[chunk][place] = Some(thing);
            return (chunk * CHUNK + place) as u32;
        }
        if self.chunks.last().is_none_or(|chunk| chunk.len() == CHUNK) {
            self.chunks.push(Vec::with_capacity(CHUNK));
            self.free.push(Free::default());
        }
        let place = (self.chunks.len() - 1) * CHUNK;
        let chunk = self.chunks.last_mut().expect("just made");
        let number = place + chunk.len();
        assert!(number < limit, "more keys than any memory holds");
        chunk.push(Some(thing));
        number as u32
    }

    /// Takes a free place, if there is one. Returns its chunk, and where it is there.
    fn take_place(&mut self) -> Option<(usize, usize)> {
        while let Some(chunk) = self.open.last().copied() {
            let free = &mut self.free[chunk];
            if let Some(place) = free.places.pop() {
                self.unused -= 1;
                return Some((chunk, usize::from(place)));
            }
            free.is_open = false;
            self.open.pop();
        }
        let chunk = self.freed.pop()?;
        self.chunks[chunk].resize_with(CHUNK, || None);
        self.free[chunk] = Free { places: (1..CHUNK as u16).collect(), is_open: true };
        self.open.push(chunk);
        self.unused += CHUNK - 1;
        Some((chunk, 0))
    }

    /// Removes the value at `number`, and returns it. Frees its chunk if that is empty then, unless
    /// it is the last.
    pub(crate) fn remove(&mut self, number: u32) -> Option<T> {
        let (chunk, place) = (number as usize / CHUNK, number as usize % CHUNK);
        let thing = self.chunks.get_mut(chunk)?.get_mut(place)?.take()?;
        self.unused += 1;
        let free = &mut self.free[chunk];
        free.places.push(place as u16);
        if free.places.len() == CHUNK && chunk + 1 < self.chunks.len() {
            (self.chunks[chunk], free.places) = (Vec::new(), Vec::new());
            self.freed.push(chunk);
            self.unused -= CHUNK;
        } else if !std::mem::replace(&mut free.is_open, true) {
            self.open.push(chunk);
        }
        Some(thing)
    }

    /// All numbers that were used so far are below this.
    pub(crate) fn end(&self) -> u32 {
        let full = self.chunks.len().saturating_sub(1) * CHUNK;
        (full + self.chunks.last().map_or(0, Vec::len)) as u32
    }

    /// The memory of unused places.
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
    fn freed_slot_is_reused() {
        let mut slab = filled(3000);
        assert_eq!((slab.remove(7), slab.remove(7), slab.get(7)), (Some(7), None, None));
        assert_eq!(slab.unused_bytes(), size_of::<Option<u32>>() as u64);
        assert_eq!(slab.insert(70, usize::MAX), 7);
        assert_eq!((slab.get(7), slab.unused_bytes(), slab.end()), (Some(&70), 0, 3000));
    }

    #[test]
    fn empty_chunks_are_freed_and_reallocated_on_demand() {
        let mut slab = filled(4 * CHUNK as u32);
        for number in (0..4 * CHUNK as u32).filter(|number| *number != 1030) {
            slab.remove(number);
        }
        let place = size_of::<Option<u32>>();
        // The chunk that holds one, and the last.
        assert_eq!(slab.unused_bytes(), ((2 * CHUNK - 1) * place) as u64);
        assert_eq!((slab.remove(5), slab.get(0), slab.get(1030)), (None, None, Some(&1030)));
        for count in 0..2 * CHUNK - 1 {
            slab.insert(count as u32, usize::MAX);
        }
        assert_eq!(slab.unused_bytes(), 0, "places that are there are used first");
        slab.insert(0, usize::MAX);
        assert_eq!(slab.unused_bytes(), ((CHUNK - 1) * place) as u64);
        for _ in 0..2 * CHUNK - 1 {
            slab.insert(0, usize::MAX);
        }
        assert_eq!((slab.unused_bytes(), slab.end()), (0, 4 * CHUNK as u32));
        assert_eq!(slab.insert(0, usize::MAX), 4 * CHUNK as u32);
    }
}
