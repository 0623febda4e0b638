//! The owners of one key or interval. Nearly all have one, which needs no allocation.

use std::collections::BTreeSet;

/// The owners. There is at least one, until [`Owners::remove`] says otherwise.
#[derive(Debug)]
pub(super) enum Owners<T> {
    /// One owner.
    One(T),
    /// Several owners, or one that remains of them.
    Several(Box<Several<T>>),
}

/// Boxed, so that a single owner takes two words.
#[derive(Debug)]
pub(super) struct Several<T>(BTreeSet<T>);

impl<T: Clone + Ord> Owners<T> {
    pub(super) fn insert(&mut self, who: T) {
        match self {
            Self::One(one) => {
                let several = BTreeSet::from([one.clone(), who]);
                *self = Self::Several(Box::new(Several(several)));
            }
            Self::Several(several) => {
                several.0.insert(who);
            }
        }
    }

    /// Removes an owner. True if none is left: then the key or interval has to be removed, too.
    pub(super) fn remove(&mut self, who: &T) -> bool {
        match self {
            Self::One(one) => one == who,
            Self::Several(several) => {
                several.0.remove(who);
                several.0.is_empty()
            }
        }
    }

    pub(super) fn contains(&self, who: &T) -> bool {
        match self {
            Self::One(one) => one == who,
            Self::Several(several) => several.0.contains(who),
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
        let (one, several) = match self {
            Self::One(one) => (Some(one), None),
            Self::Several(several) => (None, Some(&several.0)),
        };
        one.into_iter().chain(several.into_iter().flatten())
    }
}
