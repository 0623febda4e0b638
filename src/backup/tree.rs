//! Writes B+ trees from the leaves up. The elements must be added in ascending key order.
//!
//! A page is written once it is full, and its first key is added to the page above. So only one
//! page of each level is in memory.
//!
//! Every branch needs at least two children, or bbolt panics when it rebalances. So the last child
//! of a full branch is moved to the next branch, which then starts with two children.

use super::page::{
    BRANCH, BRANCH_ELEMENT_BYTES, HEADER_BYTES, LEAF, LEAF_ELEMENT_BYTES, PAGE_BYTES, fill, header,
};

/// Limits a leaf's padding to 1/`PADDING_PART` of its content. A leaf with more padding takes
/// further elements, and grows into overflow pages. With single-page leaves, values of 2 KiB would
/// double the size of the file.
const PADDING_PART: usize = 16;

/// The fewest children that a branch may have.
const CHILDREN_MIN: usize = 2;

/// A tree that is being written. Each bucket is a tree.
#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The levels, beginning with the leaves.
    levels: Vec<Level>,
}

/// The value of a leaf element.
pub(super) trait Value {
    fn len_bytes(&self) -> usize;

    /// Appends the value to `out`. Not called while pages are only counted.
    fn write(&self, out: &mut Vec<u8>);
}

impl Value for Vec<u8> {
    fn len_bytes(&self) -> usize {
        self.len()
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
}

/// The page that is currently being filled at one level of the tree.
#[derive(Debug, Default)]
struct Level {
    elements: Vec<Element>,
    /// The keys and values of the elements, as in the page. The values are missing while pages are
    /// only counted.
    data: Vec<u8>,
    /// The space that the elements take in the page, with their keys and values.
    bytes: usize,
    /// The number of written pages of this level.
    written: u64,
}

#[derive(Clone, Copy, Debug)]
enum Element {
    Leaf { key_bytes: usize, value_bytes: usize, flags: u32 },
    Branch { key_bytes: usize, child: u64 },
}

impl Element {
    fn key_bytes(self) -> usize {
        let (Self::Leaf { key_bytes, .. } | Self::Branch { key_bytes, .. }) = self;
        key_bytes
    }

    /// The space that the element takes in a page, with its key and value.
    fn bytes(self) -> usize {
        match self {
            Self::Leaf { key_bytes, value_bytes, .. } => {
                LEAF_ELEMENT_BYTES + key_bytes + value_bytes
            }
            Self::Branch { key_bytes, .. } => BRANCH_ELEMENT_BYTES + key_bytes,
        }
    }
}

impl Level {
    fn push(&mut self, element: Element, key: &[u8]) {
        self.elements.push(element);
        self.data.extend_from_slice(key);
        self.bytes += element.bytes();
    }

    /// Removes the last element of a branch, and returns it with its key.
    fn pop_child(&mut self) -> Option<(Element, Vec<u8>)> {
        let last = self.elements.pop()?;
        self.bytes -= last.bytes();
        Some((last, self.data.split_off(self.data.len() - last.key_bytes())))
    }
}

/// The written pages, which are numbered consecutively.
#[derive(Debug)]
pub(super) struct Pages {
    /// The number of the next page.
    pub(super) next: u64,
    /// The encoded pages that the caller has not taken yet. `None` if pages are only counted.
    pub(super) bytes: Option<Vec<u8>>,
}

impl Tree {
    /// Appends a leaf element with the given element `flags`.
    pub(super) fn push(&mut self, key: &[u8], value: &impl Value, flags: u32, pages: &mut Pages) {
        let element = Element::Leaf { key_bytes: key.len(), value_bytes: value.len_bytes(), flags };
        let used = HEADER_BYTES + self.level(0).bytes;
        let padding = used.next_multiple_of(PAGE_BYTES) - used;
        if element.bytes() > padding && padding <= used / PADDING_PART {
            self.flush(0, pages);
        }
        let leaf = self.level(0);
        leaf.push(element, key);
        if pages.bytes.is_some() {
            value.write(&mut leaf.data);
        }
    }

