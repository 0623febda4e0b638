//! `RAFT_FORCE_NEW_CLUSTER`: recovery from the loss of a majority.
//!
//! The confirmation code names the surviving member and its old cluster. So all members can have
//! the same value, and the code has no effect once the survivor has a new cluster id. While the
//! variable is set, no initial member without data starts an empty cluster. A code that ends with a
//! checksum of the member's state is valid only for that state.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use super::{Reader, value};

const VARIABLE: &str = "RAFT_FORCE_NEW_CLUSTER";
/// The value that corresponds to etcd's `--force-new-cluster`. It only makes the member print a
/// confirmation code.
const UNCONFIRMED: &str = "true";
/// Hexadecimal digits of a cluster id.
const CLUSTER_DIGITS: usize = 16;
/// The number of hexadecimal digits in the checksum that ends a confirmation code.
const STATE_DIGITS: usize = 8;

/// When empty initial members form a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BootstrapPolicy {
    /// A new cluster forms once a majority of the initial members runs, provided that none of them
    /// has reached a member with data.
    Majority,
    /// A new cluster forms once all initial members have answered that they are empty.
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

/// The request to continue a cluster that has lost its majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForceNewCluster {
    /// The value `true`: the member prints a confirmation code and exits.
    Unconfirmed,
    /// This member continues alone.
    Confirmed(LastMember),
    /// Like `Confirmed`, but only while the member's state has this checksum:
    /// `1@000000c10057e41d-5e0f21a7`.
    ConfirmedFor(LastMember, u32),
}

impl ForceNewCluster {
    /// The member that the confirmation code names. `None` if no code is set.
    pub(crate) fn member(self) -> Option<LastMember> {
        match self {
            Self::Unconfirmed => None,
            Self::Confirmed(member) | Self::ConfirmedFor(member, _) => Some(member),
        }
    }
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
            "true, which prints a confirmation value, or that value, such as \
             1@000000c10057e41d-5e0f21a7"
                .to_owned()
        })
    }
}

pub(super) fn read(reader: &mut Reader) -> Option<ForceNewCluster> {
    reader.get(VARIABLE, |raw| match raw {
        UNCONFIRMED => Ok(ForceNewCluster::Unconfirmed),
        raw => confirmation(raw),
    })
}

fn confirmation(raw: &str) -> Result<ForceNewCluster, String> {
    let state = |(member, state): (&str, &str)| {
        let is_whole = state.len() == STATE_DIGITS && state.bytes().all(|b| b.is_ascii_hexdigit());
        let state = u32::from_str_radix(state, 16).ok().filter(|_| is_whole)?;
        Some(ForceNewCluster::ConfirmedFor(member.parse().ok()?, state))
    };
    raw.split_once('-')
        .and_then(state)
        .map_or_else(|| raw.parse().map(ForceNewCluster::Confirmed), Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn force_confirmation_code_is_parsed_with_or_without_a_checksum() {
        let member = "1@000000c10057e41d".parse().expect("a member");
        assert_eq!(confirmation("1@000000c10057e41d"), Ok(ForceNewCluster::Confirmed(member)));
        let whole = confirmation("1@000000c10057e41d-000000ff");
        assert_eq!(whole, Ok(ForceNewCluster::ConfirmedFor(member, 255)));
        for cut in ["1@000000c10057e41d-", "1@000000c10057e41d-ff", "1@c1-000000ff"] {
            assert!(confirmation(cut).is_err(), "{cut}");
        }
    }

    #[test]
    fn force_confirmation_code_round_trips_through_its_text_form() {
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
