//! A probe that measures an ordinary client's latency during a fault or a load. It sends one
//! request at a time, and records each response and each failure. It has its own thread and
//! connections, so it does not wait for other work of the test.
//!
//! Tests print its latency and assert only that it is served: the members, the load and this client
//! share one machine, which may be slow.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::{Client, eventually};

/// The kind of request that the client sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asks {
    /// Writes of a small value.
    Put,
    /// Linearizable reads of a small value.
    Get,
    /// Serializable reads of a small value.
    GetLocal,
}

/// The pause between two requests.
const PAUSE: Duration = Duration::from_millis(5);

/// A running probe. Its thread ends soon after this handle is dropped.
pub struct LatencyProbe {
    thread: JoinHandle<Seen>,
    /// Dropping this receiver stops the thread, which holds the sender.
    until: mpsc::Receiver<()>,
}

/// The results of one client.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// A label for the output, which names the kind of request and the member.
    pub who: String,
    /// The requests that were answered, in order.
    pub answers: Vec<Answer>,
    /// The errors of the failed requests.
    pub failures: Vec<String>,
}

/// A request that was answered.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    /// The latency.
    pub took: Duration,
}

impl LatencyProbe {
    /// Starts a latency probe against the member that `client` is connected to. The probe's first
    /// write creates its key, and is not measured.
    pub async fn start(client: &Client, asks: Asks) -> Self {
        let (served, mut until) = mpsc::channel(1);
        let client = client.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(ask(client, asks, served))
        });
        until.recv().await.expect("the client does not panic");
        Self { thread, until }
    }

    /// Starts a writer and a reader at the member of each of `clients`.
    pub async fn start_all(clients: &[Client]) -> Vec<Self> {
        let mut started = Vec::new();
        for client in clients {
            for asks in [Asks::Put, Asks::Get] {
                started.push(Self::start(client, asks).await);
            }
        }
        started
    }

    /// Waits for the request in flight, and returns the results.
    pub async fn stop(self) -> Seen {
        let Self { thread, until } = self;
        drop(until);
        let ended = tokio::task::spawn_blocking(move || thread.join()).await;
        ended.expect("joining a thread does not panic").expect("the client does not panic")
    }

    /// Runs a client for `how_long`, and returns its results.
    pub async fn watch(client: &Client, asks: Asks, how_long: Duration) -> Seen {
        let probe = Self::start(client, asks).await;
        tokio::time::sleep(how_long).await;
        probe.stop().await
    }
}

impl Seen {
    /// A percentile of the latency, or `None` if no request was answered.
    pub fn percentile(&self, percent: usize) -> Option<Duration> {
        let mut took: Vec<Duration> = self.answers.iter().map(|answer| answer.took).collect();
        took.sort_unstable();
        took.get(took.len() * percent / 100).copied()
    }

    /// Returns an error if a request failed or none was answered, and otherwise prints the p99
    /// latency. `trouble` names the fault or load in the output.
    pub fn served(&self, trouble: &str) -> Result<(), String> {
        let Self { who, failures, .. } = self;
        let p99 = self.percentile(99).filter(|_| failures.is_empty());
        let p99 =
            p99.ok_or_else(|| format!("{who} is not served beside {trouble}: {failures:?}"))?;
        println!("p99 beside {trouble}: {p99:.1?} ({who})");
        Ok(())
    }
}

/// Stops `probes`, and returns an error unless each passes [`Seen::served`].
pub async fn all_served(probes: Vec<LatencyProbe>, trouble: &str) -> Result<(), String> {
    let mut wrong = Vec::new();
    for probe in probes {
        wrong.extend(probe.stop().await.served(trouble).err());
    }
    if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) }
}

/// Runs the load generator `load` on a separate thread, so that it delays no other task of the
/// test.
pub async fn run_load<F>(load: impl FnOnce() -> F + Send + 'static) -> F::Output
where
    F: Future,
    F::Output: Send + 'static,
{
    let thread = tokio::task::spawn_blocking(move || {
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(load())
        })
        .join()
    });
    thread.await.expect("joining a thread does not panic").expect("the load does not panic")
}

/// Sends requests until the probe is stopped or dropped.
async fn ask(client: Client, asks: Asks, served: mpsc::Sender<()>) -> Seen {
    // Reconnect on this thread, because a connection belongs to the runtime that opened it.
    let client = client.reconnected();
    // Creates the key that is read.
    eventually("the probe's first write", async || request(&client, Asks::Put).await).await;
    served.send(()).await.ok();
    let who = format!("{asks:?} at member {}", client.id);
    let mut seen = Seen { who, ..Seen::default() };
    while !served.is_closed() {
        let began = Instant::now();
        match request(&client, asks).await {
            Ok(()) => seen.answers.push(Answer { took: began.elapsed() }),
            Err(failure) => seen.failures.push(failure),
        }
        tokio::time::sleep(PAUSE).await;
    }
    seen
}

async fn request(client: &Client, asks: Asks) -> Result<(), String> {
    let answer = match asks {
        Asks::Put => client.put("beside", "value").await.map(drop),
        Asks::Get => client.get("beside").await.map(drop),
        Asks::GetLocal => client.get_local("beside").await.map(drop),
    };
    answer.map_err(|status| status.to_string())
}
