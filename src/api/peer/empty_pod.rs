//! The peer port of a pod that has no data, and is no member yet (`start::pod`).
//!
//! It answers every call with `UNAVAILABLE`, so members of any release take the pod for one that is
//! down. Other pods recognise the answer by its metadata.

use tonic::Status;
use tonic::service::Routes;

use crate::net::address::HostPort;

/// The metadata with the pod's peer address.
const EMPTY_POD: &str = "raft-vacant";

/// The only routes of the port at `address`.
pub(crate) fn routes(address: &HostPort) -> Routes {
    let mut status = Status::unavailable("this pod is empty, and is no member yet");
    status.metadata_mut().insert(EMPTY_POD, address.as_str().parse().expect("an address is ASCII"));
    let answer = move || std::future::ready(status.clone().into_http::<axum::body::Body>());
    Routes::from(axum::Router::new().fallback(answer))
}

/// The address of the pod, if `status` is the answer of such a pod.
pub(crate) fn address_in(status: &Status) -> Option<&str> {
    status.metadata().get(EMPTY_POD)?.to_str().ok()
}
