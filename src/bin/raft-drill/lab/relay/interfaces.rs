//! Makes the interfaces of a network namespace lose all packets, as if their cables were pulled.
//!
//! An isolated interface has another hardware address, so the kernel discards the frames that
//! arrive. It also has ARP off, so the kernel addresses each outgoing frame to the interface
//! itself. Addresses, routes and names stay, and the kernel needs no packet filter (ADR 55).

use std::path::Path;
use std::{fs, io};

/// `IFF_NOARP` of `netdevice(7)`.
const NO_ARP: u32 = 0x80;
/// `ARPHRD_ETHER`.
const ETHERNET: &str = "1";
/// The bit of the first byte in which the two hardware addresses of an interface differ.
const ISOLATION_BIT: u8 = 0x80;

/// Isolates all Ethernet interfaces, or undoes that. Needs `CAP_NET_ADMIN`.
pub fn set_isolated(is_isolated: bool) -> io::Result<()> {
    for entry in fs::read_dir("/sys/class/net")? {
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
        let index = attribute(&folder, "ifindex")?.parse().map_err(io::Error::other)?;
        set_link(index, address, if is_isolated { NO_ARP } else { 0 })?;
    }
    Ok(())
}

fn attribute(interface: &Path, name: &str) -> io::Result<String> {
    Ok(fs::read_to_string(interface.join(name))?.trim().to_owned())
}

/// Sets the hardware `address` of an interface, and its flag [`NO_ARP`] as in `flags`. See
/// `rtnetlink(7)`.
#[cfg(target_os = "linux")]
fn set_link(index: u32, address: [u8; 6], flags: u32) -> io::Result<()> {
    use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
    const REQUEST_BYTES: u32 = 44;
    const RTM_SETLINK: u16 = 19;
    const NLM_F_REQUEST_AND_ACK: u16 = 5;
    const ATTRIBUTE_BYTES: u16 = 10;
    const IFLA_ADDRESS: u16 = 1;

    let (sequence_and_port, any_family_and_type, padding) = ([0; 8], [0; 4], [0; 2]);
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &RTM_SETLINK.to_ne_bytes(),
        &NLM_F_REQUEST_AND_ACK.to_ne_bytes(),
        &sequence_and_port,
        &any_family_and_type,
        &index.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &NO_ARP.to_ne_bytes(),
        &ATTRIBUTE_BYTES.to_ne_bytes(),
        &IFLA_ADDRESS.to_ne_bytes(),
        &address,
        &padding,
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
fn set_link(_: u32, _: [u8; 6], _: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
