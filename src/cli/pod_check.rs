//! The dry run's checks for a pod that is to replace an etcd pod (ADR 58).
//!
//! The chart lists the pods that it takes for etcd's members in `RAFT_JOIN`, and runs the dry run
//! on the volume of each. Each of those volumes must name exactly the listed pods as members,
//! because the import waits for all voters. Any other pod only joins the imported cluster.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use bytesize::ByteSize;
use tokio::net::{TcpListener, TcpStream};

use crate::backup::Size;
use crate::config::{Config, Pod, PodAddress};
use crate::etcd::data_dir::{History, Member};
use crate::net::tls::{Dialling, Port, PresentedCertificate, explain};
use crate::start::capacity::planned_bytes;
use crate::start::pod::may_write;

use super::outcome::block_on;
use super::preview::Content;

/// The disk space for a member's first log segments.
const LOG_BYTES: u64 = 64 << 20;

const REPAIR_GUIDE: &str = "\"An unready pod of etcd\" in deploy/helm/README.md";

/// The ordinals of the pods in `RAFT_JOIN`.
fn listed_pods(config: &Config, pod: &Pod) -> BTreeSet<u64> {
    config.join.iter().filter_map(|address| pod.address.ordinal_of(address.as_str())).collect()
}

/// Whether the import is to go without this pod, because `RAFT_JOIN` lists only other pods.
pub(super) fn is_unlisted(config: &Config, pod: &Pod) -> bool {
    let listed = listed_pods(config, pod);
    !listed.is_empty() && !listed.contains(&pod.address.ordinal)
}

/// Reports an unlisted pod whose volume would be imported as a second cluster.
pub(super) fn unlisted_fault(config: &Config, pod: &Pod, content: &Content) -> Option<String> {
    second_cluster_fault(&pod.address, &listed_pods(config, pod), &content.members)
}

fn second_cluster_fault(
    pod_address: &PodAddress,
    listed: &BTreeSet<u64>,
    members: &[Member],
) -> Option<String> {
    let is_listed = |member: &Member| {
        pod_address.ordinal_of(member.address()).is_some_and(|ordinal| listed.contains(&ordinal))
    };
    (!members.iter().any(is_listed)).then(|| {
        format!(
            "no ready pod is a member of this volume's cluster, so this pod could serve other data \
             than the ready pods. Find out which data your clients need, and see {REPAIR_GUIDE}"
        )
    })
}

/// Lists the problems of a listed pod that would keep the cluster from serving after the migration.
pub(super) fn faults(config: &Config, pod: &Pod, content: &Content) -> Vec<String> {
    let mut faults = member_faults(&pod.address, &listed_pods(config, pod), &content.members);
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

/// Reports voters without a listed pod, and listed pods without a member.
fn member_faults(
    pod_address: &PodAddress,
    listed: &BTreeSet<u64>,
    members: &[Member],
) -> Vec<String> {
    // Skip the address check for a single-member cluster. No peer connects to that member, so its
    // address may still be the default.
    if members.len() == 1 && listed.len() == 1 {
        return Vec::new();
    }
    let (mut without_member, mut faults) = (listed.clone(), Vec::new());
    for member in members {
        let has_pod = pod_address
            .ordinal_of(member.address())
            .is_some_and(|ordinal| without_member.remove(&ordinal));
        if !has_pod && !member.is_learner {
            faults.push(format!(
                "the voter {:x} at {} has no ready pod, and the import needs every voter. The pod \
                 may only be slow: see {REPAIR_GUIDE}",
                member.id,
                member.address()
            ));
        }
    }
    faults.extend(without_member.into_iter().map(|ordinal| {
        format!(
            "the pod {} is not a member of this volume's cluster. The pod's member was removed, \
             or belongs to another cluster: see {REPAIR_GUIDE}",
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
            (2, vec![voter(0), voter(1), voter(2)], Some("voter a2 at kv-2")),
            (1, vec![voter(0), at("kv-1.all.other.svc:2380")], Some("voter b at kv-1")),
            (2, vec![voter(0)], Some("kv-1 is not a member")),
        ] {
            let faults = member_faults(&pod_address, &(0..pods).collect(), &members);
            assert_eq!(faults.len(), usize::from(expected.is_some()), "{faults:?}");
            assert!(expected.is_none_or(|text| faults[0].contains(text)), "{faults:?}");
        }
    }

    #[test]
    fn migration_check_demands_no_pod_of_a_removed_member() {
        let pod_address = PodAddress::parse("kv-2.all.apps.svc:2380").unwrap();
        for (listed, voters, missing) in [
            (&[2][..], &[2][..], 0),
            (&[0, 2], &[0, 2], 0),
            (&[2], &[1, 2], 1),
            (&[2], &[0, 1, 2], 2),
        ] {
            let members: Vec<_> = voters.iter().map(|ordinal| member(*ordinal, false)).collect();
            let faults = member_faults(&pod_address, &listed.iter().copied().collect(), &members);
            assert_eq!(faults.len(), missing, "{faults:?}");
        }
    }

    #[test]
    fn migration_check_refuses_an_unlisted_pod_only_if_its_cluster_has_no_listed_pod() {
        let pod_address = PodAddress::parse("kv-0.all.apps.svc:2380").unwrap();
        let voter = |ordinal| member(ordinal, false);
        for (members, is_refused) in [
            (vec![voter(0), voter(1), voter(2)], false),
            (vec![voter(2)], false),
            (vec![voter(0), voter(1)], true),
            (vec![Member::new(0xb, "", "localhost:2380", false)], true),
        ] {
            let fault = second_cluster_fault(&pod_address, &BTreeSet::from([2]), &members);
            assert_eq!(fault.is_some(), is_refused, "{members:?}");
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
            let config = Config::from_pairs([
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
