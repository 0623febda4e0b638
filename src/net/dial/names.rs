//! Resolves host names, and caches the last addresses of each as a fallback for slow or failed
//! lookups.
//!
//! A lookup keeps running after the dial that started it has ended. If the name server does not
//! respond, a lookup takes seconds. The next dial then waits for the same lookup, and tries the
//! cached addresses in the meantime. A new result always replaces the cached addresses, since a
//! restarted container can have another address.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::time::{Instant, sleep, timeout};

use crate::os::sync::MutexExt;

use super::error::ConnectionFailure;

/// The wait for a DNS lookup before the cached addresses are tried.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(250);
/// The wait before a lookup that failed is repeated within a dial.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The maximum number of cached names, which is more than any cluster has. The least recently
/// dialled name is evicted first.
const NAMES_MAX: usize = 256;

/// The addresses of a host, in order of preference. The ports are ignored.
pub(crate) type Addresses = Vec<SocketAddr>;

/// The result of a DNS lookup: at least one address, or the error.
type Answer = Result<Addresses, String>;
type Resolver = dyn Fn(String) -> BoxFuture<'static, Answer> + Send + Sync;

/// A DNS lookup that any number of dials share.
///
/// Every waiting dial polls the lookup, because any single dial may stop being polled. For example,
/// a lazy connection's dial is polled only while a request waits. The system resolver itself runs
/// on its own thread, and needs no polling.
type Lookup = Shared<BoxFuture<'static, Answer>>;

/// A DNS resolver with one lookup per name at a time. Clones share the cache.
#[derive(Clone)]
pub(crate) struct Names {
    resolver: Arc<Resolver>,
    table: Arc<Mutex<BTreeMap<String, Name>>>,
}

struct Name {
    /// The latest DNS lookup of this host. Its result has not been cached in the field `known` yet.
    lookup: Lookup,
    /// The last addresses that were found.
    known: Addresses,
    dialled: Instant,
}

impl Default for Names {
    /// Asks the resolver of the system.
    fn default() -> Self {
        Self::new(ask_system)
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").finish_non_exhaustive()
    }
}

impl Names {
    /// Looks names up with `lookup`.
    pub(crate) fn new<F>(lookup: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Addresses>> + Send + 'static,
    {
        let resolver = move |host: String| -> BoxFuture<'static, Answer> {
            let found = lookup(host);
            Box::pin(async move {
                match found.await {
                    Ok(found) if found.is_empty() => Err("the host name has no address".to_owned()),
                    Ok(found) => Ok(found),
                    Err(error) => Err(error.to_string()),
                }
            })
        };
        Self { resolver: Arc::new(resolver), table: Arc::default() }
    }

    /// Resolves `host` and calls `connect` with its addresses. `time_limit` applies separately to
    /// the lookup and to each connection attempt.
    ///
    /// # Errors
    ///
    /// Fails if no address is found in time, or if the last call of `connect` fails.
    pub(crate) async fn reach<T, F>(
        &self,
        host: &str,
        time_limit: Duration,
        connect: impl Fn(Addresses) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        if let Some(address) = literal(host) {
            return within(time_limit, connect(vec![address])).await;
        }
        let (known, lookup) = self.look_up(host);
        let wait = if known.is_empty() { time_limit } else { time_limit.min(ANSWER_TIMEOUT) };
        let why = match answer(lookup.clone(), wait).await {
            Ok(found) => return within(time_limit, connect(found)).await,
            Err(why) => why,
        };
        if known.is_empty() {
            return Err(io::Error::other(why));
        }
        let found = tokio::select! {
                    biased;
                    connected = within(time_limit, connect(known)) => {
                        return connected.map_err(|error| {
                            let ConnectionFailure { kind, text } = ConnectionFailure::new(&error);
        let text = format!("{why}; dialling the cached address failed too: {text}");
        io::Error::other(ConnectionFailure { kind, text })
                        });
                    }
                    found = self.found(host, lookup) => found,
                };
        within(time_limit, connect(found)).await
    }

