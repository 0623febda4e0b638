//! The protocols: etcd's API in gRPC and in JSON, the probes and the console, and the peers'
//! services.
//!
//! A gRPC request passes the `pipeline`, and reaches a service in `etcd`. The service converts it,
//! calls an operation of [`handlers`](crate::handlers), and converts the outcome. Services have no
//! state. `gateway` turns JSON into gRPC, `admin` serves HTTP, and `peer` serves the peer port.

pub(crate) mod admin;
pub(crate) mod console;
pub(crate) mod etcd;
pub(crate) mod gateway;
mod health;
pub(crate) mod health_client;
pub(crate) mod peer;
mod pipeline;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;
use tonic_reflection::server::Builder;

use crate::handlers::{MESSAGE_BYTES_MAX, Membership, Server};
use crate::node::NoStore;
use crate::proto;
use crate::proto::node::node_registration_server::NodeRegistrationServer;
use crate::proto::raft::diagnostics_server::DiagnosticsServer;
use crate::proto::raft::leadership_server::LeadershipServer;
use crate::proto::raft::membership_server::MembershipServer;
use crate::proto::raft::replicas_server::ReplicasServer;
use crate::telemetry::metrics::{RpcName, Rpcs};

use peer::membership::Guards;
use pipeline::methods;

pub(crate) use crate::net::listener::ClientConnection;
pub use etcd::cluster::{Scheme, Schemes};
pub(crate) use etcd::snapshot::Snapshots;
pub(crate) use peer::registration::RequestVote;
pub(crate) use pipeline::audit::AuditLog;
pub(crate) use pipeline::budgets::RequestBudgets;
pub(crate) use pipeline::forwarding::{Forwarder, Tunnels};
pub(crate) use pipeline::http_server::{Protocols, serve_http};
pub use pipeline::observer::CallLogs;
pub use pipeline::origin::Names;
pub(crate) use pipeline::router::Multiplexer;
pub use pipeline::service::ClientService;
pub use pipeline::slow_log::SlowLog;

/// The handlers' request conversion and validation, exposed for fuzzing.
#[cfg(feature = "sim")]
pub mod bare {
    use tonic::Status;

    use super::etcd::convert;
    use super::etcd::error::to_status;
    use crate::kv;
    use crate::proto::etcdserverpb as pb;

    /// Converts and validates a `Range` request.
    pub fn range(request: pb::RangeRequest) -> Result<kv::RangeRequest, Status> {
        let request = convert::range(request)?;
        request.validate().map_err(to_status)?;
        Ok(request)
    }

    /// Converts and validates a `Put` request.
    pub fn put(request: pb::PutRequest) -> Result<kv::PutRequest, Status> {
        let request = convert::put(request);
        request.validate().map_err(to_status)?;
        Ok(request)
    }

    /// Converts and validates a `DeleteRange` request.
    pub fn delete_range(request: pb::DeleteRangeRequest) -> Result<kv::DeleteRangeRequest, Status> {
        let request = convert::delete_range(request);
        request.validate().map_err(to_status)?;
        Ok(request)
    }

    /// Converts and validates a `Txn` request.
    pub fn txn(request: pb::TxnRequest) -> Result<kv::TxnRequest, Status> {
        let request = convert::txn(request)?;
        request.validate().map_err(to_status)?;
        Ok(request)
    }
}

/// The etcd version that this server emulates. It must be a plain semantic version, because clients
/// parse it to decide which features to use.
pub const VERSION: &str = "3.6.14";

/// The lowest version that every member of a cluster supports.
pub(crate) const CLUSTER_VERSION: &str = "3.6.0";

/// The version of the stored data.
pub(crate) const STORAGE_VERSION: &str = crate::backup::STORAGE_VERSION;

/// Maximum size of a response message.
const ANSWER_BYTES_MAX: usize = MESSAGE_BYTES_MAX as usize;

/// Maximum size of a health or reflection request, which contains little more than a name.
const NAME_BYTES_MAX: usize = 4 << 10;

const REFLECTION: &str = "grpc.reflection.v1.ServerReflection";
const REFLECTION_ALPHA: &str = "grpc.reflection.v1alpha.ServerReflection";
const HEALTH: &str = HealthServer::<health::HealthService>::NAME;

/// The services of the client port, by full name.
const CLIENT_SERVICES: &[&str] = &[
    methods::KV,
    methods::WATCH,
    methods::LEASE,
    methods::CLUSTER,
    methods::MAINTENANCE,
    methods::AUTH,
    methods::LOCK,
    methods::ELECTION,
    HEALTH,
    REFLECTION,
    REFLECTION_ALPHA,
];

