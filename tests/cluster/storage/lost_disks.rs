//! Tests of members whose data directory is emptied or damaged. Each is rebuilt automatically,
//! under its old id, with all data and as a voter.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use harness::steps::disks::is_voter_again;
use harness::{Cluster, Load, Member, Options, TIMEOUT, eventually, http};
use raft_node::proto::raft as wire;
use raft_node::proto::raft::membership_client::MembershipClient;
use raft_node::raft::{DirectoryId, Term};
use raft_node::storage;
use raft_node::storage::{RealDisk, Rejoined};
use raft_node::transport::AddressToken;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::membership::two_replaced;

/// The emptied member starts while its peers are down, and accepts a client connection. When the
/// peers return and refuse the member, it must restart without waiting for that connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_member_restarts_without_waiting_for_open_connections() {
    let mut cluster = Cluster::start(Options::default()).await;
    let (id, others) = (1, cluster.others(1));
    for id in cluster.ids() {
        cluster.kill(id);
    }
    fs::remove_dir_all(&cluster.member(id).data_dir).expect("remove the data");
    cluster.restart(id);
    let client = cluster.client(id).clone();
    eventually("the emptied member to listen", async || {
        client.status().await.map_err(|status| status.to_string())
    })
    .await;
    // Keep a connection busy with a request whose body never arrives.
    let addr = cluster.member(id).client_addr.clone();
    let mut request = TcpStream::connect(&addr).await.expect("connect");
    let head = format!("POST /v3/kv/range HTTP/1.1\r\nHost: {addr}\r\nContent-Length: 9\r\n\r\n");
    request.write_all(head.as_bytes()).await.expect("send");
    for other in others {
        cluster.restart(other);
    }
    is_voter_again(&mut cluster, id).await;
    let mut answer = Vec::new();
    // A read error also means that the connection was closed.
    let read = tokio::time::timeout(TIMEOUT, request.read_to_end(&mut answer)).await;
    assert!(read.is_ok() && answer.is_empty(), "not closed at once: {}", answer.escape_ascii());
}

/// A member that joined later must rejoin without a member list. It had that list only in its log,
/// which was lost with its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_member_rejoins_after_disk_loss_even_if_restarted_midway() {
    // The peers refuse an emptied member for a while after their last contact with it. Long
    // timeouts extend that period, so that the test can restart the member within it.
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    cluster.join(4, &[1, 2, 3], &[]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.settled().await;
    cluster.kill(4);
    fs::remove_dir_all(&cluster.member(4).data_dir).expect("remove the data");
    cluster.restart(4);
    cluster.member(4).logged("other members to accept it again").await;
    cluster.kill(4);
    cluster.restart(4);
    is_voter_again(&mut cluster, 4).await;
}

/// Answers the cluster's calls at `address` like the process that has sent `token`.
async fn answer_as_applicant(address: String, token: AddressToken) {
    let mut status = tonic::Status::unavailable("no member yet");
    let label = format!("applicant-{}", token.hash()).parse().expect("ASCII");
    status.metadata_mut().insert("raft-vacant", label);
    let answer = move || std::future::ready(status.clone().into_http::<axum::body::Body>());
    let routes = tonic::service::Routes::from(axum::Router::new().fallback(answer));
    let server = tonic::transport::Server::builder().add_routes(routes);
    server.serve(address.parse().expect("an address")).await.expect("the port is free");
}

