//! Tests that data directories in earlier formats (`tests/fixtures`) open with all their data, and
//! that a force, a restore, an import and the role of a replica keep their meaning.
//!
//! The ids, revisions and codes here are those that the releases reported when they wrote the data.

use std::fs;
use std::path::{Path, PathBuf};

use harness::steps::host::Host;
use harness::steps::inspections::inspected;
use harness::steps::kv::{range, refused};
use harness::steps::leases::keep_alive;
use harness::{Client, Cluster, Options, TIMEOUT};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use rustix::process::Signal;
use serde_json::json;
use tonic::{Code, Status};

/// The revision of `put last x`, with which the common history ends.
const LAST_REVISION: i64 = 48;
/// The revision at which the common history is compacted.
const COMPACTED: i64 = 3;
/// The id of a cluster with the default peers and token.
const DEFAULT_CLUSTER_ID: u64 = 0x7d38_a937_df40_ddea;
const EXIT_DISK: i32 = 74;

/// A fixture, with the state in which its release left it.
#[derive(Clone, Copy)]
struct Fixture {
    name: &'static str,
    cluster_id: u64,
    /// Above [`LAST_REVISION`], this is the revision of `put after x`.
    revision: i64,
    /// The oldest revision that can be read. A backup has no old versions, and a jump of the
    /// revision compacts all earlier ones.
    oldest: i64,
}

fn path_of(fixture: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(fixture)
}

/// Copies a fixture to `directory`, and pads each log segment with zeros to its original length.
fn unpack(fixture: &str, directory: &Path) {
    const LENGTH_AT: usize = 0x51;
    fs::create_dir_all(directory).expect("create");
    for entry in fs::read_dir(path_of(fixture)).expect("a fixture") {
        let entry = entry.expect("an entry");
        let name = entry.file_name().into_string().expect("a name in UTF-8");
        let copy = directory.join(&name);
        if entry.path().is_dir() {
            unpack(&format!("{fixture}/{name}"), &copy);
            continue;
        }
        let mut bytes = fs::read(entry.path()).expect("a file");
        if name.starts_with("wal-") {
            let length = bytes[LENGTH_AT..].first_chunk().expect("a segment header");
            bytes.resize(u64::from_le_bytes(*length) as usize, 0);
        }
        fs::write(copy, bytes).expect("write");
    }
}

/// A key, its value, and the revision of its last change.
type Version = (String, String, i64);

fn version(key: &str, value: &str, revision: i64) -> Version {
    (key.to_owned(), value.to_owned(), revision)
}

/// The keys as of `revision`, without the key `written`, which the tests add.
async fn keys_at(client: &Client, revision: i64) -> Result<Vec<Version>, Status> {
    let kvs = client.range(pb::RangeRequest { revision, ..range("a", "u") }).await?.kvs;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(kvs.iter().map(|kv| (text(&kv.key), text(&kv.value), kv.mod_revision)).collect())
}

/// Checks the ids and the keys of a fixture that has had `writes` writes since, and adds a write.
async fn assert_continues(client: &Client, fixture: Fixture, writes: i64) {
    let Fixture { name, cluster_id, revision, oldest } = fixture;
    let header = client.get("last").await.expect(name).header.expect("a header");
    assert_eq!((header.cluster_id, header.revision), (cluster_id, revision + writes), "{name}");

    let mut expected = Vec::new();
    expected.extend((revision > LAST_REVISION).then(|| version("after", "x", revision)));
    expected.push(version("history", "three", 47));
    expected.extend((10..50).map(|n| (format!("key{n}"), n.to_string().repeat(100), n - 4)));
    expected.extend([version("last", "x", 48), version("leased", "x", 5)]);
    expected.push(version("txn", "yes", 47));
    assert_eq!(keys_at(client, 0).await.expect(name), expected, "{name}");

    if oldest == COMPACTED {
        expected = vec![version("history", "two", 3)];
    }
    expected.retain(|(_, _, changed_at)| *changed_at <= oldest);
    assert_eq!(keys_at(client, oldest).await.expect(name), expected, "{name}");
    let why = "etcdserver: mvcc: required revision has been compacted";
    refused(keys_at(client, oldest - 1).await, Code::OutOfRange, why);

    assert_eq!(client.put("written", "now").await.expect(name), revision + writes + 1, "{name}");
}

