//! Answers surveys while the import waits. Members that lost their volumes in the swap would
//! otherwise form an empty cluster beside this copy of etcd's data.
//!
//! The answer is the report of a member with an older history, so the rules of ADR 28 apply: the
//! caller waits to be rebuilt, or stops if clients have written to it. A member whose flags name no
//! other calls nobody, so the witness calls that one.

use std::collections::BTreeMap;

use crate::backup::data_dir::{DataDir, Member, Offer};
use crate::config::member_id;
use crate::node::survey::{FIRST_INDEX, Report};
use crate::raft::{DirectoryId, EntryId, Index, NodeId, Term};

/// A member that has etcd's data.
pub(super) struct Witness {
    offer: Offer,
    /// The peer addresses of etcd's other members.
    others: Vec<String>,
    process: u64,
}

impl Witness {
    pub(super) fn of(etcd: &DataDir) -> Self {
        let offer = etcd.offer();
        let others = etcd.members().iter().filter(|member| member.id != offer.member_id);
        let others = others.map(|member| member.address().to_owned()).collect();
        Self { offer, others, process: rand::random() }
    }

    /// None unless `caller` has taken the place of one of etcd's members by accident.
    pub(super) fn answer(&self, caller: &Report) -> Option<Report> {
        let id = *caller.targets.first()?;
        let is_listed = self.others.iter().any(|other| other.eq_ignore_ascii_case(&caller.address));
        let began_empty = caller.family == Some(caller.cluster_id);
        if !is_listed || !began_empty || has_met(caller, id) {
            return None;
        }
        let address = caller.members.get(&id)?.clone();
        Some(Report { family: caller.family, ..self.report(id, address) })
    }

    /// The survey that `own` sends to `other`, which runs this program without etcd's data and has
    /// sent `theirs`. None if `other` has never had any, or serves a cluster that `own` was in.
    pub(super) fn call(&self, own: &Member, other: &Member, theirs: &Report) -> Option<Report> {
        let [from, to] = [own, other].map(id_of);
        let report = self.report(from, own.address().to_owned());
        let directories = BTreeMap::from([(to, DirectoryId::new(0, !self.process).digest())]);
        let is_emptied = !other.name.is_empty() && !has_met(theirs, from);
        is_emptied.then(|| Report { targets: [to].into(), directories, ..report })
    }

    fn report(&self, id: NodeId, address: String) -> Report {
        let index = Index(self.offer.last.index).max(FIRST_INDEX.next());
        let last = EntryId { term: Term(self.offer.last.term), index };
        Report {
            members: BTreeMap::from([(id, address.clone())]),
            cluster_id: self.offer.cluster_id,
            is_founder: true,
            directory: DirectoryId::new(0, self.process).digest(),
            process: self.process,
            is_unused: false,
            last,
            committed: last,
            ..Report::inquiry(id, address)
        }
    }
}

pub(super) fn id_of(member: &Member) -> NodeId {
    NodeId::from(member_id(&member.name))
}

/// Whether `id` has run in the cluster of `theirs`. Then etcd's data came into its directory later,
/// by a restore or the way back, and one member's copy displaces no cluster.
pub(super) fn has_met(theirs: &Report, id: NodeId) -> bool {
    theirs.directories.contains_key(&id)
        || theirs.started.contains(&id)
        || theirs.removed.contains(&id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::data_dir::Position;

    #[test]
    fn only_a_member_of_etcd_that_began_empty_gets_an_answer() {
        let [own, other] = [1, 2].map(|id| NodeId::new(id).unwrap());
        let last = Position::default();
        let offer = Offer { cluster_id: 7, member_id: 9, last, is_candidate: true };
        let witness = Witness { offer, others: vec!["B:1".to_owned()], process: 5 };
        let emptied = Report {
            cluster_id: 8,
            family: Some(8),
            targets: [own].into(),
            members: [(own, "a:1".to_owned())].into(),
            ..witness.report(other, "b:1".to_owned())
        };
        assert!(witness.answer(&emptied).is_some_and(|own| own.has_history()));
        for caller in [
            Report { address: "stranger:1".to_owned(), ..emptied.clone() },
            Report { targets: [].into(), ..emptied.clone() },
            Report { cluster_id: 7, ..emptied.clone() },
            Report { started: [own].into(), ..emptied.clone() },
            Report { removed: [own].into(), ..emptied.clone() },
            Report { directories: [(own, DirectoryId(3))].into(), ..emptied.clone() },
        ] {
            assert_eq!(witness.answer(&caller), None, "{caller:?}");
        }
    }
}
