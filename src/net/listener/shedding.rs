//! Closes the connections that hold the most memory, when the process is about to run out of it.
//!
//! Shedding is needed because no budget covers socket buffers or unread HTTP/2 data. A fixed limit
//! that is safe with thousands of connections would slow every connection down (ADR 43).

use std::cmp::Reverse;
use std::sync::Arc;

use super::client_connection::ClientConnection;
use super::connections::{ConnectionState, Connections};
use super::forwarded::ForwardedConnection;

/// How much memory connections have to give up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shortage {
    pub(crate) missing_bytes: u64,
    /// The total memory that connections may always keep. If they hold less, they are not the cause
    /// of the shortage, and closing them would not help.
    pub(crate) granted_bytes: u64,
    /// Whether socket buffers count against the memory limit. If not, they are ignored when
    /// choosing connections to close, because freeing them would not ease the shortage.
    pub(crate) counts_sockets: bool,
}

impl Connections {
    /// Closes connections to relieve the memory `shortage`, and returns whether any was closed. The
    /// callback `more_bytes` reports any memory of a connection that the port does not track
    /// itself.
    pub(crate) fn shed(
        &self,
        shortage: Shortage,
        more_bytes: impl Fn(&ClientConnection) -> u64,
    ) -> bool {
        let direct = self.all().into_iter().map(Holder::Direct);
        let forwarded = self.forwarded.all().into_iter().map(Holder::Forwarded);
        let holders = direct.chain(forwarded).map(|holder| {
            let client = holder.client();
            let socket_bytes =
                if shortage.counts_sockets { client.traffic.socket_bytes() } else { 0 };
            let bytes = client.held_bytes() + socket_bytes + more_bytes(client);
            (holder, bytes)
        });
        let chosen = choose(holders.collect(), shortage);
        for holder in &chosen {
            holder.shed();
        }
        !chosen.is_empty()
    }
}

enum Holder {
    Direct(Arc<ConnectionState>),
    Forwarded(Arc<ForwardedConnection>),
}

impl Holder {
    fn client(&self) -> &ClientConnection {
        match self {
            Self::Direct(state) => &state.client,
            Self::Forwarded(connection) => &connection.client,
        }
    }

    fn shed(&self) {
        match self {
            Self::Direct(state) => state.shed(),
            Self::Forwarded(connection) if connection.shed.is_cancelled() => {}
            Self::Forwarded(connection) => {
                connection.client.traffic.report_shed();
                connection.shed.cancel();
            }
        }
    }
}

/// Chooses enough connections to close to relieve the memory `shortage`, largest first. `holders`
/// pairs each connection with the bytes that it holds.
fn choose<T>(mut holders: Vec<(T, u64)>, shortage: Shortage) -> Vec<T> {
    let held_bytes: u64 = holders.iter().map(|(_, bytes)| bytes).sum();
    let mut due_bytes =
        shortage.missing_bytes.min(held_bytes.saturating_sub(shortage.granted_bytes));
    holders.sort_unstable_by_key(|(_, bytes)| Reverse(*bytes));
    let mut chosen = Vec::new();
    for (holder, bytes) in holders {
        if due_bytes == 0 {
            break;
        }
        due_bytes = due_bytes.saturating_sub(bytes);
        chosen.push(holder);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::listener::ForwardedClient;
    use crate::telemetry::metrics::PortMetrics;

    fn chosen(missing_bytes: u64, granted_bytes: u64) -> String {
        let holders = vec![('a', 1), ('b', 50), ('c', 9), ('d', 40)];
        choose(holders, Shortage { missing_bytes, granted_bytes, counts_sockets: false })
            .into_iter()
            .collect()
    }

    #[test]
    fn memory_shortage_closes_the_connections_that_hold_the_most_memory_first() {
        assert_eq!([0, 50, 51].map(|missing| chosen(missing, 0)), ["", "b", "bd"]);
    }

    #[test]
    fn memory_shortage_closes_connections_only_while_they_exceed_their_guaranteed_total() {
        assert_eq!([100, 99, 10].map(|granted| chosen(1000, granted)), ["", "b", "bd"]);
    }

    #[test]
    fn memory_shortage_ends_the_calls_of_one_forwarded_client_and_spares_the_others() {
        let port = Connections::new("clients", 1, PortMetrics::default());
        let [greedy, modest] = [1, 2].map(|connection| {
            port.forwarded.of(&ForwardedClient { connection, ..ForwardedClient::default() })
        });
        let bytes =
            |client: &ClientConnection| if client.id() == greedy.client.id() { 9 } else { 1 };
        let shortage = Shortage { missing_bytes: 5, granted_bytes: 0, counts_sockets: true };
        assert!(port.shed(shortage, bytes));
        assert!(greedy.shed.is_cancelled() && !modest.shed.is_cancelled());
    }
}
