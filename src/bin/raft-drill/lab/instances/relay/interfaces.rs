//! Makes the interfaces of a network namespace lose packets.
//!
//! An isolated interface loses all packets, as if its cable were pulled. It has another hardware
//! address, so the kernel discards the frames that arrive. It also has ARP off, so the kernel
//! addresses each outgoing frame to the interface itself. Addresses, routes and names stay, and the
//! kernel needs no packet filter (ADR 55). Two interfaces that have pinned each other's hardware
//! addresses still reach each other. An interface that has pinned a false hardware address for a
//! neighbour loses the packets to that neighbour alone.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;
use std::{fs, io};

const INTERFACES: &str = "/sys/class/net";
/// `IFF_NOARP` of `netdevice(7)`.
const NO_ARP: u32 = 0x80;
/// `ARPHRD_ETHER`.
const ETHERNET: &str = "1";
/// The bit of the first byte in which the two hardware addresses of an interface differ.
const ISOLATION_BIT: u8 = 0x80;
const KNOCK_WITHIN: Duration = Duration::from_millis(200);

// The kinds of attributes, from the kernel's headers.
const IFLA_ADDRESS: u16 = 1;
const IFLA_AF_SPEC: u16 = 26;
const AF_INET: u16 = 2;
const IFLA_INET_CONF: u16 = 1;
const IPV4_DEVCONF_RP_FILTER: u16 = 8;
const NDA_DST: u16 = 1;
const NDA_LLADDR: u16 = 2;

/// The kind and the flags of a netlink message.
#[derive(Clone, Copy)]
struct Verb {
    kind: u16,
    flags: u16,
}

const SET_LINK: Verb = Verb { kind: 19, flags: 0 };
/// The flags create the entry, or replace it.
const NEW_NEIGHBOUR: Verb = Verb { kind: 28, flags: 0x500 };
const DELETE_NEIGHBOUR: Verb = Verb { kind: 29, flags: 0 };

/// An Ethernet address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware([u8; 6]);

impl Hardware {
    /// A locally administered address that docker gives to no interface.
    pub const NOWHERE: Self = Self([2, 0, 0, 0, 0, 0]);

    /// The address during an isolation, or from that one the usual address.
    pub fn flipped(mut self) -> Self {
        self.0[0] ^= ISOLATION_BIT;
        self
    }
}

impl FromStr for Hardware {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<Self> {
        let bytes = text.split(':').map(|byte| u8::from_str_radix(byte, 16));
        let bytes = bytes.collect::<Result<Vec<u8>, _>>().map_err(io::Error::other)?;
        bytes[..].try_into().map(Self).map_err(io::Error::other)
    }
}

/// Another interface on the link of an own one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbour {
    /// The address of the own interface, with or without an isolation.
    pub via: Hardware,
    pub address: IpAddr,
    pub hardware: Hardware,
}

/// Sends to `neighbour` without ARP, until the own interface changes its hardware address.
pub fn pin(neighbour: &Neighbour) -> io::Result<()> {
    set_neighbour(NEW_NEIGHBOUR, neighbour)
}

