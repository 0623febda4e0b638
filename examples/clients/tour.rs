//! A transaction, a watch, a lease and a lock. The arguments are the members' addresses.
//! Building the crate `etcd-client` needs `protoc`.

use etcd_client::{
    Client, Compare, CompareOp, Error, EventType, LockOptions, PutOptions, Txn, TxnOp, WatchOptions,
};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    let mut client = Client::connect(endpoints, None).await?;

    let absent = Compare::create_revision("config/mode", CompareOp::Equal, 0);
    let create = Txn::new().when([absent]).and_then([TxnOp::put("config/mode", "fast", None)]);
    let created = client.txn(create).await?;
    println!("created: {}", created.succeeded());

    let next = created.header().map_or(0, |header| header.revision() + 1);
    let options = WatchOptions::new().with_prefix().with_start_revision(next);
    let mut changes = client.watch("services/", Some(options)).await?;

    let lease = client.lease_grant(30, None).await?.id();
    client.put("services/web", "10.0.0.7:80", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keeper, mut replies) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?; // repeat every 10 s
    replies.message().await?;

    let lock = client.lock("jobs/report", Some(LockOptions::new().with_lease(lease))).await?;
    let held = Compare::create_revision(lock.key(), CompareOp::Greater, 0);
    let write = Txn::new().when([held]).and_then([TxnOp::put("report", "done", None)]);
    println!("wrote under the lock: {}", client.txn(write).await?.succeeded());

    client.lease_revoke(lease).await?; // releases the lock, and deletes services/web
    while let Some(response) = changes.message().await? {
        for event in response.events() {
            let key = event.kv().map_or(Ok(""), |kv| kv.key_str())?;
            if event.event_type() == EventType::Delete {
                println!("DELETE {key}");
                return Ok(());
            }
            println!("PUT {key}");
        }
    }
    Ok(())
}
