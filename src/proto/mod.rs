//! etcd's messages, gRPC clients and servers, generated from its definitions.

// `build.rs` compiles all services from `proto/`, so lints for documentation and style are off
// here. Only the modules in files of their own are written by hand. `transport::decode` validates
// the messages of peers, and `api` those of clients.

pub(crate) mod checked;
pub(crate) mod frame;
pub(crate) mod json_nesting;
pub(crate) mod timeout;

/// The `proto.NodeRegistration` service, whose original definition is kept unchanged.
#[doc(hidden)]
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod node {
    tonic::include_proto!("proto");
}

/// `raft.v1.Raft`: the peer protocol.
#[doc(hidden)]
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod raft {
    tonic::include_proto!("raft.v1");
}

/// etcd's v3 services.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// etcd's key-value records and events.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// etcd's users, roles and permissions.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// etcd's server-side locks.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// etcd's server-side elections.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// The messages of OTLP, for a collector of traces.
#[doc(hidden)]
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod otlp {
    tonic::include_proto!("opentelemetry.proto.collector.trace.v1");
}

/// The metadata key in a `ReportReply` for the member's conditions (health facts such as free disk
/// space), as JSON.
pub(crate) const CONDITIONS_KEY: &str = "raft-conditions-bin";

/// The metadata key in a `JoinRequest` for the node's quota and memory limit, as JSON.
pub(crate) const CAPACITY_KEY: &str = "raft-capacity-bin";

/// The metadata key with which a refused join suggests a node id that would be accepted.
pub(crate) const ID_TO_USE_KEY: &str = "raft-id-to-use";

/// The metadata key in a refusal to rebuild a member. It gives the reason: the member may hold the
/// only copy of the data.
pub(crate) const ONLY_COPY_KEY: &str = "raft-only-copy";
/// The metadata key that marks the refusal of an applicant which does not answer at its address.
pub(crate) const NOT_AT_ADDRESS_KEY: &str = "raft-not-at-address";

/// The metadata key that marks the refusal of a new voter because the only voter could form a new
/// cluster alone.
pub(crate) const FORMS_ALONE_KEY: &str = "raft-forms-alone";

/// The metadata key that marks the refusals of a process which is no member yet. Its value tells
/// the caller which process has answered.
pub(crate) const VACANT_KEY: &str = "raft-vacant";

/// The metadata key that marks the refusal of a new member which root has not added. Its value is
/// the cost and the salt of root's password, or empty if that password would not help.
pub(crate) const NOT_ADDED_KEY: &str = "raft-not-added";
/// The metadata key in a `JoinRequest` for the proof of root's password.
pub(crate) const ROOT_PROOF_KEY: &str = "raft-root-proof-bin";

/// The metadata key for the sender's directory id. `instance` is the protocol's name for that id.
pub(crate) const DIRECTORY_ID_KEY: &str = "raft-instance";

/// The metadata key in a `TransferRequest` for the id of the next leader, if an operator chose one.
pub(crate) const TRANSFEREE_KEY: &str = "raft-transferee";

/// The metadata key in a `NodeList` for the hash of the cluster's token, if the member knows it.
pub(crate) const TOKEN_KEY: &str = "raft-cluster-token";

/// The services of the peer port, encoded for reflection.
pub(crate) const PEER_DESCRIPTORS: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/peer_descriptors.bin"));

/// The services of the client port, encoded for reflection.
#[doc(hidden)]
pub const CLIENT_DESCRIPTORS: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/client_descriptors.bin"));
