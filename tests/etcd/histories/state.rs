//! Reads all client-visible data of a member as lines of text, so that two members can be compared.

use std::collections::BTreeMap;

use futures_util::stream::{self, StreamExt as _};
use harness::TIMEOUT;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::etcdserverpb::watch_client::WatchClient;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use raft_node::proto::{authpb, mvccpb};
use tonic::Code;

use crate::host::Host;
use crate::requests::{PASSWORDS, Request, USERS};
use crate::session::{Session, call};
use crate::{Fallible, ensure, until};

/// Reads a member's state. It turns authentication on, because only a login can verify a password.
pub async fn read(host: &Host) -> Fallible<Vec<String>> {
    read_with(host, true).await
}

/// Reads a member's current state, like `read`, but omits the revision and the history.
pub async fn read_present(host: &Host) -> Fallible<Vec<String>> {
    read_with(host, false).await
}

async fn read_with(host: &Host, has_history: bool) -> Fallible<Vec<String>> {
    let had_auth = until("a login", async || {
        Session::root(host).await?.revision().await?;
        // Log in again after the linearizable read: the first login may have used stale state.
        Ok(Session::root(host).await?.has_token())
    })
    .await?;
    let enable = Request::AuthEnable(pb::AuthEnableRequest {});
    until("authentication", async || Session::root(host).await?.surely(&enable).await).await?;
    until("the state", async || {
        let root = Session::root(host).await?;
        let mut lines = vec![format!("authentication: {had_auth}")];
        lines.extend(Box::pin(store(&root, has_history)).await?);
        lines.extend(leases(&root).await?);
        lines.extend(users(&root).await?);
        lines.extend(roles(&root).await?);
        Ok(lines)
    })
    .await
}

fn describe(kv: &mvccpb::KeyValue) -> String {
    let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
    let value = format!("{} bytes, crc {:x}", value.len(), crc32c::crc32c(value));
    format!("{key:?} at {mod_revision}: {value}, from {create_revision}, v{version}, lease {lease}")
}

/// Describes the store as lines of text: the keys at the oldest revision, each later change, and
/// the current keys.
async fn store(root: &Session, has_history: bool) -> Fallible<Vec<String>> {
    let present = root.keys(0).await?;
    let pb::ResponseHeader { cluster_id, revision, .. } = present.header.ok_or("no header")?;
    let oldest = if has_history { oldest_revision(root, revision).await? } else { revision };
    let mut lines = vec![format!("cluster {cluster_id:x}")];
    lines.extend(has_history.then(|| format!("revisions {oldest} to {revision}")));
    let first = root.keys(oldest).await?;
    lines.extend(first.kvs.iter().map(|kv| format!("oldest {}", describe(kv))));
    if oldest < revision {
        lines.extend(tokio::time::timeout(TIMEOUT, events(root, oldest + 1, revision)).await??);
    }
    lines.extend(present.kvs.iter().map(|kv| format!("present {}", describe(kv))));
    Ok(lines)
}

async fn oldest_revision(root: &Session, present: i64) -> Fallible<i64> {
    let (mut compacted, mut readable) = (0, present);
    while compacted + 1 < readable {
        let middle = i64::midpoint(compacted, readable);
        match root.keys(middle).await {
            Ok(_) => readable = middle,
            Err(status) if status.code() == Code::OutOfRange => compacted = middle,
            Err(status) => return Err(status.into()),
        }
    }
    Ok(readable)
}

async fn events(root: &Session, start_revision: i64, last: i64) -> Fallible<Vec<String>> {
    let (key, range_end) = ("\0".into(), "\0".into());
    let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending());
    let mut responses = call!(root, WatchClient::watch, requests)?;
    let (mut lines, mut seen) = (Vec::new(), 0);
    while seen < last {
        let response = responses.message().await?.ok_or("the watch has ended")?;
        ensure(!response.canceled, "the watch is cancelled")?;
        for event in &response.events {
            let kv = event.kv.as_ref().ok_or("an event has no key")?;
            lines.push(format!("{:?} {}", event.r#type(), describe(kv)));
            seen = kv.mod_revision;
        }
    }
    Ok(lines)
}

async fn leases(root: &Session) -> Fallible<Vec<String>> {
    let mut lines = Vec::new();
    let listed = call!(root, LeaseClient::lease_leases, pb::LeaseLeasesRequest {})?;
    for pb::LeaseStatus { id } in listed.leases {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let mut lease = call!(root, LeaseClient::lease_time_to_live, request)?;
        lease.keys.sort();
        lines.push(format!("lease {id} of {} s: {:?}", lease.granted_ttl, lease.keys));
    }
    lines.sort();
    Ok(lines)
}

async fn users(root: &Session) -> Fallible<Vec<String>> {
    let mut lines = Vec::new();
    let listed = call!(root, AuthClient::user_list, pb::AuthUserListRequest {})?;
    for name in listed.users {
        let user =
            call!(root, AuthClient::user_get, pb::AuthUserGetRequest { name: name.clone() })?;
        lines.push(format!("user {name}: {:?}", user.roles));
    }
    for (name, password) in
        USERS.into_iter().flat_map(|name| PASSWORDS.map(|password| (name, password)))
    {
        match root.login(name, password).await {
            Ok(_) => lines.push(format!("{name} has the password {password}")),
            // This error means a wrong password, or a user without a password.
            Err(status) if status.message().contains("authentication failed") => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(lines)
}

async fn roles(root: &Session) -> Fallible<Vec<String>> {
    let mut lines = Vec::new();
    let listed = call!(root, AuthClient::role_list, pb::AuthRoleListRequest {})?;
    for role in listed.roles {
        let found =
            call!(root, AuthClient::role_get, pb::AuthRoleGetRequest { role: role.clone() })?;
        // Merge the permissions of a range that etcd lists twice, because both entries apply.
        let mut kinds = BTreeMap::new();
        for permission in &found.perm {
            let range = (&permission.key, &permission.range_end);
            let kind = kinds.entry(range).or_insert(permission.perm_type());
            if *kind != permission.perm_type() {
                *kind = authpb::permission::Type::Readwrite;
            }
        }
        lines.push(format!("role {role}: {kinds:?}"));
    }
    Ok(lines)
}
