//! Typical uses of the crate `etcd-client`, modelled on its examples.
//!
//! Arguments: `plain|fixed watch|registration|lock`.

use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use etcd_client::{
    Client, ConnectOptions, Error, GetOptions, LockOptions, PutOptions, WatchOptions,
};
use tokio::time::sleep;

const TTL: i64 = 10;
const QUIET: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(300);

static PROGRESS: Mutex<Option<Instant>> = Mutex::new(None);

fn now() -> String {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64().to_string()
}

/// Prints a timestamped line of progress, and resets the watchdog.
fn note(what: &str) {
    *PROGRESS.lock().unwrap() = Some(Instant::now());
    println!("{} {what}", now());
}

async fn watchdog() {
    while PROGRESS.lock().unwrap().is_some_and(|last| last.elapsed() < QUIET) {
        sleep(PAUSE).await;
    }
}

async fn watch(mut client: Client, fixed: bool) -> Result<(), Error> {
    let mut options = WatchOptions::new().with_prefix();
    if fixed {
        let found = client.get("config-", Some(GetOptions::new().with_prefix())).await?;
        options = options.with_start_revision(found.header().unwrap().revision() + 1);
        for pair in found.kvs() {
            note(pair.value_str()?);
        }
    }
    let mut changes = client.watch("config-", Some(options)).await?;
    while let Some(response) = changes.message().await? {
        for pair in response.events().iter().filter_map(|event| event.kv()) {
            note(pair.value_str()?);
        }
    }
    Ok(())
}

async fn registration(mut client: Client, fixed: bool) -> Result<(), Error> {
    let lease = client.lease_grant(TTL, None).await?.id();
    client.put("services/web", "up", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keeper, mut replies) = client.lease_keep_alive(lease).await?;
    loop {
        keeper.keep_alive().await?;
        if replies.message().await?.is_none_or(|reply| reply.ttl() <= 0) && fixed {
            return Ok(());
        }
        note("refreshed");
        sleep(Duration::from_secs(2)).await;
    }
}

async fn lock(mut client: Client) -> Result<(), Error> {
    loop {
        let lease = client.lease_grant(TTL, None).await?.id();
        let held = client.lock("nightly", Some(LockOptions::new().with_lease(lease))).await?;
        client.put("results/last", now(), None).await?;
        note("job");
        sleep(Duration::from_millis(200)).await;
        client.unlock(held.key()).await?;
        sleep(PAUSE).await;
    }
}

async fn attempt(fixed: bool) -> Result<(), Error> {
    let endpoints = std::env::var("ETCD_ENDPOINTS").unwrap();
    let options = ConnectOptions::new().with_require_leader(fixed);
    let client = Client::connect(endpoints.split(',').collect::<Vec<_>>(), Some(options)).await?;
    match std::env::args().nth(2).as_deref() {
        Some("watch") => watch(client, fixed).await,
        Some("registration") => registration(client, fixed).await,
        _ => lock(client).await,
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    if std::env::args().any(|argument| argument == "plain") {
        attempt(false).await?;
        // Keep the process alive, as a real service would if its etcd loop ended without an error.
        return std::future::pending().await;
    }
    loop {
        note("start");
        tokio::select! {
            ended = attempt(true) => eprintln!("{ended:?}"),
            () = watchdog() => eprintln!("no progress"),
        }
        sleep(PAUSE).await;
    }
}
