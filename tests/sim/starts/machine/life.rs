//! The lifecycle of a process: the production startup code, the running member, and restarts by the
//! supervisor.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use raft_node::config::Config;
use raft_node::output::exit;
use raft_node::start::cause::Cause;
use raft_node::start::description::Description;
use raft_node::start::file_system::FileSystem;
use raft_node::start::import::EtcdFiles;
use raft_node::start::round::Token;
use raft_node::start::{Identity, Opened, PhaseFailure, Start};
use raft_node::storage::Fence;
use raft_node::storage::testing::SimDisk;

use crate::rng::Rng;
use crate::starts::store::{self, SOUND};
use crate::starts::world::World;

use super::platform::{Link, SimPlatform};
use super::process::{Process, Role, TICK_MS};
use super::volume::DATA_DIR;

/// How long a supervisor waits after an exit.
const RESTART_TICKS: u64 = 50;
/// A start that makes this many calls without sleeping is assumed to be in an endless loop.
const CALLS_MAX: usize = 100;

pub struct Life {
    pub link: Rc<RefCell<Link>>,
    /// Set when the member has stopped to be rebuilt.
    pub rebuild: Rc<Cell<Option<Rebuild>>>,
    future: Pin<Box<dyn Future<Output = Result<Infallible, PhaseFailure>>>>,
}

pub struct Rebuild {
    pub fence: Fence,
    pub has_writes: bool,
}

/// Runs the startup phases in the same order as `app::starter`.
async fn live(
    config: Rc<Config>,
    platform: SimPlatform,
    rebuild: Rc<Cell<Option<Rebuild>>>,
) -> Result<Infallible, PhaseFailure> {
    let volume = platform.volume.clone();
    let mut start = Start::identify(&config, platform).await?;
    let id = start.identity().node_id();
    start.platform().call(move |world, at| world.hosts[at].id = id).await;
    loop {
        let cluster = start.find_cluster(true).await?;
        start.platform().delay().await;
        let disk = volume.open_disk(DATA_DIR.as_ref())?;
        let opened = match start.open(cluster, &disk, volume.log_sizes(&disk)?).await {
            Err(PhaseFailure::Failed(error)) => {
                start.on_error(error)?;
                continue;
            }
            opened => opened?,
        };
        let (config, identity) = (Rc::clone(&config), start.identity().clone());
        start.platform().call(move |world, at| world.serve(at, config, identity, opened)).await;
        let Rebuild { fence, has_writes } =
            poll_fn(|_| rebuild.take().map_or(Poll::Pending, Poll::Ready)).await;
        start.on_fence(fence, has_writes)?;
    }
}

impl World {
    pub fn config(&self, at: usize) -> Result<Rc<Config>, String> {
        self.hosts[at].env.config(self.hosts[at].id, self.formation)
    }

    pub fn describe(&self, at: usize) -> Description {
        Description::read(&self.hosts[at].volume, &self.config(at).expect("valid")).expect(SOUND)
    }

    /// Advances the startup of host `at` until it has to wait, or exits.
    pub fn try_start(&mut self, at: usize) {
        let listens = &self.hosts[at].listens;
        if self.hosts.iter().any(|host| host.process.is_some() && host.listens == *listens) {
            return;
        }
        let mut life = match self.hosts[at].life.take().map_or_else(|| self.launch(at), Ok) {
            Ok(life) => life,
            Err(why) => return self.ledger.violate(format!("host {at}: {why}")),
        };
        life.link.borrow_mut().now = self.beginning + Duration::from_millis(self.now * TICK_MS);
        life.link.borrow_mut().clock_lead = self.hosts[at].clock_lead;
        for _ in 0..CALLS_MAX {
            let poll = || life.future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            match self.risk_power_cut(at, poll) {
                None => return,
                Some(Poll::Ready(Err(failure))) => return self.exit(at, failure),
                Some(Poll::Pending) => {}
            }
            let calls = std::mem::take(&mut life.link.borrow_mut().calls);
            if calls.is_empty() {
                return self.hosts[at].life = Some(life);
            }
            for call in calls {
                call(self);
            }
        }
        panic!("the start of host {at} loops without sleeping");
    }

