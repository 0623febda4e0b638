//! The table of truth: each cause that stops writes or linearizable reads, against each signal that
//! an operator has. "Health" in `docs/operations.md` has the short form.
//!
//! A row is read from real members and a real Prometheus. The signals are read first, so the row
//! also shows that they need no failed request of a client, unless its cause begins with a write.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use harness::link::Way;
use harness::mount::Mount;
use harness::steps::kv::put;
use harness::{Cluster, Options, http, within};
use raft_node::proto::etcdserverpb::ResponseHeader;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::prometheus::Prometheus;
use crate::storage::histories::slow_syncs;
use crate::storage::versions::{Directory, killed};

/// The time after which a member's silence counts as a no.
const PATIENCE: Duration = Duration::from_secs(3);
const ROW_TIMEOUT: Duration = Duration::from_mins(2);

/// A value that passes no narrow link.
const LARGE: &[u8] = &[7; 100_000];

/// What goes wrong. Member 1 leads at that time.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Nothing,
    /// Each sync of every member takes most of a second.
    SlowDisks,
    /// The disks of these members hang, and then a client writes.
    Hung(&'static [u64]),
    Full(&'static [u64]),
    /// The disks of these members turn read-only, and then a client writes.
    ReadOnly(&'static [u64]),
    /// These members do not understand a committed entry.
    Halted(&'static [u64]),
    /// This member's messages are lost, while it gets those of the others.
    Unheard(u64),
    /// This member gets no messages, while the others get its own.
    Deaf(u64),
    /// These two members do not reach each other.
    Apart(u64, u64),
    /// The links of this member drop large packets, and then a client writes a large value.
    Narrow(u64),
    /// Member 3 is down, and the link between the others drops the packets of a large value.
    NarrowQuorum,
    /// Member 3 returns from a partition, and gets the entries that it missed too slowly.
    Returned,
    Alarm(&'static str),
}

/// What the members 1, 2 and 3 say or do: `y` for yes, `-` for no or for silence, and `f` for a
/// call that succeeds at another member.
type Answers = &'static str;

#[derive(Clone, Copy)]
struct Row {
    cause: Cause,
    /// The truth: whether a put and a linearizable read succeed.
    writes: Answers,
    reads: Answers,
    /// gRPC's `""` and `/livez`.
    alive: Answers,
    /// gRPC's `ready` and `/readyz`. `health --cluster` succeeds if all members are ready.
    ready: Answers,
    /// `/health`.
    health: Answers,
    /// Whether one member says yes to gRPC's `leader`.
    has_leader: bool,
    /// A kind of advice that `doctor` gives at some member, or `""`.
    finding: &'static str,
    /// An alert that is pending or firing. With `""`, no critical alert is.
    alert: &'static str,
}

macro_rules! table {
    ($($name:ident: $cause:expr, [$writes:literal $reads:literal] [$alive:literal $ready:literal
       $health:literal $has_leader:literal] $finding:literal $alert:literal;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        #[ignore = "needs prometheus, and root to mount file systems"]
        async fn $name() {
            use Cause::*;
            let (writes, reads, alive, ready, health) = ($writes, $reads, $alive, $ready, $health);
            let (cause, has_leader, finding, alert) = ($cause, $has_leader, $finding, $alert);
            check(Row { cause, writes, reads, alive, ready, health, has_leader, finding, alert })
                .await;
        }
    )*};
}

table! {
    // name: cause,
    //  [writes reads] [alive ready health leader] finding alert
    idle_cluster_is_ready: Nothing,
        ["yyy" "yyy"] ["yyy" "yyy" "yyy" true] "" "";
    slow_disks_are_ready: SlowDisks,
        ["yyy" "yyy"] ["yyy" "yyy" "yyy" true] "disk-slow" "";

    one_hung_disk_shows: Hung(&[3]),
        ["yyf" "yyf"] ["yyy" "yy-" "yy-" true] "disk-hung" "RaftQuorumAtRisk";
    hung_disk_of_the_leader_shows: Hung(&[1]),
        ["fyy" "fyy"] ["yyy" "-yy" "-yy" true] "disk-hung" "RaftQuorumAtRisk";
    two_hung_disks_show: Hung(&[2, 3]),
        ["---" "---"] ["yyy" "---" "---" false] "no-quorum" "RaftQuorumLost";
    three_hung_disks_show: Hung(&[1, 2, 3]),
        ["---" "---"] ["yyy" "---" "---" false] "disk-hung" "RaftQuorumLost";

    // A member without space stays ready, because it must take the deletions that free space.
    one_full_disk_shows: Full(&[3]),
        ["yy-" "yyy"] ["yyy" "yyy" "yy-" true] "disk-full" "RaftDiskFull";
    two_full_disks_show: Full(&[2, 3]),
        ["y--" "yyy"] ["yyy" "yyy" "y--" true] "disk-full" "RaftDiskFull";
    three_full_disks_show: Full(&[1, 2, 3]),
        ["---" "yyy"] ["yyy" "yyy" "---" true] "disk-full" "RaftDiskFull";

    // A member exits when a write to its log fails.
    one_read_only_disk_shows: ReadOnly(&[3]),
        ["yy-" "yy-"] ["yy-" "yy-" "yy-" true] "member-down" "RaftQuorumAtRisk";
    two_read_only_disks_show: ReadOnly(&[2, 3]),
        ["---" "---"] ["y--" "---" "---" false] "no-quorum" "RaftQuorumLost";

    one_halted_member_shows: Halted(&[3]),
        ["yyf" "yyf"] ["yyy" "yy-" "yy-" true] "halted" "RaftApplyHalted";
    three_halted_members_show: Halted(&[1, 2, 3]),
        ["---" "---"] ["yyy" "---" "---" true] "halted" "RaftApplyHalted";

    unheard_leader_shows: Unheard(1),
        ["-yy" "-yy"] ["yyy" "-yy" "-yy" true] "no-quorum" "RaftMemberWithoutLeader";
    deaf_leader_shows: Deaf(1),
        ["-yy" "-yy"] ["yyy" "-yy" "-yy" true] "no-quorum" "RaftMemberWithoutLeader";
    unheard_follower_shows: Unheard(3),
        ["yy-" "yy-"] ["yyy" "yy-" "yy-" true] "no-quorum" "RaftMemberWithoutLeader";
    deaf_follower_shows: Deaf(3),
        ["yy-" "yy-"] ["yyy" "yy-" "yy-" true] "no-quorum" "RaftMemberWithoutLeader";
    follower_apart_from_its_leader_shows: Apart(1, 3),
        ["yyf" "yyf"] ["yyy" "yy-" "yy-" true] "no-leader" "RaftMemberWithoutLeader";

    leader_on_a_narrow_link_is_replaced: Narrow(1),
        ["fyy" "fyy"] ["yyy" "-yy" "-yy" true] "not-ready" "";
    follower_on_a_narrow_link_shows: Narrow(3),
        ["yyf" "yyf"] ["yyy" "yy-" "yy-" true] "not-ready" "";
    quorum_on_a_narrow_link_shows: NarrowQuorum,
        ["---" "---"] ["yy-" "---" "---" false] "no-commit" "RaftCriticalFinding";
    follower_that_catches_up_shows: Returned,
        ["yyf" "yyf"] ["yyy" "yy-" "yy-" true] "not-ready" "";

    alarm_nospace_shows: Alarm("NOSPACE"),
        ["---" "yyy"] ["yyy" "yyy" "---" true] "nospace-raised" "RaftAlarm";
    alarm_corrupt_shows: Alarm("CORRUPT"),
        ["---" "yyy"] ["yyy" "---" "---" true] "corrupt" "RaftAlarm";
}

/// A cluster in the state of one row.
struct Stage {
    /// First, so that the disks are thawed before the members are killed.
    disks: Vec<Mount>,
    cluster: Cluster,
}

async fn check(row: Row) {
    let mut stage = Stage::with(row.cause).await;
    let cluster = &mut stage.cluster;
    let addresses = [1, 2, 3].map(|id| cluster.member(id).client_addr.clone());
    let prometheus = Prometheus::start(cluster.root(), &addresses);
    within(ROW_TIMEOUT, "the signals of the row", async || {
        probes(row, cluster, &addresses).await?;
        if matches!(row.cause, Cause::SlowDisks) {
            // Only writes show that a disk is slow.
            requests(row, cluster).await?;
        }
        commands(row, cluster, &addresses).await?;
        alerts(row, &prometheus).await
    })
    .await;
    within(ROW_TIMEOUT, "the requests of the row", async || requests(row, cluster).await).await;

    if let Cause::Hung(_) | Cause::Narrow(_) | Cause::Returned = row.cause {
        stage.disks.iter().for_each(Mount::thaw);
        cluster.net().heal();
        let all = "yyy";
        let healed = Row { writes: all, reads: all, alive: all, ready: all, health: all, ..row };
        within(ROW_TIMEOUT, "the recovery", async || {
            probes(Row { has_leader: true, ..healed }, cluster, &addresses).await?;
            requests(healed, cluster).await
        })
        .await;
    }
}

impl Stage {
    async fn with(cause: Cause) -> Self {
        let options = Options { timing_ms: (100, 1000, 2000), ..Options::default() }.linked();
        if let Cause::Halted(ids) = cause {
            return Self { disks: Vec::new(), cluster: halted(options, ids).await };
        }
        let mut stage = Self { disks: Vec::new(), cluster: Cluster::prepare(options).await };
        let root = stage.cluster.root().to_owned();
        let slow = matches!(cause, Cause::SlowDisks).then(|| slow_syncs(&root));
        for id in [1, 2, 3] {
            let path = root.join(format!("disk{id}"));
            let member = stage.cluster.member(id);
            member.set("RAFT_DATA_DIR", &path.join("data").display().to_string());
            match cause {
                Cause::Hung(ids) | Cause::ReadOnly(ids) if ids.contains(&id) => {
                    stage.disks.push(Mount::ext4(path, 128));
                }
                Cause::Full(ids) if ids.contains(&id) => {
                    stage.disks.push(Mount::tmpfs(path, "64m"));
                }
                _ => {}
            }
            if let Some((library, _)) = &slow {
                member.set("LD_PRELOAD", library);
            }
            member.start();
        }
        stage.cluster.lead_with(1, &[1, 2, 3]).await;
        stage.cluster.client(1).surely_put("key", "before").await;
        if let Some((_, flag)) = slow {
            fs::write(flag, "").expect("write the flag");
        }
        stage.bring_about(cause).await;
        stage
    }

    async fn bring_about(&mut self, cause: Cause) {
        let Self { disks, cluster } = self;
        if let Cause::NarrowQuorum = cause {
            cluster.kill(3);
        }
        let silence = |from, to| cluster.net().set_way(from, to, Way::Silent);
        let narrow = |id| {
            for other in cluster.others(id) {
                cluster.net().set_way(id, other, Way::Narrow);
                cluster.net().set_way(other, id, Way::Narrow);
            }
        };
        match cause {
            Cause::Nothing | Cause::SlowDisks | Cause::Halted(_) => {}
            Cause::Hung(_) => disks.iter().for_each(Mount::freeze),
            Cause::Full(_) => disks.iter().for_each(Mount::fill),
            Cause::ReadOnly(_) => disks.iter().for_each(Mount::abort),
            Cause::Unheard(id) => cluster.others(id).into_iter().for_each(|to| silence(id, to)),
            Cause::Deaf(id) => cluster.others(id).into_iter().for_each(|from| silence(from, id)),
            Cause::Apart(one, other) => {
                silence(one, other);
                silence(other, one);
            }
            Cause::Narrow(1) => {
                narrow(1);
                drop(cluster.client(1).with_deadline(PATIENCE).put("large", LARGE).await);
                within(ROW_TIMEOUT, "another leader", async || {
                    let leader = cluster.lead_by(2).await?.id;
                    (leader != 1).then_some(()).ok_or_else(String::new)
                })
                .await;
                cluster.client(2).surely_put("large", LARGE).await;
            }
            Cause::Narrow(id) => {
                narrow(id);
                cluster.client(1).surely_put("large", LARGE).await;
            }
            Cause::NarrowQuorum => {
                narrow(1);
                drop(cluster.client(1).with_deadline(PATIENCE).put("large", LARGE).await);
            }
            Cause::Returned => {
                cluster.net().cut(3);
                cluster.client(1).surely_put("large", LARGE).await;
                within(ROW_TIMEOUT, "a refusal", async || {
                    let refusal = cluster.client(3).get("key").await.err();
                    refusal
                        .filter(|why| why.message().contains("no leader"))
                        .ok_or_else(String::new)
                })
                .await;
                narrow(3);
                cluster.net().reconnect();
            }
            Cause::Alarm(alarm) => {
                let raise = json!({"action": "ACTIVATE", "memberID": 1, "alarm": alarm});
                let addr = &cluster.member(1).client_addr;
                let raised = http::post(addr, "/v3/maintenance/alarm", &raise.to_string()).await;
                assert_eq!(raised.status, 200, "{}", raised.body);
            }
        }
        if let Cause::Hung(_) | Cause::ReadOnly(_) = cause {
            drop(cluster.client(1).with_deadline(PATIENCE).put("key", "after").await);
        }
    }
}

async fn halted(options: Options, ids: &[u64]) -> Cluster {
    let (mut cluster, cluster_id) = killed(options).await;
    for id in cluster.ids() {
        let directory = Directory::open(&cluster.member(id).data_dir, cluster_id, id);
        if ids.contains(&id) {
            directory.append_unknown();
        } else {
            directory.save_as_understood();
        }
        cluster.restart(id);
    }
    cluster
}

/// Asks the three members at once, by their positions from 0.
async fn answers(ask: impl AsyncFn(usize) -> bool) -> String {
    let letter = async |at| if timeout(PATIENCE, ask(at)).await == Ok(true) { 'y' } else { '-' };
    join_all((0..3).map(letter)).await.into_iter().collect()
}

fn agrees(signal: &str, found: &str, expected: &str) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{signal}: {found}, not {expected}")) }
}

/// Makes a call at each member. `call` returns the header of a successful response.
async fn servers(call: impl AsyncFn(usize) -> Option<ResponseHeader>) -> String {
    let letter = async |at| match timeout(PATIENCE, call(at)).await {
        Ok(Some(header)) if header.member_id == at as u64 + 1 => 'y',
        Ok(Some(_)) => 'f',
        Ok(None) | Err(_) => '-',
    };
    join_all((0..3).map(letter)).await.into_iter().collect()
}

async fn requests(row: Row, cluster: &Cluster) -> Result<(), String> {
    let clients = cluster.clients();
    let write = async |at: usize| clients[at].kv().put(put("key", "value")).await;
    let writes = servers(async |at| write(at).await.ok()?.into_inner().header).await;
    agrees("writes", &writes, row.writes)?;
    agrees("reads", &servers(async |at| clients[at].get("key").await.ok()?.header).await, row.reads)
}

async fn probes(row: Row, cluster: &Cluster, addresses: &[String]) -> Result<(), String> {
    let clients = cluster.clients();
    let grpc = async |service| answers(async |at| clients[at].serves(service).await).await;
    let page = async |path| {
        let get = async |at: usize| http::request(&addresses[at], "GET", path).await;
        answers(async |at| get(at).await.is_ok_and(|answer| answer.status == 200)).await
    };
    agrees("gRPC alive", &grpc("").await, row.alive)?;
    agrees("gRPC ready", &grpc("ready").await, row.ready)?;
    let leaders = grpc("leader").await.matches('y').count();
    agrees("gRPC leaders", &leaders.to_string(), &usize::from(row.has_leader).to_string())?;
    agrees("/livez", &page("/livez").await, row.alive)?;
    agrees("/readyz", &page("/readyz").await, row.ready)?;
    agrees("/health", &page("/health").await, row.health)?;
    // `etcdctl endpoint health` reads this key, which is never forwarded.
    let reads = answers(async |at| clients[at].get("health").await.is_ok()).await;
    agrees("the key `health`", &reads, &row.reads.replace('f', "-"))
}

async fn commands(row: Row, cluster: &mut Cluster, addresses: &[String]) -> Result<(), String> {
    let mut kinds = BTreeSet::new();
    for address in addresses {
        let Ok(answer) = http::request(address, "GET", "/advice").await else { continue };
        let diagnosis: Value = serde_json::from_str(&answer.body).map_err(|why| why.to_string())?;
        let advice = diagnosis["advice"].as_array().into_iter().flatten();
        kinds.extend(advice.filter_map(|advice| advice["kind"].as_str()).map(str::to_owned));
    }
    if !row.finding.is_empty() && !kinds.contains(row.finding) {
        return Err(format!("the advice has {kinds:?}, not {}", row.finding));
    }
    for id in [1, 2, 3] {
        let mut passes = |arguments: &[&str]| {
            let output = cluster.member(id).command().args(arguments).output();
            output.expect("the command runs").status.success().to_string()
        };
        let are_all_ready = (row.ready == "yyy").to_string();
        agrees("health --cluster", &passes(&["health", "--cluster"]), &are_all_ready)?;
        agrees("doctor", &passes(&["doctor"]), &matches!(row.cause, Cause::Nothing).to_string())?;
    }
    Ok(())
}

async fn alerts(row: Row, prometheus: &Prometheus) -> Result<(), String> {
    let scraped = prometheus.query("count(up)").await?;
    let critical = prometheus.query(r#"ALERTS{severity="critical"}"#).await?;
    let states = prometheus.alerts().await?;
    let active: Vec<_> = states.iter().filter(|(_, state)| state != "inactive").collect();
    let is_right = match row.alert {
        "" => critical.is_empty(),
        alert => active.iter().any(|(name, _)| name == alert),
    };
    if scraped == [3.0] && is_right { Ok(()) } else { Err(format!("the alerts are {active:?}")) }
}
