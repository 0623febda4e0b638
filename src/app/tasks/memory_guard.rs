//! Keeps clients from pushing the process over its memory limit.
//!
//! The budgets bound each use of memory, but a full store leaves no room for all of them at once,
//! and connection buffers have no budget. So this thread compares the memory in use with the limit,
//! and sheds connections before the system would kill the member (ADR 43). If the data alone exceed
//! the limit, the thread logs a warning before the member is killed.

use std::cell::Cell;
use std::path::Path;
use std::sync::Weak;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, io};

use bytesize::ByteSize;
use tracing::{error, warn};

use crate::config::{Config, MemoryLimit, SocketMemory};
use crate::handlers::{ConnectionId, Server};
use crate::kv::Sizes;
use crate::net::listener::{ClientConnection, Connections, Shortage};
use crate::os::Resident;
use crate::os::threads::{SystemError, start_thread};
use crate::start::capacity::IDLE_BYTES;
use crate::telemetry::log_limit::LogLimit;

/// The guard keeps one eighth of the memory limit free, for the kernel and for growth between
/// checks.
const RESERVE_DIVISOR: u64 = 8;

/// Client connections may use 1/32 of the memory limit even when memory is short.
const GRANTED_DIVISOR: u64 = 32;
/// Client connections may always use this much memory: enough for a few of the largest requests.
const GRANTED_BYTES_MIN: u64 = 8 << 20;

/// The assumed maximum growth rate of memory use. The guard schedules each check early enough that,
/// at this rate, memory use cannot reach the reserve (the part of the limit that must stay free).
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;
const PAUSE_MS_MIN: u64 = 5;
const PAUSE_MS_MAX: u64 = 1000;

/// If memory use grows by this much during a memory shortage, all connections get backpressure.
const GROWTH_BYTES_MIN: u64 = 1 << 20;

/// The pause between checks during a memory shortage that client connections have not caused. Such
/// a shortage may last for days.
const LASTING_SHORTAGE_PAUSE_MS: u64 = 25;

/// How often a lasting memory shortage is logged.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

fn usable_bytes(limit_bytes: u64) -> u64 {
    limit_bytes - limit_bytes / RESERVE_DIVISOR
}

fn pause(ms: u64) -> Duration {
    Duration::from_millis(ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX))
}

/// The resident memory of the process or, if that is unreadable, an estimate from the store's size.
fn in_use_bytes(resident: &io::Result<u64>, sizes: &Sizes) -> u64 {
    *resident.as_ref().unwrap_or(&(IDLE_BYTES + sizes.used + sizes.held + sizes.extra_memory))
}

/// Watches memory use while the data directory is loaded, until the returned sender is dropped.
/// Logs an error if memory runs short. The start continues anyway, because the limit might not be
/// enforced, or the machine might have swap space.
pub(crate) fn watch_loading(config: &Config) -> Result<mpsc::Sender<()>, SystemError> {
    let (loading, loaded) = mpsc::channel();
    let Some(limit_bytes) = config.memory_limit.bytes() else { return Ok(loading) };
    let files = fs::read_dir(&config.data_dir).into_iter().flatten().flatten();
    let files_bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    let resident = Resident::open();
    start_thread("loading", move || {
        while let Ok(used_bytes) = resident.bytes() {
            let Some(free_bytes) = usable_bytes(limit_bytes).checked_sub(used_bytes) else {
                let planned_bytes = MemoryLimit::planned_bytes(files_bytes.max(used_bytes));
                return error!(
                    "the data barely fits into the memory limit of {}, and the system may kill \
                     this member: loading has taken {} so far, and the data directory has {}. \
                     Nothing is lost. Give the member about {} of memory, or what it had before. \
                     To lower the limit, first delete keys and compact. If the cluster has shrunk \
                     without this member, empty its directory. See \"Sizing\" in docs/install.md",
                    ByteSize(limit_bytes),
                    ByteSize(used_bytes),
                    ByteSize(files_bytes),
                    ByteSize(planned_bytes),
                );
            };
            if loaded.recv_timeout(pause(free_bytes / GROWTH_BYTES_PER_MS))
                != Err(RecvTimeoutError::Timeout)
            {
                return;
            }
        }
    })?;
    Ok(loading)
}

