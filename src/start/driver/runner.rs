//! The steps that all startup phases share: querying peers, waiting, and refusing to start.

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::warn;

use crate::config::Config;
use crate::net::address::HostPort;
use crate::node::survey::{Report, SETTLE_MS};
use crate::start::cause::Cause;
use crate::start::decision::{Decision, StartFacts, Step};
use crate::start::description::Description;
use crate::start::directory::Directory;
use crate::start::error::StartError;
use crate::start::file_system::FileSystem;
use crate::start::platform::{DiskOf, Platform};
use crate::start::round::{Answer, Question, Round, Shown};
use crate::storage::{self, Fence};
use crate::transport::AddressToken;

/// The bounds of the backoff between two rounds of queries to the peers. The backoff grows because
/// a peer that still runs etcd logs every request.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Why a phase has no result.
#[derive(Debug)]
pub enum PhaseFailure {
    Refused(Box<Cause>),
    Failed(StartError),
}

impl<E: Into<StartError>> From<E> for PhaseFailure {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl PhaseFailure {
    pub(crate) fn into_error(self, config: &Config) -> StartError {
        match self {
            Self::Refused(cause) => cause.into_error(config),
            Self::Failed(error) => error,
        }
    }
}

pub(super) struct Runner<'a, P> {
    pub(super) config: &'a Config,
    pub(super) platform: P,
    pub(super) facts: StartFacts,
    /// The token of this phase's join requests, once there was one.
    applicant: Option<AddressToken>,
    warned: BTreeSet<String>,
    /// The uptime at the first wait of this phase.
    waiting_since: Option<Duration>,
}

impl<'a, P: Platform> Runner<'a, P> {
    pub(super) fn new(config: &'a Config, platform: P, held: Description) -> Self {
        let backup_hash = config.restore.as_ref().and_then(|_| platform.backup_hash());
        let facts = StartFacts { held, backup_hash, ..StartFacts::default() };
        Self {
            config,
            platform,
            facts,
            applicant: None,
            warned: BTreeSet::new(),
            waiting_since: None,
        }
    }

    /// Calls `decide` and carries out the shared steps, until it returns a phase-specific action.
    pub(super) async fn next<A>(
        &mut self,
        decide: impl Fn(&Config, &StartFacts) -> Decision<A>,
    ) -> Result<A, PhaseFailure> {
        loop {
            self.facts.unix_time = self.platform.unix_time();
            let Decision { step, warnings } = decide(self.config, &self.facts);
            let is_new = |warning: &String| self.warned.insert(warning.clone());
            warnings.into_iter().filter(is_new).for_each(|warning| warn!("{warning}"));
            match step {
                Step::Ask(question, addresses) => self.ask(question, &addresses).await?,
                Step::Listen(question) => {
                    self.platform.show(question.shown())?;
                    self.platform.sleep(Duration::from_millis(SETTLE_MS)).await;
                    self.facts.has_listened = true;
                }
                Step::Wait(cause) => self.wait(&cause).await,
                Step::Fence(fence) => self.fence(fence)?,
                Step::Refuse(cause) => return Err(PhaseFailure::Refused(Box::new(cause))),
                Step::Act(act) => return Ok(act),
            }
        }
    }

    async fn ask(&mut self, question: Question, addresses: &[HostPort]) -> Result<(), StartError> {
        self.platform.show(question.shown().or(self.applicant.map(Shown::Applicant)))?;
        let mut answers = self.platform.ask(&question, addresses).await?;
        if let Question::Reports { .. } = question {
            let mut callers = self.platform.take_callers();
            // Ignore calls from peers that are still starting, such as empty pods, because they
            // must not count as running voters. Keep those from peers that have `RAFT_RESTORE` set.
            callers.retain(|caller| !caller.is_inquiry() || caller.names_backup);
            // If a peer has sent a report both in its own request and in a response, keep the one
            // in the response, which is more recent.
            callers.retain(|caller| {
                !answers
                    .iter()
                    .any(|(at, answer)| at.as_str() == caller.address && answer.report().is_some())
            });
            let as_answer = |caller: Report| {
                Some((caller.address.parse().ok()?, Answer::Report(Box::new(caller))))
            };
            answers.extend(callers.into_iter().filter_map(as_answer));
        }
        self.facts.round.record(question, answers);
        Ok(())
    }

    /// Opens the peer port for a join request, so that the cluster can call back, and returns the
    /// request's token. The port stays open between requests, because a proxy may check it.
    pub(super) fn listen_as_applicant(&mut self) -> Result<AddressToken, StartError> {
        let platform = &mut self.platform;
        let mut random = || u128::from(platform.random());
        let token =
            *self.applicant.get_or_insert_with(|| AddressToken::new(random() << 64 | random()));
        self.platform.show(Some(Shown::Applicant(token)))?;
        Ok(token)
    }

    pub(super) async fn wait(&mut self, cause: &Cause) {
        let now = self.platform.uptime();
        self.facts.waited = now.saturating_sub(*self.waiting_since.get_or_insert(now));
        self.platform.report_wait(cause, self.facts.waited);
        self.platform.sleep((self.facts.waited / 50).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        self.facts.round = Round::default();
    }

    fn fence(&mut self, fence: Fence) -> Result<(), storage::Error> {
        fence.write(&self.disk()?)?;
        self.facts.held.own.fence = Some(fence);
        Ok(())
    }

    /// Ends a startup phase: closes the peer port, and forgets everything that the phase has
    /// learned, except what is on disk.
    pub(super) fn end_phase(&mut self) -> Result<(), StartError> {
        let StartFacts { held, backup_hash, .. } = std::mem::take(&mut self.facts);
        self.facts = StartFacts { held, backup_hash, ..StartFacts::default() };
        self.applicant = None;
        self.warned = BTreeSet::new();
        self.waiting_since = None;
        self.platform.show(None)
    }

    pub(super) fn disk(&self) -> Result<DiskOf<P>, storage::Error> {
        self.platform.files().open_disk(&self.config.data_dir)
    }

    pub(super) fn read_own_directory(&mut self) -> Result<(), storage::Error> {
        self.facts.held.own = Directory::at(self.platform.files(), &self.config.data_dir)?;
        Ok(())
    }

    pub(super) fn read_all_directories(&mut self) -> Result<(), StartError> {
        self.facts.held = Description::read(self.platform.files(), self.config)?;
        Ok(())
    }
}
