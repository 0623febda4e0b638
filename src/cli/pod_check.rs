//! The dry run's checks for a pod that is to replace an etcd pod (ADR 58).
//!
//! The chart runs the dry run on the volume of each etcd pod, and lists those pods in `RAFT_JOIN`.
//! Every volume must name exactly those pods as members, because the import waits for all voters.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use bytesize::ByteSize;
use tokio::net::{TcpListener, TcpStream};

use crate::backup::Size;
use crate::config::{NodeConfig, Pod, PodAddress};
use crate::etcd::data_dir::{History, Member};
use crate::net::tls::{Dialling, Port, PresentedCertificate, explain};
use crate::start::capacity::planned_bytes;
use crate::start::pod::may_write;

use super::outcome::block_on;
use super::preview::Content;

/// The disk space for a member's first log segments.
const LOG_BYTES: u64 = 64 << 20;

/// Lists the problems that would keep the cluster from serving after the migration.
pub(super) fn faults(config: &NodeConfig, pod: &Pod, content: &Content) -> Vec<String> {
    let ordinals =
        config.join.iter().filter_map(|address| pod.address.ordinal_of(address.as_str()));
    let mut faults = member_faults(&pod.address, &ordinals.collect(), &content.members);
    faults.extend(scheme_fault(&content.members, config.peer_tls.is_some()));
    let volume = pod.volume.display();
    if !may_write(&pod.volume) {
        faults.push(format!("this user cannot write to {volume}: make etcd's user its owner"));
    }
    let size = match content.history {
        Ok(History::Kept) => content.footprint.history,
        Ok(History::Compacted) => content.footprint.live,
        Err(_) => return faults,
    };
    faults.extend(memory_fault(content.footprint.live, config.memory_limit.bytes()));
    faults.extend(match rustix::fs::statvfs(&pod.volume) {
        Ok(space) => disk_fault(size, space.f_bavail.saturating_mul(space.f_frsize)),
        Err(error) => Some(format!("the free space of {volume} is unknown: {error}")),
    });
    faults
}

/// Reports voters without a pod, and pods without a member. `ordinals` identifies etcd's pods.
fn member_faults(
    pod_address: &PodAddress,
    ordinals: &BTreeSet<u64>,
    members: &[Member],
) -> Vec<String> {
    // Skip the address check for a single-member cluster. No peer connects to that member, so its
    // address may still be the default.
    if members.len() == 1 && ordinals.len() == 1 {
        return Vec::new();
    }
    let (mut unlisted, mut faults) = (ordinals.clone(), Vec::new());
    for member in members {
        let has_pod = pod_address
            .ordinal_of(member.address())
            .is_some_and(|ordinal| unlisted.remove(&ordinal));
        if !has_pod && !member.is_learner {
            faults.push(format!(
                "the voter at {} has no pod, and the import would wait for it. Remove the voter \
                 with `etcdctl member remove {:x}`",
                member.address(),
                member.id
            ));
        }
    }
    faults.extend(unlisted.into_iter().map(|ordinal| {
        format!(
            "the pod {} is not a member of this volume's cluster. Compare `etcdctl member list` in \
             all pods, and repair etcd until all of them are members of one cluster",
            pod_address.name_of(ordinal)
        )
    }));
    faults
}

/// Reports a peer TLS setting that differs from etcd's. A revert writes this member's URL scheme
/// into etcd's files, where it must match etcd's flags.
fn scheme_fault(members: &[Member], has_peer_tls: bool) -> Option<String> {
    (members.len() > 1 && members.iter().any(|member| member.is_https() != has_peer_tls)).then(
        || {
            let state = if has_peer_tls { "off" } else { "on" };
            format!(
                "the new peer TLS setting differs from etcd's: TLS is {state} between etcd's \
                 members. Keep it {state} until after the migration"
            )
        },
    )
}

/// Reports an error if the data exceed the memory limit. The quota check alone would miss this if
/// the quota was explicitly set too high.
fn memory_fault(live: Size, limit_bytes: Option<u64>) -> Option<String> {
    let (needed, limit) = (ByteSize(planned_bytes(live)), ByteSize(limit_bytes?));
    (needed > limit).then(|| {
        format!(
            "the data need {needed} of memory, and the limit is {limit}. Raise the limit in \
             `resources`, or choose a larger `resourcesPreset`"
        )
    })
}

fn disk_fault(imported: Size, free_bytes: u64) -> Option<String> {
    let (needed, free) = (ByteSize(imported.bytes + LOG_BYTES), ByteSize(free_bytes));
    (needed > free).then(|| {
        format!(
            "the import needs {needed} beside etcd's files, and the volume has {free} free. \
             Enlarge the claim, or compact and defragment etcd"
        )
    })
}

