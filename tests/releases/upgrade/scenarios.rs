//! Test scenarios for upgrades and downgrades, in which a cluster mixes this release with the
//! previous release.

use std::fs;
use std::path::PathBuf;

use harness::steps::leases::{grant, keep_alive};
use harness::steps::snapshots::{FAR_BEHIND_BYTES, churn, got_a_snapshot};
use harness::steps::users::{done, login};
use harness::{Cluster, Load, Options, eventually, free_port, load};

/// A TTL that outlasts the upgrade of all members.
const LEASE_TTL_S: i64 = 3600;

/// Calls that together put every kind of client command into the log, except compactions and
/// commands that need a login. Afterwards `root` is the only user, and authentication is on.
const COMMANDS: [(&str, &str); 25] = [
    ("kv/put", r#"{"key":"YQ==","value":"YQ==","prev_kv":true}"#),
    (
        "kv/txn",
        r#"{
            "compare": [{"key":"YQ==","target":"VALUE","value":"YQ=="}],
            "success": [
                {"request_range":{"key":"YQ==","sort_order":"DESCEND","sort_target":"VALUE"}},
                {"request_txn":{"success":[{"request_put":{"key":"Yg=="}}]}}
            ],
            "failure": [{"request_delete_range":{"key":"YQ=="}}]
        }"#,
    ),
    ("kv/deleterange", r#"{"key":"YQ==","range_end":"Yw=="}"#),
    ("lease/grant", r#"{"ID":7,"TTL":3600}"#),
    ("kv/put", r#"{"key":"YQ==","lease":7}"#),
    ("lease/revoke", r#"{"ID":7}"#),
    ("maintenance/alarm", r#"{"action":"ACTIVATE","memberID":1,"alarm":"NOSPACE"}"#),
    ("maintenance/alarm", r#"{"action":"DEACTIVATE","memberID":1,"alarm":"NOSPACE"}"#),
    ("auth/status", "{}"),
    ("auth/user/add", r#"{"name":"ann","options":{"no_password":true}}"#),
    ("auth/user/add", r#"{"name":"root","password":"other"}"#),
    ("auth/user/changepw", r#"{"name":"root","password":"root"}"#),
    ("auth/user/list", "{}"),
    ("auth/user/get", r#"{"name":"ann"}"#),
    ("auth/role/add", r#"{"name":"a"}"#),
    ("auth/role/grant", r#"{"name":"a","perm":{"permType":"READWRITE","key":"YQ=="}}"#),
    ("auth/role/list", "{}"),
    ("auth/role/get", r#"{"role":"a"}"#),
    ("auth/user/grant", r#"{"user":"ann","role":"a"}"#),
    ("auth/user/revoke", r#"{"name":"ann","role":"a"}"#),
    ("auth/role/revoke", r#"{"role":"a","key":"YQ=="}"#),
    ("auth/role/delete", r#"{"role":"a"}"#),
    ("auth/user/delete", r#"{"name":"ann"}"#),
    ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
    ("auth/enable", "{}"),
];

/// The binary of the previous release, which is `$RELEASES/COMMIT/raft-node`.
pub fn previous_release() -> PathBuf {
    let releases = include_str!("../../../.ci/releases");
    let commit = releases.split_whitespace().last().expect("a row of .ci/releases");
    let folder = PathBuf::from(std::env::var_os("RELEASES").unwrap_or_default());
    let binary = folder.join(commit).join("raft-node");
    assert!(
        binary.exists(),
        "set RELEASES, and run .ci/earlier-release {commit} $RELEASES/{commit}"
    );
    binary
}

/// A cluster whose members all run the earlier release, and the path of the current binary. The
/// members compare their data continuously: if the releases hashed it differently, one would exit.
pub async fn of_the_earlier_release(binary: &PathBuf, options: Options) -> (Cluster, PathBuf) {
    let options =
        options.env("RAFT_BCRYPT_COST", "4").env("RAFT_CORRUPT_CHECK_INTERVAL_MS", "1000");
    let mut cluster = Cluster::prepare(options).await;
    let current = cluster.member(1).program.clone();
    for id in cluster.ids() {
        cluster.member(id).program.clone_from(binary);
        cluster.restart(id);
    }
    cluster.settled().await;
    (cluster, current)
}

pub async fn upgrade_and_downgrade_under_load(earlier: PathBuf) {
    let (mut cluster, current) = of_the_earlier_release(&earlier, Options::default()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(50).await;
    let lease = grant(cluster.client(1), LEASE_TTL_S).await;
    for program in [&current, &earlier] {
        for id in cluster.ids() {
            cluster.stop(id).await;
            cluster.member(id).program.clone_from(program);
            cluster.restart(id);
            cluster.settled().await;
            // Make the restarted member lead, so that each release leads members of the other.
            let members = cluster.ids();
            cluster.lead_with(id, &members).await;
            traffic.acknowledged(50).await;
            for client in cluster.clients() {
                eventually("a keep-alive to reach the leader", async || {
                    let ttl = keep_alive(client, lease).await;
                    if ttl == Some(LEASE_TTL_S) { Ok(()) } else { Err(format!("{ttl:?}")) }
                })
                .await;
            }
        }
    }
    traffic.stop().await.judge(&mut cluster).await;
}

/// Writes commands of all kinds through the member `id`.
async fn write_every_command(cluster: &mut Cluster, id: u64) {
    let gets = [r#"{"request_range":{"key":"YQ=="}}"#; 200].join(",");
    let long_txn = format!(r#"{{"success":[{{"request_put":{{"key":"YQ=="}}}},{gets}]}}"#);
    done(cluster, id, "kv/txn", "", &long_txn).await;
    for (path, body) in COMMANDS {
        done(cluster, id, path, "", body).await;
    }
    let root = login(cluster, id, "root").await;
    done(cluster, id, "kv/put", &root, r#"{"key":"YQ=="}"#).await;
    done(cluster, id, "auth/disable", &root, "{}").await;
    done(cluster, id, "auth/user/delete", "", r#"{"name":"root"}"#).await;
    let revision = cluster.client(id).put("compacted", "it").await.expect("there is a quorum");
    done(cluster, id, "kv/compaction", "", &format!(r#"{{"revision":{revision}}}"#)).await;
}

/// Checks that each release applies the other's commands. A member that could not would stop
/// answering reads, and `same_data` would fail.
pub async fn commands_are_compatible(earlier: PathBuf) {
    let options = Options::default().long_timeouts().env("RAFT_MAX_TXN_OPS", "256");
    let (mut cluster, current) = of_the_earlier_release(&earlier, options).await;
    let (newer, older) = (1, 2);
    cluster.stop(newer).await;
    cluster.member(newer).program = current;
    cluster.restart(newer);
    cluster.settled().await;
    let members = cluster.ids();
    for leader in [newer, older] {
        for writer in [newer, older] {
            cluster.lead_with(leader, &members).await;
            write_every_command(&mut cluster, writer).await;
            load::same_data(&cluster, &members).await;
        }
    }
}

pub async fn snapshots_are_compatible(earlier: PathBuf) {
    let (mut cluster, current) = of_the_earlier_release(&earlier, Options::default()).await;
    let (leader, straggler) = (1, 2);
    for (leaders, stragglers) in [(&earlier, &current), (&current, &earlier)] {
        cluster.stop(leader).await;
        cluster.member(leader).program.clone_from(leaders);
        cluster.restart(leader);
        cluster.settled().await;
        cluster.kill(straggler);
        cluster.lead_with(leader, &[leader, 3]).await;
        churn(cluster.client(leader), FAR_BEHIND_BYTES).await;
        cluster.member(straggler).program.clone_from(stragglers);
        cluster.member(straggler).clear_log();
        cluster.restart(straggler);
        cluster.settled().await;
        cluster.caught_up(straggler, leader).await;
        got_a_snapshot(&mut cluster, straggler);
        load::same_data(&cluster, &cluster.ids()).await;
    }
}

pub async fn emptied_members_are_rebuilt(earlier: PathBuf) {
    let options = Options::default().long_timeouts().env("RAFT_LOG_CACHE_BYTES", "1048576");
    let (mut cluster, current) = of_the_earlier_release(&earlier, options).await;
    churn(cluster.client(1), 12 << 20).await;
    let traffic = Load::start(cluster.clients());
    for (leader, emptied, program) in [(1, 2, &current), (2, 3, &earlier)] {
        cluster.lead_with(leader, &[1, 2, 3]).await;
        cluster.kill(emptied);
        fs::remove_dir_all(&cluster.member(emptied).data_dir).expect("remove the data");
        cluster.member(emptied).program.clone_from(program);
        cluster.restart(emptied);
        cluster.member(leader).logged("snapshot sent").await;
        cluster.member(emptied).logged("snapshot received").await;
        cluster.settled().await;
        traffic.acknowledged(50).await;
    }
    traffic.stop().await.judge(&mut cluster).await;
    load::same_data(&cluster, &cluster.ids()).await;
}

/// Checks that a member of each release can join through a member of the other. The cluster has a
/// token, which both releases compare.
pub async fn members_join_across_releases(earlier: PathBuf) {
    let options = Options::single().env("RAFT_CLUSTER_TOKEN", "blue");
    let (mut cluster, _) = of_the_earlier_release(&earlier, options).await;
    cluster.join(2, &[1], &[]);
    cluster.voters(&[1, 2], 1).await;
    // `join` starts the current binary. Give it an unreachable join target, so that member 3 joins
    // only after its restart with the earlier release.
    cluster.join(3, &[], &[("RAFT_JOIN", &format!("127.0.0.1:{}", free_port()))]);
    cluster.kill(3);
    let current = cluster.member(2).peer_addr.clone();
    cluster.member(3).program = earlier;
    cluster.member(3).set("RAFT_JOIN", &current);
    cluster.restart(3);
    cluster.voters(&[1, 2, 3], 1).await;
}

pub async fn log_segments_are_compatible(earlier: PathBuf) {
    let mut cluster = Cluster::prepare(Options::single()).await;
    let current = cluster.member(1).program.clone();
    for (writer, reader) in [(&earlier, &current), (&current, &earlier)] {
        cluster.member(1).program.clone_from(writer);
        cluster.restart(1);
        cluster.settled().await;
        // Write more than the first segment holds in either release.
        for key in 0..5 {
            cluster.client(1).surely_put(&key.to_string(), vec![key; 1 << 20]).await;
        }
        cluster.kill(1);
        cluster.member(1).program.clone_from(reader);
        let inspection =
            cluster.member(1).command().arg("inspect").output().expect("the command runs");
        assert!(inspection.status.success(), "{inspection:?}");
        cluster.restart(1);
        cluster.settled().await;
        for key in 0..5 {
            let value = cluster.client(1).sure_value(&key.to_string()).await;
            assert!(value == Some(vec![key; 1 << 20]), "key {key}");
        }
        cluster.kill(1);
        fs::remove_dir_all(&cluster.member(1).data_dir).expect("remove the data");
    }
}
