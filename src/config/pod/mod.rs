//! `RAFT_POD_*`: the member runs in a pod of a `StatefulSet`, and finds its own id (ADR 47).

use std::path::{Path, PathBuf};

use crate::net::address::HostPort;

use super::{BootstrapPolicy, Config, Fnv1a, Reader, value};

pub(super) const VOLUME: &str = "RAFT_POD_VOLUME";
const UID: &str = "RAFT_POD_UID";
const INITIAL_REPLICAS: &str = "RAFT_POD_INITIAL_REPLICAS";

/// The pod of this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pod {
    /// The root of the pod's volume. It contains the data directory, and remains when that
    /// directory is replaced.
    pub(crate) volume: PathBuf,
    /// A hash of the pod's UID, to distinguish a restarted container from a new pod. Never 0.
    pub(crate) uid: u64,
    /// The number of pods that form a new cluster. They have the lowest ordinals.
    pub(crate) initial_replicas: u64,
    pub(crate) address: PodAddress,
}

impl Pod {
    /// The maximum number of pods in a cluster.
    pub(crate) const REPLICAS_MAX: u64 = 9;
}

impl Config {
    /// Whether the pod waits for some pod to import etcd's data, instead of forming a new cluster.
    pub(crate) fn awaits_import(&self) -> bool {
        self.etcd_data_dir.is_some() && self.bootstrap != BootstrapPolicy::All
    }
}

/// The peer address of a pod: `SET-ORDINAL.SERVICE[.NAMESPACE…]:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodAddress {
    set: String,
    pub(crate) ordinal: u64,
    /// The host name after its first label.
    pub(crate) domain: String,
    port: u16,
}

impl PodAddress {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let address: HostPort = text.parse().ok()?;
        let (pod, domain) = address.host().split_once('.')?;
        let (set, ordinal) = pod.rsplit_once('-')?;
        let ordinal = u64::from(ordinal.parse::<u32>().ok()?);
        Some(Self { set: set.to_owned(), ordinal, domain: domain.to_owned(), port: address.port() })
    }

    pub(crate) fn name_of(&self, ordinal: u64) -> String {
        format!("{}-{ordinal}", self.set)
    }

    /// The peer address of another pod of the set. `None` if its host name would be too long.
    pub(crate) fn sibling(&self, ordinal: u64) -> Option<HostPort> {
        format!("{}.{}:{}", self.name_of(ordinal), self.domain, self.port).parse().ok()
    }

    /// Whether `address` is exactly that of a pod of the set. Unlike [`Self::ordinal_of`], this
    /// compares the whole name, because another suffix may lead to any host.
    pub(crate) fn is_sibling(&self, address: &HostPort) -> bool {
        let ordinal = self.ordinal_of(address.as_str());
        ordinal.and_then(|ordinal| self.sibling(ordinal)).as_ref() == Some(address)
    }

    /// The host name of the Service `SET-SUFFIX`, in the pod's namespace.
    pub(crate) fn service(&self, suffix: &str) -> String {
        let namespace = self.domain.find('.').map_or("", |dot| &self.domain[dot..]);
        format!("{}-{suffix}{namespace}", self.set)
    }

    /// The ordinal of the pod at `address`, if it belongs to the same `StatefulSet`. The DNS suffix
    /// after the namespace is ignored, because etcd's data may spell it differently.
    pub(crate) fn ordinal_of(&self, address: &str) -> Option<u64> {
        let scope = |pod: &Self| {
            let labels = pod.domain.split('.').take(2).chain([pod.set.as_str()]);
            labels.map(str::to_ascii_lowercase).collect::<Vec<_>>()
        };
        Self::parse(address).filter(|other| scope(other) == scope(self)).map(|other| other.ordinal)
    }
}

