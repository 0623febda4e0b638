//! Checks that watches on both servers deliver the same events in the same order.

use harness::http::Exchange;
use serde_json::{Value, json};

use crate::Pair;
use crate::generate::Generator;

/// The number of watches that are compared after each history.
const WATCHES: usize = 40;

/// Opens watches with random options on both servers, writes an end marker, and compares the events
/// that the watches receive before that marker.
pub async fn compare_history(pair: &mut Pair, generator: &mut Generator) {
    let mut opened = Vec::new();
    for _ in 0..WATCHES {
        let mut fields = generator.keys();
        fields.insert("start_revision".to_owned(), generator.revision().max(0).into());
        for (name, value) in
            [("prev_kv", json!(true)), ("filters", json!(["NODELETE"])), ("fragment", json!(true))]
        {
            if generator.below(3) == 0 {
                fields.insert(name.to_owned(), value);
            }
        }
        let request = json!({"create_request": fields}).to_string();
        let mut both = [
            pair.theirs.stream("watch", &request).await,
            pair.ours.stream("watch", &request).await,
        ];
        for watch in &mut both {
            assert_eq!(watch.status().await, 200);
        }
        opened.push((request, both));
    }
    // Write every key as the end marker, so that each watch that matches any key gets an event.
    let revision = pair.revision().await;
    for key in ["a", "ab", "b", "b/1", "b/2", "c", "d", "\0", "z\u{ff}"] {
        let key = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, key);
        pair.send("kv/put", &json!({"key": key, "value": "bGFzdA=="}).to_string()).await;
    }
    for (request, [theirs, ours]) in &mut opened {
        let theirs = seen(theirs, revision).await;
        let ours = seen(ours, revision).await;
        assert_eq!(theirs, ours, "the watches got different events: {request}");
    }
}

/// Returns the watch's `created` response, and its events up to `revision` or its cancellation.
async fn seen(watch: &mut Exchange, revision: i64) -> (Value, Vec<Value>) {
    let mut first = None;
    let mut events = Vec::new();
    while let Some(line) = watch.line().await {
        let mut line: Value = serde_json::from_str(&line).expect("JSON");
        let result = &mut line["result"];
        if result["created"] == true && first.is_none() {
            let header = result.as_object_mut().expect("a message").remove("header");
            let empty = request_is_empty(result);
            if !empty {
                result["revision"] = header.unwrap_or_default()["revision"].take();
            }
            first = Some(result.clone());
            if empty {
                break;
            }
            continue;
        }
        if result["canceled"] == true {
            result.as_object_mut().expect("a message").remove("header");
            events.push(result.clone());
            break;
        }
        for event in result["events"].as_array().cloned().unwrap_or_default() {
            let at = event["kv"]["mod_revision"].as_str().and_then(|text| text.parse().ok());
            let at: i64 = at.expect("every event has a revision");
            if at > revision {
                return (first.unwrap_or_default(), events);
            }
            events.push(event);
        }
    }
    (first.unwrap_or_default(), events)
}

fn request_is_empty(created: &Value) -> bool {
    created["canceled"] == true
}