/// A change of the own hardware address may have removed the entry already.
pub fn unpin(neighbour: &Neighbour) -> io::Result<()> {
    match set_neighbour(DELETE_NEIGHBOUR, neighbour) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Proves that a link is cut. A host that is reached accepts or refuses a connection at once.
pub async fn knock(address: IpAddr) -> io::Result<()> {
    const DISCARD_PORT: u16 = 9;
    let connecting = tokio::net::TcpStream::connect((address, DISCARD_PORT));
    match tokio::time::timeout(KNOCK_WITHIN, connecting).await {
        Ok(Err(why)) if why.kind() != io::ErrorKind::ConnectionRefused => Err(why),
        Ok(_) => Err(io::Error::other(format!("{address} still answers"))),
        Err(_) => Ok(()),
    }
}

fn set_neighbour(verb: Verb, Neighbour { via, address, hardware }: &Neighbour) -> io::Result<()> {
    const AF_INET6: u16 = 10;
    const NUD_PERMANENT: u16 = 0x80;
    let mut folders = fs::read_dir(INTERFACES)?.flatten().map(|entry| entry.path());
    let own =
        folders.find(|folder| hardware_of(folder).is_ok_and(|it| [it, it.flipped()].contains(via)));
    let (family, octets) = match address {
        IpAddr::V4(address) => (AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (AF_INET6, address.octets().to_vec()),
    };
    let message = [
        &[family as u8, 0, 0, 0][..],
        &index_of(&own.ok_or(io::ErrorKind::AddrNotAvailable)?)?.to_ne_bytes(),
        &NUD_PERMANENT.to_ne_bytes(),
        &[0; 2],
        &encoded(NDA_DST, &octets),
        &encoded(NDA_LLADDR, &hardware.0),
    ];
    tell_kernel(verb, &message.concat())
}

/// Isolates all Ethernet interfaces, or undoes that. Needs `CAP_NET_ADMIN`.
pub fn set_isolated(is_isolated: bool) -> io::Result<()> {
    for entry in fs::read_dir(INTERFACES)? {
        let folder = entry?.path();
        if !attribute(&folder, "type").is_ok_and(|kind| kind == ETHERNET) {
            continue;
        }
        let flags = attribute(&folder, "flags")?;
        let flags = u32::from_str_radix(flags.trim_start_matches("0x"), 16);
        if (flags.map_err(io::Error::other)? & NO_ARP != 0) == is_isolated {
            continue;
        }
        let Hardware(address) = hardware_of(&folder)?.flipped();
        let no_arp = if is_isolated { NO_ARP } else { 0 };
        set_link(
            &folder,
            Flags { values: no_arp, mask: NO_ARP },
            &encoded(IFLA_ADDRESS, &address),
        )?;
    }
    Ok(())
}

/// Keeps the broadcasts and multicasts on the bridge `name` from the programs of this host. The
/// bridge has no address, so the filter for reverse paths drops every packet that the host would
/// receive there. Needs `CAP_NET_ADMIN`.
pub fn close_bridge(name: &str) -> io::Result<()> {
    let filter = encoded(IPV4_DEVCONF_RP_FILTER, &1_u32.to_ne_bytes());
    let of_ipv4 = encoded(AF_INET, &encoded(IFLA_INET_CONF, &filter));
    set_link(&Path::new(INTERFACES).join(name), Flags::default(), &encoded(IFLA_AF_SPEC, &of_ipv4))
}

/// A change of the flags in `mask`.
#[derive(Clone, Copy, Default)]
struct Flags {
    values: u32,
    mask: u32,
}

/// An attribute of a netlink message, padded to a multiple of four bytes.
fn encoded(kind: u16, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + content.len()).expect("the attributes are short");
    let mut attribute = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), content].concat();
    attribute.resize(attribute.len().next_multiple_of(4), 0);
    attribute
}

fn attribute(interface: &Path, name: &str) -> io::Result<String> {
    Ok(fs::read_to_string(interface.join(name))?.trim().to_owned())
}

fn hardware_of(interface: &Path) -> io::Result<Hardware> {
    attribute(interface, "address")?.parse()
}

fn index_of(interface: &Path) -> io::Result<u32> {
    attribute(interface, "ifindex")?.parse().map_err(io::Error::other)
}

/// Sets `flags` and `attributes` of the interface with this folder.
fn set_link(interface: &Path, flags: Flags, attributes: &[u8]) -> io::Result<()> {
    let any_family_and_type = [0; 4];
    let message = [
        &any_family_and_type[..],
        &index_of(interface)?.to_ne_bytes(),
        &flags.values.to_ne_bytes(),
        &flags.mask.to_ne_bytes(),
        attributes,
    ];
    tell_kernel(SET_LINK, &message.concat())
}

/// See `rtnetlink(7)`.
fn tell_kernel(verb: Verb, message: &[u8]) -> io::Result<()> {
    use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
    const HEAD_BYTES: usize = 16;
    const NLM_F_REQUEST_AND_ACK: u16 = 5;

    let length = u32::try_from(HEAD_BYTES + message.len()).map_err(io::Error::other)?;
    let sequence_and_port = [0; 8];
    let request = [
        &length.to_ne_bytes()[..],
        &verb.kind.to_ne_bytes(),
        &(verb.flags | NLM_F_REQUEST_AND_ACK).to_ne_bytes(),
        &sequence_and_port,
        message,
    ];
    let kernel =
        net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    net::send(&kernel, &request.concat(), SendFlags::empty())?;
    // The response is a header of 16 bytes, and the negated error number.
    let mut response = [0; 20];
    net::recv(&kernel, &mut response, RecvFlags::empty())?;
    let [.., a, b, c, d] = response;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}
