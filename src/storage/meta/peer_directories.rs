//! The ids of this member's data directory and of its peers' directories, in a small text file. A
//! directory gets a random id when it is created. A peer's directory id is stored at first contact.
//!
//! A directory id has two purposes:
//!
//! - *It authenticates a caller.* Only members know each other's directory ids, so a caller with
//!   the stored id is that member. If no id is stored yet, the caller needs other evidence (see
//!   [`Claim`]). Otherwise any host could impersonate a member that has not connected before.
//! - *It reveals a lost disk.* A member that returns under its old id with an empty directory has
//!   lost its votes and entries. Its new directory has another id, so its peers refuse it until the
//!   cluster's configuration contains the new id (see `raft::rejoin`).

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::raft::peer_claim::{Claim, ClaimCheck};
use crate::raft::types::{DirectoryId, NodeId, Term, is_current};
use crate::storage::disk::Disk;
use crate::storage::error::Error;
use crate::testpoints::mutate;

use super::small_file;

/// The file's name, which must stay the same across releases.
pub(crate) const FILE: &str = "instances";
/// The file's size limit, which leaves room for thousands of members.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The directory of each peer.
pub(crate) type DirectoryIds = BTreeMap<NodeId, DirectoryId>;

/// The cluster and the term with which a member rejoins after it lost its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejoined {
    /// The cluster.
    pub cluster_id: u64,
    /// The term in which the member rejoins.
    pub term: Term,
}

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DirectoriesFile {
    /// The id of this directory.
    pub(crate) own: DirectoryId,
    /// The cluster and term with which the member rejoined after losing its previous data
    /// directory, if that happened.
    pub(crate) rejoined: Option<Rejoined>,
    /// The id of each peer's data directory, as recorded at first contact.
    pub(crate) recorded: DirectoryIds,
}

/// The ids of this member's data directory and of its peers' data directories. They are kept in
/// memory and in a file.
#[derive(Debug)]
pub struct PeerDirectories<D: Disk> {
    disk: D,
    content: DirectoriesFile,
    /// The directory ids in the current cluster configuration.
    named: DirectoryIds,
    /// Newer directory ids that authenticated members have presented since this process started.
    /// They are kept here because this member has not yet received the configuration entries that
    /// contain them.
    later: DirectoryIds,
}

impl<D: Disk> PeerDirectories<D> {
    /// Loads the recorded ids. If there is no file yet, creates it with the random id `fresh` for
    /// this directory.
    pub fn open(disk: &D, fresh: DirectoryId) -> Result<Self, Error> {
        if let Some(content) = read(disk)? {
            return Ok(Self::new(disk, content));
        }
        Self::create(disk, fresh, None)
    }

    /// Records that the member rejoins with this directory. Durable when this returns.
    pub(crate) fn begin_again(
        disk: &D,
        own: DirectoryId,
        rejoined: Rejoined,
    ) -> Result<Self, Error> {
        Self::create(disk, own, Some(rejoined))
    }

    fn create(disk: &D, own: DirectoryId, rejoined: Option<Rejoined>) -> Result<Self, Error> {
        assert!(own.0 != 0, "zero stands for no directory");
        let content = DirectoriesFile { own, rejoined, recorded: DirectoryIds::new() };
        let directories = Self::new(disk, content);
        directories.write()?;
        Ok(directories)
    }

    fn new(disk: &D, content: DirectoriesFile) -> Self {
        let disk = disk.clone();
        Self { disk, content, named: DirectoryIds::new(), later: DirectoryIds::new() }
    }

    /// The id of this directory.
    pub fn own(&self) -> DirectoryId {
        self.content.own
    }

    /// The cluster and term with which the member rejoined after losing its previous data
    /// directory, if that happened.
    pub fn rejoined(&self) -> Option<Rejoined> {
        self.content.rejoined
    }

    /// The id of each peer's data directory, as recorded at first contact.
    pub fn met(&self) -> &DirectoryIds {
        &self.content.recorded
    }

    /// The expected directory id of `peer`: the id in the configuration, or else the id recorded at
    /// first contact.
    pub fn known(&self, peer: NodeId) -> Option<DirectoryId> {
        self.named.get(&peer).or(self.content.recorded.get(&peer)).copied()
    }

