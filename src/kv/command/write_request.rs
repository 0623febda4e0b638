//! Pairs each request type that converts to a [`Command`] with its response type. A caller that
//! proposes a request thus gets a typed response instead of the [`Response`] enum.

use crate::kv::auth::{AuthRequest, AuthResponse};
use crate::kv::read::found::Found;
use crate::kv::types::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    DeleteRangeResponse, HashCheckRequest, HashCheckResponse, HashReportRequest,
    HashReportResponse, LeaseCheckpointRequest, LeaseCheckpointResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, Response,
    TxnRequest, TxnResponse,
};

use super::Command;

/// A request that can be proposed as a [`Command`] and has a typed response.
pub trait WriteRequest: Into<Command> {
    /// The type of the response.
    type Response;

    /// Extracts the response. Panics if `response` belongs to another kind of command.
    fn from_response(response: Response<Found>) -> Self::Response;
}

/// Implements [`WriteRequest`] for requests. The variants of [`Command`] and [`Response`] have the
/// same name.
macro_rules! write_requests {
    ($($variant:ident($request:ty) -> $response:ty;)*) => {
        $(
            impl From<$request> for Command {
                fn from(request: $request) -> Self {
                    Self::$variant(request)
                }
            }

            impl WriteRequest for $request {
                type Response = $response;

                fn from_response(response: Response<Found>) -> $response {
                    match response {
                        Response::$variant(response) => response,
                        other => panic!("the response does not match the command: {other:?}"),
                    }
                }
            }
        )*
    };
}

write_requests! {
    Put(PutRequest) -> PutResponse;
    DeleteRange(DeleteRangeRequest) -> DeleteRangeResponse<Found>;
    Txn(TxnRequest) -> TxnResponse<Found>;
    Compact(CompactionRequest) -> CompactionResponse;
    LeaseGrant(LeaseGrantRequest) -> LeaseGrantResponse;
    LeaseRevoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
    LeaseCheckpoint(LeaseCheckpointRequest) -> LeaseCheckpointResponse;
    Alarm(AlarmRequest) -> AlarmResponse;
    HashCheck(HashCheckRequest) -> HashCheckResponse;
    HashReport(HashReportRequest) -> HashReportResponse;
    Auth(AuthRequest) -> AuthResponse;
}
