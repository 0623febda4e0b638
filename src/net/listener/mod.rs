//! A listening port. An incoming connection passes through these modules:
//!
//! 1. `accept` accepts the connection from a `socket`, at a limited rate.
//! 2. `connections` assigns it a slot. A full port evicts its idlest connection to free a slot.
//!    `descriptors` derives the number of slots from the file descriptor limit.
//! 3. `tls_stream` performs the handshake, if the port has TLS.
//! 4. `connection` wraps the stream for hyper and adds timeouts. HTTP/2 passes through
//!    `frame_filter`, and `flood_control` throttles a connection that the filter finds abusive.
//!    `gathering` joins the frames of large responses into few writes.
//! 5. `timers` restart whenever `traffic` shows progress, so a slow client does not time out.
//! 6. If memory runs out, `shedding` closes the connections that hold the most.
//! 7. If this member cannot serve, `goaway` makes the client switch to another member.
//!
//! A client that another member has accepted passes through `forwarded` and `shedding` only.

mod accept;
mod authority;
mod client_connection;
mod connection;
mod connections;
mod descriptors;
mod flood_control;
mod forwarded;
mod frame_filter;
mod gathering;
mod goaway;
mod port_log;
mod shedding;
mod socket;
mod timers;
mod tls_stream;
mod traffic;

pub(crate) use accept::{Incoming, IntakeLimits, listen, remote_addr};
pub(crate) use client_connection::{CONNECTION_WINDOW_BYTES, ForwardedClient, STREAM_WINDOW_BYTES};
pub(crate) use client_connection::{ClientConnection, RequestGuard};
pub(crate) use connection::Connection;
pub(crate) use connections::{ConnectionSlot, Connections};
pub(crate) use descriptors::{ConnectionLimits, raise_descriptor_limit};
pub(crate) use forwarded::ForwardedConnections;
pub(crate) use goaway::Arrival;
pub(crate) use shedding::Shortage;
pub(crate) use socket::{Encryption, Socket};
pub(crate) use timers::{PEER_PING_INTERVAL, PING_INTERVAL, StallTimer};
pub(crate) use traffic::{Direction, Progress, Traffic};