    /// Whether `directory` is the current directory id of `peer`, as far as this member knows.
    pub(crate) fn recognises(&self, peer: NodeId, directory: DirectoryId) -> bool {
        let first = self.content.recorded.get(&peer).copied();
        let known = [self.named.get(&peer).copied(), first, self.later.get(&peer).copied()];
        !directory.is_vacant()
            && is_current(&self.named, first, peer, Some(directory))
            && known.contains(&Some(directory))
    }

    /// Updates the directory ids from the current configuration. Returns the members whose
    /// previously known id has changed.
    pub fn set_named(&mut self, named: &DirectoryIds) -> Vec<NodeId> {
        let before = std::mem::replace(&mut self.named, named.clone());
        let recorded = &self.content.recorded;
        let known = |named: &DirectoryIds, id: &NodeId| named.get(id).or(recorded.get(id)).copied();
        let ids = before.keys().chain(named.keys().filter(|id| !before.contains_key(id)));
        let differs = |id: &&NodeId| {
            let earlier = known(&before, id);
            earlier.is_some() && earlier != known(named, id)
        };
        ids.filter(differs).copied().collect()
    }

    /// Checks that a peer is the member that it claims to be, and has the expected data directory:
    /// the id in the configuration, or else the id recorded at first contact.
    ///
    /// A member's first directory id is recorded durably before this returns. Ids of non-members
    /// are not recorded, because any host that reaches the port could then fill the disk with
    /// invented ids, or block the id of a future member.
    ///
    /// # Errors
    ///
    /// Fails if the id cannot be recorded. Nothing has changed then, so after a full disk the call
    /// may be retried.
    pub fn verify(&mut self, claim: &Claim) -> Result<ClaimCheck, Error> {
        let Claim { id, directory, is_member, is_proven } = *claim;
        let first = self.content.recorded.get(&id).copied();
        mutate!(DirectoryUnchecked if first.is_some() => return Ok(ClaimCheck::Current));
        let is_vacant = directory.is_some_and(DirectoryId::is_vacant);
        if is_vacant || !is_current(&self.named, first, id, directory) {
            return Ok(ClaimCheck::Other);
        }
        if directory.is_some_and(|directory| self.recognises(id, directory)) {
            return Ok(ClaimCheck::Current);
        }
        mutate!(FirstClaimBelieved => let is_proven = true);
        if !is_proven {
            return Ok(if is_member { ClaimCheck::Unproven } else { ClaimCheck::Unknown });
        }
        if let Some(directory) = directory {
            self.record(id, directory, is_member)?;
        }
        Ok(ClaimCheck::Current)
    }

    /// Deletes the recorded directory id of `peer`, so that its next id is accepted. Call this only
    /// while the local member has no Raft history. Otherwise it may already depend on a vote or an
    /// entry from the peer's old directory.
    pub fn forget(&mut self, peer: NodeId) -> Result<(), Error> {
        self.forget_all(|id| id == peer)
    }

    /// Deletes the recorded directory ids of all peers that match `is_gone`. For permanently
    /// removed peers, this is safe even if the local member already has data.
    pub(crate) fn forget_all(&mut self, is_gone: impl Fn(NodeId) -> bool) -> Result<(), Error> {
        let before = self.content.recorded.len();
        self.content.recorded.retain(|id, _| !is_gone(*id));
        self.later.retain(|id, _| !is_gone(*id));
        if self.content.recorded.len() == before { Ok(()) } else { self.write() }
    }

    /// Records a peer's directory id. The first id seen for a member is written to disk. Any later
    /// id is kept only in memory.
    fn record(&mut self, id: NodeId, directory: DirectoryId, is_member: bool) -> Result<(), Error> {
        if self.content.recorded.contains_key(&id) {
            self.later.insert(id, directory);
            return Ok(());
        }
        mutate!(AnyCallerRecorded => let is_member = true);
        if !is_member {
            return Ok(());
        }
        self.content.recorded.insert(id, directory);
        self.write().inspect_err(|_| {
            self.content.recorded.remove(&id);
        })
    }

    fn write(&self) -> Result<(), Error> {
        small_file::replace(&self.disk, FILE, &render(&self.content))
    }
}

/// The recorded directory ids of the peers. Empty if the file cannot be read.
pub(crate) fn recorded_directories<D: Disk>(disk: &D) -> DirectoryIds {
    read(disk).ok().flatten().map_or_default(|content| content.recorded)
}

