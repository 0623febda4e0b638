//! Tests of the console's undo, which returns keys to their state at an earlier revision.

use harness::Options;
use serde_json::json;

use super::{base64, call, single, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_undo_restores_a_thousand_keys_despite_a_conflict_and_an_interruption() {
    let (browser, cluster, addr) = start(Options::single().env("RAFT_MAX_TXN_OPS", "50")).await;
    let keys: Vec<_> = (0..1000).map(|number| base64(format!("/app/{number:03}"))).collect();
    for some in keys.chunks(50) {
        let puts: Vec<_> =
            some.iter().map(|key| json!({"request_put": {"key": key, "value": key}})).collect();
        call(&addr, "kv/txn", json!({"success": puts})).await;
    }
    for lease in 1..=3 {
        call(&addr, "lease/grant", json!({"ID": lease, "TTL": 600})).await;
        let key = base64(format!("/app/leased{lease}"));
        call(&addr, "kv/put", json!({"key": key, "lease": lease})).await;
    }
    let all = json!({"key": base64("/app/"), "range_end": base64("/app0")});
    call(&addr, "kv/deleterange", all.clone()).await;
    call(&addr, "lease/revoke", json!({"ID": 1})).await;

    browser.open(&addr, "keys").await;
    browser.shows(".entries .deleted", "/app/").await;
    browser.press("/app/").await;
    browser.shows(".entries .deleted", "000").await;
    browser.press("Undo changes").await;
    browser.shows("#undo", "This will recreate 1,000 keys and skip 3 keys.").await;
    browser.run("document.querySelector('[name=leased]').click()").await;
    browser.shows("#undo", "This will recreate 1,002 keys and skip 1 key.").await;
    let lose_a_response = "const real = fetch; window.fetch = async (path, options) => { \
        const response = await real(path, options); \
        if (response.ok && path.endsWith('txn')) throw new Error(); return response; }";
    browser.run(lose_a_response).await;
    browser.press("Write").await;
    browser.press("Confirm").await;
    browser.shows("#undo", "The undo was interrupted").await;

    browser.reload().await;
    browser.press("Write 970 keys").await;
    cluster.client(1).surely_put("/app/500", "theirs").await;
    call(&addr, "lease/revoke", json!({"ID": 2})).await;
    browser.press("Confirm").await;
    browser.shows("#undo", "Returned 968 keys to revision 24. Skipped 3 keys.").await;
    browser.shows(".changes", "/app/500\nit was changed meanwhile").await;
    browser.shows(".changes", "/app/leased2\nits lease has ended").await;
    let found = call(&addr, "kv/range", all).await;
    assert_eq!((&found["count"], &found["kvs"][1000]["lease"]), (&json!("1001"), &json!("3")));
    for (number, key) in keys.into_iter().enumerate() {
        let kv = &found["kvs"][number];
        let value = if number == 500 { base64("theirs") } else { key };
        assert_eq!((&kv["value"], &kv["version"]), (&json!(value), &json!("1")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_undo_works_by_key_and_by_time_but_not_past_a_compaction() {
    let (browser, cluster, addr) = single().await;
    let client = cluster.client(1);
    client.surely_put("key", "old").await;
    client.delete("key").await.expect("a deletion");
    browser.open(&addr, "keys?key=key").await;
    browser.shows(".version", "Deleted").await;
    browser.press("Undo the deletion").await;
    browser.press("Write 1 key").await;
    client.surely_put("key", "theirs").await;
    client.delete("key").await.expect("a deletion");
    browser.press("Confirm").await;
    browser.shows("#undo", "Returned 0 keys to revision 2. Skipped 1 key.").await;
    browser.reload().await;
    browser.press("Write 1 key").await;
    browser.press("Confirm").await;
    browser.shows("#undo", "Returned 1 key to revision 2.").await;

    let is_noted = "window.time = new Date().toLocaleString('sv').replace(' ', 'T'); \
        return import('./console/lib/gateway.js') \
        .then((gateway) => gateway.consoleCall('revision', {at_ms: Date.parse(time)})) \
        .then(({revision}) => revision === '6')";
    browser.until(is_noted, &[]).await;
    let time = browser.run("return time").await;
    for key in ["key", "later"] {
        client.surely_put(key, "new").await;
    }
    browser.open(&addr, "keys?panel=undo").await;
    browser.shows("#undo", "Give a revision").await;
    browser.fill("[name=time]", "2001-01-01T00:00").await;
    browser.press("Preview").await;
    browser.shows("#undo", "only since its start").await;
    browser.fill("[name=time]", time.as_str().expect("a time")).await;
    browser.press("Preview").await;
    for plan in ["This will revert 1 key and delete 1 key.", "This will revert 1 key."] {
        browser.shows("#undo", plan).await;
        browser.run("document.querySelector('[name=keep]').click()").await;
    }
    browser.press("Write 2 keys").await;
    browser.press("Confirm").await;
    browser.shows("#undo", "Returned 2 keys to revision 6.").await;
    assert_eq!(client.sure_value("key").await.expect("a value"), b"old");
    assert_eq!(client.sure_value("later").await, None);

    call(&addr, "kv/compaction", json!({"revision": 7})).await;
    browser.reload().await;
    browser.shows("#undo", "raft-node archive undo --prefix '' --to 6").await;
    browser.open(&addr, "keys?prefix=/it%27s%20%ff&panel=undo&to=5").await;
    browser.shows("#undo", r"raft-node archive undo --prefix '/it\x27s\x20\xff' --to 5").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_undo_to_an_entered_revision_does_not_recreate_a_released_lock() {
    let (browser, cluster, addr) = single().await;
    let client = cluster.client(1);
    call(&addr, "lease/grant", json!({"ID": 26, "TTL": 600})).await;
    for key in ["/job/lock/1a", "/job/owner"] {
        call(&addr, "kv/put", json!({"key": base64(key), "lease": 26})).await;
    }
    for value in ["first", "second"] {
        client.surely_put("/job/setting", value).await;
    }
    for key in ["/job/lock/1a", "/job/owner", "/job/setting"] {
        client.delete(key).await.expect("a deletion");
    }
    browser.open(&addr, "keys?prefix=/job/&panel=undo&to=7").await;
    browser.shows("#undo", "This will recreate 1 key.").await;
    browser.fill("[name=to]", "4").await;
    browser.press("Write 1 key").await;
    browser.shows(".changes", "/job/lock/1a\nit is a released lock").await;
    browser.shows(".changes", "/job/owner\nit belongs to a live lease").await;
    browser.press("Write 1 key").await;
    browser.press("Confirm").await;
    browser.shows("#undo", "Returned 1 key to revision 4. Skipped 2 keys.").await;
    assert_eq!(client.sure_value("/job/owner").await, None);
    assert_eq!(client.sure_value("/job/setting").await.expect("a value"), b"first");
    assert_eq!(client.sure_value("/job/lock/1a").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_undo_deletes_a_held_lock_only_if_leased_keys_are_included() {
    let (browser, cluster, addr) = single().await;
    let client = cluster.client(1);
    for value in ["good", "bad"] {
        client.surely_put("/job/setting", value).await;
    }
    call(&addr, "lease/grant", json!({"ID": 26, "TTL": 600})).await;
    call(&addr, "lock/lock", json!({"name": base64("/job/lock"), "lease": 26})).await;
    browser.open(&addr, "keys?prefix=/job/&panel=undo&to=2").await;
    browser.shows(".changes", "/job/lock/1a\nit belongs to a live lease").await;
    browser.press("Write 1 key").await;
    browser.press("Confirm").await;
    browser.shows("#undo", "Returned 1 key to revision 2. Skipped 1 key.").await;
    assert!(client.sure_value("/job/lock/1a").await.is_some());

    browser.run("document.querySelector('[name=leased]').click()").await;
    browser.press("Write 1 key").await;
    browser.shows("dialog", "A client may lose a lock").await;
    browser.press("Confirm").await;
    browser.shows("#undo", "Returned 1 key to revision 2.").await;
    assert_eq!(client.sure_value("/job/lock/1a").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromedriver"]
async fn console_undo_makes_the_same_decision_for_each_key_as_the_cli_undo() {
    const TABLE: &str = include_str!("../../../src/cli/archive/undo/cases.json");
    let (browser, _cluster, addr) = single().await;
    browser.open(&addr, "keys").await;
    let script = r#"
        const kv = (side) => side
            && { ...side, created: BigInt(side.created), lease: BigInt(side.lease ?? 0) };
        return import("/console/keys/revert.js").then(({ objection }) => cases.map((row) => {
            const [earlier, current] = [kv(row.earlier), kv(row.current)];
            const writes = [{ start: "", end: "\xff" }];
            const scope = { deletes: !row.keepsNew, includesLeased: !!row.includesLeased, writes };
            const why = objection({ key: row.key, earlier, current }, scope);
            return why === "" ? (!earlier ? "delete" : current ? "revert" : "recreate") : why ?? "";
        }));"#;
    let cases: Vec<serde_json::Value> = serde_json::from_str(TABLE).expect("JSON");
    let expected: Vec<_> = cases.iter().map(|case| &case["expected"]).collect();
    assert_eq!(browser.run(&format!("const cases = {TABLE}; {script}")).await, json!(expected));
}
