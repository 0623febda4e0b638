//! Requests of the KV service.

use raft_node::proto::etcdserverpb as pb;
use tonic::{Code, Status};

use crate::{Cluster, Options};

pub async fn lone() -> Cluster {
    Cluster::start(Options::single()).await
}

/// The keys from `key` up to `end`.
pub fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..pb::RangeRequest::default()
    }
}

pub fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.expect("every answer has a header").revision
}

#[track_caller]
pub fn refused<T: std::fmt::Debug>(answer: Result<T, Status>, code: Code, text: &str) {
    let status = answer.expect_err("must be refused");
    assert_eq!((status.code(), status.message()), (code, text));
}

pub fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..pb::PutRequest::default()
    }
}
