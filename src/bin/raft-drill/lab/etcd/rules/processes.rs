//! Lists each application process's connections, watches, leases and locks for the lab's web page.

use super::leased_keys::LeasedKeys;
use super::{Case, Recovery};
use crate::lab::check::quoted;
use crate::lab::check::recovery::{absences, is_fresh};
use crate::lab::history::{History, InstanceId, Ms, directory, member_name};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// How long the page shows a process after its exit, provided it ran for longer than `MOMENT`.
const SHOWN_FOR: Ms = 30_000;
const MOMENT: Ms = 2000;
const INSTANCES_MAX: usize = 50;

#[derive(Debug, Default, Serialize)]
pub struct View {
    name: String,
    instance: Option<InstanceId>,
    is_running: bool,
    /// The number of open connections, by member name.
    connections: BTreeMap<String, u32>,
    /// For each watched key, the members that serve its watches.
    watches: BTreeMap<String, Vec<String>>,
    /// The time to live of each lease, by its id.
    leases: BTreeMap<String, i64>,
    /// For each lock, `true` if the process holds it, and `false` if the process waits for it.
    locks: BTreeMap<String, bool>,
    /// The longest wait for a success since the latest fault began.
    recovery_ms: Option<Ms>,
    /// Whether some client in this process has not recovered from a fault.
    is_absent: bool,
    /// Whether this process or its instance has a finding that fails the run.
    has_failed: bool,
}

/// A key that holds a lock, or queues for it.
pub struct Contender<'r> {
    pub client: &'r str,
    pub key: &'r [u8],
    pub lock: &'r [u8],
    pub holds: bool,
}

impl<'r> Case<'r> {
    /// The holders and waiters of locks at the end of the history. A key outside a queue counts as
    /// a lock only if several clients have asked for it.
    pub fn present_contenders(&self, leased_keys: &LeasedKeys<'r>) -> Vec<Contender<'r>> {
        let (mut taken, mut contenders) = (BTreeSet::new(), Vec::new());
        let mut users: BTreeMap<&[u8], BTreeSet<&str>> = BTreeMap::new();
        for call in self.calls.values().flatten() {
            users.entry(&call.key).or_default().insert(&call.client);
        }
        for leased_key in leased_keys.all.iter().filter(|key| key.end.is_none()) {
            let Some(lease) = leased_keys.leases.get(&leased_key.put.lease) else { continue };
            let (key, client) = (&leased_key.put.key[..], &*lease.renewed.client);
            let lock = if leased_key.is_queued { directory(key) } else { key };
            let holds = taken.insert(lock);
            if leased_key.is_queued || leased_key.is_guarded && users[key].len() > 1 {
                contenders.push(Contender { client, key, lock, holds });
            }
        }
        contenders
    }
}

/// Builds the page's view of each process. `culprits` names the clients and instances that fail the
/// run.
pub fn views(history: &History, limit: Ms, culprits: &BTreeSet<&str>) -> Vec<View> {
    let mut views = BTreeMap::new();
    let clients: BTreeSet<usize> = history.etcd.clients.values().copied().collect();
    for (index, process) in history.etcd.processes.iter().enumerate().rev() {
        let is_recent = |at: Ms| at > process.began + MOMENT && at + SHOWN_FOR > history.end;
        if clients.contains(&index)
            && process.ended.is_none_or(is_recent)
            && views.len() < INSTANCES_MAX
        {
            let open = process.connections.iter().enumerate().filter(|(_, count)| **count > 0);
            let connections = open.map(|(member, count)| (member_name(member), *count)).collect();
            let (name, is_running) = (process.name.clone(), process.ended.is_none());
            let instance = process.instance;
            let is_named = |id: InstanceId| {
                culprits.iter().any(|names| {
                    names.replace(" and ", ", ").split(", ").any(|name| name == history.name_of(id))
                })
            };
            let has_failed = culprits.contains("the application") || instance.is_some_and(is_named);
            views.insert(
                index,
                View { name, instance, is_running, connections, has_failed, ..View::default() },
            );
        }
    }
    let mut edit = |client: &str, change: &mut dyn FnMut(&mut View)| {
        if let Some(view) = history.etcd.clients.get(client).and_then(|index| views.get_mut(index))
        {
            change(view);
        }
    };
    for watch in history.etcd.watches.iter().filter(|watch| watch.ended >= history.end) {
        let (keys, member) = (quoted(&watch.keys.key), member_name(watch.member));
        edit(&watch.client, &mut |view| {
            view.watches.entry(keys.clone()).or_default().push(member.clone());
        });
    }
    let case = Case::new(history, limit);
    let leased_keys = LeasedKeys::new(&case);
    for (id, lease) in leased_keys.leases.iter().filter(|(id, _)| history.etcd.leases.contains(id))
    {
        edit(&lease.renewed.client, &mut |view| {
            view.leases.insert(format!("{id:x}"), lease.renewed.ttl_s);
        });
    }
    for Contender { client, lock, holds, .. } in case.present_contenders(&leased_keys) {
        edit(client, &mut |view| {
            view.locks.entry(quoted(lock)).or_insert(holds);
        });
    }
    for client in culprits {
        edit(client, &mut |view| view.has_failed = true);
    }
    for (recovery, client) in case.waits().pop().unwrap_or_default() {
        edit(&client, &mut |view| match recovery {
            Recovery::After(ms) => view.recovery_ms = view.recovery_ms.max(Some(ms)),
            Recovery::Never => view.is_absent = true,
        });
    }
    for absence in absences(history, 0)
        .iter()
        .filter(|absence| absence.doubt.is_none() || is_fresh(history, absence))
    {
        edit(&absence.client, &mut |view| view.is_absent = true);
    }
    let mut views: Vec<View> = views.into_values().collect();
    views.sort_by_key(|view| view.instance);
    views
}
