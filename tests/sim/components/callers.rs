//! Tests how a member recognises its peers by their directory ids.
//!
//! A member expects the directory id that the configuration lists for a peer, or else the first id
//! that the peer sent. Other hosts cannot change that expectation. The id of a newer directory of
//! the peer is accepted too. An unknown id is accepted only if the caller is authenticated by other
//! means. Only an accepted caller learns the local directory id.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use raft_node::raft::peer_claim::{Claim, ClaimCheck};
use raft_node::raft::{DirectoryId, NodeId};
use raft_node::storage::PeerDirectories;
use raft_node::storage::testing::SimDisk;

use super::Rng;

/// The model of what a member should know about its peers' directories.
#[derive(Default)]
struct Known {
    /// The directories that the configuration names.
    named: BTreeMap<NodeId, DirectoryId>,
    /// The first directory that each peer presented.
    met: BTreeMap<NodeId, DirectoryId>,
    /// The newer directories that peers have presented since this member last restarted.
    later: BTreeMap<NodeId, DirectoryId>,
}

/// Lets members and non-members present random identities to one member, which sometimes restarts.
/// Compares that member's decisions with the model.
pub fn check(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let disk = SimDisk::new(seed);
    let open = || {
        disk.kill();
        PeerDirectories::open(&disk.for_process(), DirectoryId(7))
            .map_err(|error| error.to_string())
    };
    let mut directories = open()?;
    let mut known = Known::default();
    let later = DirectoryId::new(1, 13);
    for _ in 0..40 {
        if rng.one_in(8) {
            directories = open()?;
            directories.set_named(&known.named);
            known.later.clear();
        }
        let id = NodeId::new(2 + rng.below(4)).expect("ids start at 1");
        if rng.one_in(10) {
            // The peer lost its disk, so the configuration names a new directory for it.
            known.named.insert(id, rng.of(&[DirectoryId(11), DirectoryId(12), later]));
            directories.set_named(&known.named);
        }
        let candidates = [DirectoryId(10), DirectoryId(11), DirectoryId(12), later].map(Some);
        let directory = if rng.one_in(5) { None } else { rng.of(&candidates) };
        let (is_member, is_proven) = (rng.one_in(2), rng.one_in(2));
        let claim = Claim { id, directory, is_member, is_proven };
        let expected = known.expected(&claim, later);
        let found = directories.verify(&claim).map_err(|error| error.to_string())?;
        if found != expected {
            return Err(format!("{claim:?} was {found:?}, not {expected:?}"));
        }
        if expected == ClaimCheck::Current {
            known.record(&claim);
        }
    }
    Ok(())
}

impl Known {
    fn expected(&self, claim: &Claim, later: DirectoryId) -> ClaimCheck {
        let Claim { id, directory, is_member, is_proven } = *claim;
        let all = [self.named.get(&id), self.met.get(&id), self.later.get(&id)];
        let present = self.named.get(&id).or(self.met.get(&id)).copied();
        if present.is_some() && directory != present && directory != Some(later) {
            ClaimCheck::Other
        } else if is_proven || directory.is_some_and(|directory| all.contains(&Some(&directory))) {
            ClaimCheck::Current
        } else if is_member {
            ClaimCheck::Unproven
        } else {
            ClaimCheck::Unknown
        }
    }

    /// Records the directory of a member that has proved its identity.
    fn record(&mut self, claim: &Claim) {
        let (id, Some(directory)) = (claim.id, claim.directory) else { return };
        let all = [self.named.get(&id), self.met.get(&id), self.later.get(&id)];
        if all.contains(&Some(&directory)) {
            return;
        }
        match self.met.entry(id) {
            Entry::Occupied(_) => {
                self.later.insert(id, directory);
            }
            Entry::Vacant(first) if claim.is_member => {
                first.insert(directory);
            }
            Entry::Vacant(_) => {}
        }
    }
}
