//! One user's calls to one member, which runs etcd or raft-node.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use harness::Client;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use raft_node::proto::etcdserverpb::cluster_client::ClusterClient;
use raft_node::proto::etcdserverpb::kv_client::KvClient;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::Fallible;
use crate::host::Host;
use crate::requests::{ROOT, Request};

/// The deadline of each call. etcd never answers a request that a change of leader has dropped.
const DEADLINE: Duration = Duration::from_secs(4);

/// Calls a method of a gRPC client in a session.
macro_rules! call {
    ($session:expr, $client:ident::$method:ident, $request:expr) => {
        $session.timely($client::new($session.channel()).$method($request)).await
    };
}
pub(crate) use call;

/// The auth token to add to each request. `None` while authentication is off.
#[derive(Clone)]
pub struct Token(Option<AsciiMetadataValue>);

impl Interceptor for Token {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

#[derive(Clone)]
pub struct Session {
    client: Client,
    token: Token,
}

impl Session {
    pub async fn root(host: &Host) -> Fallible<Self> {
        Ok(Self { client: client(host), token: Token(None) }.login(ROOT, ROOT).await?)
    }

    /// Another user's session at the same member.
    pub async fn login(&self, name: &str, password: &str) -> Result<Self, Status> {
        let anonymous = Self { client: self.client.clone(), token: Token(None) };
        let login = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        let token = match call!(anonymous, AuthClient::authenticate, login) {
            Ok(response) => Some(response.token.parse().expect("a token is text")),
            Err(status) if status.message().contains("authentication is not enabled") => None,
            Err(status) => return Err(status),
        };
        Ok(Self { token: Token(token), ..anonymous })
    }

    /// Creates a session at `host` that reuses this session's auth token.
    pub fn at(&self, host: &Host) -> Self {
        Self { client: client(host), token: self.token.clone() }
    }

    pub fn has_token(&self) -> bool {
        self.token.0.is_some()
    }

    pub fn channel(&self) -> InterceptedService<Channel, Token> {
        InterceptedService::new(self.client.channel(), self.token.clone())
    }

    /// Awaits `call` with the deadline. The future is boxed, because those of gRPC calls are large.
    pub fn timely<'a, T: 'a>(
        &'a self,
        call: impl Future<Output = Result<Response<T>, Status>> + 'a,
    ) -> LocalBoxFuture<'a, Result<T, Status>> {
        Box::pin(self.client.timely(call))
    }

    pub async fn send(&self, request: &Request) -> Result<(), Status> {
        macro_rules! dispatch {
            ($($variant:ident => $client:ident::$method:ident,)*) => {
                match request.clone() {
                    $(Request::$variant(body) => call!(self, $client::$method, body).map(drop),)*
                }
            };
        }
        dispatch! {
            Put => KvClient::put,
            Delete => KvClient::delete_range,
            Txn => KvClient::txn,
            Compact => KvClient::compact,
            LeaseGrant => LeaseClient::lease_grant,
            LeaseRevoke => LeaseClient::lease_revoke,
            AuthEnable => AuthClient::auth_enable,
            AuthDisable => AuthClient::auth_disable,
            UserAdd => AuthClient::user_add,
            UserDelete => AuthClient::user_delete,
            ChangePassword => AuthClient::user_change_password,
            GrantRole => AuthClient::user_grant_role,
            RevokeRole => AuthClient::user_revoke_role,
            RoleAdd => AuthClient::role_add,
            RoleDelete => AuthClient::role_delete,
            GrantPermission => AuthClient::role_grant_permission,
            RevokePermission => AuthClient::role_revoke_permission,
            MemberAdd => ClusterClient::member_add,
            MemberPromote => ClusterClient::member_promote,
            MemberUpdate => ClusterClient::member_update,
            MemberRemove => ClusterClient::member_remove,
            MoveLeader => MaintenanceClient::move_leader,
            Alarm => MaintenanceClient::alarm,
        }
    }

    /// Like `send`, but "already exists" counts as success, so that the request can be retried.
    pub async fn surely(&self, request: &Request) -> Fallible<()> {
        match self.send(request).await {
            Err(status) if !status.message().contains("already exists") => Err(status.into()),
            _ => Ok(()),
        }
    }

    /// Reads all keys at `revision`. Revision 0 means the current revision.
    pub async fn keys(&self, revision: i64) -> Result<pb::RangeResponse, Status> {
        call!(self, KvClient::range, pb::RangeRequest { revision, ..all_keys() })
    }

    /// Reads all keys serializably, which also works at a learner.
    pub async fn local_keys(&self) -> Result<pb::RangeResponse, Status> {
        call!(self, KvClient::range, pb::RangeRequest { serializable: true, ..all_keys() })
    }

    pub async fn revision(&self) -> Fallible<i64> {
        Ok(self.keys(0).await?.header.ok_or("no header")?.revision)
    }

    pub async fn members(&self) -> Fallible<Vec<pb::Member>> {
        Ok(call!(self, ClusterClient::member_list, pb::MemberListRequest::default())?.members)
    }
}

fn client(host: &Host) -> Client {
    Client::new(host.id, &host.client_addr, &host.listen_addr).with_deadline(DEADLINE)
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}
