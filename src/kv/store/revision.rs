//! Revisions (etcd's MVCC): `main` counts the commands that changed something, and `sub` the
//! changes within one of them.

/// The position of a change in the history of the store. Requests and responses only contain
/// `main`, as in etcd, since all changes of a command become visible together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Revision {
    /// The revision of the command. The first is 2, since an empty store is at revision 1.
    pub(crate) main: i64,
    /// The change within the command, counted from 0.
    pub(crate) sub: u32,
}

impl Revision {
    /// The position after all changes of revision `main`. A read at this position sees the whole
    /// revision.
    pub(crate) fn end_of(main: i64) -> Self {
        Self { main, sub: u32::MAX }
    }

    /// The newest revision that is complete at this position: `main` if this is the end of that
    /// revision, otherwise `main - 1`.
    pub(crate) fn floor(self) -> i64 {
        self.main - i64::from(self != Self::end_of(self.main))
    }

    /// The revision of an empty store.
    pub(crate) const EMPTY_MAIN: i64 = 1;

    /// The value of `compacted` before the first compaction. It is negative, so that a first
    /// compaction at revision 0 succeeds.
    pub(crate) const NEVER_COMPACTED: i64 = -1;
}
