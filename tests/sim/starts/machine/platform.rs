//! The simulated `Platform` for the startup code. Startup is a future that the `World` polls. Each
//! call to a peer is queued as a closure, which the `World` runs between two polls.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::discriminant;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use raft_node::backup::Backup;
use raft_node::config::Config;
use raft_node::kv::Machine;
use raft_node::net::address::HostPort;
use raft_node::node::survey::Report;
use raft_node::proto::raft::{JoinReply, JoinRequest};
use raft_node::start::StartError;
use raft_node::start::cause::Cause;
use raft_node::start::import::{EtcdCopy, EtcdDirectory};
use raft_node::start::join::{Applicant, Declined};
use raft_node::start::platform::Platform;
use raft_node::start::round::{Answer, Question, Shown};
use raft_node::transport::AddressToken;

use crate::rng::Rng;
use crate::starts::etcd::EtcdData;
use crate::starts::world::World;

use super::volume::Volume;

type Call = Box<dyn FnOnce(&mut World)>;

/// The state that a startup future shares with the `World`.
#[derive(Default)]
pub struct Link {
    pub now: Duration,
    pub clock_lead: Duration,
    pub calls: Vec<Call>,
    pub shown: Option<Shown>,
    pub callers: BTreeMap<String, Report>,
}

pub struct SimPlatform {
    /// The host's index in `World::hosts`.
    pub at: usize,
    pub volume: Volume,
    pub link: Rc<RefCell<Link>>,
    pub rng: Rng,
    /// The content of the file that `RAFT_RESTORE` names.
    pub backup: Bytes,
    /// Whether responses and log replays get random delays, so that concurrent starts interleave.
    pub is_slow: bool,
}

pub struct OpenEtcd {
    copy: EtcdCopy,
    data: Arc<EtcdData>,
}

impl EtcdDirectory for OpenEtcd {
    fn copy(&self) -> &EtcdCopy {
        &self.copy
    }

    fn term(&self) -> u64 {
        self.data.term
    }

    fn load(&self, _: &Config) -> Result<Machine, StartError> {
        Ok(self.data.machine())
    }
}

impl SimPlatform {
    pub async fn call<T: 'static>(&self, call: impl FnOnce(&mut World, usize) -> T + 'static) -> T {
        let (at, result) = (self.at, Rc::new(Cell::new(None)));
        let shared = Rc::clone(&result);
        self.link.borrow_mut().calls.push(Box::new(move |world| shared.set(Some(call(world, at)))));
        poll_fn(|_| result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    pub async fn delay(&mut self) {
        let ms = if self.is_slow { self.rng.pick(&[0, 0, 0, 100, 200]) } else { 0 };
        self.sleep(Duration::from_millis(ms)).await;
    }
}

impl Platform for SimPlatform {
    type Files = Volume;
    type Etcd = OpenEtcd;

    fn files(&self) -> &Volume {
        &self.volume
    }

    async fn open_etcd(&mut self, _: &Path) -> Result<Option<OpenEtcd>, StartError> {
        self.delay().await;
        Ok(self.volume.etcd().map(|data| OpenEtcd { copy: data.copy(), data }))
    }

    async fn stage_backup(&mut self) -> Result<(), StartError> {
        self.delay().await;
        Ok(())
    }

    fn read_backup(&self) -> Result<Backup, StartError> {
        Ok(Backup::read(&self.backup[..]).expect("a sound backup"))
    }

    fn backup_hash(&self) -> Option<u64> {
        self.read_backup().ok().map(|backup| backup.hash())
    }

    fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
    ) -> impl Future<Output = Result<T, StartError>> {
        std::future::ready(work())
    }

    fn unix_time(&self) -> Duration {
        self.uptime() + self.link.borrow().clock_lead
    }

    fn uptime(&self) -> Duration {
        self.link.borrow().now
    }

    async fn sleep(&mut self, time: Duration) {
        let end = self.uptime() + time;
        poll_fn(|_| if self.uptime() >= end { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    fn random(&mut self) -> u64 {
        self.rng.next()
    }

    fn report_wait(&mut self, cause: &Cause, _: Duration) {
        let (at, cause) = (self.at, cause.clone());
        self.link.borrow_mut().calls.push(Box::new(move |world| world.notify(at, cause)));
    }

    fn show(&mut self, shown: Option<Shown>) -> Result<(), StartError> {
        let mut link = self.link.borrow_mut();
        if shown.as_ref().map(discriminant) != link.shown.as_ref().map(discriminant) {
            link.callers.clear();
        }
        link.shown = shown;
        Ok(())
    }

    fn take_callers(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.link.borrow_mut().callers).into_values().collect()
    }

    async fn ask(
        &mut self,
        question: &Question,
        addresses: &[HostPort],
    ) -> Result<Vec<(HostPort, Answer)>, StartError> {
        let (question, addresses) = (question.clone(), addresses.to_vec());
        let answers = self.call(move |world, at| world.ask(at, &question, addresses)).await;
        self.delay().await;
        Ok(answers)
    }

    async fn join(
        &mut self,
        applicant: &Applicant,
        join_target: &HostPort,
        request: JoinRequest,
        token: AddressToken,
    ) -> Result<JoinReply, Declined> {
        let shown = self.link.borrow().shown.clone();
        assert_eq!(shown, Some(Shown::Applicant(token)), "an applicant serves its peer port");
        let is_replica = *applicant == Applicant::Replica;
        let join_target = join_target.clone();
        let reply =
            self.call(move |world, at| world.admit(at, &join_target, &request, is_replica)).await;
        reply.map_err(|why| Declined { why, text: format!("{why:?}") })
    }
}
