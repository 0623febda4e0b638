//! The peer port of a pod that has no data and is not a member yet (`start::pod`).
//!
//! The port answers every call with `UNAVAILABLE`, so members of any release treat the pod as down.
//! Other pods recognise an empty pod by the metadata of that status.

use tonic::Status;
use tonic::service::Routes;

use crate::net::address::HostPort;

/// The metadata key that marks an empty pod's status. Its value is the pod's peer address.
const EMPTY_POD: &str = "raft-vacant";

/// Builds the routes of the empty pod at `address`, which refuse every call.
pub(crate) fn routes(address: &HostPort) -> Routes {
    let mut status = Status::unavailable("this pod has no data, and is not a member yet");
    status.metadata_mut().insert(EMPTY_POD, address.as_str().parse().expect("an address is ASCII"));
    let answer = move || std::future::ready(status.clone().into_http::<axum::body::Body>());
    Routes::from(axum::Router::new().fallback(answer))
}

/// The pod's peer address, if `status` came from an empty pod.
pub(crate) fn address_in(status: &Status) -> Option<&str> {
    status.metadata().get(EMPTY_POD)?.to_str().ok()
}
