//! A listening port, and the life of a connection to it.
//!
//! 1. `accept` takes it from a `socket`, at a limited rate.
//! 2. `connections` gives it a slot. In a full port it takes that of the idlest connection.
//!    `descriptors` derives the number of slots from the limit of file descriptors.
//! 3. `tls_stream` makes the handshake, if the port has TLS.
//! 4. hyper reads and writes it as a `connection`, which adds timeouts. HTTP/2 passes the
//!    `frame_filter`, and `flood_control` slows a connection that the filter finds abusive.
//! 5. The `timers` follow its `traffic`, and spare a client that is merely slow.
//! 6. If memory runs out, `shedding` closes the connections that hold the most.
//! 7. A member that cannot serve sends its client to another member with a `goaway`.

mod accept;
mod authority;
mod client_connection;
mod connection;
mod connections;
mod descriptors;
mod flood_control;
mod frame_filter;
mod goaway;
mod port_log;
mod shedding;
mod socket;
mod timers;
mod tls_stream;
mod traffic;

pub(crate) use accept::{Incoming, IntakeLimits, listen, remote_addr};
pub(crate) use client_connection::{CONNECTION_WINDOW_BYTES, ForwardedClient, STREAM_WINDOW_BYTES};
pub use client_connection::{ClientConnection, RequestGuard};
pub(crate) use connection::Connection;
pub(crate) use connections::{ConnectionSlot, Connections};
pub(crate) use descriptors::{ConnectionLimits, raise_descriptor_limit};
pub(crate) use goaway::Arrival;
pub(crate) use shedding::Shortage;
pub(crate) use socket::{Encryption, Socket};
pub(crate) use timers::{PEER_PING_INTERVAL, PING_INTERVAL, StallTimer};
pub(crate) use traffic::{Direction, Progress, Traffic};