/// Starts the guard thread, if there is a memory limit. The thread ends when `port` is dropped.
pub(crate) fn start(
    limit: MemoryLimit,
    port: Weak<Connections>,
    server: Server,
) -> Result<(), SystemError> {
    let Some(limit_bytes) = limit.bytes() else { return Ok(()) };
    let mut guard = Guard {
        limit_bytes,
        server,
        resident: Resident::open(),
        is_unreadable: Cell::new(false),
        sockets: SocketMemory::find(read),
        baseline_bytes: 0,
        logged: LogLimit::new(1, LOG_INTERVAL),
    };
    let run = move || {
        while let Some(pause_ms) = port.upgrade().map(|port| guard.check(&port)) {
            std::thread::sleep(pause(pause_ms));
        }
    };
    start_thread("memory", run).map(drop)
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

struct Guard {
    limit_bytes: u64,
    server: Server,
    resident: Resident,
    is_unreadable: Cell<bool>,
    sockets: SocketMemory,
    /// The memory use that serves as the baseline when the guard measures growth.
    baseline_bytes: u64,
    logged: LogLimit<()>,
}

impl Guard {
    fn used_bytes(&self) -> u64 {
        let resident = self.resident.bytes();
        if let Err(error) = &resident
            && !self.is_unreadable.replace(true)
        {
            warn!(%error, "/proc/self/statm cannot be read: the memory in use is only estimated");
        }
        in_use_bytes(&resident, &self.server.handle().space().level().sizes)
            + self.sockets.bytes(read)
    }

    /// Frees memory if it is short. Returns the milliseconds until the next check.
    fn check(&mut self, port: &Connections) -> u64 {
        let usable_bytes = usable_bytes(self.limit_bytes);
        let now_bytes = self.used_bytes();
        self.baseline_bytes = now_bytes.min(self.baseline_bytes);
        if let Some(free_bytes) = usable_bytes.checked_sub(now_bytes) {
            return free_bytes / GROWTH_BYTES_PER_MS;
        }
        // Apply backpressure while memory grows. Closing connections alone is not enough, because
        // no memory budget covers input that is buffered but not yet read by a request.
        if now_bytes - self.baseline_bytes >= GROWTH_BYTES_MIN {
            self.baseline_bytes = now_bytes;
            port.begin_backpressure();
        }
        mimalloc::collect(true);
        let Some(missing_bytes) = self.used_bytes().checked_sub(usable_bytes) else {
            return PAUSE_MS_MIN;
        };
        // Log first: the calls below need the store's lock, which is held while a snapshot loads.
        self.log_shortage(usable_bytes + missing_bytes);
        if self.server.handle().free_held_history(true) {
            warn!(
                "memory is short: aborted a backup or long read that kept compacted key versions \
                 in memory"
            );
        }
        let granted_bytes = (self.limit_bytes / GRANTED_DIVISOR).max(GRANTED_BYTES_MIN);
        let of_watches =
            |client: &ClientConnection| self.server.watches().held_bytes(ConnectionId(client.id()));
        let counts_sockets = self.sockets.bytes(read) > 0;
        let shortage = Shortage { missing_bytes, granted_bytes, counts_sockets };
        if port.shed(shortage, of_watches) { PAUSE_MS_MIN } else { LASTING_SHORTAGE_PAUSE_MS }
    }

    fn log_shortage(&mut self, used_bytes: u64) {
        if self.logged.admit((), Instant::now()).is_none() {
            return;
        }
        let level = self.server.handle().space().level();
        warn!(
            memory_bytes = used_bytes,
            memory_limit_bytes = self.limit_bytes,
            data_bytes = level.sizes.used,
            quota_bytes = level.quota_bytes,
            "memory is nearly full. If the system kills this member for lack of memory, give the \
             member at least the other members' memory limit, or delete keys and compact. See \
             \"Sizing\" in docs/install.md"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_guard_estimates_usage_from_the_store_size_when_rss_is_unreadable() {
        let sizes = Sizes { used: 100, held: 20, extra_memory: 3, ..Sizes::default() };
        assert_eq!(in_use_bytes(&Ok(7), &sizes), 7);
        assert_eq!(in_use_bytes(&Err(io::ErrorKind::NotFound.into()), &sizes), IDLE_BYTES + 123);
    }
}
