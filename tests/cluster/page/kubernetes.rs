//! Tests how the console displays values that `kube-apiserver` wrote.

use serde_json::json;

use super::{base64, call, single};

/// Encodes `bytes` as the protobuf field `number`.
fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &bytes.to_vec(), &mut encoded);
    encoded
}

/// Encodes a Kubernetes object whose messages are nested `depth` levels deep.
fn nested(depth: usize) -> Vec<u8> {
    let body = (0..depth).fold(b"core".to_vec(), |inner, _| field(2, &inner));
    [b"k8s\0".to_vec(), field(1, &field(2, b"Onion")), field(2, &body)].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_decodes_kubernetes_objects_and_shows_malformed_objects_as_hex() {
    let (browser, _cluster, addr) = single().await;
    for line in include_str!("../../fixtures/kubernetes-objects.jsonl").lines() {
        call(&addr, "kv/put", serde_json::from_str(line).expect("JSON")).await;
    }
    browser.open(&addr, "keys?key=/registry/deployments/shop/web").await;
    let summary = "Kind\nDeployment\nName\nweb\nNamespace\nshop\nLabels\napp=web, tier=front";
    browser.shows(".object dl", summary).await;
    browser.shows(".tree", "web:1.10").await;
    browser.press("Version 2").await;
    let added = "return [...document.querySelectorAll('.diff ins')].map((ins) => ins.innerText) \
        .filter((line) => !line.includes('managedFields')).join() === arguments[0]";
    browser.until(added, &[r#"+ metadata.generation: 2,+ 2.1: 5,+ 2.3.2.2.2: "web:1.10""#]).await;

    browser.open(&addr, "keys?key=/registry/configmaps/shop/page").await;
    browser.shows(".tree", "<b>Grüße</b>\n<img src=x>").await;
    browser.open(&addr, "keys?key=/registry/secrets/shop/login").await;
    browser.shows("#detail", "Kubernetes has encrypted this value (aescbc").await;

    let hex = "000000  6b 38 73 00";
    for (key, value, shown) in [
        ("deep", nested(5000), hex),
        ("shallow", nested(20), "\"core\""),
        ("cut", nested(20)[..30].to_vec(), hex),
    ] {
        call(&addr, "kv/put", json!({"key": base64(key), "value": base64(value)})).await;
        browser.open(&addr, &format!("keys?key={key}")).await;
        browser.shows("#detail h2", key).await;
        browser.shows("#detail .value", shown).await;
    }
}
