//! A port of this member, and the life of a connection to it.
//!
//! 1. **Accepted** (`accept`): the listener takes it from the kernel. It pauses when connections
//!    come too fast, or when the system has no descriptor left.
//! 2. **Admitted** (`connections`): it gets one of the slots of the port. In a full port it takes
//!    that of the idlest connection. `descriptors` says how many slots each port has. At the client
//!    port each address has a limit too.
//! 3. **TLS** (`tls_stream`), if the port has it: the handshake begins with the first byte, on a
//!    thread that does nothing else.
//! 4. **Counted** (`connection`, `flood_control`): the HTTP library reads and writes it. Frames
//!    that cost the server more than the client are paid by the connection, then by the `reserve`
//!    of the port; beyond that, the connection is read more slowly. One whose headers would take
//!    too much memory is closed. Connections that bring much work at once take turns (`rounds`).
//! 5. **Filtered** (`frame_filter`, `authority`): frames that gRPC clients send and the library
//!    would reject are rewritten.
//! 6. **Served**: on the client port by `http_server`, on the peer port by the server of tonic.
//! 7. **Closed**: by either side; after a time limit, by `connection`; or to make room for another
//!    one, by `connections`.

mod accept;
mod authority;
pub(crate) mod client_connection;
mod connection;
mod connections;
mod descriptors;
mod flood_control;
mod frame_filter;
mod reserve;
mod rounds;
mod tls_stream;

pub(crate) use accept::{Incoming, IntakeLimits, listen, remote_addr};
pub(crate) use connection::Connection;
pub(crate) use connections::{ConnectionSlot, Connections};
pub(crate) use descriptors::{ConnectionLimits, raise_descriptor_limit};
