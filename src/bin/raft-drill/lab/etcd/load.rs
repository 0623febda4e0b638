//! The background load shown on the lab's web page: one writer that retries failed puts at the next
//! member.

use super::access::Access;
use super::client::{Client, within};
use super::cluster::Cluster;
use super::login;
use super::proxy::tls::Tls;
use crate::lab::history::Ms;
use raft_node::net::dial::Dialer;
use raft_node::proto::etcdserverpb::PutRequest;
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;

const KEY: &str = "raft-drill/load";
const INTERVAL: Duration = Duration::from_millis(20);
const DEADLINE: Duration = Duration::from_millis(500);
/// The pause before a retry. It keeps refused connections from using a whole core, and adds little
/// to the measured latency.
const BACKOFF: Duration = Duration::from_millis(2);
/// The page shows only the writes that take at least this long.
const PAUSE_MIN: Ms = 25;
const PAUSES_MAX: usize = 500;

#[derive(Clone, Default, Serialize)]
pub struct Figures {
    pub running: bool,
    writes: u64,
    /// For each slow write: when it was first sent, and when it was acknowledged.
    pauses_ms: VecDeque<(Ms, Ms)>,
}

#[derive(Clone, Default)]
pub struct Load(Arc<Mutex<Figures>>);

impl Load {
    pub fn figures(&self) -> MutexGuard<'_, Figures> {
        self.0.lock().expect("nothing panics with this lock")
    }

    /// Writes through the proxy whenever the load is turned on.
    pub async fn run(self, cluster: Arc<Cluster>) -> Result<(), String> {
        let (stage, Access { local_members, tls, passwords, .. }) =
            (&cluster.stage, &cluster.access);
        let tls = tls.as_ref().map(Tls::dialling).transpose()?;
        let dialer = tls.map_or_else(Dialer::plain, Dialer::secured);
        let (mut clients, mut logins, mut member) = (Vec::new(), JoinSet::new(), 0);
        loop {
            tokio::time::sleep(INTERVAL).await;
            if !self.figures().running {
                clients.clear();
                logins = JoinSet::new();
                continue;
            }
            if clients.is_empty() {
                clients.extend(local_members.iter().map(|address| Client::new(&dialer, *address)));
                for (client, passwords) in clients.iter().zip(passwords.iter().cycle()) {
                    logins.spawn(login::stay_logged_in(client.clone(), passwords.root.clone()));
                }
            }
            let value = self.figures().writes.to_string().into();
            let put = PutRequest { key: KEY.into(), value, ..PutRequest::default() };
            let sent = stage.now();
            while within(DEADLINE, clients[member].kv().put(put.clone())).await.is_err() {
                member = (member + 1) % clients.len();
                tokio::time::sleep(BACKOFF).await;
            }
            let (now, mut figures) = (stage.now(), self.figures());
            figures.writes += 1;
            if now - sent >= PAUSE_MIN {
                figures.pauses_ms.push_back((sent, now));
            }
            if figures.pauses_ms.len() > PAUSES_MAX {
                figures.pauses_ms.pop_front();
            }
        }
    }
}
