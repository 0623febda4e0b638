//! The changes that `--deletions` and `--by` select. No I/O.

use std::collections::BTreeSet;

use crate::archive::KeyChange;

use super::text::{argument, unescaped, word};

/// What `log` prints as the user of a change without a login.
const NO_USER: &str = "-";
/// The most users that a hint lists.
const LISTED_USERS_MAX: usize = 10;

/// Selects changes by kind and by user. The default selects every change.
#[derive(Clone, Debug, Default)]
pub(super) struct Criteria {
    only_deletions: bool,
    /// The users of `--by`, escaped as by [`user_word`]. An empty list selects all users.
    users: Vec<String>,
}

/// Formats the user of a change as one escaped word, or as `-` if there was no login.
pub(super) fn user_word(user: Option<&str>) -> String {
    word(user.unwrap_or(NO_USER).as_bytes())
}

impl Criteria {
    pub(super) fn new(only_deletions: bool, users: &[String]) -> Self {
        Self { only_deletions, users: users.iter().map(|user| word(&unescaped(user))).collect() }
    }

    /// Whether this change of one key by `user` is selected. Selection is per key, so it may cover
    /// only part of a transaction.
    pub(super) fn selects(&self, user: &str, change: &KeyChange) -> bool {
        let is_of_user = self.users.is_empty() || self.users.iter().any(|name| name == user);
        is_of_user && (!self.only_deletions || change.value.is_none())
    }

    /// Renders the criteria as shell-quoted flags, each with a leading space.
    pub(super) fn flags(&self) -> String {
        let users = self.users.iter().map(|user| format!(" --by {}", argument(user)));
        self.only_deletions.then(|| " --deletions".to_owned()).into_iter().chain(users).collect()
    }
}

/// Finds the users named in `--by` who have changed none of the selected keys.
pub(super) struct AbsentUsers<'a> {
    absent: Vec<&'a str>,
    /// The first few users who have changed a key.
    present: BTreeSet<String>,
}

impl<'a> AbsentUsers<'a> {
    pub(super) fn of(criteria: &'a Criteria) -> Self {
        let absent = criteria.users.iter().map(String::as_str).collect();
        Self { absent, present: BTreeSet::new() }
    }

    pub(super) fn observe(&mut self, user: &str) {
        self.absent.retain(|name| *name != user);
        if !self.absent.is_empty() && self.present.len() < LISTED_USERS_MAX {
            self.present.insert(user.to_owned());
        }
    }

    pub(super) fn hints(&self) -> impl Iterator<Item = String> {
        let present = self.present.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        self.absent.iter().filter(|_| !self.present.is_empty()).map(move |user| {
            format!(
                "--by {} selects no change. These users made changes: {present}",
                argument(user)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn criteria(only_deletions: bool, users: &str) -> Criteria {
        Criteria::new(
            only_deletions,
            &users.split_terminator(',').map(<_>::into).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn archive_filter_selects_a_change_only_if_its_user_and_operation_match() {
        for (only_deletions, users, user, is_deletion, expected) in [
            (false, "", Some("ann"), false, true),
            (true, "", Some("ann"), false, false),
            (true, "", None, true, true),
            (false, "ann,bob", Some("bob"), false, true),
            (false, "ann", Some("anna"), false, false),
            (false, "ann", None, true, false),
            (false, "-", None, false, true),
            (true, "ann", Some("bob"), true, false),
            (false, "a b", Some("a b"), false, true),
            (false, r"a\x20b", Some("a b"), false, true),
        ] {
            let value = (!is_deletion).then(|| "value".into());
            let change = KeyChange { key: "key".into(), value, previous: None };
            let is_selected = criteria(only_deletions, users).selects(&user_word(user), &change);
            assert_eq!(is_selected, expected, "{only_deletions} {users} {user:?} {is_deletion}");
        }
    }

    #[test]
    fn archive_user_filter_is_shell_quoted_in_a_suggested_command() {
        let expected = r" --deletions --by ann --by '$(x)\x20\x27'";
        assert_eq!(criteria(true, "ann,$(x) '").flags(), expected);
    }

    #[test]
    fn hint_for_misspelt_user_lists_the_users_who_made_changes() {
        let criteria = criteria(false, "ann,bbo");
        let mut users = AbsentUsers::of(&criteria);
        for user in ["ann", "bob", "ann"] {
            users.observe(user);
        }
        let expected = "--by bbo selects no change. These users made changes: ann, bob";
        assert_eq!(users.hints().collect::<Vec<_>>(), [expected]);
    }
}
