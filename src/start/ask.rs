//! Asks one member after the other, for as long as it takes: at a start, the others may be starting
//! too.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::net::address::HostPort;
use crate::net::backoff::Backoff;
use crate::sync::MutexExt;
use crate::transport::CallTimeouts;

/// A response may need a leader and a quorum.
pub(super) const TIMEOUTS: CallTimeouts =
    CallTimeouts { dial: Duration::from_secs(2), response: Duration::from_secs(10) };

/// The backoff after a round without an answer.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// What a start waits for, as the predicate of a sentence about the member. The advice shows it.
/// Clones share the text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Awaited(Arc<Mutex<String>>);

impl Awaited {
    pub(crate) fn set(&self, predicate: impl Into<String>) {
        *self.0.locked() = predicate.into();
    }

    pub(crate) fn get(&self) -> String {
        self.0.locked().clone()
    }
}

/// The pauses between rounds without an answer.
pub(super) fn backoff() -> Backoff {
    Backoff::new(BACKOFF_MIN, BACKOFF_MAX)
}

/// The first answer to `ask`, and who gave it. `log` gets each failure of an address once.
pub(super) async fn in_turn<T>(
    addrs: &[HostPort],
    ask: impl AsyncFn(&HostPort) -> Result<T, String>,
    log: impl Fn(&HostPort, &str),
) -> (&HostPort, T) {
    let mut backoff = backoff();
    let mut logged = BTreeSet::new();
    loop {
        for addr in addrs {
            match ask(addr).await {
                Ok(answer) => return (addr, answer),
                Err(why) if logged.insert((addr, why.clone())) => log(addr, &why),
                Err(_) => {}
            }
        }
        tokio::time::sleep(backoff.wait()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[tokio::test]
    async fn repeated_failure_is_logged_once() {
        let addrs = ["a:1", "b:1"].map(|addr| addr.parse::<HostPort>().unwrap());
        let (calls, logged) = (Cell::new(0), RefCell::new(Vec::new()));
        let ask = async |_: &HostPort| match calls.replace(calls.get() + 1) {
            0..3 => Err("down".to_owned()),
            call => Ok(call),
        };
        let log = |addr: &HostPort, why: &str| logged.borrow_mut().push(format!("{addr} {why}"));
        assert_eq!(in_turn(&addrs, ask, log).await, (&addrs[1], 3));
        assert_eq!(logged.take(), ["a:1 down", "b:1 down"]);
    }
}