/// The cluster and term with which the member rejoined after losing its previous data directory, if
/// that happened.
pub fn rejoined<D: Disk>(disk: &D) -> Result<Option<Rejoined>, Error> {
    Ok(read(disk)?.and_then(|content| content.rejoined))
}

fn render(content: &DirectoriesFile) -> String {
    let DirectoriesFile { own, rejoined, recorded } = content;
    let mut body = format!("own {:016x}\n", own.0);
    let mut line = |text: std::fmt::Arguments<'_>| {
        body.write_fmt(text).expect("writing to a string cannot fail");
    };
    if let Some(Rejoined { cluster_id, term }) = rejoined {
        line(format_args!("rejoined {cluster_id:016x} {term}\n"));
    }
    for (peer, directory) in recorded {
        line(format_args!("node {peer} {:016x}\n", directory.0));
    }
    small_file::with_checksum(&body)
}

/// The content of the file; `None` before the first start.
pub(crate) fn read<D: Disk>(disk: &D) -> Result<Option<DirectoriesFile>, Error> {
    let Some(bytes) = small_file::read(disk, FILE, FILE_BYTES_MAX)? else { return Ok(None) };
    let text = String::from_utf8_lossy(&bytes);
    parse(&text).filter(|content| text == render(content)).map(Some).ok_or_else(|| {
        small_file::unreadable(disk, FILE, &text, "the recorded data directory ids are damaged")
    })
}

