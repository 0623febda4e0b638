//! POST requests to the gateway of one server, over a persistent connection.

use harness::TIMEOUT;
use harness::http::{Answer, Connection, Exchange};
use tokio::time::timeout;

const JSON: &str = "Content-Type: application/json\r\n";

/// The JSON gateway of a server.
pub struct Gateway {
    addr: String,
    connection: Connection,
    /// The auth token to send with each call.
    pub token: Option<String>,
}

impl Gateway {
    pub async fn connect(addr: &str) -> Self {
        let connection = Connection::open(addr).await.expect("the server listens");
        Self { addr: addr.to_owned(), connection, token: None }
    }

    /// The response to `body` at `/v3/<path>`.
    pub async fn post(&mut self, path: &str, body: &str) -> Answer {
        if !self.connection.is_reusable().await {
            self.connection = Connection::open(&self.addr).await.expect("the server listens");
        }
        let token = self.token.as_ref().map(|token| format!("Authorization: {token}\r\n"));
        let path = format!("/v3/{path}");
        let headers = token.unwrap_or_default() + JSON;
        match timeout(TIMEOUT, self.connection.request("POST", &path, &headers, body)).await {
            Ok(Ok(answer)) => answer,
            failure => panic!("no response to {path} {body}: {failure:?}"),
        }
    }

    /// Begins a stream with `body` at `/v3/<path>`, on a connection of its own and without a token.
    pub async fn stream(&self, path: &str, body: &str) -> Exchange {
        Exchange::begin(&self.addr, &format!("/v3/{path}"), JSON, Some(body)).await
    }
}
