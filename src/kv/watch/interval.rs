//! Intervals of keys, and a tree that finds the intervals that contain a key. The tree is a treap
//! ordered by start, and each node contains the highest end of its subtree.

use std::cmp::Ordering;
use std::sync::Arc;

use super::owners::Owners;

/// The keys from `start` (inclusive) to `end` (exclusive, or unbounded).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Interval {
    /// The first key.
    pub start: Arc<[u8]>,
    /// The first key after the interval. None if the interval has no end.
    pub end: Option<Arc<[u8]>>,
}

impl Interval {
    /// Whether the interval contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && ends_after(self.end.as_ref(), key)
    }

    /// The subslice of `keys` that the interval contains. `keys` must be sorted.
    pub(super) fn part_of<'a, 'k>(&self, keys: &'a [&'k [u8]]) -> &'a [&'k [u8]] {
        let begin = keys.partition_point(|key| *self.start > **key);
        let len = keys[begin..].partition_point(|key| ends_after(self.end.as_ref(), key));
        &keys[begin..begin + len]
    }

    fn order(&self, other: &Self) -> Ordering {
        self.start
            .cmp(&other.start)
            .then_with(|| compare_ends(self.end.as_ref(), other.end.as_ref()))
    }
}

fn ends_after(end: Option<&Arc<[u8]>>, key: &[u8]) -> bool {
    end.is_none_or(|end| **end > *key)
}

/// Compares the ends of two intervals. An unbounded end (`None`) is the greatest.
fn compare_ends(left: Option<&Arc<[u8]>>, right: Option<&Arc<[u8]>>) -> Ordering {
    match (left, right) {
        (Some(left), Some(right)) => left.cmp(right),
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
    }
}

/// An interval tree that maps a key to the owners (watches) of the intervals that contain it.
#[derive(Debug)]
pub(super) struct IntervalTree<T> {
    root: Tree<T>,
    /// The number of insertions, from which the priorities of nodes are derived.
    inserted: u64,
}

type Tree<T> = Option<Box<Node<T>>>;

#[derive(Debug)]
struct Node<T> {
    interval: Interval,
    owners: Owners<T>,
    priority: u64,
    /// The highest end in this subtree.
    furthest: Option<Arc<[u8]>>,
    left: Tree<T>,
    right: Tree<T>,
}

impl<T> Default for IntervalTree<T> {
    fn default() -> Self {
        Self { root: None, inserted: 0 }
    }
}

impl<T: Clone + Ord> IntervalTree<T> {
    pub(super) fn insert(&mut self, interval: &Interval, owner: T) {
        self.inserted += 1;
        let priority = scrambled(self.inserted);
        self.root = Some(insert(self.root.take(), interval, owner, priority));
    }

    pub(super) fn remove(&mut self, interval: &Interval, owner: &T) {
        self.root = remove(self.root.take(), interval, owner);
    }

    /// The watches that are registered for exactly this interval.
    pub(super) fn owners(&self, interval: &Interval) -> Option<&Owners<T>> {
        let mut tree = self.root.as_deref();
        while let Some(node) = tree {
            tree = match interval.order(&node.interval) {
                Ordering::Less => node.left.as_deref(),
                Ordering::Equal => return Some(&node.owners),
                Ordering::Greater => node.right.as_deref(),
            };
        }
        None
    }

    /// Visits the watches on all intervals that contain `key`.
    pub(super) fn visit<'a>(&'a self, key: &[u8], visit: &mut impl FnMut(&'a T)) {
        let mut visit_all = |owners: &'a Owners<T>| owners.iter().for_each(&mut *visit);
        visit_containing(self.root.as_deref(), key, &mut visit_all);
    }

    /// The number of watches on all intervals that contain `key`.
    pub(super) fn count(&self, key: &[u8]) -> usize {
        let mut count = 0;
        visit_containing(self.root.as_deref(), key, &mut |owners: &Owners<T>| {
            count += owners.len();
        });
        count
    }

