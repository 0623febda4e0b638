//! Tests of alarms over gRPC: raised, enforced by every member, listed, and cleared.

use harness::steps::console::doctor_says;
use harness::{self, Client, Cluster, Options, TIMEOUT, within};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::AlarmType;
use raft_node::proto::etcdserverpb::alarm_request::AlarmAction;
use tonic::{Code, Status};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

async fn alarm(
    client: &Client,
    action: AlarmAction,
    member_id: u64,
    kind: AlarmType,
) -> Result<Vec<(u64, AlarmType)>, Status> {
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: kind.into() };
    let response = client.timely(client.maintenance().alarm(request)).await?;
    let alarms = response.alarms.into_iter();
    Ok(alarms.map(|alarm| (alarm.member_id, alarm.alarm())).collect())
}

async fn listed(client: &Client) -> Vec<(u64, AlarmType)> {
    alarm(client, AlarmAction::Get, 0, AlarmType::None).await.expect("alarms are listed")
}

/// All members refuse data beyond the quota, but accept requests that free space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nospace_alarm_is_raised_at_quota_and_clears_itself() {
    let options = Options::default().long_timeouts().env("RAFT_QUOTA_BYTES", "4MiB");
    let mut cluster = Cluster::start(options).await;
    cluster.settled().await;
    let client = cluster.client(1);
    let mut written = 0;
    let refusal = loop {
        match client.put(&format!("fill/{written}"), vec![1; 256 << 10]).await {
            Ok(_) => written += 1,
            Err(status) => break status,
        }
        assert!(written < 64, "the quota of 4 MiB was never reached");
    };
    assert_eq!((refusal.code(), refusal.message()), (Code::ResourceExhausted, NO_SPACE));
    within(TIMEOUT, "the alarm is raised", async || {
        let alarms = listed(client).await;
        let raised = alarms == [(1, AlarmType::Nospace)];
        if raised { Ok(()) } else { Err(format!("{alarms:?}")) }
    })
    .await;
    for id in cluster.ids() {
        let other = cluster.client(id).clone();
        let refusal = other.put("small", "v").await.expect_err("the alarm is cluster-wide");
        assert_eq!((refusal.code(), refusal.message()), (Code::ResourceExhausted, NO_SPACE));
        other.get("fill/0").await.expect("reads go on");
        let errors = other.status().await.expect("a status").errors;
        assert_eq!(errors, ["memberID:1 alarm:NOSPACE "]);
        let addr = cluster.member(id).client_addr.clone();
        let health = harness::http::get(&addr, "/health").await;
        let body = "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n";
        assert_eq!((health.status, health.body.as_str()), (503, body));
        assert_eq!(harness::http::get(&addr, "/health?exclude=NOSPACE").await.status, 200);
    }
    let client = cluster.client(1);
    let everything = pb::DeleteRangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..pb::DeleteRangeRequest::default()
    };
    let deleted = client.timely(client.kv().delete_range(everything)).await.expect("a deletion");
    let revision = deleted.header.expect("a header").revision;
    let compact = pb::CompactionRequest { revision, physical: true };
    client.timely(client.kv().compact(compact)).await.expect("a compaction");
    within(TIMEOUT, "writes to be taken again", async || {
        client.put("k", "v").await.map_err(|status| status.to_string())
    })
    .await;
    assert!(listed(client).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_raised_alarm_stays_until_disarmed() {
    let mut cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1).clone();
    let raised = (5, AlarmType::Nospace);
    let done = alarm(&client, AlarmAction::Activate, 5, AlarmType::Nospace).await;
    assert_eq!(done.expect("any member may be named"), [raised]);
    let done = alarm(&client, AlarmAction::Activate, 6, AlarmType::None).await;
    assert!(done.expect("nothing to do").is_empty());
    assert_eq!(listed(&client).await, [raised]);
    let of_kind = alarm(&client, AlarmAction::Get, 0, AlarmType::Corrupt).await;
    assert!(of_kind.expect("listed by kind").is_empty());
    let refusal = client.put("k", "v").await.expect_err("there is an alarm");
    assert_eq!(refusal.message(), NO_SPACE);

    cluster.kill(1);
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(listed(&client).await, [raised]);
    for (member, kind) in [(1, AlarmType::Nospace), (5, AlarmType::Corrupt), (5, AlarmType::None)] {
        let done = alarm(&client, AlarmAction::Deactivate, member, kind).await;
        assert!(done.expect("nothing to clear").is_empty());
    }
    let done = alarm(&client, AlarmAction::Deactivate, 5, AlarmType::Nospace).await;
    assert_eq!(done.expect("cleared"), [raised]);
    client.put("k", "v").await.expect("there is no alarm");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_alarm_allows_reads_and_refuses_writes() {
    let cluster = Cluster::start(Options::single()).await;
    let client = cluster.client(1);
    client.put("k", "v").await.expect("written");
    alarm(client, AlarmAction::Activate, 0, AlarmType::Corrupt).await.expect("raised");
    for refusal in [client.put("k", "w").await.map(drop), client.delete("k").await.map(drop)] {
        let refusal = refusal.expect_err("nothing may change");
        let expected = (Code::DataLoss, "etcdserver: corrupt cluster");
        assert_eq!((refusal.code(), refusal.message()), expected);
    }
    assert_eq!(client.value("k").await.expect("reads go on"), Some(b"v".to_vec()));
    alarm(client, AlarmAction::Deactivate, 0, AlarmType::Corrupt).await.expect("cleared");
    client.put("k", "w").await.expect("writes go on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_follower_accepts_writes_as_soon_as_the_nospace_alarm_is_disarmed() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let lagging = cluster.others(lead.id)[0];
    let [leader, follower] = [lead.id, lagging].map(|id| cluster.client(id).clone());
    for _ in 0..20 {
        alarm(&leader, AlarmAction::Activate, lead.id, AlarmType::Nospace).await.expect("raised");
        assert_eq!(listed(&follower).await.len(), 1);
        cluster.member(lagging).freeze();
        let cleared = alarm(&leader, AlarmAction::Deactivate, lead.id, AlarmType::Nospace).await;
        cleared.expect("cleared");
        // When the follower thaws, both the client's put and the entry that clears the alarm are
        // waiting for it.
        let thaw = async {
            leader.get("k").await.expect("a read");
            cluster.member(lagging).thaw();
        };
        tokio::join!(follower.put("k", "v"), thaw).0.expect("there is no alarm");
    }
}

/// Checks that the leader knows each member's quota and which members are down. The tests of
/// `node::space` cover the detailed rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_the_smallest_quota_limits_the_writes_of_the_cluster() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    cluster.kill(3);
    cluster.member(3).set("RAFT_QUOTA_BYTES", "4MiB");
    cluster.restart(3);
    cluster.settled().await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    // Running `doctor` makes the leader fetch every member's report, which includes the quota.
    doctor_says(cluster.member(1), 0, "sees nothing that needs attention").await;
    let client = cluster.client(1).clone();
    within(TIMEOUT, "the large member to refuse a write", async || {
        let written = client.put("k", vec![1; 256 << 10]).await;
        if written.is_err_and(|why| why.message() == NO_SPACE) {
            Ok(())
        } else {
            Err(String::new())
        }
    })
    .await;
    within(TIMEOUT, "the alarm", async || {
        let alarms = listed(&client).await;
        if alarms == [(3, AlarmType::Nospace)] { Ok(()) } else { Err(format!("{alarms:?}")) }
    })
    .await;
    let history = client.get("k").await.expect("a read").kvs[0].version;
    assert_eq!(history, 15, "a further value would exceed the small member's quota");
    doctor_says(cluster.member(1), 1, "node3 limits the cluster").await;

    cluster.kill(3);
    doctor_says(cluster.member(1), 1, "node3 has not answered").await;
    assert_eq!(listed(&client).await, [(3, AlarmType::Nospace)], "member 3 is still full");
    let revision = client.get("k").await.expect("a read").header.expect("a header").revision;
    let compact = pb::CompactionRequest { revision, physical: false };
    client.timely(client.kv().compact(compact)).await.expect("a compaction");
    within(TIMEOUT, "writes to be taken again", async || {
        client.put("k", "v").await.map_err(|status| status.to_string())
    })
    .await;
}