    /// Writes the remaining pages, and returns the number of the root page.
    pub(super) fn finish(mut self, pages: &mut Pages) -> u64 {
        let mut at = 0;
        // The first level that has written no page yet fits into one page, which becomes the root.
        while self.level(at).written > 0 {
            self.flush(at, pages);
            at += 1;
        }
        write(self.level(at), pages)
    }

    /// The level `at`, which is added if the tree is not that high yet.
    fn level(&mut self, at: usize) -> &mut Level {
        if self.levels.len() == at {
            self.levels.push(Level::default());
        }
        &mut self.levels[at]
    }

    /// Appends the page `child`, whose first key is `key`, to the branch at level `at`.
    fn push_child(&mut self, at: usize, key: &[u8], child: u64, pages: &mut Pages) {
        let element = Element::Branch { key_bytes: key.len(), child };
        let branch = self.level(at);
        let is_full = HEADER_BYTES + branch.bytes + element.bytes() > PAGE_BYTES;
        if is_full
            && branch.elements.len() > CHILDREN_MIN
            && let Some((last, last_key)) = branch.pop_child()
        {
            self.flush(at, pages);
            self.level(at).push(last, &last_key);
        }
        self.level(at).push(element, key);
    }

    /// Writes the pending page of tree level `at`, and adds a reference to that page to the parent
    /// level. Does nothing if the page is empty.
    fn flush(&mut self, at: usize, pages: &mut Pages) {
        let level = self.level(at);
        let Some(first) = level.elements.first() else { return };
        let key = level.data[..first.key_bytes()].to_vec();
        let child = write(level, pages);
        level.elements.clear();
        level.data.clear();
        level.bytes = 0;
        level.written += 1;
        self.push_child(at + 1, &key, child, pages);
    }
}

/// Writes the pending page of `level`, and returns its number.
fn write(level: &Level, pages: &mut Pages) -> u64 {
    let Level { elements, data, bytes, .. } = level;
    let is_branch = matches!(elements.first(), Some(Element::Branch { .. }));
    let further = (HEADER_BYTES + bytes).div_ceil(PAGE_BYTES) - 1;
    let further = u32::try_from(further).expect("an element is bounded by the size of a request");
    let count = u16::try_from(elements.len()).expect("a page holds few elements");
    let number = pages.next;
    pages.next += 1 + u64::from(further);
    let Some(out) = &mut pages.bytes else { return number };
    let from = out.len();
    header(out, number, if is_branch { BRANCH } else { LEAF }, count, further);
    // The offset is relative to the element that contains it.
    let element_bytes = if is_branch { BRANCH_ELEMENT_BYTES } else { LEAF_ELEMENT_BYTES };
    let mut offset = elements.len() * element_bytes;
    let word = |length: usize| u32::try_from(length).expect("a page is below 4 GiB").to_le_bytes();
    for element in elements {
        match *element {
            Element::Leaf { key_bytes, value_bytes, flags } => {
                out.extend_from_slice(&flags.to_le_bytes());
                out.extend_from_slice(&word(offset));
                out.extend_from_slice(&word(key_bytes));
                out.extend_from_slice(&word(value_bytes));
            }
            Element::Branch { key_bytes, child } => {
                out.extend_from_slice(&word(offset));
                out.extend_from_slice(&word(key_bytes));
                out.extend_from_slice(&child.to_le_bytes());
            }
        }
        offset = offset + element.bytes() - 2 * element_bytes;
    }
    out.extend_from_slice(data);
    fill(out, from);
    number
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::proptest;

    use super::*;

    const FIRST_PAGE: usize = 3;

    /// Reads pages as bbolt does, and asserts its invariants.
    struct Walk<'a> {
        bytes: &'a [u8],
        pages: Vec<usize>,
        rows: Vec<(&'a [u8], usize)>,
    }

    impl Walk<'_> {
        /// Checks the subtree at page `number`, and returns its height.
        fn page(&mut self, number: usize, is_root: bool) -> usize {
            let page = &self.bytes[(number - FIRST_PAGE) * PAGE_BYTES..];
            let field = |at: usize, bytes: usize| {
                page[at..at + bytes].iter().rfold(0, |sum, byte| sum << 8 | usize::from(*byte))
            };
            let (flags, count, further) = (field(8, 2), field(10, 2), field(12, 4));
            assert_eq!(field(0, 8), number);
            self.pages.extend(number..=number + further);
            let page = &page[..(1 + further) * PAGE_BYTES];
            let elements = (0..count).map(|at| HEADER_BYTES + at * 16);
            if flags == usize::from(LEAF) {
                assert!(count > 0 || is_root, "an empty leaf");
                for at in elements {
                    let (key, rest) = page[at + field(at + 4, 4)..].split_at(field(at + 8, 4));
                    self.rows.push((key, rest[..field(at + 12, 4)].len()));
                }
                return 0;
            }
            assert_eq!(flags, usize::from(BRANCH));
            assert!(count >= 2, "a branch with {count} children");
            let mut heights = Vec::new();
            for at in elements {
                let first = self.rows.len();
                heights.push(self.page(field(at + 8, 8), false));
                assert_eq!(&page[at + field(at, 4)..][..field(at + 4, 4)], self.rows[first].0);
            }
            assert!(heights.iter().all(|height| *height == heights[0]), "{heights:?}");
            heights[0] + 1
        }
    }

