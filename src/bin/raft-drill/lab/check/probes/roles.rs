//! Which instance leads now, as far as the history shows it.

use super::Inquiry;
use crate::lab::etcd::rules::Case;
use crate::lab::etcd::rules::leased_keys::LeasedKeys;
use crate::lab::history::{History, InstanceId, Ms};

#[derive(Debug, Default)]
pub struct Roles {
    /// Known from `--leads`, from a lock in the traffic, or because it alone acknowledges.
    pub leader: Option<InstanceId>,
    /// The instance that holds a lock, whether or not it acts as the leader yet.
    pub holder: Option<InstanceId>,
    /// The instances that wait for a lock, in the order of its queue.
    pub waiters: Vec<InstanceId>,
    /// Whether the probes cannot show a leader, so that only a lock could.
    pub needs_lock: bool,
}

impl Roles {
    /// `limit` is the recovery timeout.
    pub fn of(history: &History, limit: Ms) -> Self {
        let case = &Case::new(history, limit);
        let leased_keys = &LeasedKeys::new(case);
        let contenders = case.present_contenders(leased_keys);
        let instances = |holds: bool| {
            let those = contenders.iter().filter(move |contender| contender.holds == holds);
            those.filter_map(|contender| history.instance_of(contender.client))
        };
        let (inquiry, holder) = (Inquiry::new(case, leased_keys), instances(true).next());
        let leader = match history.instances.len() {
            1 => Some(InstanceId::FIRST),
            _ if history.course.asks_leads => history.leaders(history.end).first().copied(),
            _ if history.course.asks_write => inquiry.sole_leader(history.end - 1),
            _ => holder,
        };
        let needs_lock = inquiry.is_shared || !history.course.knows_leader();
        Self { leader, holder, waiters: instances(false).collect(), needs_lock }
    }

    /// Whether the application has no leader that the lab could see.
    pub fn is_leaderless(&self) -> bool {
        self.leader.is_none() && self.needs_lock
    }
}
