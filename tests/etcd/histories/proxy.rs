//! A proxy in front of a member's peer port. It drops connections to and from an isolated member.
//!
//! All members of etcd dial the same URL, so a link for each pair is not possible. Instead, the
//! proxy recognises the caller by the header in which etcd names the sender.

use std::io;

use harness::free_port;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The member that is cut off from all others.
pub struct Isolated {
    pub id: u64,
    pub listen_addr: String,
}

pub type Partition = watch::Receiver<Option<Isolated>>;

pub struct Proxy {
    pub url: String,
    task: JoinHandle<()>,
}

impl Proxy {
    pub async fn to(target: String, partition: Partition) -> Self {
        let addr = format!("127.0.0.1:{}", free_port());
        let listener = TcpListener::bind(&addr).await.expect("the port is free");
        let task = tokio::spawn(async move {
            loop {
                if let Ok((caller, _)) = listener.accept().await {
                    tokio::spawn(forward(caller, target.clone(), partition.clone()));
                }
            }
        });
        Self { url: format!("http://{addr}"), task }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn forward(
    mut caller: TcpStream,
    target: String,
    mut partition: Partition,
) -> io::Result<()> {
    let mut head = Vec::with_capacity(4096);
    caller.read_buf(&mut head).await?;
    let text = String::from_utf8_lossy(&head);
    let is_cut = |isolated: &Option<Isolated>| {
        isolated.as_ref().is_some_and(|Isolated { id, listen_addr }| {
            *listen_addr == target || text.contains(&format!("X-Server-From: {id:x}\r\n"))
        })
    };
    let copy = async {
        let mut dialled = TcpStream::connect(&target).await?;
        caller.set_nodelay(true)?;
        dialled.set_nodelay(true)?;
        dialled.write_all(&head).await?;
        copy_bidirectional(&mut caller, &mut dialled).await.map(drop)
    };
    tokio::select! {
        biased;
        _ = partition.wait_for(is_cut) => Ok(()),
        copied = copy => copied,
    }
}
