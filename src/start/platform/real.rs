//! The platform of a member on a real machine.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use tracing::warn;

use crate::backup::Backup;
use crate::config::Config;
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::os::sync::MutexExt;
use crate::os::threads::{SystemError, off_loop};
use crate::proto::raft::{JoinReply, JoinRequest};
use crate::start::cause::Cause;
use crate::start::error::StartError;
use crate::start::file_system::RealFileSystem;
use crate::start::import::OpenCopy;
use crate::start::join::{Applicant, Declined};
use crate::start::listeners::listen_for_peers;
use crate::start::restore;
use crate::start::round::{Answer, Question, Shown};
use crate::start::security::Security;
use crate::storage::RealDisk;
use crate::transport::AddressToken;

use super::ask::Asker;
use super::early_port::EarlyPort;
use super::{Platform, join_call};

/// The start logs why it is waiting only after it has waited this long.
const WAIT_NOTICE: Duration = Duration::from_secs(1);
/// How often the log repeats why the start is still waiting.
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// A description of what the start is waiting for. Messages print it after the words "this member".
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

pub(crate) struct RealPlatform<'a> {
    config: &'a Config,
    security: Security,
    pub(crate) awaited: Awaited,
    /// The peer port's sockets, if the node under construction has already bound them.
    pub(crate) peer_listeners: Vec<TcpListener>,
    port: Option<EarlyPort>,
    began: Instant,
    /// The reasons for waiting that were logged since `logged_since`.
    logged: BTreeSet<String>,
    logged_since: Instant,
}

impl<'a> RealPlatform<'a> {
    pub(crate) fn new(config: &'a Config, security: Security, awaited: Awaited) -> Self {
        let began = Instant::now();
        Self {
            config,
            security,
            awaited,
            peer_listeners: Vec::new(),
            port: None,
            began,
            logged: BTreeSet::new(),
            logged_since: began,
        }
    }

    fn listen(&self) -> Result<Vec<TcpListener>, StartError> {
        if self.peer_listeners.is_empty() {
            return listen_for_peers(self.config, &self.config.more_peer_listen);
        }
        let cloned: Result<_, _> = self.peer_listeners.iter().map(TcpListener::try_clone).collect();
        Ok(cloned.map_err(|source| SystemError { what: "duplicate a listener", source })?)
    }
}

impl Platform for RealPlatform<'_> {
    type Files = RealFileSystem;
    type Etcd = OpenCopy;

    fn files(&self) -> &RealFileSystem {
        &RealFileSystem
    }

    async fn open_etcd(&mut self, path: &Path) -> Result<Option<OpenCopy>, StartError> {
        let (config, path) = (self.config.clone(), path.to_owned());
        self.run_blocking(move || OpenCopy::open(&config, &path)).await
    }

    async fn stage_backup(&mut self) -> Result<(), StartError> {
        RealDisk::open(&self.config.data_dir)?;
        restore::stage(self.config).await
    }

    fn read_backup(&self) -> Result<Backup, StartError> {
        restore::read(self.config)
    }

    fn backup_hash(&self) -> Option<u64> {
        restore::hash(self.config)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
    ) -> Result<T, StartError> {
        let done = off_loop(move || Ok(work())).await;
        done.map_err(|source| SystemError { what: "start a thread", source })?
    }

    fn unix_time(&self) -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
    }

    fn uptime(&self) -> Duration {
        self.began.elapsed()
    }

    async fn sleep(&mut self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn random(&mut self) -> u64 {
        rand::random()
    }

    fn report_wait(&mut self, cause: &Cause, waited: Duration) {
        let text = cause.explain(self.config);
        if waited <= WAIT_NOTICE || self.logged_since.elapsed() > NOTICE_INTERVAL {
            self.logged_since = Instant::now();
            self.logged = BTreeSet::new();
        }
        if waited > WAIT_NOTICE && self.logged.insert(text.clone()) {
            warn!("not ready: this member {text}");
        }
        self.awaited.set(text);
    }

    fn show(&mut self, shown: Option<Shown>) -> Result<(), StartError> {
        self.port.take_if(|port| !shown.as_ref().is_some_and(|shown| port.update(shown)));
        if let Some(shown) = shown.filter(|_| self.port.is_none()) {
            self.port = Some(EarlyPort::open(self.config, &self.security, self.listen()?, shown)?);
        }
        Ok(())
    }

    fn take_callers(&mut self) -> Vec<Report> {
        self.port.as_ref().map_or_default(EarlyPort::take_callers)
    }

    async fn ask(
        &mut self,
        question: &Question,
        addresses: &[HostPort],
    ) -> Result<Vec<(HostPort, Answer)>, StartError> {
        // Before joining, check that the data directory is usable. Otherwise the cluster would gain
        // a member that can never start.
        if let Question::Members(_) = question {
            RealDisk::open(&self.config.data_dir)?;
        }
        let asker = Asker { config: self.config, client: &self.security.client };
        Ok(asker.ask(question, addresses).await)
    }

    async fn join(
        &mut self,
        applicant: &Applicant,
        join_target: &HostPort,
        request: JoinRequest,
        token: AddressToken,
    ) -> Result<JoinReply, Declined> {
        join_call::send(self.config, &self.security.client, applicant, join_target, request, token)
            .await
    }
}