async fn assert_lease_and_user(client: &Client, name: &str) {
    let lease = client.get("leased").await.expect(name).kvs[0].lease;
    assert_eq!(keep_alive(client, lease).await, Some(100_000), "{name}");
    let mut auth = AuthClient::new(client.channel());
    let user = client.timely(auth.user_get(pb::AuthUserGetRequest { name: "ann".into() })).await;
    assert_eq!(user.expect(name).roles, ["app"], "{name}");
    let role = client.timely(auth.role_get(pb::AuthRoleGetRequest { role: "app".into() })).await;
    let permissions = role.expect(name).perm;
    let ranges: Vec<_> = permissions.iter().map(|to| (&to.key[..], &to.range_end[..])).collect();
    assert_eq!(ranges, [(&b"key"[..], &b"kez"[..])], "{name}");
}

/// Starts member 1 on a fixture twice, and leaves it running. The second start reads files that
/// both the old and the current release have written.
async fn start_twice(cluster: &mut Cluster, fixture: Fixture) {
    for writes in 0..2 {
        if cluster.member(1).runs() {
            cluster.kill(1);
        }
        cluster.restart(1);
        cluster.settled().await;
        assert_continues(cluster.client(1), fixture, writes).await;
    }
}

async fn voters(client: &Client) -> Vec<u64> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = client.timely(client.members().member_list(request)).await.expect("the members");
    list.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
}

