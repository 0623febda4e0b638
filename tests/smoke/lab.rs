//! Tests that the lab starts, and that its fault API refuses cross-origin requests.

use harness::http;
use harness::lab::Lab;

#[tokio::test]
async fn lab_refuses_a_cross_origin_request_to_inject_a_fault() {
    let lab = Lab::start(&[]).await;
    for (origin, status) in [("example.org", 403), (lab.addr.as_str(), 200)] {
        let mut connection = http::Connection::open(&lab.addr).await.expect("the lab listens");
        let origin = format!("Origin: http://{origin}\r\n");
        let answer =
            connection.request("POST", "/api/faults", &origin, r#"{"kind":"reset"}"#).await;
        assert_eq!(answer.expect("an answer").status, status);
    }
    assert_eq!(lab.state().await["faults"].as_array().map(Vec::len), Some(1));
}
