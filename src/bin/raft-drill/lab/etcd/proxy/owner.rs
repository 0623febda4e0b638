//! Finds the process and the instance at the other end of a connection.

use crate::lab::history::{InstanceId, NUMBER_VARIABLE, Process, Roster};
use crate::lab::instances::procfs;
use crate::lab::instances::procfs::{Launch, Status};
use crate::lab::run::Stage;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::iter::once_with;
use std::net::{IpAddr, SocketAddr};

/// Variables that mark a process as a likely client of the lab.
const MARKS: [&str; 3] = ["ETCD_ENDPOINTS", "ETCDCTL_ENDPOINTS", NUMBER_VARIABLE];

/// A copy of the parts of the history needed to identify a caller. The search is slow, so it runs
/// on a blocking thread.
struct Candidates {
    /// The processes that have called before, the youngest first.
    known: Vec<i32>,
    has_found_any: bool,
    probes: BTreeSet<i32>,
    roster: Roster,
    launches: BTreeMap<InstanceId, Launch>,
}

enum Owner {
    /// The connection belongs to the lab's background load, to a probe, or to a caller that has
    /// already disconnected.
    Nobody,
    Application(Status, Option<InstanceId>),
}

impl Candidates {
    fn new(stage: &Stage) -> Self {
        let (history, callers) = (stage.history(), stage.callers());
        let running = history.etcd.processes.iter().rev().filter(|process| process.ended.is_none());
        Self {
            known: running.filter_map(|process| process.pid).collect(),
            has_found_any: history.etcd.processes.iter().any(|process| process.pid.is_some()),
            probes: stage.runner.groups(),
            roster: history.roster,
            launches: callers.launches.clone(),
        }
    }

    fn search(self, peer: SocketAddr, local: SocketAddr) -> Option<Owner> {
        let Some(found) = inode(peer, local).and_then(|inode| owner(inode, self.known.clone()))
        else {
            // If lookups have worked on this system before, a missing socket means that the caller
            // has closed it.
            return (self.has_found_any && inode(peer, local).is_none()).then_some(Owner::Nobody);
        };
        if self.known.contains(&found.pid) {
            return Some(Owner::Application(found, None));
        }
        let is_probe = found.with_ancestors().any(|ancestor| self.probes.contains(&ancestor.group));
        if is_probe || found.pid.cast_unsigned() == std::process::id() {
            return Some(Owner::Nobody);
        }
        let instance = match self.roster {
            Roster::Whole => None,
            Roster::Started => self
                .launches
                .iter()
                .find(|(_, launch)| found.descends_from(launch))
                .map(|(id, _)| *id),
            Roster::Declared | Roster::Discovered => found
                .with_ancestors()
                .find_map(|ancestor| InstanceId::parse(&ancestor.variable(NUMBER_VARIABLE)?)),
        };
        Some(Owner::Application(found, instance))
    }
}

/// The index in `Etcd::processes` of the process that connected from `peer` to `local`. `None`
/// for the lab itself, a probe, or a caller that has already disconnected.
pub async fn process(stage: &Stage, peer: SocketAddr, local: SocketAddr) -> Option<usize> {
    let [peer, local] = [peer, local].map(|a| SocketAddr::new(a.ip().to_canonical(), a.port()));
    if let Some(process) = stage.callers().origins.get(&peer) {
        return Some(*process);
    }
    let found = if peer.ip().is_loopback() || peer.ip() == local.ip() {
        let candidates = Candidates::new(stage);
        tokio::task::spawn_blocking(move || candidates.search(peer, local)).await.ok().flatten()
    } else {
        None
    };
    let (name, program, pid, mut instance) = match found {
        Some(Owner::Nobody) => return None,
        Some(Owner::Application(Status { pid, program, .. }, instance)) => {
            (format!("{program} {pid}"), program, Some(pid), instance)
        }
        None => (peer.ip().to_string(), String::new(), None, None),
    };
    // Match a local process by its pid alone, because its name may change.
    let is_same = |process: &Process| {
        process.ended.is_none() && process.pid == pid && (pid.is_some() || process.name == name)
    };
    if pid.is_none() && !stage.history().etcd.processes.iter().any(is_same) {
        instance = instance_at(&stage.hosts, peer.ip()).await;
    }
    let mut history = stage.history();
    let fresh = Process { name: name.clone(), program, pid, instance, ..Process::default() };
    history
        .etcd
        .processes
        .iter()
        .rposition(is_same)
        .or_else(|| history.add_process(fresh, stage.now()))
}

/// The instance whose host has the address `ip`. The names are resolved concurrently, because the
/// lookup of a container that has not started may take seconds to fail.
async fn instance_at(hosts: &[String], ip: IpAddr) -> Option<InstanceId> {
    let lookups = hosts.iter().enumerate().map(|(index, host)| {
        Box::pin(async move {
            let mut found = tokio::net::lookup_host((host.as_str(), 0)).await.map_err(drop)?;
            found.any(|address| address.ip() == ip).then(|| InstanceId::from_index(index)).ok_or(())
        })
    });
    if hosts.is_empty() {
        return None;
    }
    futures_util::future::select_ok(lookups).await.ok().map(|(id, _)| id)
}

