//! What a member must have to answer a call itself.

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use tonic::Status;
use tonic::body::Body;

use crate::api::etcd::context::decode;
use crate::api::etcd::{convert, txn_ops};
use crate::proto::etcdserverpb as pb;
use crate::proto::frame;

use super::methods::{Method, OWN};

/// `etcdctl endpoint health` reads this key. Operators stop the next member on that command's word,
/// so no other member may answer the read.
const HEALTH_KEY: &[u8] = b"health";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// The call asks about this very member.
    ThisMember,
    /// A linearizable read that judges this member's health.
    OwnQuorum,
    Membership,
    /// The member's own store, which may be somewhat behind.
    Data,
    Quorum,
}

impl Needs {
    /// Reads the request's single message, and puts the message back. So an oversized message gets
    /// its own error here, and does not break a stream of the tunnel.
    pub(super) async fn of(method: &Method, request: &mut Request<Body>) -> Result<Self, Status> {
        let of_read = |is_serializable| if is_serializable { Self::Data } else { Self::Quorum };
        Ok(match method.name {
            _ if method.is(OWN) => Self::ThisMember,
            "Watch" => Self::Data,
            "Range" | "RangeStream" => {
                let range: pb::RangeRequest = decode(peek(request).await?)?;
                if range.key == HEALTH_KEY && range.range_end.is_empty() && !range.serializable {
                    Self::OwnQuorum
                } else {
                    of_read(range.serializable)
                }
            }
            "Txn" => {
                let message = peek(request).await?;
                txn_ops::check(&message)?;
                of_read(convert::is_serializable(&decode(message)?))
            }
            "MemberList" => {
                let pb::MemberListRequest { linearizable } = decode(peek(request).await?)?;
                if linearizable { Self::Quorum } else { Self::Membership }
            }
            "LeaseKeepAlive" => Self::Quorum,
            _ => peek(request).await.map(|_| Self::Quorum)?,
        })
    }
}

/// The single message of a request, which `request_body` and the gateway deliver in one piece.
async fn peek(request: &mut Request<Body>) -> Result<Bytes, Status> {
    let first = request.body_mut().frame().await.transpose()?;
    let data = first.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
    *request.body_mut() = Body::new(Full::new(data.clone()));
    frame::payload(data, usize::MAX)
}