    /// The current addresses of `host`, never cached ones.
    ///
    /// # Errors
    ///
    /// No address is found within `time_limit`.
    pub(crate) async fn resolve(&self, host: &str, time_limit: Duration) -> io::Result<Addresses> {
        if let Some(address) = literal(host) {
            return Ok(vec![address]);
        }
        let (_, lookup) = self.look_up(host);
        answer(lookup, time_limit).await.map_err(io::Error::other)
    }

    /// Waits without a timeout until a lookup of `host` finishes. The next dial can use the result.
    pub(crate) async fn settle(&self, host: &str) {
        if literal(host).is_none() {
            let (_, lookup) = self.look_up(host);
            drop(lookup.await);
        }
    }

    /// Waits for `lookup`, and retries failed lookups until `host` resolves.
    async fn found(&self, host: &str, mut lookup: Lookup) -> Addresses {
        loop {
            if let Ok(found) = lookup.await {
                return found;
            }
            sleep(RETRY_PAUSE).await;
            let (_, retry) = self.look_up(host);
            lookup = retry;
        }
    }

    /// Returns the cached addresses of `host` (possibly none) and its in-flight lookup. Starts a
    /// lookup if none is in flight.
    fn look_up(&self, host: &str) -> (Addresses, Lookup) {
        let mut table = self.table.locked();
        let (mut known, mut in_flight) = (Addresses::new(), None);
        if let Some(name) = table.remove(host) {
            known = name.known;
            // If the previous lookup has finished, cache its result but start a new lookup, because
            // the result may be stale.
            match name.lookup.clone().now_or_never() {
                None => in_flight = Some(name.lookup),
                Some(Ok(found)) => known = found,
                Some(Err(_)) => {}
            }
        }
        let lookup = in_flight.unwrap_or_else(|| (self.resolver)(host.to_owned()).shared());
        if table.len() >= NAMES_MAX {
            let oldest = table.iter().min_by_key(|(_, name)| name.dialled);
            let oldest = oldest.map(|(host, _)| host.clone());
            if let Some(oldest) = oldest {
                table.remove(&oldest);
            }
        }
        let name = Name { lookup: lookup.clone(), known: known.clone(), dialled: Instant::now() };
        table.insert(host.to_owned(), name);
        (known, lookup)
    }
}

/// The result of `lookup`, with `wait` as the timeout.
async fn answer(lookup: Lookup, wait: Duration) -> Answer {
    let late = |_| Err(format!("the DNS lookup timed out after {wait:?}"));
    timeout(wait, lookup).await.unwrap_or_else(late)
}

async fn ask_system(host: String) -> io::Result<Addresses> {
    Ok(tokio::net::lookup_host((host, 0)).await?.collect())
}

/// Parses `host` as an IP address. An IPv6 address may be in brackets.
fn literal(host: &str) -> Option<SocketAddr> {
    let ip: IpAddr = host.trim_start_matches('[').trim_end_matches(']').parse().ok()?;
    Some(SocketAddr::new(ip, 0))
}

