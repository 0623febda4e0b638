//! Measures the latency of an ordinary client during a fault or a load: it sends one request at a
//! time. The claim is that the 99th percentile at most doubles.
//!
//! The members, the load and this client share one machine, which must not affect the result:
//!
//! - The client has its own thread and connections, so it does not wait for other work of the test.
//! - In production, clients run on their own hosts. So, if the system permits it, this client gets
//!   a processor as soon as it has something to do, and the load gets what the members leave
//!   ([`run_load`]).
//! - Periods without and with the fault alternate, and their medians are compared.
//! - [`SCHEDULING`] is added to the limit, and nothing else.
//! - The best of a few attempts counts ([`despite_stalls`]).
//!
//! Tests that compare latencies are in `tests/network`, where no other test runs at the same time.
//! They print the figures in lines that begin with `p99 beside`.

use std::ops::Range;
use std::process::Command;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::{Client, despite_stalls, eventually};

/// What the client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asks {
    /// Writes of a small value.
    Put,
    /// Linearizable reads of a small value.
    Get,
    /// Serializable reads of a small value.
    GetLocal,
    /// Writes of a value of so many bytes.
    PutOf(usize),
}

/// Between two requests.
const PAUSE: Duration = Duration::from_millis(5);

/// What the kernel adds to a latency where all cores are busy, as they are on a small machine that
/// runs the load too. A thread that wakes up may wait until the time slice of another one ends,
/// some 3 ms. An answer needs two threads at least, and each may have to wait twice.
pub const SCHEDULING: Duration = Duration::from_millis(12);

/// How often trouble follows on calm.
pub const ROUNDS: usize = 3;

/// How long it is calm in each round: for a few hundred requests.
pub const CALM: Duration = Duration::from_secs(2);

/// A client in progress. It ends soon after this is dropped.
pub struct LatencyProbe {
    thread: JoinHandle<Seen>,
    /// The thread has the other end.
    until: mpsc::Receiver<()>,
}

/// What a client saw.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// What it asked for, and where.
    pub who: String,
    /// The requests that were answered, in order.
    pub answers: Vec<Answer>,
    /// What it was told instead of an answer.
    pub failures: Vec<String>,
}

/// A request that was answered.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    /// When it was sent.
    pub began: Instant,
    /// Until the answer.
    pub took: Duration,
}

impl LatencyProbe {
    /// A client of the member of `client`. It has written what it reads, which does not count.
    pub async fn start(client: &Client, asks: Asks) -> Self {
        let (served, mut until) = mpsc::channel(1);
        let client = client.clone();
        let thread = std::thread::spawn(move || {
            // Before all other threads. Only root may ask for that.
            schedule("--fifo", "1");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(ask(client, asks, served))
        });
        until.recv().await.expect("the client does not panic");
        Self { thread, until }
    }

    /// One that writes and one that reads, at the member of each of `clients`.
    pub async fn start_all(clients: &[Client]) -> Vec<Self> {
        let mut started = Vec::new();
        for client in clients {
            for asks in [Asks::Put, Asks::Get] {
                started.push(Self::start(client, asks).await);
            }
        }
        started
    }

    /// What it saw, once the request in progress is answered.
    pub async fn stop(self) -> Seen {
        let Self { thread, until } = self;
        drop(until);
        let ended = tokio::task::spawn_blocking(move || thread.join()).await;
        ended.expect("it only waits").expect("the client does not panic")
    }

    /// What a client sees in so long a time.
    pub async fn watch(client: &Client, asks: Asks, how_long: Duration) -> Seen {
        let probe = Self::start(client, asks).await;
        tokio::time::sleep(how_long).await;
        probe.stop().await
    }
}

impl Seen {
    /// Ninety-nine of a hundred answers came at least this fast.
    pub fn p99(&self) -> Duration {
        p99(self.answers.iter()).unwrap_or_else(|| panic!("never answered: {:?}", self.failures))
    }

    /// From `moment` until a request that was sent after it had its answer.
    pub fn served_after(&self, moment: Instant) -> Option<Duration> {
        let first = self.answers.iter().find(|answer| answer.began >= moment)?;
        Some(first.began + first.took - moment)
    }

    /// The median of the p99s of `times`. One without an answer counts as the slowest.
    fn median_p99(&self, times: &[Range<Instant>]) -> Option<Duration> {
        let within = |time: &Range<Instant>| {
            p99(self.answers.iter().filter(|one| time.contains(&one.began)))
        };
        let mut p99s: Vec<Duration> = times.iter().filter_map(within).collect();
        p99s.sort_unstable();
        p99s.get(times.len() / 2).copied()
    }
}

fn p99<'a>(answers: impl Iterator<Item = &'a Answer>) -> Option<Duration> {
    let mut took: Vec<Duration> = answers.map(|answer| answer.took).collect();
    took.sort_unstable();
    took.get(took.len() * 99 / 100).copied()
}

/// Times without trouble and times with it, in turns.
#[derive(Clone, Debug, Default)]
pub struct Rounds {
    calm: Vec<Range<Instant>>,
    trouble: Vec<Range<Instant>>,
}

impl Rounds {
    /// Lets some time pass without trouble.
    pub async fn calm(&mut self) {
        self.calm_for(CALM).await;
    }

