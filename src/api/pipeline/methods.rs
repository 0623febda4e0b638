//! The table of all gRPC methods of the client port. The router enforces each method's flags before
//! the handler runs, so that handlers need not repeat those checks.

use crate::api::etcd::context::Handler;
use crate::api::etcd::{auth, election, kv, lease, watch};
use crate::api::{HEALTH, REFLECTION, REFLECTION_ALPHA};
use crate::telemetry::metrics::RpcKind::{self, BidiStream, ServerStream, Unary};

/// A call's properties, as a set of the following bits.
pub(crate) type Flags = u8;
/// The call may change state, so a client must not retry it blindly. `Lock` and `Campaign` lack
/// this flag, because a retry reuses the key of the first attempt.
pub(crate) const WRITE: Flags = 1;
/// The call is written to the audit log: a login, or an administrative call.
pub(crate) const AUDITED: Flags = 2;
/// The call may last for days, so it uses the memory budget of streams and is never logged as slow.
pub(crate) const LONG: Flags = 4;
/// The router admits the call at a learner, as in etcd. The handler may still refuse it.
pub(crate) const LEARNER: Flags = 8;
/// The request contains little more than a name, so it gets a much lower size limit.
pub(crate) const SMALL: Flags = 16;
/// Every release of etcd's Go client retries the call after `UNAVAILABLE`, whatever the text.
pub(crate) const RETRIED: Flags = 32;
/// The call is about the member that receives it, so no other member can answer.
pub(crate) const OWN: Flags = 64;
/// The request may contain a password.
pub(crate) const PASSWORD: Flags = 128;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    pub(crate) service: &'static str,
    pub(crate) name: &'static str,
    pub(crate) kind: RpcKind,
    flags: Flags,
    /// The hand-written handler, or `None` to use tonic's generated server. Frequent calls and
    /// calls with large responses are hand-written, because tonic's server costs more CPU and
    /// encodes each response all at once.
    pub(crate) handler: Option<Handler>,
}

impl Method {
    pub(crate) fn is(&self, flag: Flags) -> bool {
        self.flags & flag != 0
    }
}

macro_rules! methods {
    (@handler) => { None };
    (@handler $handler:path) => { Some(|call, body| Box::pin($handler(call, body))) };
    ($($service:ident $name:ident $kind:ident [$($flag:ident)*] $($handler:path)?;)*) => {
        &[$(Method {
            service: $service,
            name: stringify!($name),
            kind: $kind,
            flags: 0 $(| $flag)*,
            handler: methods!(@handler $($handler)?),
        }),*]
    };
}

pub(crate) const KV: &str = "etcdserverpb.KV";
pub(crate) const WATCH: &str = "etcdserverpb.Watch";
pub(crate) const LEASE: &str = "etcdserverpb.Lease";
pub(crate) const CLUSTER: &str = "etcdserverpb.Cluster";
pub(crate) const MAINTENANCE: &str = "etcdserverpb.Maintenance";
pub(crate) const AUTH: &str = "etcdserverpb.Auth";
pub(crate) const LOCK: &str = "v3lockpb.Lock";
pub(crate) const ELECTION: &str = "v3electionpb.Election";

