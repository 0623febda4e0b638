//! The clients whose calls other members forward to this port (ADR 51).
//!
//! One tunnel carries the calls of many clients. Each client's connection is represented here for
//! as long as it has a call in progress, so that every limit of a connection counts that client
//! alone. It takes no slot of the port, because it has one at the member that accepted it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use tokio_util::sync::CancellationToken;

use crate::os::sync::MutexExt;

use super::client_connection::{ClientConnection, ForwardedClient};
use super::port_log::PortLog;
use super::traffic::Traffic;

/// Identifies a client's connection to another member. The address alone does not, because a Unix
/// socket has none. The id alone does not, because it is unique only within one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    address: Option<SocketAddr>,
    id: usize,
}

/// The table of a port's forwarded connections. Clones share the table.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedConnections {
    log: Arc<PortLog>,
    open: Arc<Mutex<BTreeMap<Key, Weak<ForwardedConnection>>>>,
}

impl ForwardedConnections {
    pub(super) fn new(log: Arc<PortLog>) -> Self {
        Self { log, open: Arc::default() }
    }

    /// The connection of `client`. Each of the client's calls must hold it until the call ends.
    pub(crate) fn of(&self, client: &ForwardedClient) -> Arc<ForwardedConnection> {
        let key = Key { address: client.address, id: client.connection };
        let mut open = self.open.locked();
        if let Some(known) = open.get(&key).and_then(Weak::upgrade) {
            return known;
        }
        // The forwarding member limits the number of requests.
        let mut state = ClientConnection::new(u32::MAX);
        let sender = client.address.map(|address| address.ip());
        state.traffic = Traffic::forwarded(Arc::clone(&self.log), sender);
        let (shed, table) = (CancellationToken::new(), self.clone());
        let connection = Arc::new(ForwardedConnection { client: state, shed, key, table });
        open.insert(key, Arc::downgrade(&connection));
        connection
    }

    pub(super) fn all(&self) -> Vec<Arc<ForwardedConnection>> {
        self.open.locked().values().filter_map(Weak::upgrade).collect()
    }
}

/// A client's connection to another member, as this port counts it.
#[derive(Debug)]
pub(crate) struct ForwardedConnection {
    pub(crate) client: ClientConnection,
    /// Cancelled when the client's calls must end to free their memory.
    pub(crate) shed: CancellationToken,
    key: Key,
    table: ForwardedConnections,
}

impl Drop for ForwardedConnection {
    fn drop(&mut self) {
        let mut open = self.table.open.locked();
        // A newer call of the same client may have replaced the entry.
        if open.get(&self.key).is_some_and(|entry| entry.strong_count() == 0) {
            open.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::PortMetrics;

    #[test]
    fn calls_share_a_forwarded_connection_only_if_they_come_from_one_connection() {
        let log = Arc::new(PortLog::new("clients", PortMetrics::default()));
        let table = ForwardedConnections::new(log);
        let call = |address: &str, connection| {
            let address = address.parse().ok();
            table.of(&ForwardedClient { address, connection, ..ForwardedClient::default() })
        };
        let calls = [("10.0.0.1:1", 0), ("10.0.0.1:2", 0), ("unix", 1), ("unix", 2)];
        let [first, second] = [(); 2].map(|()| calls.map(|(address, id)| call(address, id)));
        assert!(first.iter().zip(&second).all(|(a, b)| a.client.id() == b.client.id()));
        drop(first);
        assert_eq!(table.all().len(), calls.len());
        drop(second);
        assert!(table.open.locked().is_empty());
    }
}
