//! Recognises the old machine of a moved member, even while the new machine is down (ADR 61).
//!
//! An old machine runs at the address that its own log lists, and that log ends before the move.
//! A member that has moved without `etcdctl member update` runs at an address that no log lists.

use std::collections::BTreeMap;

use crate::testpoints::mutate;

use super::types::{Index, NodeId};

/// The peer addresses of a committed configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressList {
    /// A committed index at which the configuration is in force.
    pub index: Index,
    /// Lacks the initial members until a change of the membership has stored their addresses.
    pub addresses: BTreeMap<NodeId, String>,
}

/// A process's statement that it runs at `address`, and that its log lists no other at `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Residence {
    /// See [`AddressList::index`].
    pub index: Index,
    /// The advertised peer address.
    pub address: String,
}

impl AddressList {
    /// What the member `id`, which has this list and advertises `address`, states in its calls.
    pub fn residence(&self, id: NodeId, address: &str) -> Option<Residence> {
        let residence = || Residence { index: self.index, address: address.to_owned() };
        (!self.lists_elsewhere(id, address)).then(residence)
    }

    /// Whether the member `id` has left the address at which a caller with that id runs.
    pub fn has_left(&self, id: NodeId, caller: &Residence) -> bool {
        mutate!(OldAddressHeard => return false);
        caller.index < self.index && self.lists_elsewhere(id, &caller.address)
    }

    fn lists_elsewhere(&self, id: NodeId, address: &str) -> bool {
        self.addresses.get(&id).is_some_and(|listed| !listed.eq_ignore_ascii_case(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_caller_at_an_address_from_before_a_move_has_left() {
        let id = NodeId::new(1).unwrap();
        let list = |index, address: Option<&str>| AddressList {
            index: Index(index),
            addresses: address.map(|address| (id, address.to_owned())).into_iter().collect(),
        };
        let [first, before, after] = [list(1, None), list(3, Some("old")), list(7, Some("new"))];
        let unmoved = list(7, Some("old"));
        for (runs_at, callers, receivers, has_left, case) in [
            ("old", &before, &after, true, "an old machine"),
            ("old", &first, &after, true, "an old machine whose log has no address"),
            ("old", &before, &unmoved, false, "a member that has missed another change"),
            ("NEW", &first, &after, false, "a moved member that lags"),
            ("new", &after, &before, false, "the receiver has missed the move"),
            ("new", &before, &unmoved, false, "a move that is not listed yet"),
            ("new", &first, &list(7, None), false, "a move in a cluster without stored addresses"),
            ("old", &after, &list(9, Some("new")), false, "a member that is about to move"),
        ] {
            let residence = callers.residence(id, runs_at);
            let found = residence.is_some_and(|caller| receivers.has_left(id, &caller));
            assert_eq!(found, has_left, "{case}");
        }
    }
}
