//! The console: `/`, and its files below `/console/`. They are served as they stand in this folder,
//! without a build step or an external resource.
//!
//! The console reads the cluster from `/cluster`, and everything else through the JSON gateway and
//! `api::console`, so it has exactly the permissions of its user.

mod manual;

use std::fmt::Write as _;

use axum::extract::{Path, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};

use crate::node::Member;

use super::Admin;

macro_rules! files {
    ($($name:literal,)*) => { [$(($name, include_str!($name)),)*] };
}

const PAGE: &str = include_str!("index.html");
const HTML: &str = "text/html; charset=utf-8";
/// The content security policy of the manual's pages, which have no script.
const MANUAL_POLICY: &str =
    "default-src 'none'; style-src 'self'; img-src 'self'; frame-ancestors 'none'";

const FILES: &[(&str, &str)] = &files![
    "actions.js",
    "advice.js",
    "app.js",
    "cluster/axis.js",
    "cluster/history.js",
    "cluster/lanes.js",
    "cluster/logs.js",
    "cluster/plots.js",
    "cluster/view.js",
    "console.css",
    "icon.svg",
    "keys/detail.js",
    "keys/diff.js",
    "keys/editor.js",
    "keys/kubernetes.js",
    "keys/listing.js",
    "keys/live.js",
    "keys/revert.js",
    "keys/scan.js",
    "keys/undo.js",
    "keys/usage.js",
    "keys/value.js",
    "keys/view.js",
    "leases.js",
    "lib/bytes.js",
    "lib/dom.js",
    "lib/export.js",
    "lib/feed.js",
    "lib/format.js",
    "lib/gateway.js",
    "lib/query.js",
    "lib/router.js",
    "lib/session.js",
    "lib/widgets.js",
    "manual.css",
    "users.js",
];

pub(super) async fn page(State(admin): State<Admin>) -> Response {
    let policy = policy(&admin.server.handle().members());
    let policy = HeaderValue::from_str(&policy).expect("the policy contains only visible ASCII");
    ([(header::CONTENT_SECURITY_POLICY, policy)], served(HTML, PAGE)).into_response()
}

pub(super) async fn file(Path(path): Path<String>) -> Response {
    match path.strip_prefix("docs/").and_then(manual::find) {
        Some(manual::Found::Page(page)) => {
            let policy = [(header::CONTENT_SECURITY_POLICY, MANUAL_POLICY)];
            return (policy, served(HTML, page)).into_response();
        }
        Some(manual::Found::Redirect(url)) => return Redirect::to(&url).into_response(),
        None => {}
    }
    let Some((name, content)) = FILES.iter().find(|(name, _)| *name == path) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let content_type = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    served(content_type, *content)
}

/// Builds the response for a file. Caching is off, so a page never mixes modules of two releases.
fn served(content_type: &'static str, content: impl IntoResponse) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, content).into_response()
}

/// The console's content security policy. The page may run only its own scripts, and cannot turn a
/// string into markup or code. It may connect to this member, and to other members for failover.
fn policy(members: &[Member]) -> String {
    let mut policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      require-trusted-types-for 'script'; trusted-types 'none'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      connect-src 'self'"
        .to_owned();
    let addresses = members.iter().flat_map(|member| &member.client_addrs);
    // List only addresses of the form `host:port`. A bare scheme such as `https:` would permit
    // every host, and the policy syntax does not support IPv6 addresses.
    let is_host_and_port = |address: &&String| {
        address.split_once(':').is_some_and(|(host, port)| {
            let is_host_char =
                |letter: char| letter.is_ascii_alphanumeric() || ".-_".contains(letter);
            !host.is_empty() && host.chars().all(is_host_char) && port.parse::<u16>().is_ok()
        })
    };
    for address in addresses.filter(is_host_and_port) {
        write!(policy, " {address}").expect("writing to a string succeeds");
    }
    policy
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::NodeId;

    #[test]
    fn every_imported_module_is_served() {
        let mut imports = 0;
        for (name, content) in FILES {
            let folder = &name[..name.find('/').map_or(0, |slash| slash + 1)];
            for rest in content.split(" from \"").skip(1) {
                let relative = rest.split('"').next().expect("a first part");
                // Folders are only one level deep, so `../` always leads to the root.
                let path = match relative.strip_prefix("./") {
                    Some(beside) => format!("{folder}{beside}"),
                    None => relative.replacen("../", "", 1),
                };
                assert!(FILES.iter().any(|(name, _)| *name == path), "{name} imports {path}");
                imports += 1;
            }
        }
        assert!(imports > FILES.len(), "only {imports} imports were found");
    }

    #[test]
    fn content_security_policy_lists_only_well_formed_member_addresses() {
        let member = |addr: &str| Member {
            id: NodeId::new(1).expect("positive"),
            name: String::new(),
            peer_addr: String::new(),
            client_addrs: vec![addr.to_owned()],
            learner: false,
            replica: false,
        };
        let members = ["node1:2379", "[::1]:2379", "https:", "x; script-src *"].map(member);
        let policy = policy(&members);
        assert!(policy.ends_with("connect-src 'self' node1:2379"), "{policy}");
    }
}