/// Returns a cluster whose member 1 was readmitted after a disk loss, but is down and has no data
/// yet. Its `RAFT_PEERS` still lists the initial members 2 and 3, which were replaced.
async fn readmitted_without_data() -> Cluster {
    let mut cluster = two_replaced().await;
    cluster.client(4).surely_put("k", "v").await;
    cluster.kill(1);
    let directory = cluster.member(1).data_dir.clone();
    fs::remove_dir_all(&directory).expect("remove the data");
    let address = cluster.member(1).peer_addr.clone();
    let mut port = MembershipClient::new(cluster.client(4).peer_channel());
    let token = AddressToken::new(7);
    let applicant = tokio::spawn(answer_as_applicant(address.clone(), token));
    let reply = eventually("the cluster to accept the member again", async || {
        let address = address.clone();
        let request = wire::JoinRequest { id: 1, address, directory_id: 77, ..Default::default() };
        let mut request = tonic::Request::new(request);
        token.add_to(request.metadata_mut());
        port.join(request).await.map_err(|status| status.to_string())
    })
    .await
    .into_inner();
    applicant.abort();
    applicant.await.expect_err("the port is served until the end");
    let disk = RealDisk::open(&directory).expect("a directory");
    let rejoined = Rejoined { cluster_id: reply.cluster, term: Term(reply.term) };
    storage::begin_again(&disk, DirectoryId(reply.directory_id), rejoined).expect("room");
    drop(disk);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_member_with_an_outdated_peer_list_catches_up_when_peers_contact_it() {
    let mut cluster = readmitted_without_data().await;
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("k").await, Some(b"v".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_member_with_an_outdated_peer_list_catches_up_through_raft_join() {
    let mut cluster = readmitted_without_data().await;
    let present = [4, 5].map(|id| cluster.member(id).peer_addr.clone()).join(",");
    cluster.member(1).set("RAFT_JOIN", &present);
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("k").await, Some(b"v".to_vec()));
}

/// A member that was down during a rebuild knows only the peer's old directory id. It must still
/// accept that peer as its leader in order to catch up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_accepts_a_leader_that_was_rebuilt_while_the_member_was_down() {
    let mut cluster = Cluster::start(Options { members: 5, ..Options::default() }).await;
    let (away, present) = (5, [1, 2, 3, 4]);
    for _ in 0..2 {
        cluster.kill(away);
        cluster.settled_among(&present).await;
        cluster.kill(2);
        fs::remove_dir_all(&cluster.member(2).data_dir).expect("remove the data");
        cluster.restart(2);
        cluster.lead_with(2, &present).await;
        cluster.client(2).surely_put("while one was away", "v").await;
        cluster.restart(away);
        cluster.lead_with(2, &[1, 2, 3, 4, 5]).await;
        cluster.caught_up(away, 2).await;
    }
}

/// Wherever the damage is, the member either does not need those bytes or is rebuilt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_recovers_from_damage_at_any_byte_of_its_data_directory() {
    let mut cluster = Cluster::start(Options::default()).await;
    let traffic = Load::start(cluster.clients());
    let mut rebuilt = 0;
    // Run at least 12 rounds, and continue until four rebuilds have happened. Some rounds cause no
    // rebuild, because they damage a file that the member can do without.
    for round in 0..36 {
        if round >= 12 && rebuilt >= 4 {
            break;
        }
        let id = round % 3 + 1;
        traffic.acknowledged(20).await;
        cluster.kill(id);
        let (file, offset) = written_place(&cluster.member(id).data_dir, round);
        flip(&file, offset);
        cluster.member(id).clear_log();
        cluster.restart(id);
        let lead = cluster.settled().await;
        cluster.caught_up(id, lead.id).await;
        let log = cluster.member(id).log();
        rebuilt += u64::from(log.contains("this member begins again with an empty directory"));
        cluster.member(id).assert_runs();
    }
    assert!(rebuilt >= 4, "only {rebuilt} of 36 members found the damage");
    traffic.stop().await.judge(&mut cluster).await;
}

/// The periodic disk check finds the damage, and the member takes a snapshot, so that the next
/// start does not need the damaged segment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_member_takes_a_snapshot_to_supersede_a_damaged_segment() {
    let options = Options::single().env("RAFT_SCRUB_INTERVAL_MS", "500");
    let mut cluster = Cluster::start(options).await;
    let client = cluster.client(1).clone();
    // Write more than the first segment holds (1 MiB).
    for count in 0..6 {
        client.surely_put(&format!("large {count}"), vec![b'x'; 256 << 10]).await;
    }
    flip(&cluster.member(1).data_dir.join("wal-0000000001"), 100_000);
    cluster.member(1).logged("the data directory is no longer damaged").await;
    assert!(cluster.member(1).log().contains("wal-0000000001 is damaged at byte"));
    cluster.kill(1);
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(client.sure_value("large 0").await, Some(vec![b'x'; 256 << 10]));
}

