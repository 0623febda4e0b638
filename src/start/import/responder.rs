//! Tells empty peers that data exist, while this member still waits to import etcd's data. Example:
//! members 1 and 2 lose their volumes in the migration, and only member 3 has etcd's data. Without
//! member 3's answer, they would form an empty cluster.
//!
//! The answer is the report of a member with an older history, so the rules of ADR 28 apply: the
//! caller waits to be rebuilt, or stops if clients have written to it. An empty member whose flags
//! list no peers sends no surveys, so the responder calls it instead.

use std::collections::BTreeMap;

use crate::net::address::HostPort;
use crate::node::survey::{FIRST_INDEX, Report};
use crate::raft::{DirectoryId, EntryId, Index, NodeId, Term};

use super::copy::{EtcdCopy, has_met, id_of};

/// Answers the peers' status requests (surveys) while this member waits to import etcd's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Responder {
    pub copy: EtcdCopy,
    /// A random number that identifies this process in its reports.
    pub process: u64,
}

impl Responder {
    /// Answers the survey of a `caller` that began empty at the address of an etcd member. Returns
    /// `None` for any other caller.
    pub fn answer(&self, caller: &Report) -> Option<Report> {
        let id = *caller.targets.first()?;
        let mut others =
            self.copy.members.iter().filter(|member| member.id != self.copy.offer.member_id);
        let is_listed = others.any(|other| other.address().eq_ignore_ascii_case(&caller.address));
        if !self.copy.has_data || !is_listed || !caller.began_empty() || has_met(caller, id) {
            return None;
        }
        let address = caller.members.get(&id)?.clone();
        Some(Report { family: caller.family, ..self.report(id, address) })
    }

    /// Builds the request that asks another member to report its state. `None` if etcd has removed
    /// this member.
    pub fn inquiry(&self) -> Option<Report> {
        self.copy.own().map(|own| Report::inquiry(id_of(own), own.address().to_owned()))
    }

    /// Builds the request that warns the empty peer at `address` that its etcd cluster had data.
    /// Returns `None` if no warning is due: the peer never had data, or this member has already run
    /// in the peer's current cluster.
    pub fn call(&self, address: &HostPort, peer_report: &Report) -> Option<Report> {
        let own = self.copy.own()?;
        let other = self.copy.members.iter().find(|member| member.address() == address.as_str())?;
        let [from, to] = [own, other].map(id_of);
        let report = self.report(from, own.address().to_owned());
        let directories = BTreeMap::from([(to, DirectoryId::new(0, !self.process).digest())]);
        let is_emptied =
            self.copy.has_data && !other.name.is_empty() && !self.copy.was_in(peer_report);
        is_emptied.then(|| Report { targets: [to].into(), directories, ..report })
    }

    fn report(&self, id: NodeId, address: String) -> Report {
        let index = Index(self.copy.offer.last.index).max(FIRST_INDEX.next());
        let last = EntryId { term: Term(self.copy.offer.last.term), index };
        Report {
            members: BTreeMap::from([(id, address.clone())]),
            cluster_id: self.copy.offer.cluster_id,
            is_initial_member: true,
            directory: DirectoryId::new(0, self.process).digest(),
            process: self.process,
            is_unused: false,
            last,
            committed: last,
            ..Report::inquiry(id, address)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::data_dir::{Member, Offer, Position};

    #[test]
    fn member_waiting_to_import_answers_only_former_etcd_peers_that_have_no_data() {
        let [own, other] = [1, 2].map(|id| NodeId::new(id).unwrap());
        let last = Position::default();
        let offer = Offer { cluster_id: 7, member_id: 9, last, is_candidate: true };
        let (members, voters) = (vec![Member::new(8, "b", "B:1", false)], Vec::new());
        let (committed, last_entry, database_checksum) = (last, last, None);
        let copy = EtcdCopy {
            offer,
            committed,
            members,
            voters,
            has_data: true,
            last_entry,
            database_checksum,
        };
        let responder = Responder { copy, process: 5 };
        let emptied = Report {
            cluster_id: 8,
            family: Some(8),
            targets: [own].into(),
            members: [(own, "a:1".to_owned())].into(),
            ..responder.report(other, "b:1".to_owned())
        };
        assert!(responder.answer(&emptied).is_some_and(|own| own.has_history()));
        let unused = EtcdCopy { has_data: false, ..responder.copy.clone() };
        assert_eq!(Responder { copy: unused, process: 5 }.answer(&emptied), None);
        for caller in [
            Report { address: "stranger:1".to_owned(), ..emptied.clone() },
            Report { targets: [].into(), ..emptied.clone() },
            Report { cluster_id: 7, ..emptied.clone() },
            Report { started: [own].into(), ..emptied.clone() },
            Report { removed: [own].into(), ..emptied.clone() },
            Report { directories: [(own, DirectoryId(3))].into(), ..emptied.clone() },
        ] {
            assert_eq!(responder.answer(&caller), None, "{caller:?}");
        }
    }
}