async fn within<T>(
    time_limit: Duration,
    connecting: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout(time_limit, connecting).await.unwrap_or_else(|_| {
        let why = format!("could not connect within {time_limit:?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, why))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::{Ready, pending, ready};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn address(last: u8) -> Addresses {
        vec![SocketAddr::from(([10, 0, 0, last], 0))]
    }

    /// A resolver with scripted lookups: each has a delay in milliseconds and an optional address.
    fn names(answers: &[(u64, Option<u8>)]) -> Names {
        let answers = Mutex::new(VecDeque::from(answers.to_vec()));
        Names::new(move |_| {
            let next = answers.lock().unwrap().pop_front();
            async move {
                let (takes_ms, found) = next.expect("one lookup too many");
                sleep(Duration::from_millis(takes_ms)).await;
                found.map(address).ok_or_else(|| io::Error::other("no name server answers"))
            }
        })
    }

    /// A fake `connect` that succeeds at any address.
    fn connect(found: Addresses) -> Ready<io::Result<Addresses>> {
        ready(Ok(found))
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_dials_eventually_succeed_when_dns_is_slower_than_the_dial_timeout() {
        let names = names(&[(5_000, Some(1))]);
        let mut failed = 0;
        let reached = loop {
            match names.reach("peer", TIMEOUT, connect).await {
                Ok(reached) => break reached,
                Err(_) => failed += 1,
            }
            sleep(Duration::from_millis(100)).await;
        };
        assert_eq!((reached, failed), (address(1), 4));
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_dials_share_one_dns_lookup() {
        let names = names(&[(5_000, Some(1))]);
        for _ in 0..4 {
            names.resolve("peer", TIMEOUT).await.expect_err("there is no answer yet");
        }
        assert_eq!(names.resolve("peer", 2 * TIMEOUT).await.unwrap(), address(1));
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_dials_to_one_host_share_one_dns_lookup() {
        let names = names(&[(500, Some(1))]);
        let dial = || names.reach("peer", TIMEOUT, connect);
        let (first, second) = tokio::join!(dial(), dial());
        assert_eq!((first.unwrap(), second.unwrap()), (address(1), address(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn dial_finishes_even_if_the_dial_that_began_its_dns_lookup_is_no_longer_polled() {
        let names = names(&[(500, Some(1))]);
        let mut parked = Box::pin(names.reach("peer", TIMEOUT, connect));
        assert!(parked.as_mut().now_or_never().is_none());
        assert_eq!(names.reach("peer", TIMEOUT, connect).await.unwrap(), address(1));
    }

    #[tokio::test(start_paused = true)]
    async fn cached_addresses_are_used_while_lookups_are_slow_or_fail() {
        let names = names(&[(0, Some(1)), (5_000, None), (0, None)]);
        for _ in 0..3 {
            assert_eq!(names.reach("peer", TIMEOUT, connect).await.unwrap(), address(1));
            sleep(Duration::from_secs(5)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn dial_abandons_a_stale_cached_address_as_soon_as_dns_returns_the_new_one() {
        let moved = |found: Addresses| async move {
            if found == address(1) { pending().await } else { Ok::<_, io::Error>(found) }
        };
        let slow: &[_] = &[(0, Some(1)), (500, Some(2))];
        let failing: &[_] = &[(0, Some(1)), (0, None), (0, None), (0, Some(2))];
        for answers in [slow, failing] {
            let names = names(answers);
            names.reach("peer", TIMEOUT, connect).await.unwrap();
            let began = Instant::now();
            assert_eq!(names.reach("peer", TIMEOUT, moved).await.unwrap(), address(2));
            assert!(began.elapsed() < TIMEOUT, "{:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn dial_succeeds_despite_slow_dns_if_the_host_was_resolved_in_advance() {
        let names = names(&[(30_000, Some(1)), (30_000, Some(2))]);
        names.settle("peer").await;
        assert_eq!(names.reach("peer", TIMEOUT, connect).await.unwrap(), address(1));
    }

    #[tokio::test(start_paused = true)]
    async fn full_dns_cache_evicts_the_least_recently_dialled_host() {
        let names = Names::new(|_| ready(Ok(address(1))));
        for number in 0..=NAMES_MAX {
            names.reach(&format!("peer{number}"), TIMEOUT, connect).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
        let table = names.table.lock().unwrap();
        assert_eq!(table.len(), NAMES_MAX);
        assert!(!table.contains_key("peer0"));
    }

    #[tokio::test(start_paused = true)]
    async fn ip_addresses_need_no_dns_lookup() {
        let names = names(&[]);
        for (host, ip) in [("10.0.0.1", "10.0.0.1"), ("[::1]", "::1")] {
            let reached = names.reach(host, TIMEOUT, connect).await.unwrap();
            assert_eq!(reached[0].ip().to_string(), ip);
        }
    }
}
