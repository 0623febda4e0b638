//! The part that a member plays in its cluster: replica or voter, and its priority as a leader.

use std::time::Duration;

use super::{Reader, value};

const PRIORITY_MAX: u64 = 1000;
/// The priority that `RAFT_PREFERRED_LEADER` stands for.
const PREFERRED: u16 = 100;
/// The minimum of `RAFT_REPLICA_MAX_LAG`. With less, replicas would refuse reads at every election.
const LAG_MS_MIN: u64 = 1000;
const LAG_MS_MAX: u64 = 30 * 24 * 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Role {
    /// `RAFT_ROLE=replica`. It applies only while the member joins or is a learner. Afterwards the
    /// membership in the log determines the role.
    pub(crate) joins_as_replica: bool,
    /// `RAFT_REPLICA_MAX_LAG`.
    pub(crate) lag_max: Option<Duration>,
    /// `RAFT_LEADER_PRIORITY`.
    pub(crate) priority: u16,
}

impl Role {
    pub(super) fn voter(is_preferred: bool) -> Self {
        let priority = if is_preferred { PREFERRED } else { 1 };
        Self { joins_as_replica: false, lag_max: None, priority }
    }
}

/// Reads the role and the leader priority. `joins` says whether the member joins a running cluster,
/// and is `None` if another configuration error leaves that unknown.
pub(super) fn read(reader: &mut Reader, is_preferred: bool, joins: Option<bool>) -> Option<Role> {
    let is_replica = reader.get("RAFT_ROLE", |raw| match raw.to_ascii_lowercase().as_str() {
        "voter" => Ok(false),
        "replica" => Ok(true),
        _ => Err("voter or replica".to_owned()),
    });
    let lag_max = reader.get("RAFT_REPLICA_MAX_LAG", |raw| {
        // Require a unit: a plain number could mean seconds, milliseconds or revisions.
        let has_unit = raw.contains(char::is_alphabetic) || raw == "0";
        let ms = value::milliseconds(0..=LAG_MS_MAX, raw).ok();
        ms.filter(|ms| has_unit && (*ms == 0 || *ms >= LAG_MS_MIN)).ok_or_else(|| {
            "a time with a unit from 1s to 30d, such as 10s; or 0 for no limit".into()
        })
    });
    let priority = reader.get("RAFT_LEADER_PRIORITY", |raw| {
        let number = value::integer(0..=PRIORITY_MAX, "", raw).map(|number| number as u16);
        number.map_err(|_| format!("a whole number from 0 to {PRIORITY_MAX}"))
    });
    if is_replica == Some(true) && joins == Some(false) {
        let expected = "RAFT_JOIN to be set too, and no entry for this node in RAFT_PEERS: a \
                        replica can only join a running cluster";
        reader.fault("RAFT_ROLE", expected);
    } else if is_replica == Some(true) && reader.is_set("RAFT_REPLACES") {
        let expected = "no value when RAFT_ROLE=replica: remove an old replica with \
                        `etcdctl member remove`";
        reader.fault("RAFT_REPLACES", expected);
    }
    Some(Role {
        joins_as_replica: is_replica?,
        lag_max: lag_max.filter(|ms| *ms > 0).map(Duration::from_millis),
        priority: priority.unwrap_or(Role::voter(is_preferred).priority),
    })
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::super::tests::fault;
    use super::*;

    const JOINS: [(&str, &str); 2] = [("RAFT_NODE_ID", "4"), ("RAFT_JOIN", "a:1")];
    const REPLICA: (&str, &str) = ("RAFT_ROLE", "Replica");

    fn role(pairs: &[(&str, &str)]) -> Role {
        Config::from_pairs(pairs.iter().copied()).unwrap_or_else(|all| panic!("{all}")).role
    }

    #[test]
    fn replica_role_is_rejected_unless_the_node_joins_an_existing_cluster() {
        assert!(role(&[JOINS[0], JOINS[1], REPLICA]).joins_as_replica);
        assert!(!role(&JOINS).joins_as_replica);
        fault(&[REPLICA], "RAFT_ROLE");
        fault(&[JOINS[0], JOINS[1], REPLICA, ("RAFT_PEERS", "4=d:1")], "RAFT_ROLE");
        fault(&[JOINS[0], JOINS[1], REPLICA, ("RAFT_REPLACES", "3")], "RAFT_REPLACES");
        fault(&[JOINS[0], JOINS[1], ("RAFT_ROLE", "learner")], "RAFT_ROLE");
    }

    #[test]
    fn replica_lag_limit_needs_a_unit_and_at_least_one_second() {
        let lag = |raw| role(&[("RAFT_REPLICA_MAX_LAG", raw)]).lag_max;
        assert_eq!([lag("0"), lag("off"), lag("1s")], [None, None, Some(Duration::from_secs(1))]);
        for raw in ["5000", "999ms", "31d", "-1s"] {
            fault(&[("RAFT_REPLICA_MAX_LAG", raw)], "RAFT_REPLICA_MAX_LAG");
        }
    }

    #[test]
    fn leader_priority_variable_overrides_the_preferred_leader_variable() {
        let (preferred, number) = (("RAFT_PREFERRED_LEADER", "true"), "RAFT_LEADER_PRIORITY");
        let priorities = [&[][..], &[preferred], &[(number, "1000")], &[preferred, (number, "0")]];
        assert_eq!(priorities.map(|pairs| role(pairs).priority), [1, 100, 1000, 0]);
        for raw in ["1001", "-1", "high"] {
            fault(&[(number, raw)], number);
        }
    }
}
