//! A member's copy of etcd's data, as far as the decisions depend on it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::config::{self, NodeConfig};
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
    /// The voters, before and after the changes that may be uncommitted.
    pub voters: Vec<Member>,
    /// False if etcd has only been started on an empty directory.
    pub has_data: bool,
    /// With these two, a later start notices that etcd has run again.
    pub last_entry: Position,
    pub database_checksum: Option<u32>,
}

impl EtcdCopy {
    pub(crate) fn of(etcd: &DataDir) -> Self {
        let (members, voters) = (etcd.members().to_vec(), etcd.voters().to_vec());
        let (offer, committed) = (etcd.offer(), etcd.committed());
        Self {
            offer,
            committed,
            members,
            voters,
            has_data: true,
            last_entry: offer.last,
            database_checksum: None,
        }
    }

    pub(super) fn own(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.offer.member_id)
    }

    /// Whether this member has run in the cluster of `theirs`. Then etcd's data came into its
    /// directory later, by a restore or the way back, and one member's copy displaces no cluster.
    pub(in crate::start) fn was_in(&self, theirs: &Report) -> bool {
        // The way back keeps a member's id, which is not that of its name if it was added.
        let ids = [self.own().map(id_of), NodeId::new(self.offer.member_id)];
        ids.into_iter().flatten().any(|id| has_met(theirs, id))
    }

    /// Whether this copy was made after the import with this `outcome`.
    pub(in crate::start) fn is_after(&self, outcome: &Outcome) -> bool {
        let own = self.offer;
        let is_reverted =
            |one: &Successor| one.id.get() == own.member_id && one.etcd_id != own.member_id;
        (own.is_candidate && own.last > outcome.last) || outcome.members.iter().any(is_reverted)
    }

    /// Why the data are not those of the member with these settings. The peers would look for each
    /// member at an address where another one answers, and elect no leader.
    pub(in crate::start) fn crossed(&self, config: &NodeConfig) -> Option<String> {
        let others = self.members.iter().filter(|member| member.id != self.offer.member_id);
        let others: Vec<_> =
            others.map(|member| (member.name.as_str(), member.address())).collect();
        crossed(config, self.own().map(|own| (own.name.as_str(), own.address()))?, &others)
    }

    /// This member's record of `outcome`. None if it is not in that cluster.
    pub(crate) fn record(&self, outcome: Outcome) -> Option<ImportRecord> {
        let Self { last_entry, database_checksum, .. } = *self;
        let record = ImportRecord::new(self.offer.member_id, outcome)?;
        Some(ImportRecord { last_entry, database_checksum, ..record })
    }

    /// The cluster that continues with this copy, with all members or with this one alone.
    pub(crate) fn outcome(&self, config: &NodeConfig, is_alone: bool) -> Result<Outcome, String> {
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

    /// Whether the members that `outcome` leaves behind may have acknowledged further revisions.
    pub(super) fn may_lack_writes(&self, outcome: &Outcome) -> bool {
        let is_sole_voter = self.voters.iter().all(|voter| voter.id == self.offer.member_id);
        outcome.members.len() < self.members.len() && !is_sole_voter
    }
}

pub(super) fn id_of(member: &Member) -> NodeId {
    NodeId::from(config::member_id(&member.name))
}

/// Whether `id` has run in the cluster of `theirs`.
pub(super) fn has_met(theirs: &Report, id: NodeId) -> bool {
    mutate!(RevertedCopyDisplaces => return false);
    theirs.has_met(id)
}

fn successors(config: &NodeConfig, members: &[Member]) -> Result<Vec<Successor>, String> {
    let successor = |member: &Member| {
        // A member that loses its whole volume has only its name to find its id.
        let namesakes = members.iter().filter(|other| other.name == member.name).count();
        let is_named = namesakes == 1 && !member.name.is_empty();
        let id = if is_named {
            Some(config::member_id(&member.name))
        } else {
            member.id.try_into().ok()
        };
        let address = match members {
            [_] => Some(address_of_only(config, member)),
            _ => member.address().parse::<HostPort>().ok(),
        };
        let (Some(id), Some(address)) = (id, address) else {
            return Err(format!(
                "member {:x} has the peer URL {:?}, which names no host and port. Start etcd \
                 again, change it with `etcdctl member update`, and repeat the swap",
                member.id,
                member.address()
            ));
        };
        let (etcd_id, is_learner) = (member.id, member.is_learner);
        Ok(Successor { etcd_id, id, address: address.to_string(), is_learner })
    };
    let members: Vec<_> = members.iter().map(successor).collect::<Result<_, _>>()?;
    if members.iter().map(|member| member.id).collect::<BTreeSet<_>>().len() < members.len() {
        return Err("the names of two members give the same id: rename one in etcd".to_owned());
    }
    Ok(members)
}

/// A single etcd is never dialled, so its peer URL is often an unusable default. Any other URL
/// stays, unless the settings advertise an address: members that join later dial it.
fn address_of_only(config: &NodeConfig, member: &Member) -> HostPort {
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

/// The one of the `others` that the `settings` describe in place of the `owner` of the data. A new
/// name or a stale address alone is no evidence: etcd accepts both.
fn decide<'a>(settings: Place, owner: Place, others: &[Place<'a>]) -> Option<Place<'a>> {
    let (name, address) = settings;
    let has_name = |other: &&Place| other.0 == name;
    if owner.1 == address || (owner.0 == name && !others.iter().any(|other| has_name(&other))) {
        return None;
    }
    let by_name = || others.iter().find(has_name).filter(|_| owner.0 != name);
    others.iter().find(|other| other.1 == address).or_else(by_name).copied()
}

/// Why the data of `owner` are not those of the member with these settings.
pub(crate) fn crossed(config: &NodeConfig, owner: Place, others: &[Place]) -> Option<String> {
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
    fn only_the_settings_of_another_member_are_refused() {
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
            assert_eq!(decide(settings, owner, &[other]).is_some(), is_crossed, "{settings:?}");
        }
    }
}
