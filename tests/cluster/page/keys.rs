//! Browsing and changing keys.

use serde_json::json;

use super::{base64, call, enable_users, single};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_edit_does_not_overwrite_a_concurrent_change() {
    let (browser, cluster, addr) = single().await;
    let client = cluster.client(1);
    browser.open(&addr, "keys").await;
    browser.press("New key").await;
    browser.fill("#name", "/app/limit").await;
    browser.fill("#value", r#"{"id":18446744073709551615}"#).await;
    browser.press("Save").await;
    browser.shows("pre.value", r#"  "id": 18446744073709551615"#).await;

    browser.press("Edit").await;
    browser.fill("#value", "mine").await;
    client.surely_put("/app/limit", "theirs").await;
    // Wait until the page has seen the new revision. Saving must still report the conflict.
    browser.shows("#detail", "Version 2").await;
    browser.press("Save").await;
    browser.shows("dialog", "Replace valid JSON with broken JSON?").await;
    browser.press("Save anyway").await;
    browser.shows(".conflict", "Another client has changed this key meanwhile").await;
    browser.shows(".conflict ins", "theirs").await;
    assert_eq!(client.sure_value("/app/limit").await.expect("a value"), b"theirs");
    browser.press("Overwrite").await;
    browser.press("Version 3").await;
    browser.shows(".version del", "theirs").await;
    assert_eq!(client.sure_value("/app/limit").await.expect("a value"), b"mine");

    browser.press("Delete all").await;
    browser.shows("dialog", "Delete 1 key?").await;
    client.surely_put("/app/late", "").await;
    browser.press("Delete 1 key").await;
    browser.shows("dialog", "Nothing was deleted").await;
    browser.press("Cancel").await;
    browser.press("Delete all").await;
    browser.press("Delete 2 keys").await;
    browser.shows("#detail", "This key does not exist").await;
    assert_eq!(client.sure_value("/app/late").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_html_binary_and_large_data_as_plain_text() {
    const HTML: &str = "<img src=x onerror=alert(1)><b>bold";
    let (browser, _cluster, addr) = single().await;
    let large = format!("large{}end", "x".repeat(1_000_000));
    let binary: &[u8] = b"bin\xff\xc3(\\x41\r\n\0";
    let pairs: [(&[u8], &[u8]); 4] = [
        (HTML.as_bytes(), HTML.as_bytes()),
        (binary, binary),
        (b"heavy", large.as_bytes()),
        (large.as_bytes(), b"of the large key"),
    ];
    for (key, value) in pairs {
        call(&addr, "kv/put", json!({"key": base64(key), "value": base64(value)})).await;
    }
    browser.open(&addr, "keys").await;

    browser.press(HTML).await;
    browser.shows("#detail h2", HTML).await;
    browser.shows("pre.value", HTML).await;
    browser.counts("main img, .entries b, #detail b", 0).await;

    browser.press(r"bin\xff\xc3(\\x41\x0d\x0a\x00").await;
    browser.shows("pre.value", "62 69 6e ff c3 28 5c 78 34 31 0d 0a 00").await;
    browser.press("Edit").await;
    browser.press("Save").await;
    browser.shows("#detail", "Version 2").await;
    let saved = call(&addr, "kv/range", json!({"key": base64(binary)})).await;
    assert_eq!(saved["kvs"][0]["value"], base64(binary));

    browser.press("heavy").await;
    browser.press("Only the beginning is shown").await;
    browser.shows("pre.value", "xxxend").await;

    browser.press("largexxx").await;
    browser.shows("pre.value", "of the large key").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_key_tree_paginates_large_folders() {
    let (browser, _cluster, addr) = single().await;
    // Every eleventh folder has more keys than one read returns.
    let keys = (0..70).flat_map(|folder| {
        let count = if folder % 11 == 9 { 60 } else { 2 };
        (0..count).map(move |key| format!("/t/{folder:03}/{key}"))
    });
    let puts: Vec<_> = keys.map(|key| json!({"request_put": {"key": base64(key)}})).collect();
    for some in puts.chunks(128) {
        call(&addr, "kv/txn", json!({"success": some})).await;
    }
    browser.open(&addr, "keys").await;
    browser.fill("#search", "/t/").await;
    let rows = "return [...document.querySelectorAll('.entries a')] \
        .map((a) => a.children[0].textContent + a.children[1].textContent)";
    for page in [0..50, 50..70] {
        browser.counts(".entries li", page.len()).await;
        let row = |folder| format!("{folder:03}/{} keys", if folder % 11 == 9 { 60 } else { 2 });
        assert_eq!(browser.run(rows).await, json!(page.clone().map(row).collect::<Vec<_>>()));
        browser.shows("#total", &format!("{} keys", puts.len())).await;
        browser.press(if page.start == 0 { "Next" } else { "Previous" }).await;
    }
    browser.press("009/").await;
    browser.shows("#total", "60 keys").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_a_user_only_the_prefix_that_the_user_may_read() {
    let (browser, cluster, addr) = single().await;
    for key in ["/app/colour", "/private/code", "top"] {
        cluster.client(1).surely_put(key, format!("value of {key}")).await;
    }
    enable_users(&addr).await;
    browser.open(&addr, "keys").await;
    browser.log_in("ann", "a guess").await;
    browser.shows(".login", "invalid user ID or password").await;
    browser.log_in("ann", "secret").await;
    for name in ["/app/", "colour"] {
        browser.shows(".entries", name).await;
        browser.counts(".entries li", 1).await;
        browser.run("document.querySelector('.entries a').click()").await;
    }
    browser.shows("pre.value", "value of /app/colour").await;
    browser.shows("#detail", "read only").await;
    browser.counts("button.primary, button.risky", 0).await;

    browser.open(&addr, "keys?key=/private/code").await;
    browser.shows("#detail", "Permission denied").await;
    browser.shows("#total", "1 key that you may read").await;
    browser.open(&addr, "keys?prefix=/private/").await;
    browser.shows("#keys", "Your roles do not permit you to read keys with this prefix").await;
    for name in ["usage", "changes"] {
        let request = json!({"key": base64("/private/code"), "limit": 1}).to_string();
        let script = format!(
            "return import('./console/lib/gateway.js') \
             .then((gateway) => gateway.consoleCall('{name}', {request})).catch(String)"
        );
        assert_eq!(browser.run(&script).await, "Error: permission denied");
        let anonymous = format!(
            "return fetch('console/api/{name}', {{method: 'POST', body: '{request}', \
             headers: {{'Content-Type': 'application/json'}}}}).then((response) => response.json())"
        );
        assert_eq!(browser.run(&anonymous).await["message"], "etcdserver: user name is empty");
    }
    browser.press("Users").await;
    browser.shows("#roles", "read the prefix /app/").await;
    browser.counts("#users tbody tr", 1).await;
    browser.press("Leases").await;
    browser.shows("#leases", "No lease was found on the keys that you may read").await;
    browser.press("Actions").await;
    browser.shows(".notice", "need a user with the role root").await;
    browser.counts("main button:enabled", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_shows_live_changes_under_a_prefix_and_exports_its_keys() {
    let (browser, cluster, addr) = single().await;
    browser.open(&addr, "keys?prefix=/app/").await;
    browser.press("Live changes").await;
    browser.shows("#live", "0 changes since revision 1").await;
    for key in ["/other", "/app/gone", "/app/kept"] {
        cluster.client(1).surely_put(key, "value").await;
    }
    cluster.client(1).delete("/app/gone").await.expect("a deletion");
    browser.shows(".feed li:first-child", "delete\n/app/gone").await;
    browser.counts(".feed li", 3).await;

    browser.press("Export").await;
    let file = browser.downloaded("json").await;
    let file: serde_json::Value = serde_json::from_slice(&file).expect("JSON");
    assert_eq!(file["count"], 1);
    assert_eq!(file["kvs"][0]["key"], base64("/app/kept"));
    assert_eq!(file["kvs"][0]["value"], base64("value"));
}