/// Reads the pod settings. Returns `None` outside a pod, or if a required value is missing.
pub(super) fn read(reader: &mut Reader, is_auto: bool) -> Option<Pod> {
    let initial_replicas =
        reader.get(INITIAL_REPLICAS, |raw| value::integer(1..=Pod::REPLICAS_MAX, "pods", raw));
    let Some(volume) = reader.raw(VOLUME).map(PathBuf::from) else {
        for name in [UID, INITIAL_REPLICAS] {
            if reader.is_set(name) {
                reader.fault(name, format!("{VOLUME} to be set too"));
            }
        }
        return None;
    };
    let is_inside =
        |path: String| Path::new(&path).parent().is_some_and(|up| up.starts_with(&volume));
    let address = reader
        .raw("RAFT_PEER_ADVERTISE")
        .and_then(|raw| PodAddress::parse(value::advertise(&raw).ok()?.as_str()));
    let is_voter = reader.raw("RAFT_ROLE").is_none_or(|role| role.eq_ignore_ascii_case("voter"));
    let has_uid = reader.is_set(UID);
    for (name, is_right, expected) in [
        ("RAFT_NODE_ID", is_auto, "auto"),
        ("RAFT_PEERS", !reader.is_set("RAFT_PEERS"), "no list"),
        ("RAFT_ROLE", is_voter, "voter"),
        ("RAFT_JOIN", reader.is_set("RAFT_JOIN"), "the peer addresses of all pods"),
        (
            "RAFT_PEER_ADVERTISE",
            address.is_some(),
            "the pod's address, such as store-1.members:5001",
        ),
        ("RAFT_DATA_DIR", reader.raw("RAFT_DATA_DIR").is_some_and(is_inside), "a subdirectory"),
        (
            "RAFT_ETCD_DATA_DIR",
            reader.raw("RAFT_ETCD_DATA_DIR").is_none_or(is_inside),
            "a subdirectory",
        ),
        (UID, has_uid, "the pod's metadata.uid"),
        (INITIAL_REPLICAS, reader.is_set(INITIAL_REPLICAS), "the number of pods at installation"),
    ] {
        if !is_right {
            reader.fault(name, format!("{expected}, because {VOLUME}={} is set", volume.display()));
        }
    }
    let mut uid = Fnv1a::new();
    uid.write(reader.raw(UID)?.as_bytes());
    let uid = uid.finish().max(1);
    Some(Pod { volume, uid, initial_replicas: initial_replicas?, address: address? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: [(&str, &str); 8] = [
        (VOLUME, "/data"),
        (UID, "8f3e"),
        (INITIAL_REPLICAS, "3"),
        ("RAFT_NODE_ID", "auto"),
        ("RAFT_NODE_NAME", "my-store-2"),
        ("RAFT_DATA_DIR", "/data/member"),
        ("RAFT_JOIN", "my-store-1.members.apps.svc:5001"),
        ("RAFT_PEER_ADVERTISE", "my-store-2.members.apps.svc:5001"),
    ];

    fn read(changes: &[(&str, &str)]) -> Result<Config, Vec<String>> {
        let read = Config::from_pairs(POD.iter().chain(changes).copied());
        read.map_err(|faults| faults.iter().map(|fault| fault.variable.clone()).collect())
    }

    #[test]
    fn only_the_whole_address_of_a_pod_is_a_siblings() {
        let pod = read(&[]).unwrap().pod.unwrap();
        for (address, is_sibling) in [
            ("my-store-7.members.apps.svc:5001", true),
            ("my-store-7.members.apps.svc.example.com:5001", false),
            ("my-store-7.members.other.svc:5001", false),
            ("my-store-7.members.apps.svc:5002", false),
            ("other-7.members.apps.svc:5001", false),
        ] {
            assert_eq!(pod.address.is_sibling(&address.parse().unwrap()), is_sibling, "{address}");
        }
    }

    #[test]
    fn pod_config_is_rejected_when_a_variable_is_missing_or_unsuitable() {
        for (name, value) in [
            (UID, ""),
            (INITIAL_REPLICAS, ""),
            (INITIAL_REPLICAS, "0"),
            ("RAFT_NODE_ID", "2"),
            ("RAFT_JOIN", ""),
            ("RAFT_ROLE", "replica"),
            ("RAFT_PEERS", "1=a:1"),
            ("RAFT_PEER_ADVERTISE", "10.0.0.2:5001"),
            ("RAFT_DATA_DIR", "/data"),
            ("RAFT_ETCD_DATA_DIR", "/var/lib/etcd"),
        ] {
            let others = POD.into_iter().filter(|(other, _)| *other != name);
            let faults = Config::from_pairs(others.chain([(name, value)])).unwrap_err();
            assert!(faults.iter().any(|fault| fault.variable == name), "{name}={value}: {faults}");
        }
        Config::from_pairs([(UID, "8f3e")]).unwrap_err();
    }

    #[test]
    fn peer_certificate_of_a_pod_is_not_checked_for_a_member_id() {
        let tls = ["RAFT_PEER_TLS_CERT_FILE", "RAFT_PEER_TLS_KEY_FILE", "RAFT_PEER_TLS_CA_FILE"];
        let config = read(&tls.map(|name| (name, "/tls/file"))).unwrap();
        assert_eq!(config.peer_tls.as_ref().unwrap().member, None);
    }

    #[test]
    fn address_in_the_same_statefulset_is_recognised_by_name_service_and_namespace() {
        let own = read(&[]).unwrap().pod.unwrap().address;
        assert_eq!(own.sibling(10).unwrap().as_str(), "my-store-10.members.apps.svc:5001");
        assert_eq!(own.service("last"), "my-store-last.apps.svc");
        for (address, expected) in [
            ("my-store-0.members.apps.svc:5001", Some(0)),
            ("My-Store-4.members.apps.svc.cluster.local:2380", Some(4)),
            ("my-store-4.members.other.svc:5001", None),
            ("store-4.members.apps.svc:5001", None),
            ("my-store-x.members.apps.svc:5001", None),
            ("10.0.0.4:5001", None),
        ] {
            assert_eq!(own.ordinal_of(address), expected, "{address}");
        }
    }
}