    /// The same, for so long.
    pub async fn calm_for(&mut self, how_long: Duration) {
        let start = Instant::now();
        tokio::time::sleep(how_long).await;
        self.calm.push(start..Instant::now());
    }

    /// Waits for the end of `trouble`, and gives its outcome.
    pub async fn trouble<T>(&mut self, trouble: impl Future<Output = T>) -> T {
        let start = Instant::now();
        let outcome = trouble.await;
        self.trouble.push(start..Instant::now());
        outcome
    }

    /// Whether a client was always answered, and its p99 at most doubled by the trouble, apart from
    /// [`SCHEDULING`]. The trouble has this name.
    pub fn judge(&self, name: &str, seen: &Seen) -> Result<(), String> {
        let Seen { who, failures, .. } = seen;
        if !failures.is_empty() {
            return Err(format!("{who}, beside {name}: {failures:?}"));
        }
        let medians = [&self.trouble, &self.calm].map(|times| seen.median_p99(times));
        let [Some(beside), Some(alone)] = medians else {
            return Err(format!("{who}, beside {name}: not answered in most of the rounds"));
        };
        at_most_doubles(who, (name, beside), ("alone", alone))
    }

    /// The median of the client's p99s in trouble.
    pub fn p99(&self, seen: &Seen) -> Result<Duration, String> {
        let Seen { who, failures, .. } = seen;
        let p99 = seen.median_p99(&self.trouble).filter(|_| failures.is_empty());
        p99.ok_or_else(|| format!("{who}: {failures:?}"))
    }

    /// The longest time from the beginning of trouble until the client was served.
    pub fn served_after(&self, seen: &Seen) -> Duration {
        let begins = self.trouble.iter().map(|time| time.start);
        let served = begins.map(|begin| seen.served_after(begin).unwrap_or(Duration::MAX));
        served.max().expect("there was trouble")
    }
}

/// Whether a p99 beside some trouble is at most twice what it is compared with. Prints both.
pub fn at_most_doubles(
    who: &str,
    (trouble, beside): (&str, Duration),
    (calm, alone): (&str, Duration),
) -> Result<(), String> {
    let [beside_ms, alone_ms] = [beside, alone].map(|p99| p99.as_secs_f64() * 1000.0);
    let times = beside_ms / alone_ms;
    let told = format!(
        "p99 beside {trouble}: {beside_ms:.1} ms, {calm} {alone_ms:.1} ms: {times:.1} times ({who})"
    );
    println!("{told}");
    if beside <= 2 * alone + SCHEDULING { Ok(()) } else { Err(told) }
}

/// A client that behaves is served beside `trouble`, which has this name: every request is
/// answered, and the p99 at most doubles.
pub async fn stays_low(client: &Client, asks: Asks, name: &str, mut trouble: impl AsyncFnMut()) {
    despite_stalls(async || {
        let probe = LatencyProbe::start(client, asks).await;
        let mut rounds = Rounds::default();
        for _ in 0..ROUNDS {
            rounds.calm().await;
            rounds.trouble(trouble()).await;
        }
        rounds.judge(name, &probe.stop().await)
    })
    .await;
}

/// Gives this thread a policy of the scheduler, by the arguments of `chrt`. If that fails,
/// latencies contain more waits for a processor.
fn schedule(policy: &str, priority: &str) {
    let thread = std::fs::read_link("/proc/thread-self").expect("Linux");
    let id = thread.file_name().expect("a thread has a number");
    let _ = Command::new("chrt").args([policy, "--pid", priority]).arg(id).output();
}

/// Runs `load` like one on another host: on a thread that gets what the members leave of the
/// processors.
pub async fn run_load<F>(load: impl FnOnce() -> F + Send + 'static) -> F::Output
where
    F: Future,
    F::Output: Send + 'static,
{
    let thread = tokio::task::spawn_blocking(move || {
        std::thread::spawn(move || {
            // With only a low priority, it would finish its time slice while a member waits.
            schedule("--idle", "0");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(load())
        })
        .join()
    });
    thread.await.expect("it only waits").expect("the load does not panic")
}

/// Asks until nobody waits for what it saw.
async fn ask(client: Client, asks: Asks, served: mpsc::Sender<()>) -> Seen {
    // Connections belong to the runtime that makes them.
    let client = client.reconnected();
    // What it reads is there.
    eventually("the client beside to write", async || request(&client, Asks::Put).await).await;
    served.send(()).await.ok();
    let who = format!("{asks:?} at member {}", client.id);
    let mut seen = Seen { who, ..Seen::default() };
    while !served.is_closed() {
        let began = Instant::now();
        match request(&client, asks).await {
            Ok(()) => seen.answers.push(Answer { began, took: began.elapsed() }),
            Err(failure) => seen.failures.push(failure),
        }
        tokio::time::sleep(PAUSE).await;
    }
    seen
}

async fn request(client: &Client, asks: Asks) -> Result<(), String> {
    let answer = match asks {
        Asks::Put => client.put("beside", "value").await.map(drop),
        Asks::PutOf(bytes) => client.put("beside, large", vec![b'v'; bytes]).await.map(drop),
        Asks::Get => client.get("beside").await.map(drop),
        Asks::GetLocal => client.get_local("beside").await.map(drop),
    };
    answer.map_err(|status| status.to_string())
}
