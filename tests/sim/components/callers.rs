//! Directory ids: a member is recognised by the one in the configuration, or else by the first one
//! that it sent, whatever other hosts send. A later directory is accepted, too. An unknown
//! directory is accepted only if something else identifies the caller, and only then does the
//! caller learn this member's own.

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
    /// Later directories, presented since the last restart.
    later: BTreeMap<NodeId, DirectoryId>,
}

/// One directory, and calls from members and from others, with restarts between them.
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
        let id = NodeId::new(2 + rng.below(4)).expect("positive");
        if rng.one_in(10) {
            // Its disk was lost.
            known.named.insert(id, rng.of(&[DirectoryId(11), DirectoryId(12), later]));
            directories.set_named(&known.named);
        }
        let told = [DirectoryId(10), DirectoryId(11), DirectoryId(12), later].map(Some);
        let directory = if rng.one_in(5) { None } else { rng.of(&told) };
        let (is_member, is_proven) = (rng.one_in(2), rng.one_in(2));
        let claim = Claim { id, directory, is_member, is_proven };
        let due = known.due(&claim, later);
        let found = directories.verify(&claim).map_err(|error| error.to_string())?;
        if found != due {
            return Err(format!("{claim:?} was {found:?}, not {due:?}"));
        }
        if found.may_learn_ours() != (due == ClaimCheck::Current) {
            return Err(format!("{claim:?} learned the wrong thing"));
        }
        if due == ClaimCheck::Current {
            known.record(&claim);
        }
    }
    Ok(())
}

impl Known {
    fn due(&self, claim: &Claim, later: DirectoryId) -> ClaimCheck {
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
