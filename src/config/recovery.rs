//! `RAFT_FORCE_NEW_CLUSTER`: recovery from the loss of a majority.
//!
//! The effective value contains the member that continues and the cluster that it leaves. So it has
//! no effect at later starts, even if the variable stays set, and all members can have the same
//! value. While it is set, no first member without data starts an empty cluster.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use super::{Reader, value};

const VARIABLE: &str = "RAFT_FORCE_NEW_CLUSTER";
/// etcd's value. It changes nothing here, and has the member name the one that does.
const UNCONFIRMED: &str = "true";
/// Hexadecimal digits of a cluster id.
const CLUSTER_DIGITS: usize = 16;

/// When empty initial members form a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapPolicy {
    /// Once a majority of them is running, and none has reached a member with data.
    Majority,
    /// Once every one has answered that it is empty.
    All,
    /// Never: an empty member only joins or rejoins.
    Never,
}

pub(super) fn bootstrap(reader: &mut Reader) -> Option<BootstrapPolicy> {
    reader.get("RAFT_BOOTSTRAP", |raw| match raw.to_ascii_lowercase().as_str() {
        "majority" => Ok(BootstrapPolicy::Majority),
        "all" => Ok(BootstrapPolicy::All),
        "never" => Ok(BootstrapPolicy::Never),
        _ => Err("majority, all or never".to_owned()),
    })
}

/// What the operator says of a cluster that has lost its majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceNewCluster {
    /// That this member is to continue alone, but not yet which it is.
    Unconfirmed,
    /// That this one is.
    Confirmed(LastMember),
}

/// A member that leaves its cluster to continue alone: `1@000000c10057e41d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastMember {
    /// The member.
    pub node_id: NonZeroU64,
    /// The cluster that has lost its majority.
    pub cluster_id: u64,
}

impl fmt::Display for LastMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:016x}", self.node_id, self.cluster_id)
    }
}

impl FromStr for LastMember {
    type Err = String;

    fn from_str(raw: &str) -> Result<Self, String> {
        let parse = || {
            let (node_id, cluster_id) = raw.split_once('@')?;
            let is_whole = cluster_id.len() == CLUSTER_DIGITS
                && cluster_id.bytes().all(|byte| byte.is_ascii_hexdigit());
            let cluster_id = u64::from_str_radix(cluster_id, 16).ok().filter(|_| is_whole)?;
            Some(Self { node_id: value::node_id(node_id).ok()?, cluster_id })
        };
        parse().ok_or_else(|| {
            "true, which tells the value that confirms it, or that value, such as \
             1@000000c10057e41d"
                .to_owned()
        })
    }
}

pub(super) fn read(reader: &mut Reader) -> Option<ForceNewCluster> {
    reader.get(VARIABLE, |raw| match raw {
        UNCONFIRMED => Ok(ForceNewCluster::Unconfirmed),
        raw => raw.parse().map(ForceNewCluster::Confirmed),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_read_as_it_is_written() {
        for text in ["1@000000c10057e41d", "18446744073709551615@ffffffffffffffff"] {
            let member: LastMember = text.parse().expect("a member");
            assert_eq!(member.to_string(), text);
        }
        for wrong in
            ["1", "yes", "@000000c10057e41d", "0@000000c10057e41d", "1@c1", "1@+00000c10057e41d"]
        {
            assert!(wrong.parse::<LastMember>().is_err(), "{wrong}");
        }
    }
}