fn parse(text: &str) -> Option<DirectoriesFile> {
    let number = |raw: &str| u64::from_str_radix(raw, 16).ok();
    let mut lines = text.lines().peekable();
    let own = DirectoryId(number(lines.next()?.strip_prefix("own ")?)?);
    let rejoined = match lines.peek().and_then(|line| line.strip_prefix("rejoined ")) {
        Some(line) => {
            let (cluster, term) = line.split_once(' ')?;
            Some(Rejoined { cluster_id: number(cluster)?, term: Term(term.parse().ok()?) })
        }
        None => None,
    };
    let peers = lines.filter_map(|line| line.strip_prefix("node ")).map(|line| {
        let (peer, directory) = line.split_once(' ')?;
        Some((NodeId::new(peer.parse().ok()?)?, DirectoryId(number(directory)?)))
    });
    Some(DirectoriesFile { own, rejoined, recorded: peers.collect::<Option<_>>()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::RealDisk;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    /// The claim of a member that presents `directory` and has proven its identity.
    fn proven(peer: u64, directory: u64) -> Claim {
        let directory = Some(DirectoryId(directory));
        Claim { id: id(peer), directory, is_member: true, is_proven: true }
    }

    /// The claim of a caller that presents `directory` without proof of its identity.
    fn claimed(peer: u64, directory: u64) -> Claim {
        Claim { is_proven: false, ..proven(peer, directory) }
    }

    fn check(directories: &mut PeerDirectories<RealDisk>, claim: &Claim) -> ClaimCheck {
        directories.verify(claim).expect("a sound disk")
    }

    #[test]
    fn first_recorded_directory_id_of_a_peer_survives_restarts() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        let mut directories = PeerDirectories::open(&disk, DirectoryId(7)).expect("opens");
        for first in [proven(2, 20), proven(3, u64::MAX)] {
            assert_eq!(check(&mut directories, &first), ClaimCheck::Current);
        }
        assert_eq!(check(&mut directories, &proven(2, 21)), ClaimCheck::Other);
        let mut again = PeerDirectories::open(&disk, DirectoryId(8)).expect("opens");
        assert_eq!(again.own(), DirectoryId(7), "a directory keeps its id");
        for known in [claimed(2, 20), claimed(3, u64::MAX)] {
            assert_eq!(check(&mut again, &known), ClaimCheck::Current, "the id is enough");
        }
        for other in [
            proven(3, 1),
            Claim { is_member: false, ..claimed(3, 1) },
            Claim { directory: None, ..claimed(3, 1) },
        ] {
            assert_eq!(check(&mut again, &other), ClaimCheck::Other, "{other:?}");
        }
    }

    #[test]
    fn directory_id_of_an_unauthenticated_caller_is_not_recorded() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        let mut directories = PeerDirectories::open(&disk, DirectoryId(7)).expect("opens");
        assert_eq!(check(&mut directories, &claimed(2, 99)), ClaimCheck::Unproven);
        assert_eq!(check(&mut directories, &proven(2, 20)), ClaimCheck::Current);
        assert_eq!(check(&mut directories, &claimed(2, 99)), ClaimCheck::Other);
        let later = DirectoryId::new(1, 99).0;
        assert_eq!(check(&mut directories, &claimed(2, later)), ClaimCheck::Unproven);
        assert_eq!(check(&mut directories, &proven(2, later)), ClaimCheck::Current);
        assert_eq!(check(&mut directories, &claimed(2, later)), ClaimCheck::Current, "known now");
        assert_eq!(check(&mut directories, &claimed(2, later + 1)), ClaimCheck::Unproven);
        let vacant = DirectoryId::new(2, 0);
        directories.set_named(&[(id(2), vacant)].into());
        assert_eq!(check(&mut directories, &claimed(2, vacant.0)), ClaimCheck::Other);
    }

    #[test]
    fn peers_directory_id_in_the_membership_overrides_the_id_from_first_contact() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        let mut directories = PeerDirectories::open(&disk, DirectoryId(7)).expect("opens");
        let accepts = |directories: &mut PeerDirectories<_>, peer, directory| {
            check(directories, &proven(peer, directory)) == ClaimCheck::Current
        };
        assert!(accepts(&mut directories, 2, 20) && accepts(&mut directories, 3, 30));
        let named = [(id(2), DirectoryId(21))].into();
        assert_eq!(directories.set_named(&named), [id(2)]);
        assert_eq!(directories.set_named(&named), [], "nothing new");
        let known = [2, 3, 4].map(|peer| directories.known(id(peer)));
        assert_eq!(known, [Some(DirectoryId(21)), Some(DirectoryId(30)), None]);
        assert!(accepts(&mut directories, 2, 21) && !accepts(&mut directories, 2, 20));
        assert!(accepts(&mut directories, 3, 30) && !accepts(&mut directories, 3, 31));
        assert_eq!(directories.set_named(&DirectoryIds::new()), [id(2)], "the entry was cut off");
        assert!(accepts(&mut directories, 2, 20) && !accepts(&mut directories, 2, 21));
    }

    #[test]
    fn cluster_id_and_term_recorded_for_a_rejoin_survive_reopening_the_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        PeerDirectories::open(&disk, DirectoryId(7)).expect("opens");
        assert_eq!(rejoined(&disk).expect("reads"), None);
        let known = Rejoined { cluster_id: 0xc1, term: Term(9) };
        PeerDirectories::begin_again(&disk, DirectoryId(8), known).expect("writes");
        let mut again = PeerDirectories::open(&disk, DirectoryId(9)).expect("opens");
        assert_eq!((again.own(), again.rejoined()), (DirectoryId(8), Some(known)));
        assert_eq!(check(&mut again, &proven(2, 20)), ClaimCheck::Current);
        assert_eq!(rejoined(&disk).expect("reads"), Some(known), "the rejoin record is kept");
    }

    #[test]
    fn directory_id_of_a_non_member_is_not_recorded() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        let mut directories = PeerDirectories::open(&disk, DirectoryId(7)).expect("opens");
        let whole = std::fs::read(directory.path().join(FILE)).expect("reads");
        for made_up in 2..100 {
            let caller = Claim { is_member: false, ..claimed(made_up, made_up) };
            assert_eq!(check(&mut directories, &caller), ClaimCheck::Unknown);
            let certified = Claim { is_proven: true, ..caller };
            assert_eq!(check(&mut directories, &certified), ClaimCheck::Current);
        }
        assert_eq!(std::fs::read(directory.path().join(FILE)).expect("reads"), whole);
        let member = proven(4, 40);
        assert_eq!(check(&mut directories, &member), ClaimCheck::Current, "id 4 is not blocked");
    }

    #[test]
    fn reading_a_damaged_file_of_peer_directory_ids_fails() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(directory.path()).expect("a disk");
        let mut directories = PeerDirectories::open(&disk, DirectoryId(7)).expect("opens");
        check(&mut directories, &proven(2, 20));
        let whole = std::fs::read(directory.path().join(FILE)).expect("reads");
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            std::fs::write(directory.path().join(FILE), damaged).expect("writes");
            let error = PeerDirectories::open(&disk, DirectoryId(8)).expect_err("damaged");
            assert!(matches!(error, Error::Corrupt { .. }), "byte {at}: {error}");
        }
    }
}
