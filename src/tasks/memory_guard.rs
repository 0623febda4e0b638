//! Keeps clients from pushing the process over its memory limit.
//!
//! The budgets bound each use of memory, but a full store leaves no room for all of them at once,
//! and the buffers of connections have no budget. So this thread compares the memory in use with
//! the limit, and sheds connections before the system would kill the member (ADR 43).

use std::fs;
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

use tracing::warn;

use crate::config::{MemoryLimit, SocketMemory};
use crate::net::listener::{ClientConnection, Connections, Shortage};
use crate::platform::resident_bytes;
use crate::platform::threads::{SystemError, start_thread};
use crate::server::{ConnectionId, Server};

/// This fraction of the limit stays free, for the kernel and for the growth between two checks.
const RESERVE_PART: u64 = 8;

/// Connections may always hold this fraction of the limit, and a few of the largest requests.
const GRANTED_PART: u64 = 32;
const GRANTED_BYTES_MIN: u64 = 8 << 20;

/// The next check comes before memory that grows at this rate has reached the reserve.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;
const PAUSE_MS_MIN: u64 = 5;
const PAUSE_MS_MAX: u64 = 1000;

/// A shortage that grows by this much slows the reading of all connections.
const GROWTH_BYTES_MIN: u64 = 1 << 20;

/// The pause in a shortage that connections have not caused. That may last for days.
const LASTING_SHORTAGE_PAUSE_MS: u64 = 25;

/// Starts the thread, if there is a limit. It ends with the client `port`.
pub(crate) fn start(
    limit: MemoryLimit,
    port: Weak<Connections>,
    server: Server,
) -> Result<(), SystemError> {
    let Some(limit_bytes) = limit.bytes() else { return Ok(()) };
    let read = |path: &Path| fs::read_to_string(path).ok();
    let sockets = SocketMemory::find(read);
    let socket_bytes = move || sockets.bytes(read);
    let guard = move || {
        let mut calm_bytes = 0;
        while let Some(pause_ms) = port
            .upgrade()
            .map(|port| check(limit_bytes, &socket_bytes, &mut calm_bytes, &port, &server))
        {
            std::thread::sleep(Duration::from_millis(pause_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX)));
        }
    };
    start_thread("memory", guard).map(drop)
}

/// Frees memory if it is short. Returns the milliseconds until the next check. `calm_bytes` is the
/// use of memory from which growth is measured.
fn check(
    limit_bytes: u64,
    socket_bytes: impl Fn() -> u64,
    calm_bytes: &mut u64,
    port: &Connections,
    server: &Server,
) -> u64 {
    let usable_bytes = limit_bytes - limit_bytes / RESERVE_PART;
    let used_bytes = || resident_bytes().unwrap_or(0) + socket_bytes();
    let now_bytes = used_bytes();
    *calm_bytes = now_bytes.min(*calm_bytes);
    if let Some(free_bytes) = usable_bytes.checked_sub(now_bytes) {
        return free_bytes / GROWTH_BYTES_PER_MS;
    }
    // Input that no request has taken yet belongs to no budget, so shedding alone misses it.
    if now_bytes - *calm_bytes >= GROWTH_BYTES_MIN {
        *calm_bytes = now_bytes;
        port.begin_backpressure();
    }
    mimalloc::collect(true);
    let Some(missing_bytes) = used_bytes().checked_sub(usable_bytes) else { return PAUSE_MS_MIN };
    if server.handle().free_held_history() {
        warn!("memory is short: backups and long reads end, since they keep compacted history");
    }
    let granted_bytes = (limit_bytes / GRANTED_PART).max(GRANTED_BYTES_MIN);
    let of_watches =
        |client: &ClientConnection| server.watches().held_bytes(ConnectionId(client.id()));
    let shortage = Shortage { missing_bytes, granted_bytes, counts_sockets: socket_bytes() > 0 };
    if port.shed(shortage, of_watches) { PAUSE_MS_MIN } else { LASTING_SHORTAGE_PAUSE_MS }
}
