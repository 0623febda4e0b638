//! Starts a member, and calls its JSON gateway.

use serde_json::Value;

use crate::http::{Answer, post};
use crate::{Cluster, Options};

pub fn value(answer: &Answer) -> Value {
    serde_json::from_str(&answer.body).unwrap_or_else(|_| panic!("no JSON: {answer:?}"))
}

pub async fn single() -> (Cluster, String) {
    let mut cluster = Cluster::start(Options::single()).await;
    cluster.client(1).surely_put("settled", "yes").await;
    let addr = cluster.member(1).client_addr.clone();
    (cluster, addr)
}

pub async fn called(addr: &str, path: &str, body: &Value) -> Value {
    let answer = post(addr, path, &body.to_string()).await;
    assert_eq!(answer.status, 200, "{path} {body}: {answer:?}");
    assert!(answer.head.contains("content-type: application/json"), "{answer:?}");
    assert!(answer.head.contains("grpc-metadata-content-type: application/grpc"), "{answer:?}");
    value(&answer)
}
