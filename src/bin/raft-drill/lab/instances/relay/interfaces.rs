//! Makes the interfaces of a network namespace lose packets.
//!
//! An isolated interface loses all packets, as if its cable were pulled. It has another hardware
//! address, so the kernel discards the frames that arrive. It also has ARP off, so the kernel
//! addresses each outgoing frame to the interface itself. Addresses, routes and names stay, and the
//! kernel needs no packet filter (ADR 55).

use std::path::Path;
use std::{fs, io};

const INTERFACES: &str = "/sys/class/net";
/// `IFF_NOARP` of `netdevice(7)`.
const NO_ARP: u32 = 0x80;
/// `ARPHRD_ETHER`.
const ETHERNET: &str = "1";
/// The bit of the first byte in which the two hardware addresses of an interface differ.
const ISOLATION_BIT: u8 = 0x80;

// The kinds of attributes, from the kernel's headers.
const IFLA_ADDRESS: u16 = 1;
const IFLA_AF_SPEC: u16 = 26;
const AF_INET: u16 = 2;
const IFLA_INET_CONF: u16 = 1;
const IPV4_DEVCONF_RP_FILTER: u16 = 8;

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
        let text = attribute(&folder, "address")?;
        let bytes = text.split(':').map(|byte| u8::from_str_radix(byte, 16));
        let bytes = bytes.collect::<Result<Vec<u8>, _>>().map_err(io::Error::other)?;
        let mut address: [u8; 6] = bytes[..].try_into().map_err(io::Error::other)?;
        address[0] ^= ISOLATION_BIT;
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

/// Sets `flags` and `attributes` of the interface with this folder. See `rtnetlink(7)`.
#[cfg(target_os = "linux")]
fn set_link(interface: &Path, flags: Flags, attributes: &[u8]) -> io::Result<()> {
    use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
    const HEAD_BYTES: usize = 32;
    const RTM_SETLINK: u16 = 19;
    const NLM_F_REQUEST_AND_ACK: u16 = 5;

    let index: u32 = attribute(interface, "ifindex")?.parse().map_err(io::Error::other)?;
    let length = u32::try_from(HEAD_BYTES + attributes.len()).map_err(io::Error::other)?;
    let (sequence_and_port, any_family_and_type) = ([0; 8], [0; 4]);
    let request = [
        &length.to_ne_bytes()[..],
        &RTM_SETLINK.to_ne_bytes(),
        &NLM_F_REQUEST_AND_ACK.to_ne_bytes(),
        &sequence_and_port,
        &any_family_and_type,
        &index.to_ne_bytes(),
        &flags.values.to_ne_bytes(),
        &flags.mask.to_ne_bytes(),
        attributes,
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

#[cfg(not(target_os = "linux"))]
fn set_link(_: &Path, _: Flags, _: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
