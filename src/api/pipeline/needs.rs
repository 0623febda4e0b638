//! Classifies calls by what the local member needs to serve them, such as data or a quorum.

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

/// The key that `etcdctl endpoint health` reads. This read is never forwarded, because operators
/// rely on its result to decide whether it is safe to stop the next member.
const HEALTH_KEY: &[u8] = b"health";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// The call is about the local member, so it cannot be forwarded.
    ThisMember,
    /// The call is a health check's linearizable read, so this member must be able to commit.
    OwnQuorum,
    Membership,
    /// The call needs only the local store, which may be somewhat stale.
    Data,
    /// The call needs a local store that follows the cluster's.
    Changes,
    /// The call needs the leader, but no commit and no local disk.
    Leader,
    Quorum,
}

impl Needs {
    /// Whether the call is answered from the local store without a check that the store is current.
    pub(super) fn may_be_stale(self) -> bool {
        matches!(self, Self::Membership | Self::Data | Self::Changes)
    }

    /// Determines what `request` needs.
    ///
    /// A unary message that may be forwarded is always read here. An oversized message then fails
    /// with the proper error, instead of breaking a stream in the tunnel.
    pub(super) async fn of(method: &Method, request: &mut Request<Body>) -> Result<Self, Status> {
        let of_read = |is_serializable| if is_serializable { Self::Data } else { Self::Quorum };
        Ok(match method.name {
            _ if method.is(OWN) => Self::ThisMember,
            "Watch" => Self::Changes,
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
            "LeaseKeepAlive" => Self::Leader,
            _ => peek(request).await.map(|_| Self::Quorum)?,
        })
    }
}

/// Returns the request's single message, and leaves it in the body. Reading one frame is enough,
/// because `request_body` and the gateway deliver the whole message at once.
async fn peek(request: &mut Request<Body>) -> Result<Bytes, Status> {
    let first = request.body_mut().frame().await.transpose()?;
    let data = first.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
    *request.body_mut() = Body::new(Full::new(data.clone()));
    frame::payload(data, usize::MAX)
}
