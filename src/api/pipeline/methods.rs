//! The table of all calls of the client port: their labels in metrics, and whether a learner serves
//! them.
//!
//! Both are looked up by path before any handler runs, so no handler can forget them.

use crate::telemetry::metrics::RpcKind;

/// What a learner does with a call. Its data may be far behind, and it is part of no quorum. So as
/// in etcd, it serves only calls that need neither recent data nor a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LearnerPolicy {
    /// Serves it.
    Served,
    /// Serves it if the request allows data that are out of date. The handler has to check that.
    IfSerializable,
    /// Refuses it.
    Refused,
}

/// One call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    pub(crate) service: &'static str,
    pub(crate) name: &'static str,
    pub(crate) kind: RpcKind,
    pub(crate) learner_policy: LearnerPolicy,
}

const fn unary(service: &'static str, name: &'static str, learner_policy: LearnerPolicy) -> Method {
    Method { service, name, kind: RpcKind::Unary, learner_policy }
}

pub(crate) const KV: &str = "etcdserverpb.KV";
const WATCH: &str = "etcdserverpb.Watch";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const AUTH: &str = "etcdserverpb.Auth";
pub(super) const LOCK: &str = "v3lockpb.Lock";
pub(super) const ELECTION: &str = "v3electionpb.Election";

/// All calls, with the most frequent first, where [`find`] begins.
pub(crate) const METHODS: &[Method] = &[
    unary(KV, "Range", LearnerPolicy::IfSerializable),
    unary(KV, "Put", LearnerPolicy::Refused),
    unary(KV, "Txn", LearnerPolicy::Refused),
    unary(KV, "DeleteRange", LearnerPolicy::Refused),
    unary(KV, "Compact", LearnerPolicy::Refused),
    Method { kind: RpcKind::ServerStream, ..unary(KV, "RangeStream", LearnerPolicy::Refused) },
    Method { kind: RpcKind::BidiStream, ..unary(WATCH, "Watch", LearnerPolicy::Refused) },
    Method { kind: RpcKind::BidiStream, ..unary(LEASE, "LeaseKeepAlive", LearnerPolicy::Refused) },
    unary(LEASE, "LeaseGrant", LearnerPolicy::Refused),
    unary(LEASE, "LeaseRevoke", LearnerPolicy::Refused),
    unary(LEASE, "LeaseTimeToLive", LearnerPolicy::Refused),
    unary(LEASE, "LeaseLeases", LearnerPolicy::Refused),
    unary(CLUSTER, "MemberAdd", LearnerPolicy::Refused),
    unary(CLUSTER, "MemberRemove", LearnerPolicy::Refused),
    unary(CLUSTER, "MemberUpdate", LearnerPolicy::Refused),
    unary(CLUSTER, "MemberList", LearnerPolicy::Refused),
    unary(CLUSTER, "MemberPromote", LearnerPolicy::Refused),
    unary(MAINTENANCE, "Status", LearnerPolicy::Served),
    unary(MAINTENANCE, "Alarm", LearnerPolicy::Refused),
    unary(MAINTENANCE, "Defragment", LearnerPolicy::Refused),
    unary(MAINTENANCE, "Hash", LearnerPolicy::Refused),
    unary(MAINTENANCE, "HashKV", LearnerPolicy::Refused),
    Method { kind: RpcKind::ServerStream, ..unary(MAINTENANCE, "Snapshot", LearnerPolicy::Served) },
    unary(MAINTENANCE, "MoveLeader", LearnerPolicy::Refused),
    unary(MAINTENANCE, "Downgrade", LearnerPolicy::Refused),
    unary(LOCK, "Lock", LearnerPolicy::Refused),
    unary(LOCK, "Unlock", LearnerPolicy::Refused),
    unary(ELECTION, "Campaign", LearnerPolicy::Refused),
    unary(ELECTION, "Proclaim", LearnerPolicy::Refused),
    unary(ELECTION, "Leader", LearnerPolicy::Refused),
    Method { kind: RpcKind::ServerStream, ..unary(ELECTION, "Observe", LearnerPolicy::Refused) },
    unary(ELECTION, "Resign", LearnerPolicy::Refused),
    unary(AUTH, "AuthEnable", LearnerPolicy::Refused),
    unary(AUTH, "AuthDisable", LearnerPolicy::Refused),
    unary(AUTH, "AuthStatus", LearnerPolicy::Refused),
    unary(AUTH, "Authenticate", LearnerPolicy::Refused),
    unary(AUTH, "UserAdd", LearnerPolicy::Refused),
    unary(AUTH, "UserGet", LearnerPolicy::Refused),
    unary(AUTH, "UserList", LearnerPolicy::Refused),
    unary(AUTH, "UserDelete", LearnerPolicy::Refused),
    unary(AUTH, "UserChangePassword", LearnerPolicy::Refused),
    unary(AUTH, "UserGrantRole", LearnerPolicy::Refused),
    unary(AUTH, "UserRevokeRole", LearnerPolicy::Refused),
    unary(AUTH, "RoleAdd", LearnerPolicy::Refused),
    unary(AUTH, "RoleGet", LearnerPolicy::Refused),
    unary(AUTH, "RoleList", LearnerPolicy::Refused),
    unary(AUTH, "RoleDelete", LearnerPolicy::Refused),
    unary(AUTH, "RoleGrantPermission", LearnerPolicy::Refused),
    unary(AUTH, "RoleRevokePermission", LearnerPolicy::Refused),
    // Every process answers questions about itself, from probes and from people.
    unary(crate::api::HEALTH, "Check", LearnerPolicy::Served),
    Method {
        kind: RpcKind::ServerStream,
        ..unary(crate::api::HEALTH, "Watch", LearnerPolicy::Served)
    },
    Method {
        kind: RpcKind::BidiStream,
        ..unary(crate::api::REFLECTION, "ServerReflectionInfo", LearnerPolicy::Served)
    },
    Method {
        kind: RpcKind::BidiStream,
        ..unary(crate::api::REFLECTION_ALPHA, "ServerReflectionInfo", LearnerPolicy::Served)
    },
];

