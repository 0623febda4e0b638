//! The state that all handlers share: the operations of the store, and what they need to check
//! permissions and to fill the header of a response.

use prost::Message;
use tonic::{Request, Response, Status};

use crate::api::pipeline::response_body::Handover;
use crate::kv::Access;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::raft::Term;
use crate::server::{Reservation, Server};

use super::encode::Parts;
use super::error::to_status;
use super::identity::caller;

/// Gives handlers access to the node.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) server: Server,
    cluster_id: u64,
    member_id: u64,
}

impl Context {
    pub(crate) fn new(server: Server) -> Self {
        let status = server.handle().status();
        let (cluster_id, member_id) = (status.cluster_id, status.node_id.get());
        Self { server, cluster_id, member_id }
    }

    /// The largest request that is decoded.
    pub(crate) fn decode_bytes_max(&self) -> usize {
        decode_bytes_max(&self.server)
    }

    /// Refuses a call if its user does not have the permission for it.
    pub(crate) async fn authorize<T>(
        &self,
        request: &Request<T>,
        access: Access<'_>,
    ) -> Result<(), Status> {
        // Taken from the request before the `await`, since the request may not be `Sync`.
        let caller = caller(request);
        self.server.authorize(&caller, access).await.map(drop).map_err(to_status)
    }

    /// The header of a response at `revision`, in `term`.
    pub(crate) fn header(&self, revision: i64, term: Term) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: term.0,
        }
    }

    /// The response with `message`, which keeps the memory reserved for it until the client has
    /// taken it.
    pub(crate) fn respond<M: Message + Default>(
        &self,
        message: M,
        reservation: Option<Reservation>,
    ) -> Result<Response<M>, Status> {
        match reservation {
            None => Ok(Response::new(message)),
            Some(reservation) => {
                let parts = Parts::message(&message);
                Handover::response(self.server.response_memory(), reservation, parts)
            }
        }
    }

    /// The header of a response at `revision`, in the present term.
    pub(super) fn header_now(&self, revision: i64) -> ResponseHeader {
        self.header(revision, self.server.handle().status().term)
    }
}

/// The largest request that is decoded: somewhat more than the largest command. So a command that
/// is a little too large gets etcd's error, and only a larger one gets that of gRPC.
pub(crate) fn decode_bytes_max(server: &Server) -> usize {
    const ENVELOPE_BYTES_MAX: usize = 512 * 1024;
    server.handle().limits().request_bytes_max + ENVELOPE_BYTES_MAX
}