/// The processes that may have opened a connection, the likeliest first: the `known` ones, the
/// lab's descendants, those with the lab's variables, and all others. Each group is listed only on
/// demand, because the caller waits, and a busy host takes seconds to list all its open files.
fn suspects(mut known: Vec<i32>) -> impl Iterator<Item = i32> {
    // The lab comes before its children, which share its sockets between fork and exec.
    known.push(std::process::id().cast_signed());
    let newest_first = || procfs::pids().into_iter().rev();
    let is_told = |pid: &i32| {
        let is_set = |process: Status| MARKS.iter().any(|name| process.variable(name).is_some());
        Status::read(*pid).is_some_and(is_set)
    };
    (known.into_iter())
        .chain(once_with(procfs::own_descendants).flatten())
        .chain(once_with(newest_first).flatten().filter(is_told))
        .chain(once_with(newest_first).flatten())
}

/// The process that has the socket open.
fn owner(inode: u32, known: Vec<i32>) -> Option<Status> {
    Status::read(suspects(known).find(|pid| procfs::has_socket(*pid, inode))?)
}

/// The inode of the socket that connects `from` to `to`. Uses `sock_diag(7)`, because reading
/// `/proc/net/tcp` takes 10 ms and some clients connect for each call.
fn inode(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
    use std::net::IpAddr;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    const REQUEST_BYTES: u32 = 72;
    /// The offset of `idiag_inode` in the response, including the netlink header.
    const INODE_OFFSET: usize = 84;

    let family = if from.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let (sequence_and_port, any_state, any_interface, no_cookie) =
        ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_port,
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &any_state,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &octets(from),
        &octets(to),
        &any_interface,
        &no_cookie,
    ];
    let (domain, protocol) = (AddressFamily::NETLINK, Some(net::netlink::SOCK_DIAG));
    let kernel =
        net::socket_with(domain, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol).ok()?;
    net::send(&kernel, &request.concat(), SendFlags::empty()).ok()?;
    let mut response = [0; 512];
    net::recv(&kernel, &mut response, RecvFlags::DONTWAIT).ok()?;
    let inode = u32::from_ne_bytes(*response[INODE_OFFSET..].first_chunk()?);
    (response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && inode != 0).then_some(inode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::launch;
    use std::net::TcpStream;
    use std::os::fd::OwnedFd;
    use tokio::net::TcpListener;

    #[test]
    fn search_for_a_caller_begins_with_the_labs_own_descendants() {
        let child = launch::Process::spawn(std::process::Command::new("sleep").arg("60")).unwrap();
        let (child, stranger) = (child.pid().as_raw_pid(), 1);
        let order: Vec<i32> = suspects(vec![-7]).collect();
        let places = |pid| order.iter().enumerate().filter(move |(_, other)| **other == pid);
        assert_eq!(order[..2], [-7, std::process::id().cast_signed()]);
        assert!(places(child).count() > 1, "a descendant is listed early, and among all others");
        assert!(places(child).next() < places(stranger).next_back());
    }

    #[tokio::test]
    async fn proxy_identifies_the_application_process_that_opened_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (stage, local) = (Stage::new(3, 0, true), listener.local_addr().unwrap());
        let connect =
            format!("exec 3<>/dev/tcp/127.0.0.1/{0} 4<>/dev/tcp/127.0.0.1/{0}", local.port());
        let mut command = std::process::Command::new("bash");
        command.args(["-c", &format!("{connect}; exec sleep 60")]);
        let (mut children, mut streams) = (Vec::new(), Vec::new());
        for index in 0..2 {
            children.push(launch::Process::spawn(&mut command).unwrap());
            for _ in 0..2 {
                let (stream, peer) = listener.accept().await.unwrap();
                assert_eq!(process(&stage, peer, local).await, Some(index));
                streams.push(stream);
            }
        }
        let lab_stream = TcpStream::connect(local).unwrap();
        let mut inheritor = std::process::Command::new("sleep");
        inheritor.arg("60").stdout(OwnedFd::from(lab_stream.try_clone().unwrap()));
        children.push(launch::Process::spawn(&mut inheritor).unwrap());
        assert_eq!(process(&stage, lab_stream.local_addr().unwrap(), local).await, None);
        assert_eq!(process(&stage, "192.0.2.7:1".parse().unwrap(), local).await, Some(2));
        let pid = children[1].pid().as_raw_pid();
        assert_eq!(stage.history().etcd.processes[1].pid, Some(pid));
        assert_eq!(stage.history().etcd.processes[2].name, "192.0.2.7");
        assert!(procfs::runs(pid));
        drop(children);
        assert!(!procfs::runs(pid));
    }
}
