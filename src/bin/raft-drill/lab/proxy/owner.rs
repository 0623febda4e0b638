//! Finds the process at the other end of a connection. Only Linux tells that.

use crate::lab::record::Process;
use crate::lab::stage::Stage;
use std::fs;
use std::net::SocketAddr;

/// What `/proc` says of a process.
struct Status {
    pid: i32,
    program: String,
    is_zombie: bool,
    group: i32,
}

impl Status {
    fn read(pid: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let (program, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        let mut fields = rest.split(' ');
        let is_zombie = fields.next()? == "Z";
        let program = program.as_bytes().escape_ascii().to_string();
        Some(Self { pid, program, is_zombie, group: fields.nth(1)?.parse().ok()? })
    }
}

pub fn runs(pid: i32) -> bool {
    Status::read(pid).is_some_and(|process| !process.is_zombie)
}

/// The index of the instance that has connected from `peer` to `local`. None for the lab's own
/// connections.
pub async fn instance(stage: &Stage, peer: SocketAddr, local: SocketAddr) -> Option<usize> {
    let [peer, local] = [peer, local].map(|a| SocketAddr::new(a.ip().to_canonical(), a.port()));
    let known = {
        let record = stage.record();
        let running = record.processes.iter().rev().filter(|one| one.ended.is_none());
        running.filter_map(|one| one.pid).collect()
    };
    let process = if peer.ip().is_loopback() || peer.ip() == local.ip() {
        let search = move || owner(inode(peer, local)?, known);
        tokio::task::spawn_blocking(search).await.ok().flatten()
    } else {
        None
    };
    let mut record = stage.record();
    let (name, program, pid) = match process {
        Some(Status { pid, group, .. })
            if pid.cast_unsigned() == std::process::id() || record.probe == Some(group) =>
        {
            return None;
        }
        Some(Status { pid, program, .. }) => (format!("{program} {pid}"), program, Some(pid)),
        None => (peer.ip().to_string(), String::new(), None),
    };
    // A process may change its name.
    let is_same = |one: &Process| {
        one.ended.is_none() && one.pid == pid && (pid.is_some() || one.name == name)
    };
    record.processes.iter().rposition(is_same).or_else(|| {
        let (began, connections) = (stage.now(), vec![0; stage.size]);
        record.admits(2 * size_of::<Process>()).then(|| {
            let fresh = Process { name, program, pid, began, connections, ..Process::default() };
            record.processes.push(fresh);
            record.processes.len() - 1
        })
    })
}

/// The process that has the socket open. It is most likely a `known` one, or else a young one.
fn owner(inode: u32, mut known: Vec<i32>) -> Option<Status> {
    // Between its fork and its exec, a child of the lab has the lab's sockets open too.
    known.push(std::process::id().cast_signed());
    let socket = format!("socket:[{inode}]");
    let has_socket = |pid: &i32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.filter_map(|file| fs::read_link(file.path()).ok()).any(|to| *to == *socket)
    };
    let all = std::iter::once_with(|| {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.collect::<Vec<i32>>().into_iter().rev()
    });
    Status::read(known.into_iter().chain(all.flatten()).find(has_socket)?)
}

/// The inode of the socket that is connected `from` one address `to` another, by `sock_diag(7)`.
/// Reading `/proc/net/tcp` takes 10 ms, and some clients connect for each call.
#[cfg(target_os = "linux")]
fn inode(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
    use std::net::IpAddr;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    const REQUEST_BYTES: u32 = 72;
    /// Of `idiag_inode`, behind the message's header.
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

#[cfg(not(target_os = "linux"))]
fn inode(_: SocketAddr, _: SocketAddr) -> Option<u32> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::shared::launch;
    use std::net::TcpStream;
    use std::os::fd::OwnedFd;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn each_process_is_an_instance_but_the_lab_is_none() {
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
                assert_eq!(instance(&stage, peer, local).await, Some(index));
                streams.push(stream);
            }
        }
        let own = TcpStream::connect(local).unwrap();
        let mut heir = std::process::Command::new("sleep");
        heir.arg("60").stdout(OwnedFd::from(own.try_clone().unwrap()));
        children.push(launch::Process::spawn(&mut heir).unwrap());
        assert_eq!(instance(&stage, own.local_addr().unwrap(), local).await, None);
        assert_eq!(instance(&stage, "192.0.2.7:1".parse().unwrap(), local).await, Some(2));
        let pid = children[1].pid().as_raw_pid();
        assert_eq!(stage.record().processes[1].pid, Some(pid));
        assert_eq!(stage.record().processes[2].name, "192.0.2.7");
        assert!(runs(pid));
        drop(children);
        assert!(!runs(pid));
    }
}
