//! The network namespaces of one test, and the members in them.
//!
//! A namespace exists as long as the process that holds it. So nothing is left behind, however a
//! test ends.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use harness::launch::Process;
use harness::member::Site;
use harness::{Cluster, Options};

use crate::wire::{Port, Wire};

/// The members' peer port. A packet with this destination port comes from the member that dialled
/// the connection.
pub const PEER_PORT: u16 = 2380;
const CLIENT_PORT: u16 = 2379;

/// A large MTU, since there is no physical network: fewer packets cost less.
const LINK_MTU: &str = "33000";
const PEERS_MTU: &str = "32000";

/// The members' namespaces, the network between them, and this process's links to them.
pub struct Namespaces {
    /// The network between the members.
    pub wire: Wire,
    sites: Vec<Site>,
    // The processes that hold the namespaces; dropped last.
    _holders: Vec<Process>,
}

impl Namespaces {
    /// Namespaces for members 1 to `members`, those that are to join later included.
    pub fn new(members: u8) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let wire_port = 4789 + u16::from(number);
        let (mut holders, mut sites, mut ports) = (Vec::new(), Vec::new(), Vec::new());
        for id in 1..=members {
            let holder = hold();
            let namespace = PathBuf::from(format!("/proc/{}/ns/net", holder.pid()));
            let addresses = Addresses { number, id };
            addresses.link(&holder, &namespace);
            addresses.peers_network(&namespace, wire_port, members);
            ports.push(Port { id, addr: format!("{}:{wire_port}", addresses.at("2")) });
            sites.push(Site {
                peer_addr: format!("{}:{PEER_PORT}", peer_ip(id)),
                client_addr: format!("{}:{CLIENT_PORT}", addresses.at("2")),
                namespace: Some(namespace),
            });
            holders.push(holder);
        }
        let wire = Wire::lay(wire_port, &ports);
        Self { wire, sites, _holders: holders }
    }

    /// Lowers a member's MTU to that of Ethernet. Otherwise one large packet would fill the queue
    /// of a low-bandwidth link.
    pub fn use_small_packets(&self, id: u64) {
        let site = &self.sites[usize::try_from(id).expect("a small id") - 1];
        ip(site.namespace.as_ref(), &["link", "set", "dev", "peers0", "mtu", "1500"]);
    }

    /// Extends `options` so that the cluster's members run in these namespaces.
    pub fn options(&self, options: Options) -> Options {
        Options { sites: self.sites.clone(), ..options }
    }

    /// A cluster of three with the default timing.
    pub async fn cluster(&self) -> Cluster {
        Cluster::start(self.options(Options::default())).await
    }
}

/// Brings the loopback interface up: it is down in a new namespace.
pub fn raise_loopback() {
    ip(None, &["link", "set", "dev", "lo", "up"]);
}

/// The addresses of one member's links.
struct Addresses {
    number: u8,
    id: u8,
}

impl Addresses {
    /// The IP address of one end of the member's link: `1` is this process, `2` is the member.
    fn at(&self, end: &str) -> String {
        format!("10.{}.{}.{end}", 100 + self.number, self.id)
    }

    /// Creates a veth link, free of faults, from this process to the member's namespace.
    fn link(&self, holder: &Process, namespace: &PathBuf) {
        let ours = format!("r{}m{}", self.number, self.id);
        let pid = holder.pid().to_string();
        let peer = ["type", "veth", "peer", "name", "eth0", "mtu", LINK_MTU, "netns", &pid];
        ip(None, &[&["link", "add", &ours, "mtu", LINK_MTU], &peer[..]].concat());
        ip(None, &["addr", "add", &format!("{}/30", self.at("1")), "dev", &ours]);
        ip(None, &["link", "set", "dev", &ours, "up"]);
        let inside = Some(namespace);
        ip(inside, &["link", "set", "dev", "lo", "up"]);
        ip(inside, &["addr", "add", &format!("{}/30", self.at("2")), "dev", "eth0"]);
        ip(inside, &["link", "set", "dev", "eth0", "up"]);
    }

    /// Creates the member's peer interface: a VXLAN tunnel that sends each packet to this process.
    fn peers_network(&self, namespace: &PathBuf, wire_port: u16, members: u8) {
        let inside = Some(namespace);
        let (ours, local) = (self.at("1"), self.at("2"));
        let port = wire_port.to_string();
        let device = ["address", &mac(self.id), "mtu", PEERS_MTU, "gso_max_segs", "1"];
        let kind = ["type", "vxlan", "id", "1", "remote", &ours, "local", &local, "dstport", &port];
        ip(inside, &[&["link", "add", "peers0"], &device[..], &kind[..]].concat());
        ip(inside, &["link", "set", "dev", "peers0", "arp", "off", "up"]);
        ip(inside, &["addr", "add", &format!("{}/24", peer_ip(self.id)), "dev", "peers0"]);
        for other in (1..=members).filter(|other| *other != self.id) {
            let known = ["lladdr", &mac(other), "dev", "peers0", "nud", "permanent"];
            ip(inside, &[&["neigh", "add", &peer_ip(other)], &known[..]].concat());
        }
    }
}

fn peer_ip(id: u8) -> String {
    format!("10.9.0.{id}")
}

fn mac(id: u8) -> String {
    format!("02:00:00:00:00:{id:02x}")
}

/// Starts a sleeping process that keeps a new network namespace alive. Waits until the namespace
/// exists.
fn hold() -> Process {
    let mut command = Command::new("unshare");
    command.args(["--net", "sleep", "infinity"]);
    let holder = Process::spawn(&mut command).expect("unshare");
    let of = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net"));
    let original = of("self").expect("a namespace");
    let pid = holder.pid().to_string();
    let start = Instant::now();
    while of(&pid).is_ok_and(|namespace| namespace == original) {
        assert!(start.elapsed() < Duration::from_secs(10), "unshare makes no namespace");
        std::thread::sleep(Duration::from_millis(1));
    }
    holder
}

/// Runs `ip` with `words` in `namespace`.
fn ip(namespace: Option<&PathBuf>, words: &[&str]) {
    let mut command = match namespace {
        None => Command::new("ip"),
        Some(namespace) => {
            let mut enter = Command::new("nsenter");
            enter.arg(format!("--net={}", namespace.display())).arg("ip");
            enter
        }
    };
    let output = command.args(words).stdin(Stdio::null()).output().expect("ip");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {}: {stderr}", words.join(" "));
}