/// Whether the audit log has this call. It has logins, and calls for administrators only.
pub(super) fn is_administrative(method: &Method) -> bool {
    match method.service {
        AUTH => method.name != "AuthStatus",
        CLUSTER => method.name != "MemberList",
        MAINTENANCE => method.name != "Status",
        KV => method.name == "Compact",
        _ => false,
    }
}

/// Whether the call may change something, so that a client must not repeat it blindly. `Lock` and
/// `Campaign` may be repeated: the second call takes over the key of the first.
pub(super) fn is_write(method: &Method) -> bool {
    const READS: [&str; 4] = ["Get", "List", "Status", "Authenticate"];
    match method.service {
        KV => !method.name.starts_with("Range"),
        LEASE => matches!(method.name, "LeaseGrant" | "LeaseRevoke"),
        CLUSTER | AUTH => !READS.iter().any(|read| method.name.ends_with(read)),
        MAINTENANCE => matches!(method.name, "Alarm" | "MoveLeader"),
        LOCK | ELECTION => matches!(method.name, "Unlock" | "Proclaim" | "Resign"),
        _ => false,
    }
}

/// Whether its client may wait for days: for another client, or for a change of the cluster.
pub(super) fn is_long(method: &Method) -> bool {
    method.kind == RpcKind::BidiStream
        || matches!(method.name, "Lock" | "Campaign" | "Observe" | "Watch")
}

/// The place in [`METHODS`] of the call with this path.
pub(crate) fn find(path: &str) -> Option<usize> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    METHODS.iter().position(|method| method.name == name && method.service == service)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn every_call_of_every_service_of_the_client_port_is_listed() {
        let mut declared = BTreeSet::new();
        for descriptors in [
            crate::proto::CLIENT_DESCRIPTORS,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ] {
            let files = FileDescriptorSet::decode(descriptors).expect("compiled in").file;
            for file in files {
                for service in &file.service {
                    let full_name = format!("{}.{}", file.package(), service.name());
                    if !crate::api::CLIENT_SERVICES.contains(&full_name.as_str()) {
                        continue;
                    }
                    declared.extend(service.method.iter().map(|method| {
                        let kind = match (method.client_streaming(), method.server_streaming()) {
                            (false, false) => RpcKind::Unary,
                            (false, true) => RpcKind::ServerStream,
                            (true, _) => RpcKind::BidiStream,
                        };
                        (full_name.clone(), method.name().to_owned(), kind)
                    }));
                }
            }
        }
        let listed: BTreeSet<_> = METHODS
            .iter()
            .map(|method| (method.service.to_owned(), method.name.to_owned(), method.kind))
            .collect();
        assert_eq!(listed, declared);
        assert_eq!(listed.len(), METHODS.len(), "none is listed twice");
    }

    #[test]
    fn a_call_is_found_by_its_path_and_nothing_else_is() {
        for (at, method) in METHODS.iter().enumerate() {
            assert_eq!(find(&format!("/{}/{}", method.service, method.name)), Some(at));
        }
        for other in ["", "/", "/etcdserverpb.KV", "/etcdserverpb.KV/", "etcdserverpb.KV/Put"] {
            assert_eq!(find(other), None, "{other:?}");
        }
        assert_eq!(find("/etcdserverpb.KV/Put/"), None);
        assert_eq!(find("/etcdserverpb.Cluster/Put"), None);
    }
}