    /// Writes rows with the given key and value lengths, and checks the tree. Returns its size in
    /// bytes.
    fn check(sizes: &[(usize, usize)]) -> usize {
        let key = |at: usize, bytes: usize| [&at.to_be_bytes()[..], &vec![0; bytes - 8]].concat();
        let keys: Vec<_> = sizes.iter().enumerate().map(|(at, size)| key(at, size.0)).collect();
        let rows: Vec<_> = keys.iter().zip(sizes).map(|(key, size)| (&key[..], size.1)).collect();
        let mut tree = Tree::default();
        let mut pages = Pages { next: FIRST_PAGE as u64, bytes: Some(Vec::new()) };
        for (key, value_bytes) in &rows {
            tree.push(key, &vec![0; *value_bytes], 0, &mut pages);
        }
        let root = tree.finish(&mut pages);
        let mut walk = Walk {
            bytes: pages.bytes.as_ref().expect("kept"),
            pages: Vec::new(),
            rows: Vec::new(),
        };
        walk.page(root as usize, true);
        assert!(walk.rows == rows, "the rows read differ from the rows written");
        walk.pages.sort_unstable();
        assert!(walk.pages.into_iter().eq(FIRST_PAGE..pages.next as usize), "each page once");
        walk.bytes.len()
    }

    #[test]
    fn bbolt_padding_stays_below_ten_percent_for_various_value_sizes() {
        for value_bytes in [700, 1400, 2048, 3000, 4096, 9000, 70_000] {
            let (file, rows) = (check(&[(17, value_bytes); 300]), 300 * (33 + value_bytes));
            assert!(file < rows + rows / 10, "{file} bytes for values of {value_bytes}");
        }
    }

    /// Tests the numbers of leaves at which a branch page becomes full. A branch holds 123 keys of
    /// 17 bytes (the length of a revision key), or 4 keys of 1000 bytes.
    #[test]
    fn written_bbolt_tree_is_valid_for_every_number_of_leaves() {
        for leaves in (0..260).chain([15_006, 15_007, 15_008, 15_130]) {
            check(&vec![(17, 4000); leaves]);
        }
        for leaves in 0..130 {
            check(&vec![(1000, 3000); leaves]);
        }
    }

    proptest! {
        #[test]
        fn written_bbolt_tree_is_valid_for_any_row_sizes(
            sizes in vec((8..5000_usize, 0..5000_usize), 0..40)
        ) {
            check(&sizes);
        }
    }
}
