//! Finds the gRPC method for a path. The paths are derived from the descriptors.
//!
//! etcd's paths follow the rule `/v3/<service>/<method>`. If the method's name begins with that of
//! the service, this part is left out. If it begins with another noun, as in `UserAdd`, the noun is
//! a separate part: `user/add`. [`EXCEPTIONS`] has the paths that do not follow the rule.

use std::collections::HashMap;
use std::sync::Arc;

use axum::http::Uri;
use prost_reflect::{DescriptorPool, MessageDescriptor, MethodDescriptor};

use crate::proto;

/// The methods whose paths do not follow the naming rule. A method may have no path, or several.
const EXCEPTIONS: [(&str, &[&str]); 12] = [
    ("etcdserverpb.KV.Compact", &["kv/compaction"]),
    ("etcdserverpb.KV.RangeStream", &[]),
    ("etcdserverpb.Watch.Watch", &["watch"]),
    ("etcdserverpb.Lease.LeaseRevoke", &["lease/revoke", "kv/lease/revoke"]),
    ("etcdserverpb.Lease.LeaseTimeToLive", &["lease/timetolive", "kv/lease/timetolive"]),
    ("etcdserverpb.Lease.LeaseLeases", &["lease/leases", "kv/lease/leases"]),
    ("etcdserverpb.Maintenance.MoveLeader", &["maintenance/transfer-leadership"]),
    ("etcdserverpb.Auth.UserChangePassword", &["auth/user/changepw"]),
    ("etcdserverpb.Auth.UserGrantRole", &["auth/user/grant"]),
    ("etcdserverpb.Auth.UserRevokeRole", &["auth/user/revoke"]),
    ("etcdserverpb.Auth.RoleGrantPermission", &["auth/role/grant"]),
    ("etcdserverpb.Auth.RoleRevokePermission", &["auth/role/revoke"]),
];

/// Nouns that are a separate part of the path if a method's name begins with them.
const NOUNS: [&str; 3] = ["Member", "User", "Role"];

/// A gRPC method.
#[derive(Debug)]
pub(super) struct Call {
    /// The path of the method in gRPC.
    pub(super) grpc: Uri,
    pub(super) request: MessageDescriptor,
    pub(super) response: MessageDescriptor,
    pub(super) client_streaming: bool,
    pub(super) server_streaming: bool,
}

/// The methods by their JSON paths.
#[derive(Debug)]
pub(super) struct Routes(HashMap<String, Arc<Call>>);

impl Routes {
    /// The methods of all services in the descriptors of the client port.
    pub(super) fn from_descriptors() -> Self {
        let pool = DescriptorPool::decode(proto::CLIENT_DESCRIPTORS)
            .expect("the descriptors were compiled with this code");
        let mut calls = HashMap::new();
        for service in pool.services() {
            for method in service.methods() {
                let call = Arc::new(Call::new(&method));
                for path in paths(&method) {
                    calls.insert(format!("/v3/{path}"), Arc::clone(&call));
                }
            }
        }
        Self(calls)
    }

    pub(super) fn find(&self, path: &str) -> Option<Arc<Call>> {
        self.0.get(path).cloned()
    }

    #[cfg(test)]
    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

impl Call {
    fn new(method: &MethodDescriptor) -> Self {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        Self {
            grpc: path.parse().expect("protobuf names are valid in a URI"),
            request: method.input(),
            response: method.output(),
            client_streaming: method.is_client_streaming(),
            server_streaming: method.is_server_streaming(),
        }
    }
}

/// The paths of a method, without `/v3/`.
fn paths(method: &MethodDescriptor) -> Vec<String> {
    if let Some((_, paths)) = EXCEPTIONS.iter().find(|(name, _)| *name == method.full_name()) {
        return paths.iter().map(|path| (*path).to_owned()).collect();
    }
    let service = method.parent_service();
    let name = without(method.name(), service.name()).unwrap_or(method.name());
    let noun = NOUNS.iter().find(|noun| without(name, noun).is_some());
    let parts =
        [Some(service.name()), noun.copied(), noun.map_or(Some(name), |n| without(name, n))];
    let parts: Vec<String> = parts.into_iter().flatten().map(str::to_ascii_lowercase).collect();
    vec![parts.join("/")]
}

/// Strips the leading camel-case `word` from `name`. `None` unless another word follows it.
fn without<'n>(name: &'n str, word: &str) -> Option<&'n str> {
    let rest = name.strip_prefix(word)?;
    rest.starts_with(|next: char| next.is_ascii_uppercase()).then_some(rest)
}
