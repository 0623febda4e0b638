//! Runs more steps on the migrated cluster, and reverts its directories. Then compares etcd on
//! those directories with raft-node on a copy from before the revert.
//!
//! A failure of raft-node or of the revert fails the test without a retry.

use std::path::PathBuf;

use futures_util::stream;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::cluster::Cluster;
use crate::history::History;
use crate::host::{Host, Role};
use crate::plan::{Plan, Return, Step};
use crate::requests::{Request, plain_put};
use crate::session::{Session, call};
use crate::{Fallible, ensure, migration, state, until};

const LEASE: i64 = 98;

/// What clients see of a member.
struct Served {
    revision: i64,
    /// The rest of the state, as text.
    lines: Vec<String>,
}

pub async fn compare(history: &mut History, plan: &Plan) -> Fallible<()> {
    resume(&mut history.cluster).await?;
    let grant = pb::LeaseGrantRequest { id: LEASE, ttl: 3000 };
    history.cluster.surely(Request::LeaseGrant(grant)).await?;
    for step in &plan.later_steps {
        if matches!(step, Step::Update) && history.cluster.voters().len() == 2 {
            // Add a third voter: raft-node changes an address only if the other voters are a
            // quorum.
            history.cluster.grow().await?;
        }
        Box::pin(history.take(*step)).await.map_err(|why| format!("{step:?}: {why}"))?;
    }
    Box::pin(history.end_migrated(plan.revert)).await?;
    let History { cluster, tally, .. } = history;
    let at = cluster.leader().await?;
    let backup = match plan.revert {
        Return::Backup => Some(save(&cluster.hosts[at]).await?),
        _ => None,
    };
    if matches!(plan.revert, Return::Sigterm) {
        cluster.stop_all().await?;
    }
    cluster.kill_all();

    migration::copy_directories(cluster);
    for at in cluster.with_data() {
        let report = cluster.revert(at, backup.as_deref());
        tally.add("undecided entries", usize::from(!report.contains("once committed: 0")));
    }
    cluster.is_migrated = false;
    let etcds = Box::pin(served(cluster, at)).await?;
    renew_leases(&cluster.hosts[at]).await?;
    cluster.surely(plain_put("a/0", 1)).await?;
    cluster.kill_all();

    for host in &mut cluster.hosts {
        host.data_dir = migration::copy_of(host);
    }
    cluster.is_migrated = true;
    let ours = Box::pin(served(cluster, at)).await?;
    migration::assert_equal(("raft-node", &ours.lines), ("etcd after the revert", &etcds.lines));
    let bump = etcds.revision - ours.revision;
    assert!(if backup.is_some() { bump > 0 } else { bump == 0 }, "{bump}");
    tally.add(format!("revert: {:?}", plan.revert), 1);
    Ok(())
}

/// Restarts raft-node, and reads the ids that the import gave the members.
async fn resume(cluster: &mut Cluster) -> Fallible<()> {
    cluster.is_migrated = true;
    cluster.restart(&cluster.with_data(), &[]).await?;
    let listed = until("the members", async || cluster.root().await?.members().await).await?;
    for host in &mut cluster.hosts {
        let member = listed.iter().find(|member| member.peer_ur_ls == [host.peer_url()]);
        host.id = member.ok_or("a member is not listed")?.id;
        if host.role == Role::Mislisted {
            host.role = Role::Learner;
        }
    }
    Ok(())
}

async fn save(host: &Host) -> Fallible<PathBuf> {
    let root = Session::root(host).await?;
    let mut parts = call!(root, MaintenanceClient::snapshot, pb::SnapshotRequest {})?;
    let mut content = Vec::new();
    while let Some(part) = parts.message().await? {
        content.extend(part.blob);
    }
    let file = host.log_file.with_extension("db");
    std::fs::write(&file, content)?;
    Ok(file)
}

/// Starts all members with `start_grown`, waits until they have the same keys, and returns the
/// state of the member `at`.
async fn served(cluster: &mut Cluster, at: usize) -> Fallible<Served> {
    for member in cluster.with_data() {
        cluster.start_grown(member);
    }
    let mut lines = state::read_present(&cluster.hosts[at]).await?;
    let mut members = until("all members to have the keys and their names", async || {
        let root = Session::root(&cluster.hosts[at]).await?;
        let (keys, members) = (root.keys(0).await?.kvs, root.members().await?);
        for host in cluster.connected().into_iter().map(|at| &cluster.hosts[at]) {
            ensure(root.at(host).local_keys().await?.kvs == keys, &host.name)?;
            ensure(members.iter().any(|member| member.name == host.name), &host.name)?;
        }
        Ok(members)
    })
    .await?;
    members.sort_by_key(|member| member.id);
    lines.extend(members.iter().map(|member| {
        format!(
            "member {:x} {:?} at {:?}: {}",
            member.id, member.name, member.peer_ur_ls, member.is_learner
        )
    }));
    let host = &cluster.hosts[at];
    let revision = until("the revision", async || Session::root(host).await?.revision().await);
    Ok(Served { revision: revision.await?, lines })
}

async fn renew_leases(host: &Host) -> Fallible<()> {
    /// How far the TTL may fall between the renewal and the query, even on a slow machine.
    const SLACK_S: i64 = 120;
    let root = Session::root(host).await?;
    let listed = call!(root, LeaseClient::lease_leases, pb::LeaseLeasesRequest {})?;
    assert!(listed.leases.iter().any(|lease| lease.id == LEASE));
    for pb::LeaseStatus { id } in listed.leases {
        let renewal = stream::iter([pb::LeaseKeepAliveRequest { id }]);
        call!(root, LeaseClient::lease_keep_alive, renewal)?.message().await?;
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let lease = call!(root, LeaseClient::lease_time_to_live, request)?;
        assert!(lease.ttl > lease.granted_ttl - SLACK_S, "{lease:?}");
    }
    Ok(())
}
