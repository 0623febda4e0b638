//! A list that only grows, and whose copies share their entries.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ops::Index;
use std::sync::Arc;

const CHUNK: usize = 256;

/// A copy takes at most one chunk of entries, so that a check can have its own view of a long run.
#[derive(Clone, Debug)]
pub struct Log<T> {
    /// Full chunks, which never change.
    sealed: Vec<Arc<[T]>>,
    tail: Vec<T>,
}

impl<T> Log<T> {
    pub fn push(&mut self, entry: T) {
        self.tail.push(entry);
        if self.tail.len() == CHUNK {
            self.sealed.push(std::mem::take(&mut self.tail).into());
        }
    }

    /// Drops the oldest chunks, as far as the latest `count` entries allow.
    pub fn keep_latest(&mut self, count: usize) {
        self.sealed.drain(..self.sealed.len().saturating_sub(count.div_ceil(CHUNK)));
    }

    pub fn len(&self) -> usize {
        self.sealed.len() * CHUNK + self.tail.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn last(&self) -> Option<&T> {
        self.iter().next_back()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + Clone {
        self.iter_from(0)
    }

    pub fn iter_from(&self, index: usize) -> impl DoubleEndedIterator<Item = &T> + Clone {
        let chunk = (index / CHUNK).min(self.sealed.len());
        let sealed = self.sealed[chunk..].iter().flat_map(|chunk| chunk.iter());
        let mut entries = sealed.chain(&self.tail);
        entries.by_ref().take(index - chunk * CHUNK).for_each(drop);
        entries
    }

    /// The entries after those for which `is_early` holds. All of those must come first.
    pub fn after<F: Fn(&T) -> bool>(
        &self,
        is_early: F,
    ) -> impl DoubleEndedIterator<Item = &T> + Clone + use<'_, T, F> {
        let chunk = self.sealed.partition_point(|chunk| is_early(&chunk[CHUNK - 1]));
        let entries = self.sealed.get(chunk).map_or(&self.tail[..], |chunk| chunk);
        self.iter_from(chunk * CHUNK + entries.partition_point(is_early))
    }
}

impl<T> Default for Log<T> {
    fn default() -> Self {
        Self { sealed: Vec::new(), tail: Vec::new() }
    }
}

impl<T> Index<usize> for Log<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        match self.sealed.get(index / CHUNK) {
            Some(chunk) => &chunk[index % CHUNK],
            None => &self.tail[index - self.sealed.len() * CHUNK],
        }
    }
}

impl<T> FromIterator<T> for Log<T> {
    fn from_iter<I: IntoIterator<Item = T>>(entries: I) -> Self {
        let mut log = Self::default();
        entries.into_iter().for_each(|entry| log.push(entry));
        log
    }
}

impl<T: Serialize> Serialize for Log<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Log<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Vec::deserialize(from)?.into_iter().collect())
    }
}

#[cfg(test)]
impl<T: Clone> Log<T> {
    /// Lets a test change the past.
    pub fn edit(&mut self) -> &mut Vec<T> {
        *self = Self { sealed: Vec::new(), tail: self.iter().cloned().collect() };
        &mut self.tail
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_reads_like_a_list_on_both_sides_of_a_chunks_end() {
        for length in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK] {
            let log: Log<usize> = (0..length).collect();
            assert_eq!((log.len(), log.last().copied()), (length, length.checked_sub(1)));
            for first in 0..=length {
                assert!(log.after(|entry| *entry < first).copied().eq(first..length));
                assert!(log.iter_from(first).rev().copied().eq((first..length).rev()));
                assert!(first == length || log[first] == first);
            }
        }
    }

    #[test]
    fn copy_of_a_log_shares_its_full_chunks_and_sees_no_later_entry() {
        let mut log: Log<usize> = (0..=2 * CHUNK).collect();
        let copy = log.clone();
        log.push(0);
        assert!(std::ptr::eq(&raw const log[CHUNK], &raw const copy[CHUNK]));
        log.keep_latest(CHUNK);
        assert_eq!((log[0], log.len(), copy.len()), (CHUNK, CHUNK + 2, 2 * CHUNK + 1));
    }
}