    /// Visits all intervals with their owners.
    pub(super) fn visit_intervals<'a>(
        &'a self,
        visit: &mut impl FnMut(&'a Interval, &'a Owners<T>),
    ) {
        visit_in_order(self.root.as_deref(), visit);
    }
}

fn visit_in_order<'a, T>(
    tree: Option<&'a Node<T>>,
    visit: &mut impl FnMut(&'a Interval, &'a Owners<T>),
) {
    let Some(node) = tree else { return };
    visit_in_order(node.left.as_deref(), visit);
    visit(&node.interval, &node.owners);
    visit_in_order(node.right.as_deref(), visit);
}

fn visit_containing<'a, T>(
    tree: Option<&'a Node<T>>,
    key: &[u8],
    visit: &mut impl FnMut(&'a Owners<T>),
) {
    let Some(node) = tree.filter(|node| ends_after(node.furthest.as_ref(), key)) else { return };
    visit_containing(node.left.as_deref(), key, visit);
    if *node.interval.start > *key {
        return;
    }
    if ends_after(node.interval.end.as_ref(), key) {
        visit(&node.owners);
    }
    visit_containing(node.right.as_deref(), key, visit);
}

impl<T> Node<T> {
    fn update(&mut self) {
        let children = [&self.left, &self.right];
        let ends = children.into_iter().flatten().map(|child| child.furthest.as_ref());
        let furthest = ends.chain([self.interval.end.as_ref()]).max_by(|a, b| compare_ends(*a, *b));
        self.furthest = furthest.flatten().cloned();
    }
}

fn insert<T: Clone + Ord>(
    tree: Tree<T>,
    interval: &Interval,
    owner: T,
    priority: u64,
) -> Box<Node<T>> {
    let Some(mut node) = tree else {
        let (interval, furthest) = (interval.clone(), interval.end.clone());
        let owners = Owners::One(owner);
        return Box::new(Node { interval, owners, priority, furthest, left: None, right: None });
    };
    match interval.order(&node.interval) {
        Ordering::Equal => node.owners.insert(owner),
        Ordering::Less => {
            let mut child = insert(node.left.take(), interval, owner, priority);
            if child.priority > node.priority {
                node.left = child.right.take();
                node.update();
                child.right = Some(node);
                child.update();
                return child;
            }
            node.left = Some(child);
        }
        Ordering::Greater => {
            let mut child = insert(node.right.take(), interval, owner, priority);
            if child.priority > node.priority {
                node.right = child.left.take();
                node.update();
                child.left = Some(node);
                child.update();
                return child;
            }
            node.right = Some(child);
        }
    }
    node.update();
    node
}

fn remove<T: Clone + Ord>(tree: Tree<T>, interval: &Interval, owner: &T) -> Tree<T> {
    let mut node = tree?;
    match interval.order(&node.interval) {
        Ordering::Less => node.left = remove(node.left.take(), interval, owner),
        Ordering::Greater => node.right = remove(node.right.take(), interval, owner),
        Ordering::Equal => {
            if node.owners.remove(owner) {
                return merge(node.left.take(), node.right.take());
            }
        }
    }
    node.update();
    Some(node)
}

fn merge<T>(left: Tree<T>, right: Tree<T>) -> Tree<T> {
    match (left, right) {
        (None, tree) | (tree, None) => tree,
        (Some(mut left), Some(mut right)) => {
            if left.priority > right.priority {
                left.right = merge(left.right.take(), Some(right));
                left.update();
                Some(left)
            } else {
                right.left = merge(Some(left), right.left.take());
                right.update();
                Some(right)
            }
        }
    }
}

/// Hashes the insertion count into a treap priority. Priorities are pseudo-random and do not depend
/// on the keys, which keeps the tree balanced on average.
fn scrambled(number: u64) -> u64 {
    let mut mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed ^ (mixed >> 31)
}
