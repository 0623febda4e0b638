//! The lab's own connection to one member, for tonic's clients of etcd's services.

use raft_node::net::address::HostPort;
use raft_node::net::dial::Dialer;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;
use raft_node::proto::etcdserverpb::kv_client::KvClient;
use raft_node::proto::etcdserverpb::lease_client::LeaseClient;
use raft_node::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use raft_node::proto::etcdserverpb::watch_client::WatchClient;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_client::HealthClient;

const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

type Connection = InterceptedService<Channel, Token>;

/// Connects at the first call, and again after each failure. Clones share the connection and the
/// login.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    token: Token,
}

/// Adds the token of the latest login to each call.
#[derive(Clone, Default)]
pub struct Token(Arc<Mutex<Option<AsciiMetadataValue>>>);

impl Token {
    fn lock(&self) -> MutexGuard<'_, Option<AsciiMetadataValue>> {
        self.0.lock().expect("nothing panics with this lock")
    }
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = self.lock().clone() {
            request.metadata_mut().insert("token", token);
        }
        Ok(request)
    }
}

impl Client {
    pub fn new(dialer: &Dialer, address: SocketAddr) -> Self {
        let address: HostPort =
            address.to_string().parse().expect("an address has a host and port");
        let channel = dialer.connect_lazily(&dialer.endpoint(&address, DIAL_TIMEOUT));
        Self { channel, token: Token::default() }
    }

    pub fn set_token(&self, token: &str) {
        *self.token.lock() = token.parse().ok();
    }

    fn connection(&self) -> Connection {
        InterceptedService::new(self.channel.clone(), self.token.clone())
    }

    pub fn auth(&self) -> AuthClient<Connection> {
        AuthClient::new(self.connection())
    }

    pub fn health(&self) -> HealthClient<Connection> {
        HealthClient::new(self.connection())
    }

    pub fn kv(&self) -> KvClient<Connection> {
        KvClient::new(self.connection())
    }

    /// The list of leases is as long as the application makes it, so its size has no limit.
    pub fn lease(&self) -> LeaseClient<Connection> {
        LeaseClient::new(self.connection()).max_decoding_message_size(usize::MAX)
    }

    pub fn maintenance(&self) -> MaintenanceClient<Connection> {
        MaintenanceClient::new(self.connection())
    }

    /// A response may hold many of the application's values, so its size has no limit.
    pub fn watch(&self) -> WatchClient<Connection> {
        WatchClient::new(self.connection()).max_decoding_message_size(usize::MAX)
    }
}

/// The response of `call`, unless that takes longer than `deadline`.
pub async fn within<T>(
    deadline: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    let late = |_| Status::deadline_exceeded(format!("no answer within {deadline:?}"));
    tokio::time::timeout(deadline, call).await.map_err(late)?.map(Response::into_inner)
}
