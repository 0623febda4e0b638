//! Caches the merged key ranges of users with many roles. Without the cache, each request of such a
//! user would search all the roles.
//!
//! The cache changes no result, so members need not agree on its content. Its size is bounded,
//! because it could otherwise need memory for every pair of user and permission.
//!
//! A user's roles are merged only once searching them has cost as much as merging them. Otherwise
//! every change of a role would make the user's next request read all of its permissions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::{Allowed, Auth, Role, User};

/// A user with fewer roles is checked role by role, which is quick enough.
const ROLES_MIN: usize = 16;

/// The most permissions that all cached users have together. They take up to 8 MiB.
const PERMISSIONS_MAX: usize = 32 << 10;

/// The cache. It is emptied by every change of users or roles.
#[derive(Debug, Default)]
pub(super) struct MergedRoles(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// The auth revision for which the entries hold.
    revision: u64,
    by_user: BTreeMap<String, Entry>,
    permissions: usize,
}

#[derive(Debug)]
enum Entry {
    /// The roles are searched one by one, for this many more checks.
    Separate {
        checks_left: usize,
    },
    Merged(Arc<Allowed>),
}

impl Auth {
    /// The merged ranges of all roles of `user`, if they are worth caching and the cache has room.
    pub(super) fn merged_roles(&self, name: &str, user: &User) -> Option<Arc<Allowed>> {
        if user.roles.len() < ROLES_MIN {
            return None;
        }
        let mut entries = self.merged.0.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.revision != self.revision {
            *entries = Entries { revision: self.revision, ..Entries::default() };
        }
        let permissions = self.roles_of(user).map(Role::permissions);
        if !entries.by_user.contains_key(name) {
            // Charge at least the roles, so that the number of entries is bounded too.
            let count = permissions.clone().map(BTreeMap::len).sum::<usize>().max(user.roles.len());
            if count > PERMISSIONS_MAX - entries.permissions {
                return None;
            }
            entries.permissions += count;
            let checks_left = count / user.roles.len() - 1;
            entries.by_user.insert(name.to_owned(), Entry::Separate { checks_left });
        }
        let entry = entries.by_user.get_mut(name)?;
        match entry {
            Entry::Merged(merged) => Some(Arc::clone(merged)),
            Entry::Separate { checks_left: 0 } => {
                let merged = Arc::new(Allowed::by(permissions.flatten()));
                *entry = Entry::Merged(Arc::clone(&merged));
                Some(merged)
            }
            Entry::Separate { checks_left } => {
                *checks_left -= 1;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{AuthRequest, Permission, PermissionKind, UserRecord, administer};
    use super::*;

    /// Users who all hold the same `roles` roles. Each role may read the key of its own name.
    fn auth(users: usize, roles: usize) -> Auth {
        let names: Vec<String> = (0..roles).map(|nth| format!("role{nth}")).collect();
        let role = |name: &String| {
            let (key, range_end) = (name.clone().into(), bytes::Bytes::new());
            (name.clone(), vec![Permission { kind: PermissionKind::Read, key, range_end }])
        };
        let user = |nth| UserRecord {
            name: format!("user{nth}"),
            roles: names.clone(),
            ..UserRecord::default()
        };
        Auth::of_another_cluster(true, 2, names.iter().map(role), (0..users).map(user))
    }

    fn merged(auth: &Auth, name: &str) -> Option<Arc<Allowed>> {
        auth.merged_roles(name, &auth.users[name])
    }

    #[test]
    fn only_users_with_many_roles_are_cached_and_only_while_there_is_room() {
        assert!(merged(&auth(1, ROLES_MIN - 1), "user0").is_none());
        let full = auth(3, PERMISSIONS_MAX / 2);
        let cached = ["user0", "user1", "user2", "user0"].map(|name| merged(&full, name).is_some());
        assert_eq!(cached, [true, true, false, true]);
    }

    #[test]
    fn roles_are_merged_once_searching_them_has_cost_as_much_as_merging() {
        let mut auth = auth(1, ROLES_MIN);
        for nth in 0..2 * ROLES_MIN {
            let (key, range_end) = (format!("key{nth}").into(), bytes::Bytes::new());
            let permission = Some(Permission { kind: PermissionKind::Read, key, range_end });
            let grant = AuthRequest::RoleGrantPermission { name: "role0".to_owned(), permission };
            administer(&mut auth, &grant).expect("a valid request");
        }
        let is_merged = [(); 4].map(|()| merged(&auth, "user0").is_some());
        assert_eq!(is_merged, [false, false, true, true]);
    }

    #[test]
    fn cached_permission_ends_with_each_way_of_revoking_it() {
        let (user, role) = ("user0".to_owned(), "role0".to_owned());
        let (key, range_end) = (role.clone().into(), bytes::Bytes::new());
        for request in [
            AuthRequest::UserRevokeRole { name: user, role: role.clone() },
            AuthRequest::RoleRevokePermission { name: role.clone(), key, range_end },
            AuthRequest::RoleDelete { name: role },
        ] {
            let mut auth = auth(1, 2 * ROLES_MIN);
            let may_read = |auth: &Auth| {
                let allowed = merged(auth, "user0").expect("many roles");
                let reads = super::super::ranges::Union([&allowed.reads].into_iter());
                [b"role0", b"role1"].map(|key| reads.covers(key, b""))
            };
            assert_eq!(may_read(&auth), [true, true]);
            administer(&mut auth, &request).expect("a valid request");
            assert_eq!(may_read(&auth), [false, true], "{request:?}");
        }
    }
}