/// All methods. The most frequent come first, since the lookup is linear.
pub(crate) const METHODS: &[Method] = methods! {
    // The handler refuses a linearizable range at a learner.
    KV Range Unary [LEARNER RETRIED] kv::range;
    KV Put Unary [WRITE] kv::put;
    KV Txn Unary [WRITE] kv::txn;
    KV DeleteRange Unary [WRITE] kv::delete_range;
    KV Compact Unary [WRITE AUDITED] kv::compact;
    KV RangeStream ServerStream [] kv::range_stream;
    WATCH Watch BidiStream [LONG RETRIED] watch::watch;
    LEASE LeaseKeepAlive BidiStream [LONG RETRIED] lease::keep_alive;
    LEASE LeaseGrant Unary [WRITE] lease::grant;
    LEASE LeaseRevoke Unary [WRITE] lease::revoke;
    LEASE LeaseTimeToLive Unary [] lease::time_to_live;
    LEASE LeaseLeases Unary [] lease::leases;
    CLUSTER MemberAdd Unary [WRITE AUDITED];
    CLUSTER MemberRemove Unary [WRITE AUDITED];
    CLUSTER MemberUpdate Unary [WRITE AUDITED];
    CLUSTER MemberList Unary [RETRIED];
    CLUSTER MemberPromote Unary [WRITE AUDITED];
    MAINTENANCE Status Unary [LEARNER OWN];
    MAINTENANCE Alarm Unary [WRITE AUDITED];
    MAINTENANCE Defragment Unary [AUDITED OWN];
    MAINTENANCE Hash Unary [AUDITED OWN];
    MAINTENANCE HashKV Unary [AUDITED OWN];
    MAINTENANCE Snapshot ServerStream [AUDITED LEARNER RETRIED OWN];
    MAINTENANCE MoveLeader Unary [WRITE AUDITED OWN];
    MAINTENANCE Downgrade Unary [AUDITED];
    LOCK Lock Unary [LONG];
    LOCK Unlock Unary [WRITE];
    ELECTION Campaign Unary [LONG] election::campaign;
    ELECTION Proclaim Unary [WRITE] election::proclaim;
    ELECTION Leader Unary [] election::leader;
    ELECTION Observe ServerStream [LONG] election::observe;
    ELECTION Resign Unary [WRITE] election::resign;
    AUTH AuthEnable Unary [WRITE AUDITED] auth::enable;
    AUTH AuthDisable Unary [WRITE AUDITED] auth::disable;
    AUTH AuthStatus Unary [] auth::status;
    AUTH Authenticate Unary [AUDITED PASSWORD] auth::authenticate;
    AUTH UserAdd Unary [WRITE AUDITED PASSWORD] auth::user_add;
    AUTH UserGet Unary [AUDITED] auth::user_get;
    AUTH UserList Unary [AUDITED] auth::user_list;
    AUTH UserDelete Unary [WRITE AUDITED] auth::user_delete;
    AUTH UserChangePassword Unary [WRITE AUDITED PASSWORD] auth::user_change_password;
    AUTH UserGrantRole Unary [WRITE AUDITED] auth::user_grant_role;
    AUTH UserRevokeRole Unary [WRITE AUDITED] auth::user_revoke_role;
    AUTH RoleAdd Unary [WRITE AUDITED] auth::role_add;
    AUTH RoleGet Unary [AUDITED] auth::role_get;
    AUTH RoleList Unary [AUDITED] auth::role_list;
    AUTH RoleDelete Unary [WRITE AUDITED] auth::role_delete;
    AUTH RoleGrantPermission Unary [WRITE AUDITED] auth::role_grant_permission;
    AUTH RoleRevokePermission Unary [WRITE AUDITED] auth::role_revoke_permission;
    HEALTH Check Unary [LEARNER SMALL OWN];
    HEALTH Watch ServerStream [LEARNER SMALL LONG OWN];
    REFLECTION ServerReflectionInfo BidiStream [LEARNER SMALL LONG OWN];
    REFLECTION_ALPHA ServerReflectionInfo BidiStream [LEARNER SMALL LONG OWN];
};

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn method_table_lists_every_grpc_method_of_the_client_port() {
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
                        let has_password = file.message_type.iter().any(|message| {
                            method.input_type().ends_with(&format!(".{}", message.name()))
                                && message.field.iter().any(|field| field.name() == "password")
                        });
                        (full_name.clone(), method.name().to_owned(), kind, has_password)
                    }));
                }
            }
        }
        let listed: BTreeSet<_> = METHODS
            .iter()
            .map(|method| {
                let (service, name) = (method.service.to_owned(), method.name.to_owned());
                (service, name, method.kind, method.is(PASSWORD))
            })
            .collect();
        assert_eq!(listed, declared);
        assert_eq!(listed.len(), METHODS.len(), "none is listed twice");
    }
}
