//! The peer port of a process that is no member yet: an empty pod (`start::pod`), or an applicant
//! (`node::survey::applicants`).
//!
//! The port answers every call with `UNAVAILABLE`, so members of any release treat the process as
//! down. A label in the metadata of that status tells the caller which process has answered.

use tonic::Status;
use tonic::service::Routes;

use crate::net::address::HostPort;
use crate::net::address_token::AddressToken;
use crate::proto::VACANT_KEY;

const APPLICANT: &str = "applicant-";

/// Builds the routes of the empty pod at `address`. Its label is that address.
pub(crate) fn pod_routes(address: &HostPort) -> Routes {
    routes("this pod has no data, and is not a member yet", address.as_str())
}

/// Builds the routes of the applicant whose join requests carry `token`.
pub(crate) fn applicant_routes(token: AddressToken) -> Routes {
    routes("that process waits for its cluster to accept or to rebuild it", &applicant_label(token))
}

pub(crate) fn applicant_label(token: AddressToken) -> String {
    format!("{APPLICANT}{}", token.hash())
}

/// Whether `label` is an applicant's. A pod's label is an address, and so has a colon.
pub(crate) fn is_applicant(label: &str) -> bool {
    label.starts_with(APPLICANT) && !label.contains(':')
}

fn routes(message: &str, label: &str) -> Routes {
    let mut status = Status::unavailable(message);
    status.metadata_mut().insert(VACANT_KEY, label.parse().expect("a label is ASCII"));
    let answer = move || std::future::ready(status.clone().into_http::<axum::body::Body>());
    Routes::from(axum::Router::new().fallback(answer))
}

/// The label, if `status` came from a vacant port.
pub(crate) fn label_in(status: &Status) -> Option<&str> {
    status.metadata().get(VACANT_KEY)?.to_str().ok()
}
