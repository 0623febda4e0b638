//! Returns freed memory to the operating system while the process is idle.
//!
//! The allocator returns pages that have been free for four seconds, but it looks for them only
//! while threads allocate. So an idle member would keep its memory after its data has become
//! smaller.

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

const EVERY: Duration = Duration::from_secs(1);

/// Makes the allocator look for such pages once a second. It does not end by itself.
pub(super) async fn give_back() {
    let mut turns = interval(EVERY);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        turns.tick().await;
        mimalloc::collect(false);
    }
}
