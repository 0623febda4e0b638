//! `v3lockpb.Lock`.

use tonic::{Code, Request, Response, Status};

use crate::handlers::Error;
use crate::proto::v3lockpb as pb;
use crate::proto::v3lockpb::lock_server::{Lock, LockServer};

use super::context::Context;
use super::context::caller;
use super::error::to_status;

/// Implements `v3lockpb.Lock`.
pub(crate) struct LockService {
    context: Context,
}

impl LockService {
    pub(crate) fn server(context: Context) -> LockServer<Self> {
        let decode_max = context.decode_bytes_max();
        LockServer::new(Self { context }).max_decoding_message_size(decode_max)
    }
}

/// Converts a lock or election `error` to a status with the code `UNKNOWN`, as etcd does. Only
/// `UNAVAILABLE` keeps its code, so that clients retry the call at another member.
pub(super) fn uncoded(error: impl Into<Error>) -> Status {
    let status = to_status(error);
    if status.code() == Code::Unavailable { status } else { Status::unknown(status.message()) }
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(
        &self,
        request: Request<pb::LockRequest>,
    ) -> Result<Response<pb::LockResponse>, Status> {
        let caller = caller(&request);
        let pb::LockRequest { name, lease } = request.into_inner();
        let locked = self.context.server.lock(&caller, &name, lease).await.map_err(uncoded)?;
        let (revision, key) = locked.response;
        let header = Some(self.context.header(revision, locked.term));
        Ok(Response::new(pb::LockResponse { header, key }))
    }

    async fn unlock(
        &self,
        request: Request<pb::UnlockRequest>,
    ) -> Result<Response<pb::UnlockResponse>, Status> {
        let caller = caller(&request);
        let pb::UnlockRequest { key } = request.into_inner();
        let unlocked = self.context.server.unlock(&caller, key).await.map_err(uncoded)?;
        let header = Some(self.context.header(unlocked.response.revision, unlocked.term));
        Ok(Response::new(pb::UnlockResponse { header }))
    }
}
