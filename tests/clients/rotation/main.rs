//! The Rust client of `walk_rotation.py`. The crate `etcd-client` does not retry, so a call to a
//! closed port fails. This program therefore removes an endpoint while its member is down.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use etcd_client::{Certificate, Client, ConnectOptions, Error, Identity, TlsOptions, WatchOptions};
use tokio::time::sleep;

const WORKERS: usize = 4;

async fn work(mut client: Client, key: &str, rounds: &AtomicI64) -> Result<(), Error> {
    let lease = client.lease_grant(600, None).await?.id();
    loop {
        let version = rounds.load(Ordering::Relaxed) + 1;
        let revision = client.put(key, "", None).await?.header().expect("a header").revision();
        assert_eq!(client.get(key, None).await?.kvs()[0].version(), version);
        let since = WatchOptions::new().with_start_revision(revision);
        let mut watch = client.watch(key, Some(since)).await?;
        while watch.message().await?.expect("the stream is open").events().is_empty() {}
        client.lease_keep_alive(lease).await?;
        rounds.store(version, Ordering::Relaxed);
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut options = ConnectOptions::new().with_require_leader(true);
    if let Ok(password) = std::env::var("PASSWORD") {
        let identity = Identity::from_pem(std::fs::read("root.pem")?, std::fs::read("root.key")?);
        let authority = Certificate::from_pem(std::fs::read("ca.pem")?);
        let tls = TlsOptions::new().ca_certificate(authority).identity(identity);
        options = options.with_tls(tls).with_user("root", password);
    }
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    let client = Client::connect(endpoints, Some(options)).await?;
    let workers: [Arc<AtomicI64>; WORKERS] = Default::default();
    for (worker, rounds) in workers.clone().into_iter().enumerate() {
        let client = client.clone();
        tokio::spawn(async move {
            println!("{:?}", work(client, &format!("rust/{worker}"), &rounds).await);
            std::process::exit(1);
        });
    }
    for line in std::io::stdin().lines() {
        match line?.split_once(' ') {
            Some(("up", endpoint)) => client.add_endpoint(endpoint).await?,
            Some(("down", endpoint)) => client.remove_endpoint(endpoint).await?,
            _ => {}
        }
        for rounds in &workers {
            let goal = rounds.load(Ordering::Relaxed) + 2;
            while rounds.load(Ordering::Relaxed) < goal {
                sleep(Duration::from_millis(1)).await;
            }
        }
        println!("ok");
    }
    Ok(())
}
