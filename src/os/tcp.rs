//! The kernel's byte counts of a TCP connection.
//!
//! Linux buffers megabytes for a socket, and reports it writable only when a third of the buffer is
//! free. So writes do not show whether a slow client is reading, but the counters of `TCP_INFO` do.
//! They are fetched through `sock_diag(7)`, because `getsockopt` would need unsafe code.

use std::net::SocketAddr;

/// The bytes that a connection has carried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TcpBytes {
    /// The bytes that were sent and that the peer has acknowledged.
    pub(crate) acknowledged: u64,
    pub(crate) received: u64,
    /// The bytes currently in the socket's send and receive buffers.
    pub(crate) queued: u64,
}

/// The counts of the connection between these addresses, if the system reports them. Does not
/// block.
#[cfg(target_os = "linux")]
pub(crate) fn tcp_bytes(local: SocketAddr, remote: SocketAddr) -> Option<TcpBytes> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let protocol = Some(netlink::SOCK_DIAG);
    let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, protocol).ok()?;
    // The non-blocking read needs no wait: the kernel queues its reply during the write.
    rustix::io::write(&socket, &sock_diag::request(local, remote)).ok()?;
    let mut reply = [0; 2048];
    let len = rustix::io::read(&socket, &mut reply).ok()?;
    sock_diag::parse(&reply[..len])
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn tcp_bytes(_local: SocketAddr, _remote: SocketAddr) -> Option<TcpBytes> {
    None
}

/// The messages of `linux/netlink.h` and `linux/inet_diag.h`.
#[cfg(target_os = "linux")]
mod sock_diag {
    use super::{SocketAddr, TcpBytes};

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const AF_INET: u8 = 2;
    const AF_INET6: u8 = 10;
    const IPPROTO_TCP: u8 = 6;
    const INET_DIAG_INFO: u16 = 2;

    /// The size of an `nlmsghdr` plus an `inet_diag_req_v2`.
    const REQUEST_BYTES: u32 = 16 + 56;
    /// The size of an `nlmsghdr` plus an `inet_diag_msg`.
    const REPLY_HEAD_BYTES: usize = 16 + 72;

    /// The offsets of `idiag_rqueue` and `idiag_wqueue` in the reply.
    const RECEIVE_QUEUE: usize = 16 + 56;
    const SEND_QUEUE: usize = 16 + 60;

    /// The offsets of `tcpi_bytes_acked` and `tcpi_bytes_received` in `tcp_info`.
    const BYTES_ACKED: usize = 120;
    const BYTES_RECEIVED: usize = 128;

    pub(super) fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
        let address = |addr: SocketAddr| match addr {
            SocketAddr::V4(addr) => [&addr.ip().octets()[..], &[0; 12]].concat(),
            SocketAddr::V6(addr) => addr.ip().octets().to_vec(),
        };
        let (family, interface) = match remote {
            SocketAddr::V4(_) => (AF_INET, 0),
            SocketAddr::V6(addr) => (AF_INET6, addr.scope_id()),
        };
        let (sequence_and_sender, all_states, no_cookie) = ([0; 8], [0xff; 4], [0xff; 8]);
        let extensions = 1 << (INET_DIAG_INFO - 1);
        [
            &REQUEST_BYTES.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &NLM_F_REQUEST.to_ne_bytes(),
            &sequence_and_sender,
            &[family, IPPROTO_TCP, extensions, 0],
            &all_states,
            &local.port().to_be_bytes(),
            &remote.port().to_be_bytes(),
            &address(local),
            &address(remote),
            &interface.to_ne_bytes(),
            &no_cookie,
        ]
        .concat()
    }

    pub(super) fn parse(reply: &[u8]) -> Option<TcpBytes> {
        if u16::from_ne_bytes(field(reply, 4)?) != SOCK_DIAG_BY_FAMILY {
            return None;
        }
        let queue = |at| field(reply, at).map(u32::from_ne_bytes).map(u64::from);
        let queued = queue(RECEIVE_QUEUE)? + queue(SEND_QUEUE)?;
        let mut attributes = reply.get(REPLY_HEAD_BYTES..)?;
        loop {
            let len = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
            let value = attributes.get(4..len)?;
            if u16::from_ne_bytes(field(attributes, 2)?) == INET_DIAG_INFO {
                let count = |at| field(value, at).map(u64::from_ne_bytes);
                let (acknowledged, received) = (count(BYTES_ACKED)?, count(BYTES_RECEIVED)?);
                return Some(TcpBytes { acknowledged, received, queued });
            }
            attributes = attributes.get(len.next_multiple_of(4)..)?;
        }
    }

    fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
        bytes.get(at..)?.first_chunk().copied()
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn kernel_tcp_byte_counts_are_read_for_ipv4_and_ipv6() {
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        let hosts = ["127.0.0.1", "::1", "::ffff:127.0.0.1"];
        for host in &hosts[..if has_ipv6 { 3 } else { 1 }] {
            let listener = TcpListener::bind((*host, 0)).expect("a port");
            let local = listener.local_addr().expect("its address");
            let mut client = TcpStream::connect(local).expect("a client");
            let (mut server, remote) = listener.accept().expect("a connection");
            server.write_all(&[0; 700]).expect("written");
            client.read_exact(&mut [0; 700]).expect("read");
            // Send data back, so that it carries the ACK for the 700 bytes.
            client.write_all(&[0; 30]).expect("written");
            server.read_exact(&mut [0; 20]).expect("read");
            let expected = TcpBytes { acknowledged: 700, received: 30, queued: 10 };
            assert_eq!(tcp_bytes(local, remote), Some(expected), "{host}");
        }
    }
}
