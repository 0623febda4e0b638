//! The set of owners (watches) of one key or interval. The common case of a single owner needs no
//! allocation.

use std::collections::BTreeSet;

/// A non-empty set of the watches (owners) of one key or interval. It must be dropped once
/// [`Owners::remove`] returns true.
#[derive(Debug)]
pub(super) enum Owners<T> {
    /// One owner.
    One(T),
    /// Several watches. This variant is kept even if removals leave only one watch.
    Several(Box<Several<T>>),
}

/// The set in [`Owners::Several`]. It is boxed there, so that `Owners` takes only two words.
#[derive(Debug)]
pub(super) struct Several<T>(BTreeSet<T>);

impl<T: Clone + Ord> Owners<T> {
    pub(super) fn insert(&mut self, owner: T) {
        match self {
            Self::One(single) => {
                let several = BTreeSet::from([single.clone(), owner]);
                *self = Self::Several(Box::new(Several(several)));
            }
            Self::Several(several) => {
                several.0.insert(owner);
            }
        }
    }

    /// Removes an owner. Returns true if none is left; the caller must then remove the key or
    /// interval.
    pub(super) fn remove(&mut self, owner: &T) -> bool {
        match self {
            Self::One(single) => single == owner,
            Self::Several(several) => {
                several.0.remove(owner);
                several.0.is_empty()
            }
        }
    }

    pub(super) fn contains(&self, owner: &T) -> bool {
        match self {
            Self::One(single) => single == owner,
            Self::Several(several) => several.0.contains(owner),
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Several(several) => several.0.len(),
        }
    }

    /// The owners in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        let (single, several) = match self {
            Self::One(single) => (Some(single), None),
            Self::Several(several) => (None, Some(&several.0)),
        };
        single.into_iter().chain(several.into_iter().flatten())
    }
}
