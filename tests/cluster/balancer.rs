//! Tests of the configuration in `deploy/haproxy`, with a real haproxy in front of real members.

use std::process::Command;

use harness::launch::Process;
use harness::{Client, Cluster, Options, eventually, free_port};

const CONFIG: &str = include_str!("../../deploy/haproxy/haproxy.cfg");

/// A running haproxy, and where it listens.
struct Balancer {
    _process: Process,
    leader_addr: String,
    any_addr: String,
}

impl Balancer {
    /// Starts haproxy with the shipped configuration, adapted to the addresses of `cluster`.
    fn start(cluster: &mut Cluster) -> Self {
        let port = || format!("127.0.0.1:{}", free_port());
        let (leader_addr, any_addr) = (port(), port());
        let mut addresses =
            vec![("127.0.0.1:2380", leader_addr.clone()), ("127.0.0.1:2381", any_addr.clone())];
        let members = ["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"];
        for (shipped, id) in members.into_iter().zip(1..) {
            addresses.push((shipped, cluster.member(id).client_addr.clone()));
        }
        let mut config = String::new();
        for line in CONFIG.lines() {
            let shipped = addresses.iter().find(|(shipped, _)| line.ends_with(shipped));
            let replaced = shipped.map(|(from, to)| line.replace(from, to));
            config += &replaced.unwrap_or_else(|| line.to_owned());
            config.push('\n');
        }
        let path = cluster.root().join("haproxy.cfg");
        std::fs::write(&path, config).expect("a file");
        let process = Process::spawn(Command::new("haproxy").args(["-db", "-q", "-f"]).arg(path));
        Self { _process: process.expect("haproxy is installed"), leader_addr, any_addr }
    }

    /// Waits until the port for writes forwards to `leader`.
    async fn wait_until_forwards_to(&self, leader: u64) -> Client {
        let client = Client::new(0, &self.leader_addr, &self.leader_addr);
        eventually(&format!("the port for writes to forward to {leader}"), async || {
            let status = client.status().await.map_err(|status| status.to_string())?;
            let member = status.header.expect("a header").member_id;
            if member == leader { Ok(()) } else { Err(format!("it leads to {member}")) }
        })
        .await;
        client
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs haproxy"]
async fn haproxy_routes_writes_to_the_new_leader_after_a_leader_change() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let first = cluster.settled().await;
    let balancer = Balancer::start(&mut cluster);
    let client = balancer.wait_until_forwards_to(first.id).await;
    client.surely_put("k", "1").await;

    cluster.kill(first.id);
    let second = cluster.settled().await;
    // The same client reconnects after its connection was closed.
    client.surely_put("k", "2").await;
    balancer.wait_until_forwards_to(second.id).await;
    let any = Client::new(0, &balancer.any_addr, &balancer.any_addr);
    assert_eq!(any.sure_value("k").await, Some(b"2".to_vec()));
}
