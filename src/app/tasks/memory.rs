//! Logs the budgets that result from the memory limit, and returns freed memory to the operating
//! system while the process is idle.
//!
//! The allocator returns pages that have been free for four seconds, but it looks for them only
//! while threads allocate. So an idle member would keep its memory after its data has become
//! smaller.

use std::time::Duration;

use tracing::info;

use crate::config::Config;
use crate::os::timer::sleep_aligned;

const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Below this memory limit, the allocator returns free pages to the system sooner. The pages freed
/// during the default delay of four seconds could be too large a share of the limit.
const SHORT_PURGE_BELOW_BYTES: u64 = 2 << 30;
const SHORT_PURGE_DELAY_MS: std::ffi::c_long = 10;

/// If the memory limit has lowered the default budgets, logs them and adapts the allocator.
pub(crate) fn follow_limit(config: &Config, write_memory_bytes: usize) {
    if !config.memory_limit.is_tight() {
        return;
    }
    if config.memory_limit.bytes() < Some(SHORT_PURGE_BELOW_BYTES) {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, SHORT_PURGE_DELAY_MS);
    }
    info!(
        memory_limit_bytes = config.memory_limit.bytes(),
        quota_bytes = config.quota_bytes,
        log_cache_bytes = config.log_cache_bytes,
        write_memory_bytes,
        response_memory_bytes = config.response_memory_bytes,
        request_memory_bytes = config.client_limits.request_memory_bytes,
        watch_memory_bytes = config.client_limits.watch_memory_bytes,
        connections_max = config.client_limits.connections,
        "lowered the default quota and memory budgets to fit the memory limit"
    );
}

/// Makes the allocator purge free pages once a second. Never returns.
pub(crate) async fn purge_periodically() {
    loop {
        sleep_aligned(PURGE_INTERVAL).await;
        mimalloc::collect(false);
    }
}