/// Reports why TLS handshakes between members would fail. All pods share one certificate and CA, so
/// it is enough to test a handshake of `port` with itself.
pub(super) fn handshake_fault(port: &Port, host: &str) -> Option<String> {
    let handshake = async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let outgoing = TcpStream::connect(listener.local_addr()?).await?;
        let (incoming, _) = listener.accept().await?;
        let dialling = Dialling::Members(port.clone());
        let (dialled, accepted) = tokio::join!(
            dialling.secure(host, None, outgoing),
            port.accept(incoming, PresentedCertificate::default())
        );
        dialled.and(accepted.map_err(|error| io::Error::other(explain(&error)))).map(drop)
    };
    let why = block_on(handshake).unwrap_or_else(|_| Err(io::Error::other("no runtime"))).err()?;
    Some(format!(
        "the members would refuse each other: {why}. The peers' certificate must be signed by the \
         CA in its Secret, for both servers and clients"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::tls::Role;
    use crate::net::tls::testing::{Authority, write};

    const MIB: u64 = 1 << 20;

    fn member(ordinal: u64, is_learner: bool) -> Member {
        Member::new(0xa0 + ordinal, "", &format!("kv-{ordinal}.all.apps.svc:2380"), is_learner)
    }

    #[test]
    fn migration_check_reports_a_mismatch_between_etcd_members_and_pods() {
        let pod_address = PodAddress::parse("kv-0.all.apps.svc.cluster.local:2380").unwrap();
        let voter = |ordinal| member(ordinal, false);
        let at = |address| Member::new(0xb, "", address, false);
        for (pods, members, expected) in [
            (2, vec![voter(0), voter(1)], None),
            (2, vec![voter(0), voter(1), member(2, true)], None),
            (1, vec![at("localhost:2380")], None),
            (2, vec![voter(0), voter(1), voter(2)], Some("member remove a2")),
            (1, vec![voter(0), at("kv-1.all.other.svc:2380")], Some("member remove b")),
            (2, vec![voter(0)], Some("kv-1 is not a member")),
        ] {
            let faults = member_faults(&pod_address, &(0..pods).collect(), &members);
            assert_eq!(faults.len(), usize::from(expected.is_some()), "{faults:?}");
            assert!(expected.is_none_or(|text| faults[0].contains(text)), "{faults:?}");
        }
    }

    #[test]
    fn migration_check_refuses_to_switch_peer_tls_in_a_cluster_of_several_members() {
        let plain = [member(0, false), member(1, false)];
        assert!(scheme_fault(&plain, true).is_some_and(|why| why.contains("Keep it off")));
        assert_eq!(scheme_fault(&plain, false), None);
        assert_eq!(scheme_fault(&plain[..1], true), None);
    }

    #[test]
    fn migration_check_fails_when_etcd_data_exceed_the_pods_memory_or_disk() {
        let size = Size { versions: 200, bytes: 200 * MIB, key_bytes: 0 };
        for (limit_mib, fits) in [(Some(384), false), (Some(430), true), (None, true)] {
            assert_eq!(memory_fault(size, limit_mib.map(|mib| mib * MIB)).is_none(), fits);
        }
        assert_eq!([263, 264].map(|mib| disk_fault(size, mib * MIB).is_none()), [false, true]);
    }

    #[test]
    fn migration_check_fails_when_the_peer_ca_did_not_sign_the_peer_certificate() {
        let (folder, signer) = (tempfile::tempdir().unwrap(), Authority::new("signer"));
        let (cert, key) = signer.issue("kv", &["kv-0.all"]).write(folder.path(), "kv");
        for (trusted, is_refused) in [(&signer, false), (&Authority::new("other"), true)] {
            let ca = write(folder.path(), "ca.pem", &trusted.pem);
            let config = NodeConfig::from_pairs([
                ("RAFT_PEER_TLS_CERT_FILE", cert.to_str().unwrap()),
                ("RAFT_PEER_TLS_KEY_FILE", key.to_str().unwrap()),
                ("RAFT_PEER_TLS_CA_FILE", ca.to_str().unwrap()),
                ("RAFT_PEER_TLS_IDENTITY", "host"),
            ]);
            let (port, _) =
                Port::open(config.unwrap().peer_tls.as_ref().unwrap(), Role::Peers).unwrap();
            assert_eq!(handshake_fault(&port, "kv-0.all").is_some(), is_refused);
        }
    }
}
