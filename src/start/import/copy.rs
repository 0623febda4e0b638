//! A summary of one member's etcd files (its *copy*), with the facts that the import decisions
//! need.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::config::{self, Config};
use crate::etcd::data_dir::{DataDir, Member, Offer, Outcome, Position, Successor};
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::raft::NodeId;
use crate::start::identity;
use crate::testpoints::mutate;

use super::record::ImportRecord;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdCopy {
    pub offer: Offer,
    /// The last entry that is known to be committed.
    pub committed: Position,
    /// The members at the end of the log.
    pub members: Vec<Member>,
    /// All possible voters. If a membership change may be uncommitted, this includes the voters
    /// from both before and after it.
    pub voters: Vec<Member>,
    /// Whether the directory has data. False if etcd created it, but never elected a leader or
    /// stored anything.
    pub has_data: bool,
    /// The last log entry. A later start compares it and `database_checksum` with etcd's files, to
    /// detect that etcd has run again.
    pub last_entry: Position,
    pub database_checksum: Option<u32>,
}

impl EtcdCopy {
    pub(crate) fn of(etcd: &DataDir) -> Self {
        let offer = etcd.offer();
        Self {
            offer,
            committed: etcd.committed(),
            members: etcd.members().to_vec(),
            voters: etcd.voters().to_vec(),
            has_data: true,
            last_entry: offer.last,
            database_checksum: None,
        }
    }

    pub(super) fn own(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.offer.member_id)
    }

    /// Whether this member has run in the cluster that sent `report`. If so, its etcd files come
    /// from a later restore or revert, and must not displace that cluster.
    ///
    /// Example: only member 1 is reverted to etcd and migrated again. Members 2 and 3 keep
    /// serving.
    pub(in crate::start) fn was_in(&self, report: &Report) -> bool {
        // The member may have run under either of two ids. An imported member's id is derived from
        // its name. A member that was added later has another id, which a revert writes into
        // etcd's files.
        let ids = [self.own().map(id_of), NodeId::new(self.offer.member_id)];
        ids.into_iter().flatten().any(|id| has_met(report, id))
    }

    /// Whether these etcd files are newer than the import that produced `outcome`.
    pub(in crate::start) fn is_after(&self, outcome: &Outcome) -> bool {
        let own = self.offer;
        let is_reverted = |member: &Successor| {
            member.id.get() == own.member_id && member.etcd_id != own.member_id
        };
        (own.is_candidate && own.last > outcome.last) || outcome.members.iter().any(is_reverted)
    }

    /// Returns an error text if this copy belongs to another member than the settings describe.
    ///
    /// Example: members 1 and 2 get each other's volumes. Each would answer at the other's address,
    /// and no leader would be elected.
    pub(in crate::start) fn crossed(&self, config: &Config) -> Option<String> {
        let others = self.members.iter().filter(|member| member.id != self.offer.member_id);
        let others: Vec<_> =
            others.map(|member| (member.name.as_str(), member.address())).collect();
        crossed(config, self.own().map(|own| (own.name.as_str(), own.address()))?, &others)
    }

    /// Builds this member's import record. Returns `None` if `outcome` does not list this member.
    pub(crate) fn record(&self, outcome: Outcome) -> Option<ImportRecord> {
        let Self { last_entry, database_checksum, .. } = *self;
        let record = ImportRecord::new(self.offer.member_id, outcome)?;
        Some(ImportRecord { last_entry, database_checksum, ..record })
    }

    /// The cluster that importing this copy creates: with all of etcd's members, or with only this
    /// member if `is_alone`.
    pub(crate) fn outcome(&self, config: &Config, is_alone: bool) -> Result<Outcome, String> {
        let mut members = self.members.clone();
        if is_alone {
            members.retain(|member| member.id == self.offer.member_id);
            for member in &mut members {
                member.is_learner = false;
            }
        }
        let Offer { cluster_id, last, .. } = self.offer;
        Ok(Outcome {
            cluster_id,
            last,
            members: successors(config, &members)?,
            store_checksum: None,
        })
    }

    /// Whether `outcome` drops members that may have acknowledged writes which this copy lacks.
    pub(super) fn may_lack_writes(&self, outcome: &Outcome) -> bool {
        let is_sole_voter = self.voters.iter().all(|voter| voter.id == self.offer.member_id);
        outcome.members.len() < self.members.len() && !is_sole_voter
    }
}

pub(super) fn id_of(member: &Member) -> NodeId {
    NodeId::from(config::member_id(&member.name))
}

