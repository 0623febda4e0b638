//! The routes below `/console/api/`: reads that the console needs and etcd's API does not offer.
//!
//! The routes use the JSON gateway's conventions: the token is in `Authorization`, bytes are in
//! base64, revisions are strings, and an error has a gRPC code. All routes read the local store.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use serde::{Deserialize, Deserializer, de};
use serde_json::{Value, json};
use tonic::Code;

use crate::handlers::{Error, Server};
use crate::kv::usage::{Grouping, Usage};
use crate::kv::{Access, Permission, PermissionKind, RangeRequest};

use super::etcd::context::caller_of;
use super::etcd::error::to_status;

pub(crate) fn router(server: Server) -> Router {
    Router::new()
        .route("/console/api/access", post(access))
        .route("/console/api/usage", post(usage))
        .route("/console/api/changes", post(changes))
        .route("/console/api/revision", post(revision))
        .with_state(server)
}

type Answer = Result<Json<Value>, Refusal>;

struct Refusal(Error);

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = to_status(self.0);
        let http = match status.code() {
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let body = json!({"code": status.code() as i32, "message": status.message()});
        (http, Json(body)).into_response()
    }
}

fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    STANDARD.decode(String::deserialize(from)?).map(Bytes::from).map_err(de::Error::custom)
}

async fn access(State(server): State<Server>, headers: HeaderMap) -> Answer {
    let known = server.known_permissions(&caller_of(&headers, None)).await.map_err(Refusal)?;
    let except = |excluded: PermissionKind| -> Vec<Value> {
        let range = |permission: &Permission| {
            let (key, range_end) =
                (STANDARD.encode(&permission.key), STANDARD.encode(&permission.range_end));
            json!({"key": key, "range_end": range_end})
        };
        known.iter().flatten().filter(|permission| permission.kind != excluded).map(range).collect()
    };
    Ok(Json(json!({
        "is_admin": known.is_none(),
        "reads": except(PermissionKind::Write),
        "writes": except(PermissionKind::Read),
    })))
}

#[derive(Deserialize)]
struct UsageRequest {
    #[serde(deserialize_with = "from_base64")]
    key: Bytes,
    #[serde(default, deserialize_with = "from_base64")]
    range_end: Bytes,
    prefix_bytes: Option<usize>,
    #[serde(default)]
    live_first: bool,
}

async fn usage(
    State(server): State<Server>,
    headers: HeaderMap,
    Json(request): Json<UsageRequest>,
) -> Answer {
    let UsageRequest { key, range_end, prefix_bytes, live_first } = request;
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let caller = caller_of(&headers, None);
    let grouping = Grouping { prefix_bytes, live_first };
    let children = server.usage(&caller, range, grouping).await.map_err(Refusal)?;
    let shown = |path: &[u8], is_folder: bool, usage: Usage| {
        json!({
            "path": STANDARD.encode(path),
            "is_folder": is_folder,
            "keys": usage.keys,
            "live_bytes": usage.live_bytes,
            "history_bytes": usage.history_bytes,
            "modified": usage.modified.to_string(),
        })
    };
    let largest: Vec<_> = children
        .largest
        .iter()
        .map(|child| shown(&child.path, child.is_folder, child.usage))
        .collect();
    let total = shown(b"", true, children.total);
    Ok(Json(json!({"total": total, "count": children.count, "largest": largest})))
}

#[derive(Deserialize)]
struct ChangesRequest {
    #[serde(deserialize_with = "from_base64")]
    key: Bytes,
    limit: usize,
}

async fn changes(
    State(server): State<Server>,
    headers: HeaderMap,
    Json(ChangesRequest { key, limit }): Json<ChangesRequest>,
) -> Answer {
    let caller = caller_of(&headers, None);
    let changes = server.changes_of(&caller, key, limit).await.map_err(Refusal)?;
    let shown = changes.into_iter().map(|change| {
        json!({
            "revision": change.revision.to_string(),
            "version": change.version.to_string(),
            "at_ms": server.revision_times().time_of(change.revision),
        })
    });
    Ok(Json(shown.collect()))
}

#[derive(Deserialize)]
struct RevisionRequest {
    at_ms: u64,
}

async fn revision(
    State(server): State<Server>,
    headers: HeaderMap,
    Json(RevisionRequest { at_ms }): Json<RevisionRequest>,
) -> Answer {
    let caller = caller_of(&headers, None);
    server.authorize(&caller, Access::Anything).await.map(drop).map_err(Refusal)?;
    let revision = server.revision_times().revision_at(at_ms);
    Ok(Json(json!({"revision": revision.map(|revision| revision.to_string())})))
}
