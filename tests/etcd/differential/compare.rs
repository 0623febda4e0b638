//! The differences that are allowed between two responses, and why.

use std::fmt;

use harness::http::Answer;
use serde_json::Value;

/// A difference between two responses that should be equal.
pub struct Difference {
    /// The part that differs.
    pub what: &'static str,
    /// The differing part of etcd's response.
    pub theirs: String,
    /// The differing part of raft-node's response.
    pub ours: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} differs\netcd: {}\nhere: {}", self.what, self.theirs, self.ours)
    }
}

/// How the answers to a request at `path` differ, if they do.
pub fn differ(path: &str, theirs: &Answer, ours: &Answer) -> Option<Difference> {
    let whole = |what| {
        let shown = |answer: &Answer| format!("{} {}", answer.status, answer.body.trim_end());
        Some(Difference { what, theirs: shown(theirs), ours: shown(ours) })
    };
    if theirs.status != ours.status {
        return whole("the status code");
    }
    let content_type = |answer: &Answer| answer.header("content-type").unwrap_or("").to_owned();
    if content_type(theirs) != content_type(ours) {
        return Some(Difference {
            what: "the content type",
            theirs: content_type(theirs),
            ours: content_type(ours),
        });
    }
    let [of_theirs, of_ours] = [theirs, ours].map(|answer| comparable(path, &answer.body));
    if of_theirs == of_ours { None } else { whole("the body") }
}

/// The JSON values of a body, without the fields that may differ.
pub fn comparable(path: &str, body: &str) -> Vec<Value> {
    let values = serde_json::Deserializer::from_str(body).into_iter::<Value>();
    let values: Result<Vec<Value>, _> = values.collect();
    let Ok(values) = values else { return vec![Value::from(body.trim_end())] };
    values.into_iter().map(|value| normalise(path, value)).collect()
}

fn normalise(path: &str, mut value: Value) -> Value {
    mask_ids(&mut value);
    // If a stream fails at once, etcd wraps the error in a line of the stream. Unwrap it.
    if value["error"].is_object() {
        value = value["error"].take();
    }
    let Some(object) = value.as_object_mut() else { return value };
    if object.contains_key("code") {
        // Ignore `error`, where etcd 3.5 repeats the message. raft-node omits it, as etcd 3.6 does.
        object.remove("error");
        // Mask the text of a parse error, because the servers use different JSON parsers.
        if object["code"] == 3 && is_parse_error(&object["message"]) {
            object.insert("message".to_owned(), Value::from("not understood"));
        }
    }
    if path == "lease/timetolive" || path == "kv/lease/timetolive" {
        // Mask the remaining TTL, because a second may pass between the two requests.
        let remaining = object.get("TTL").and_then(Value::as_str).map(str::to_owned);
        if remaining.is_some_and(|ttl| ttl != "-1") {
            object.insert("TTL".to_owned(), Value::from("some"));
        }
    }
    for list in ["leases", "keys", "perm"] {
        // Sort these lists, because their order depends on a hash map or, for the permissions on
        // one key, on the order of insertion.
        if let Some(Value::Array(rows)) = object.get_mut(list) {
            rows.sort_by_key(ToString::to_string);
        }
    }
    value
}

/// Masks ids and terms, which differ between clusters.
fn mask_ids(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::Object(header)) = fields.get_mut("header") {
                for field in ["cluster_id", "member_id", "raft_term"] {
                    header.remove(field);
                }
            }
            fields.values_mut().for_each(mask_ids);
        }
        Value::Array(values) => values.iter_mut().for_each(mask_ids),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn is_parse_error(message: &Value) -> bool {
    message.as_str().is_some_and(|message| !message.starts_with("etcdserver: "))
}