/// Makes member `id` dial the others at the ports of this test, and not at those in its log.
fn override_peers(cluster: &mut Cluster, id: u64) {
    let others = cluster.others(id).into_iter();
    let peers: Vec<_> = others.map(|id| format!("{id}={}", cluster.member(id).peer_addr)).collect();
    cluster.member(id).set("RAFT_PEER_OVERRIDES", &peers.join(","));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_of_each_release_opens_with_all_data() {
    const BEFORE_LEASES: &str = "392f18e";
    let releases = [
        "c4bd72d", "fb6fc0d", "9b9d9b0", "77bbb127", "a9044437", "36a3b026", "af4bc42e", "4e3d6d5c",
    ];
    for name in [BEFORE_LEASES].into_iter().chain(releases) {
        let mut cluster = Cluster::prepare(Options::single()).await;
        let directory = cluster.member(1).data_dir.clone();
        unpack(name, &directory);
        let (code, found) = inspected(&directory.display().to_string());
        let removed = &found["log"]["removed_ids"];
        assert_eq!((code, removed), (Some(0), &json!([2, 3])), "{name}: {found:#}");
        assert_eq!(found["snapshots"][0]["members"][1]["id"], 2, "{name}: {found:#}");
        let fixture = Fixture {
            name,
            cluster_id: DEFAULT_CLUSTER_ID,
            revision: LAST_REVISION,
            oldest: COMPACTED,
        };
        start_twice(&mut cluster, fixture).await;
        if name != BEFORE_LEASES {
            assert_lease_and_user(cluster.client(1), name).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_member_is_not_forced_again_and_keeps_its_old_cluster_out() {
    struct Forced {
        fixture: Fixture,
        code: &'static str,
        /// Member 2 of the old cluster, which has met the forced member.
        left_behind: &'static str,
    }
    let cases = [
        Forced {
            fixture: Fixture {
                name: "9b9d9b0-forced",
                cluster_id: 0x8ec3_b7c4_b37c_7083,
                revision: 49,
                oldest: COMPACTED,
            },
            code: "1@9cfd5727218b6704-7f377578",
            left_behind: "9b9d9b0-left-behind",
        },
        Forced {
            fixture: Fixture {
                name: "af4bc42e-forced",
                cluster_id: 0xcf5e_209d_db31_f9e4,
                revision: 3_195_691_725_301,
                oldest: 3_195_691_725_300,
            },
            code: "1@9cfd5727218b6704-a860ffe0",
            left_behind: "af4bc42e-left-behind",
        },
        Forced {
            fixture: Fixture {
                name: "4e3d6d5c-forced",
                cluster_id: 0x3464_286c_191c_ff33,
                revision: 3_234_764_585_801,
                oldest: 3_234_764_585_800,
            },
            code: "1@9cfd5727218b6704-6e61f4e7",
            left_behind: "4e3d6d5c-left-behind",
        },
    ];
    for Forced { fixture, code, left_behind } in cases {
        let options = Options::default().env("RAFT_FORCE_NEW_CLUSTER", code);
        let mut cluster = Cluster::prepare(options).await;
        for (id, name) in [(1, fixture.name), (2, left_behind)] {
            unpack(name, &cluster.member(id).data_dir);
            override_peers(&mut cluster, id);
        }

        // Member 1 is down, so only the fence can stop member 2.
        let member = cluster.member(2);
        member.start();
        assert_eq!(member.exit(TIMEOUT).await.code(), Some(EXIT_DISK), "{left_behind}");
        member.logged("continues alone as a new cluster").await;

        start_twice(&mut cluster, fixture).await;
        cluster.member(1).logged("RAFT_FORCE_NEW_CLUSTER has no effect").await;
        assert_lease_and_user(cluster.client(1), fixture.name).await;
        assert_eq!(voters(cluster.client(1)).await, [1], "{}", fixture.name);

        // Without its fence, member 2 must learn of the force from member 1.
        let member = cluster.member(2);
        fs::remove_file(member.data_dir.join("fence")).expect("remove the fence");
        member.clear_log();
        member.start();
        assert_eq!(member.exit(TIMEOUT).await.code(), Some(EXIT_DISK), "{left_behind}");
        member.logged("continues alone as a new cluster").await;
    }
}

struct Restored {
    fixture: Fixture,
    backup: &'static str,
    bump: Option<&'static str>,
}

const RESTORED: &[Restored] = &[
    Restored {
        fixture: Fixture {
            name: "9b9d9b0-restored",
            cluster_id: 0xc6b8_bb0c_a89f_4913,
            revision: 49,
            oldest: LAST_REVISION,
        },
        backup: "backup-9b9d9b0.db",
        bump: None,
    },
    Restored {
        fixture: Fixture {
            name: "af4bc42e-restored",
            cluster_id: 0xeb76_215b_27f2_416c,
            revision: 49,
            oldest: LAST_REVISION,
        },
        backup: "backup-af4bc42e.db",
        bump: None,
    },
    Restored {
        fixture: Fixture {
            name: "af4bc42e-restored-auto",
            cluster_id: 0x5801_8529_d99e_105f,
            revision: 3_195_692_326_001,
            oldest: 3_195_692_326_000,
        },
        backup: "backup-af4bc42e.db",
        bump: Some("auto"),
    },
    Restored {
        fixture: Fixture {
            name: "4e3d6d5c-restored",
            cluster_id: 0x7e60_44a8_4d89_9c39,
            revision: 49,
            oldest: LAST_REVISION,
        },
        backup: "backup-4e3d6d5c.db",
        bump: Some("0"),
    },
    Restored {
        fixture: Fixture {
            name: "4e3d6d5c-restored-auto",
            cluster_id: 0x607f_ccc0_858c_44dc,
            revision: 3_234_765_848_701,
            oldest: 3_234_765_848_700,
        },
        backup: "backup-4e3d6d5c.db",
        bump: Some("auto"),
    },
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_member_is_not_restored_again_and_keeps_its_revision() {
    for &Restored { fixture, backup, bump } in RESTORED {
        let mut cluster = Cluster::prepare(Options::single()).await;
        let member = cluster.member(1);
        unpack(fixture.name, &member.data_dir);
        member.set("RAFT_RESTORE", &path_of(backup).display().to_string());
        if let Some(bump) = bump {
            member.set("RAFT_RESTORE_BUMP_REVISION", bump);
        }
        start_twice(&mut cluster, fixture).await;
        cluster.member(1).logged("RAFT_RESTORE has no effect").await;
        assert_lease_and_user(cluster.client(1), fixture.name).await;

        // The directory alone must tell which cluster the restore has created.
        cluster.kill(1);
        cluster.member(1).unset("RAFT_RESTORE");
        cluster.member(1).unset("RAFT_RESTORE_BUMP_REVISION");
        cluster.restart(1);
        cluster.settled().await;
        assert_continues(cluster.client(1), fixture, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_member_is_not_imported_again_and_keeps_its_ids() {
    const ETCD_CLUSTER_ID: u64 = 0xa262_4dd5_6e65_5037;
    /// The id that the import gave to the member `one`.
    const MEMBER_ID: u64 = 0xb100_f1da_b8ee;
    for (name, revision) in [
        ("9b9d9b0-imported", LAST_REVISION),
        ("9b9d9b0-imported-retired", LAST_REVISION + 1),
        ("af4bc42e-imported", LAST_REVISION),
        ("af4bc42e-imported-retired", LAST_REVISION + 1),
        ("4e3d6d5c-imported", LAST_REVISION),
        ("4e3d6d5c-imported-retired", LAST_REVISION + 1),
    ] {
        let fixture = Fixture { name, cluster_id: ETCD_CLUSTER_ID, revision, oldest: COMPACTED };
        let root = tempfile::tempdir().expect("a directory");
        let mut host = Host::new(root.path(), "one");
        host.flags = vec![format!("--initial-cluster={}", host.entry())];
        unpack(name, &host.data_dir);
        for writes in 0..2 {
            host.start_migrated();
            host.healthy().await;
            let client = host.client();
            assert_continues(&client, fixture, writes).await;
            assert_lease_and_user(&client, name).await;
            assert_eq!(voters(&client).await, [MEMBER_ID], "{name}");
            assert!(!host.log().contains("etcd's data are imported"), "{name}: {}", host.log());
            // The first write makes etcd's files stale, whichever release imported them.
            if revision + writes == LAST_REVISION {
                host.retired_files().await;
            }
            host.stop(Signal::KILL).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_stays_a_replica_and_serves() {
    for (name, its_voter) in
        [("af4bc42e-replica", "af4bc42e-voter"), ("4e3d6d5c-replica", "4e3d6d5c-voter")]
    {
        let revision = LAST_REVISION + 1;
        let fixture = Fixture { name, cluster_id: DEFAULT_CLUSTER_ID, revision, oldest: COMPACTED };
        let mut cluster = Cluster::prepare(Options::single()).await;
        let directory = cluster.root().join("node2");
        unpack(name, &directory);
        unpack(its_voter, &cluster.member(1).data_dir);
        let (code, found) = inspected(&directory.display().to_string());
        let progress = &found["replica"]["revision"];
        assert_eq!((code, progress), (Some(0), &json!(revision)), "{name}: {found:#}");

        // `RAFT_ROLE` is unset, so that only the stored data can make member 2 a replica.
        let voter = format!("1={}", cluster.member(1).peer_addr);
        cluster.join(2, &[1], &[("RAFT_PEER_OVERRIDES", &voter)]);
        override_peers(&mut cluster, 1);
        cluster.member(1).set("RAFT_PREFERRED_LEADER", "true");
        cluster.restart(1);
        for writes in 0..2 {
            if writes > 0 {
                cluster.kill(2);
                cluster.restart(2);
            }
            cluster.settled().await;
            assert_continues(cluster.client(2), fixture, writes).await;
            cluster.member(2).logged("the log says that this member is a replica").await;
            let listed = &cluster.status_page(1).await["members"][1];
            assert_eq!(
                (&listed["id"], &listed["replica"]),
                (&json!(2), &json!(true)),
                "{listed:#}"
            );
        }
        assert_lease_and_user(cluster.client(2), name).await;
    }
}

/// Release 0.7.0 stores a transaction of more than 128 operations as command kind 13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_transaction_in_the_log_is_applied_whole_at_one_revision() {
    const REVISION: i64 = 2;
    let mut cluster = Cluster::prepare(Options::single()).await;
    let directory = cluster.member(1).data_dir.clone();
    unpack("4e3d6d5c-long-txn", &directory);
    // Without a snapshot, the keys can come only from the command in the log.
    let (code, found) = inspected(&directory.display().to_string());
    assert_eq!((code, &found["snapshots"]), (Some(0), &json!([])), "{found:#}");

    // `RAFT_MAX_TXN_OPS` is unset, because it limits new requests and not the log.
    cluster.restart(1);
    cluster.settled().await;
    let client = cluster.client(1);
    let expected: Vec<_> =
        (100..300).map(|n| (format!("key{n}"), format!("{n}"), REVISION)).collect();
    assert_eq!(keys_at(client, 0).await.expect("the keys"), expected);
    assert_eq!(client.put("written", "now").await.expect("a write"), REVISION + 1);
}