/// The member keeps running on its open files after they are deleted. It must report that its next
/// start depends on the other members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_whose_files_are_deleted_while_it_runs_warns_and_is_rebuilt_at_restart() {
    let options = Options::default().env("RAFT_SCRUB_INTERVAL_MS", "500");
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await;
    let id = cluster.others(lead.id)[0];
    for file in fs::read_dir(&cluster.member(id).data_dir).expect("a directory") {
        // Ignore errors: the member may have renamed a temporary file meanwhile.
        let _ = fs::remove_file(file.expect("a file").path());
    }
    cluster.member(id).logged("the data directory was emptied").await;
    let addr = cluster.member(id).client_addr.clone();
    assert_eq!(http::gauge(&addr, "raft_node_disk_damages").await, 1);
    cluster.client(id).surely_put("served", "as before").await;
    cluster.kill(id);
    cluster.restart(id);
    is_voter_again(&mut cluster, id).await;
}

/// Waits until the empty members `ids` have asked for readmission and were refused.
pub async fn wait_until_readmission_refused(cluster: &mut Cluster, ids: &[u64]) {
    for id in ids {
        cluster.member(*id).logged("not accepted yet").await;
    }
}

/// A rebuild from the one remaining disk is unsafe, because that disk may lack committed writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_not_rebuilt_when_a_majority_has_lost_its_disks() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.settled().await;
    cluster.client(1).surely_put("k", "v").await;
    for id in [2, 3] {
        cluster.kill(id);
    }
    for id in [2, 3] {
        fs::remove_dir_all(&cluster.member(id).data_dir).expect("remove the data");
        cluster.restart(id);
    }
    wait_until_readmission_refused(&mut cluster, &[2, 3]).await;
    let status = cluster.client(1).put("k", "w").await.expect_err("there is no quorum");
    assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
}

/// Members 1 and 2 lose their disks while member 3 is down. With no record of the old directories,
/// they form a new cluster, and a client writes to it.
async fn created_again_without_the_third() -> Cluster {
    let mut cluster = Cluster::start(Options::default().formed_by_a_majority()).await;
    cluster.client(3).surely_put("only", "here").await;
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    for id in [1, 2] {
        fs::remove_dir_all(&cluster.member(id).data_dir).expect("remove the data");
        cluster.restart(id);
    }
    cluster.settled_among(&[1, 2]).await;
    cluster.client(1).surely_put("new", "data").await;
    cluster
}

/// The damaged member must not be rebuilt from its peers, although they are a quorum with the same
/// cluster id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_member_keeps_its_data_if_peers_restarted_empty() {
    let mut cluster = created_again_without_the_third().await;
    let segment = cluster.member(3).data_dir.join("wal-0000000001");
    flip(&segment, 100);
    cluster.restart(3);
    cluster.member(3).logged("have lost their data since this node").await;
    assert!(segment.exists(), "nothing is removed");
    // Empty the directory, as the logged message advises.
    cluster.kill(3);
    fs::remove_dir_all(&cluster.member(3).data_dir).expect("remove the data");
    cluster.restart(3);
    cluster.settled().await;
}

/// A second machine is given the id of a healthy member by mistake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_machine_with_the_same_id_cannot_replace_a_reachable_member() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let id = cluster.others(lead.id)[0];
    let root = tempfile::tempdir().expect("a directory");
    let mut second = Member::new(id, root.path(), Vec::new());
    let peers =
        cluster.ids().into_iter().map(|id| format!("{id}={}", cluster.member(id).peer_addr));
    second.set("RAFT_PEERS", &peers.collect::<Vec<_>>().join(","));
    second.start();
    second.logged("another process answers there").await;
    assert_eq!(cluster.settled().await.term, lead.term, "no election");
    cluster.client(id).surely_put("k", "v").await;
}

/// Picks a file and an offset within its written part. Each `round` picks the next file.
fn written_place(directory: &Path, round: u64) -> (PathBuf, u64) {
    let mut files: Vec<PathBuf> = fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("a file").path())
        .collect();
    files.sort();
    let used = |path: &PathBuf| {
        let bytes = fs::read(path).expect("a file");
        bytes.iter().rposition(|byte| *byte != 0).map(|last| (path.clone(), last as u64 + 1))
    };
    let used: Vec<(PathBuf, u64)> = files.iter().filter_map(used).collect();
    let (path, length) = &used[round as usize % used.len()];
    (path.clone(), length * (round * 37 % 100) / 100)
}

/// Changes a byte of a file.
pub fn flip(file: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(file).expect("open");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("read");
    file.write_all_at(&[byte[0] ^ 0x55], offset).expect("write");
}