/// The services of the peer port, by full name.
const PEER_SERVICES: &[&str] = &[
    "raft.v1.Raft",
    "raft.v1.Survey",
    "raft.v1.Import",
    "raft.v1.Tunnel",
    LeadershipServer::<peer::leadership::LeadershipService>::NAME,
    DiagnosticsServer::<peer::diagnostics::DiagnosticsService>::NAME,
    MembershipServer::<peer::membership::MembershipService>::NAME,
    ReplicasServer::<peer::membership::MembershipService>::NAME,
    NodeRegistrationServer::<peer::registration::Registration>::NAME,
    HEALTH,
    REFLECTION,
    REFLECTION_ALPHA,
];

/// Builds the service of the client port: etcd's services, gRPC health and reflection, and the
/// routes built by `http`, which may call those services. The server must also accept HTTP/1.1.
///
/// Calls are counted in `rpcs`, which must be built from [`rpc_names`]. `names` are the host names
/// allowed for browsers, `schemes` the schemes of member URLs, and `logs` the call logs.
pub fn client_service(
    server: Server,
    http: impl FnOnce(Multiplexer) -> axum::Router,
    rpcs: Arc<Rpcs>,
    names: Names,
    schemes: Schemes,
    logs: CallLogs,
) -> ClientService {
    forwarding_service(server, None, http, rpcs, names, schemes, logs)
}

/// Like [`client_service`], but uses `forwarder` to pass on the calls that this member cannot
/// serve.
pub(crate) fn forwarding_service(
    server: Server,
    forwarder: Option<Forwarder>,
    http: impl FnOnce(Multiplexer) -> axum::Router,
    rpcs: Arc<Rpcs>,
    names: Names,
    schemes: Schemes,
    logs: CallLogs,
) -> ClientService {
    let (handle, monitor) = (server.handle().without_store(), server.health().clone());
    let context = etcd::context::Context::new(server);
    let services = Routes::new(etcd::cluster::ClusterService::server(context.clone(), schemes))
        .add_service(etcd::maintenance::MaintenanceService::server(context.clone()))
        .add_service(etcd::lock::LockService::server(context.clone()))
        .add_service(health::HealthService::server(handle, CLIENT_SERVICES, Some(monitor)));
    let services = with_reflection(services, proto::CLIENT_DESCRIPTORS, CLIENT_SERVICES);
    ClientService::new(Multiplexer::new(context, rpcs, logs, services, forwarder, http), names)
}

/// The names of all gRPC methods of the client port, in the order of their metric counters.
pub fn rpc_names() -> impl Iterator<Item = RpcName> {
    methods::METHODS.iter().map(|method| RpcName {
        service: method.service,
        method: method.name,
        kind: method.kind,
    })
}

/// Adds the remaining services of the peer port to `services`, which already holds those of the
/// Raft transport.
pub(crate) fn peer_routes(
    membership: Membership<NoStore>,
    guards: Guards,
    request_vote: RequestVote,
    services: Routes,
) -> Routes {
    let handle = membership.handle().clone();
    let (callers, dialer) = (guards.callers.clone(), guards.call_back.dialer.clone());
    let joins = Arc::new(peer::membership::MembershipService::new(membership, guards));
    let services = services
        .add_service(peer::leadership::LeadershipService::server(
            handle.clone(),
            callers.clone(),
            dialer,
        ))
        .add_service(peer::diagnostics::DiagnosticsService::server(handle.clone(), callers))
        .add_service(MembershipServer::from_arc(Arc::clone(&joins)))
        .add_service(ReplicasServer::from_arc(Arc::clone(&joins)))
        .add_service(peer::registration::Registration::server(joins, request_vote))
        .add_service(health::HealthService::server(handle, PEER_SERVICES, None));
    let services = with_reflection(services, proto::PEER_DESCRIPTORS, PEER_SERVICES);
    let receive = axum::middleware::map_request(peer::limits::receive);
    Routes::from(services.into_axum_router().layer(receive))
}

/// Adds gRPC reflection (`v1` and `v1alpha`). Reflection lists only the services named in `served`.
fn with_reflection(services: Routes, descriptors: &'static [u8], served: &[&str]) -> Routes {
    let builder = || {
        let builder = Builder::configure()
            .register_encoded_file_descriptor_set(descriptors)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            // `tonic_reflection` adds the descriptor of only one version, but both are served.
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(
                tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
            );
        served.iter().fold(builder, |builder, service| builder.with_service_name(*service))
    };
    services
        .add_service(
            builder()
                .build_v1()
                .expect("the descriptors were compiled with this code")
                .max_decoding_message_size(NAME_BYTES_MAX),
        )
        .add_service(
            builder()
                .build_v1alpha()
                .expect("the descriptors were compiled with this code")
                .max_decoding_message_size(NAME_BYTES_MAX),
        )
}