/// Whether member `id` has run in the cluster that sent `report`.
pub(super) fn has_met(report: &Report, id: NodeId) -> bool {
    mutate!(RevertedCopyDisplaces => return false);
    report.has_met(id)
}

fn successors(config: &Config, members: &[Member]) -> Result<Vec<Successor>, String> {
    let successor = |member: &Member| {
        // Derive the id from the name if that is unique, so that a member that loses its whole
        // volume can compute its id again.
        let namesakes = members.iter().filter(|other| other.name == member.name).count();
        let is_named = namesakes == 1 && !member.name.is_empty();
        let id = if is_named {
            Some(config::member_id(&member.name))
        } else {
            member.id.try_into().ok()
        };
        let address = match members {
            [_] => Some(address_of_sole_member(config, member)),
            _ => member.address().parse::<HostPort>().ok(),
        };
        let (Some(id), Some(address)) = (id, address) else {
            return Err(format!(
                "member {:x} has the peer URL {:?}, which names no host and port. Start etcd \
                 again, change it with `etcdctl member update`, and repeat the migration",
                member.id,
                member.address()
            ));
        };
        let (etcd_id, is_learner) = (member.id, member.is_learner);
        Ok(Successor { etcd_id, id, address: address.to_string(), is_learner })
    };
    let members: Vec<_> = members.iter().map(successor).collect::<Result<_, _>>()?;
    if members.iter().map(|member| member.id).collect::<BTreeSet<_>>().len() < members.len() {
        return Err(
            "two members' names hash to the same member id: rename one of them in etcd".to_owned()
        );
    }
    Ok(members)
}

/// The peer address for the only member of an imported cluster. Members that join later dial it.
///
/// An explicitly advertised address wins. Otherwise etcd's peer URL is kept, if it is usable.
/// Nobody dials a single etcd, so its URL is often a default such as `localhost`.
fn address_of_sole_member(config: &Config, member: &Member) -> HostPort {
    let is_derived = identity::lacks_address(config)
        || (identity::is_launched(config)
            && config.peer_advertise.as_str() == config.peer_listen.to_string());
    let is_usable = |address: &HostPort| {
        let ip = address.host().trim_matches(['[', ']']).parse::<IpAddr>();
        let is_default = address.host() == "localhost" || ip.is_ok_and(|ip| ip.is_unspecified());
        !is_default && !member.is_at_socket()
    };
    let recorded = member.address().parse().ok().filter(|address| is_derived && is_usable(address));
    recorded.unwrap_or_else(|| config.peer_advertise.clone())
}

/// The name and the peer address of a member.
type Place<'a> = (&'a str, &'a str);

/// Detects that the `settings` describe one of the `others` instead of the data's `owner`, and
/// returns that member. A changed name or a stale address alone is no mismatch, because etcd
/// accepts both.
fn decide<'a>(settings: Place, owner: Place, others: &[Place<'a>]) -> Option<Place<'a>> {
    let (name, address) = settings;
    let (owner_name, owner_address) = owner;
    let by_name = others.iter().find(|(other_name, _)| *other_name == name);
    if owner_address == address || (owner_name == name && by_name.is_none()) {
        return None;
    }
    let by_address = others.iter().find(|(_, other_address)| *other_address == address);
    by_address.or(by_name.filter(|_| owner_name != name)).copied()
}

/// Returns an error text if the data belong to `owner`, but `config` describes one of the `others`.
pub(crate) fn crossed(config: &Config, owner: Place, others: &[Place]) -> Option<String> {
    let other = decide((&config.node_name, config.peer_advertise.as_str()), owner, others)?;
    Some(format!(
        "the data belong to the member {:?} at {}, but the settings are those of {:?} at {}",
        owner.0, owner.1, other.0, other.1
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_is_refused_when_the_settings_describe_a_different_etcd_member() {
        let (named, unnamed) = ([("a", "a:1"), ("b", "b:1")], [("x", "a:1"), ("x", "b:1")]);
        for ([owner, other], settings, is_crossed) in [
            (named, ("a", "a:1"), false),
            (named, ("new", "a:1"), false),
            (named, ("b", "a:1"), false),
            (named, ("a", "b:1"), false),
            (named, ("new", "localhost:1"), false),
            (named, ("b", "b:1"), true),
            (named, ("b", "localhost:1"), true),
            (named, ("new", "b:1"), true),
            (unnamed, ("x", "localhost:1"), false),
            (unnamed, ("x", "b:1"), true),
        ] {
            assert_eq!(
                decide(settings, owner, &[other]),
                is_crossed.then_some(other),
                "{settings:?}"
            );
        }
    }
}