    /// Runs `work`, during which the host may lose power. If it does, reboots the host and returns
    /// `None`.
    pub fn risk_power_cut<T>(&mut self, at: usize, work: impl FnOnce() -> T) -> Option<T> {
        let result = self.hosts[at].volume.with_countdown(&mut self.power_cut_in, work);
        if result.is_none() {
            self.trace(|| format!("{at} loses power"));
            self.kill(at);
            self.start(at);
        }
        result
    }

    fn launch(&mut self, at: usize) -> Result<Life, String> {
        let host = &self.hosts[at];
        host.volume.disk().kill();
        let (link, rebuild) = (Rc::default(), Rc::default());
        // If the test has not saved the named backup, create one that holds a single write.
        let backup = host.env.restore.map(|number| {
            let unsaved =
                || store::backup(&store::load(&store::save(&<_>::default()), &[1]), number);
            self.backups.entry(number).or_insert_with(unsaved).clone()
        });
        let platform = SimPlatform {
            at,
            volume: host.volume.clone(),
            link: Rc::clone(&link),
            rng: Rng::new(self.rng.next(), 0),
            backup: backup.unwrap_or_default(),
            is_slow: self.ledger.is_enabled,
        };
        let future = Box::pin(live(self.config(at)?, platform, Rc::clone(&rebuild)));
        Ok(Life { link, rebuild, future })
    }

    /// Handles a failed start like a supervisor. systemd does not restart a member after exit code
    /// 78 (configuration error), but Kubernetes does.
    fn exit(&mut self, at: usize, failure: PhaseFailure) {
        let cause = match failure {
            PhaseFailure::Refused(cause) => *cause,
            PhaseFailure::Failed(error) => {
                return self.ledger.violate(format!("host {at} fails: {error}"));
            }
        };
        let code = cause.clone().into_error(&self.config(at).expect("valid")).exit_code();
        let host = &mut self.hosts[at];
        host.is_wanted = code != exit::CONFIGURATION || host.env.is_pod();
        host.next_start = self.now + RESTART_TICKS;
        self.notify(at, cause);
    }

    pub fn notify(&mut self, at: usize, cause: Cause) {
        if self.hosts[at].notice.as_ref() != Some(&cause) {
            self.trace(|| format!("{at} reports {cause:?}"));
            self.check_notice(at, &cause);
            self.hosts[at].notice = Some(cause);
        }
    }

    fn serve(
        &mut self,
        at: usize,
        config: Rc<Config>,
        identity: Identity,
        opened: Opened<SimDisk>,
    ) {
        let Opened { replayed, directories, bootstrap, survey } = opened;
        let (id, cluster_id) = (survey.id, survey.cluster_id);
        self.trace(|| format!("{at} opens as {id} of {cluster_id:x} at {}", replayed.wal.last()));
        let addresses = bootstrap.peers.into_iter().collect();
        let mut engine = self.plan.engine(
            (id, directories.own()),
            replayed.restarts,
            self.rng.next(),
            addresses,
        );
        engine.raft.address_overrides.clone_from(&self.hosts[at].env.overrides);
        let role = Role {
            token: Token::of(&config, &identity),
            plain: (!identity.peers.is_empty()).then_some(identity.plain_cluster_id),
            etcd_files: EtcdFiles::to_retire(
                &self.hosts[at].volume,
                &config,
                &identity,
                cluster_id,
            ),
            imported: identity.imported,
            config,
        };
        let process = Process::new(replayed, directories, engine, survey, role, self.now);
        self.hosts[at].process = Some(process);
        self.hosts[at].notice = None;
        self.check_opening(at);
    }
}
