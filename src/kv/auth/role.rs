//! A role: its permissions, and the keys that they allow. A grant or a revocation changes both in
//! place, because a role may have thousands of permissions, and requests come between the changes.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;

use super::ranges::{Range, Ranges};
use super::requests::{Permission, PermissionKind};

/// The permissions of a role, by key and end of the range.
pub(super) type Permissions = BTreeMap<(Bytes, Bytes), PermissionKind>;

/// Whether a kind of permission allows an access.
type Allows = fn(PermissionKind) -> bool;

#[derive(Debug)]
pub(super) struct Role {
    permissions: Permissions,
    /// The merged ranges of `permissions`, computed on first use.
    allowed: OnceLock<Allowed>,
}

/// The merged key ranges that a role or a user may read and write.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Allowed {
    pub(super) reads: Ranges,
    pub(super) writes: Ranges,
}

impl Allowed {
    pub(super) fn by<'a>(
        permissions: impl Iterator<Item = (&'a (Bytes, Bytes), &'a PermissionKind)> + Clone,
    ) -> Self {
        Self {
            reads: ranges_of(permissions.clone(), PermissionKind::reads).collect(),
            writes: ranges_of(permissions, PermissionKind::writes).collect(),
        }
    }
}

fn ranges_of<'a>(
    permissions: impl Iterator<Item = (&'a (Bytes, Bytes), &'a PermissionKind)>,
    allows: Allows,
) -> impl Iterator<Item = Range> {
    let allowing = permissions.filter(move |(_, kind)| allows(**kind));
    allowing.map(|((key, range_end), _)| Range::new(key, range_end))
}

impl Role {
    pub(super) fn new(permissions: Permissions) -> Self {
        Self { permissions, allowed: OnceLock::new() }
    }

    pub(super) fn permissions(&self) -> &Permissions {
        &self.permissions
    }

    pub(super) fn allowed(&self) -> &Allowed {
        self.allowed.get_or_init(|| Allowed::by(self.permissions.iter()))
    }

    /// The permissions, ordered by key.
    pub(super) fn listed(&self) -> Vec<Permission> {
        let permission = |((key, range_end), kind): (&(Bytes, Bytes), &PermissionKind)| {
            Permission { kind: *kind, key: key.clone(), range_end: range_end.clone() }
        };
        self.permissions.iter().map(permission).collect()
    }

    /// Sets the permission on `keys`, a key and the end of its range. `None` removes the
    /// permission. Returns the former one.
    pub(super) fn set(
        &mut self,
        keys: &(Bytes, Bytes),
        kind: Option<PermissionKind>,
    ) -> Option<PermissionKind> {
        let before = match kind {
            Some(kind) => self.permissions.insert(keys.clone(), kind),
            None => self.permissions.remove(keys),
        };
        let Some(Allowed { reads, writes }) = self.allowed.get_mut() else { return before };
        let (range, permissions) = (Range::new(&keys.0, &keys.1), &self.permissions);
        let update = |ranges: &mut Ranges, allows: Allows| {
            if kind.is_some_and(allows) {
                ranges.insert(range.clone());
            } else if before.is_some_and(allows) {
                ranges.remove(&range, |start| {
                    let later = permissions.range((start.clone(), Bytes::new())..);
                    ranges_of(later.take_while(|((key, _), _)| range.ends_after(key)), allows)
                });
            }
        };
        update(reads, PermissionKind::reads);
        update(writes, PermissionKind::writes);
        before
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        vec(0..3_u8, 0..3).prop_map(Bytes::from)
    }

    fn kind() -> impl Strategy<Value = Option<PermissionKind>> {
        use PermissionKind::{Read, ReadWrite, Write};
        prop::sample::select(vec![None, None, Some(Read), Some(Write), Some(ReadWrite)])
    }

    proptest! {
        /// Members compute the ranges at different times, and must agree on every permission.
        #[test]
        fn ranges_that_are_changed_in_place_equal_those_computed_anew(
            ranges in vec((key(), key()), 8),
            changes in vec((0..8_usize, kind()), 0..40),
        ) {
            let mut role = Role::new(Permissions::new());
            role.allowed();
            for (nth, kind) in changes {
                role.set(&ranges[nth], kind);
                prop_assert_eq!(role.allowed.get(), Some(&Allowed::by(role.permissions.iter())));
            }
        }
    }
}
