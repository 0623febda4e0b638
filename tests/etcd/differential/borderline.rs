//! Requests at the limits of what is valid: those of `borderline.txt`, and some that are too long
//! to write down.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

/// Three value sizes: just within the request limit, just over it, and over the gRPC message limit.
const VALUE_BYTES: [usize; 3] = [1_572_000, 1_572_864, 2_200_000];

/// Two transaction sizes: the maximum number of operations, and one above the maximum.
const TXN_OPS: [usize; 2] = [128, 129];

/// All requests, each with its path.
pub fn requests() -> Vec<(String, String)> {
    let written = include_str!("borderline.txt").lines();
    let written = written.filter(|line| !line.starts_with('#')).map(|line| {
        let (path, body) = line.split_once(' ').unwrap_or((line, ""));
        (path.trim_matches('/').to_owned(), body.to_owned())
    });
    let mut requests: Vec<_> = written.collect();
    for bytes in VALUE_BYTES {
        let value = BASE64_STANDARD.encode(vec![b'v'; bytes]);
        let body = json!({"key": "YQ==", "value": value}).to_string();
        requests.push(("kv/put".to_owned(), body));
    }
    for ops in TXN_OPS {
        let op =
            |at: usize| json!({"request_range": {"key": BASE64_STANDARD.encode(at.to_string())}});
        let success: Vec<_> = (0..ops).map(op).collect();
        requests.push(("kv/txn".to_owned(), json!({"success": success}).to_string()));
    }
    requests
}
