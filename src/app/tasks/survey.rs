//! Runs the surveys of [`Survey`], and carries out what it decides: the engine's participation,
//! the lineage on the disk, and the fence.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tonic::transport::Channel;
use tracing::{error, warn};

use crate::api::peer::survey::{self, Answer, Call, SurveyService};
use crate::config::NodeConfig;
use crate::node::survey::{
    Due, Finding, Lineage, Local, Participation, Report, ReportSource, SURVEY_RETRY_MS, Settings,
    Stall, Survey, Verdict,
};
use crate::node::{Event, Handle, NoStore, ReplyChannels, ViewReply};
use crate::os::sync::MutexExt;
use crate::os::threads::off_loop;
use crate::os::timer::next_multiple_since;
use crate::proto::raft::survey_server::SurveyServer;
use crate::raft::peer_claim::PeerRejection;
use crate::raft::{EntryId, Index, NodeId};
use crate::start::cause::Cause;
use crate::storage::{PeerDirectories, RealDisk};
use crate::telemetry::log_detail::detail;
use crate::transport::{self, CallTimeouts, Callee, PeerClient};

/// The capacity of the task's queues for calls and for changes of connections.
pub(crate) const QUEUE_MAX: usize = 64;
/// How often the task looks for due surveys.
const LOOK_INTERVAL: Duration = Duration::from_millis(SURVEY_RETRY_MS);
/// The same while the survey is at rest. Events end the rest at once.
const RESTING_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a fenced member tries to tell the others why it stops.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an empty member waits before it says what it waits for.
const EMPTY_NOTICE: Duration = Duration::from_secs(3);
/// The same for a member of a cluster, whose status has reported the lack of a leader by then.
const LEADERLESS_NOTICE: Duration = Duration::from_secs(15);
/// Maximum number of findings that are remembered as logged. Any host can cause some.
const LOGGED_MAX: usize = 256;
/// A sentinel for the current commit index.
const LATEST: Index = Index(u64::MAX);

/// What became of the control connection that this member dials to a peer.
pub(crate) enum LinkEvent {
    Accepted(NodeId),
    Rejected(NodeId, PeerRejection),
    Ended(NodeId),
}

/// The members' directory ids, which the transport checks and the survey reports.
pub(crate) type SharedDirectories = Arc<Mutex<PeerDirectories<RealDisk>>>;

/// The inputs of the survey task.
pub(crate) struct SurveyParts {
    config: NodeConfig,
    settings: Settings,
    disk: RealDisk,
    verdict: watch::Sender<Option<Verdict>>,
}

impl SurveyParts {
    /// The parts for the member in `disk`, and where its verdict will arrive.
    pub(crate) fn new(
        config: &NodeConfig,
        settings: Settings,
        disk: RealDisk,
    ) -> (Self, watch::Receiver<Option<Verdict>>) {
        let (verdict, decided) = watch::channel(None);
        (Self { config: config.clone(), settings, disk, verdict }, decided)
    }
}

/// The running member, as the task sees it.
pub(crate) struct Member {
    pub(crate) events: mpsc::Sender<Event<ReplyChannels>>,
    pub(crate) handle: Handle<NoStore>,
    pub(crate) directories: SharedDirectories,
    pub(crate) client: PeerClient,
    /// For the time limits.
    pub(crate) transport: transport::Config,
}

impl Member {
    /// Its state now, with the entry at `probe`. `None` once the driver has ended.
    async fn local(&self, began: Instant, probe: Index) -> Option<Local> {
        let (tell, log) = oneshot::channel();
        let reply = ViewReply(Box::new(|log| drop(tell.send(log))));
        self.events.send(Event::View { probe, reply }).await.ok()?;
        let log = log.await.ok()?;
        let met = self.directories.locked().met().clone();
        let (now_ms, figures) = (began.elapsed().as_millis() as u64, self.handle.figures());
        Some(Local {
            now_ms,
            log,
            met,
            is_store_unused: figures.is_unused(),
            revision: figures.revision(),
        })
    }
}

/// An address, and its answer.
type Exchanged = (String, Answer);

struct Task {
    config: NodeConfig,
    survey: Survey,
    member: Member,
    disk: RealDisk,
    began: Instant,
    channels: BTreeMap<String, Channel>,
    exchanges: FuturesUnordered<BoxFuture<'static, Exchanged>>,
    participation: Participation,
    floor: EntryId,
    newcomers: Vec<NodeId>,
    stored: Lineage,
    /// Each finding is logged once per process.
    logged: BTreeMap<(String, Finding), u64>,
    /// Since when the member does not serve, and the reason that was reported.
    stalled: Option<(Instant, Option<Stall>)>,
}

/// Starts the task. Returns the service for the peer port, and where link events go.
pub(crate) fn start(
    parts: SurveyParts,
    member: Member,
) -> (SurveyServer<SurveyService>, mpsc::Sender<LinkEvent>) {
    let ((calls, called), (links, link_events)) =
        (mpsc::channel(QUEUE_MAX), mpsc::channel(QUEUE_MAX));
    tokio::spawn(run(parts, member, called, link_events));
    (SurveyService::server(calls, "stopping"), links)
}

/// Surveys until there is a verdict, or the driver has ended.
async fn run(
    parts: SurveyParts,
    member: Member,
    mut calls: mpsc::Receiver<Call>,
    mut links: mpsc::Receiver<LinkEvent>,
) -> Option<()> {
    let SurveyParts { config, settings, disk, verdict } = parts;
    let (stored, began) = (settings.lineage.clone(), Instant::now());
    let mut task = Task {
        config,
        survey: Survey::new(settings, &member.local(began, LATEST).await?.log),
        member,
        disk,
        began,
        channels: BTreeMap::new(),
        exchanges: FuturesUnordered::new(),
        participation: Participation::Waiting,
        floor: EntryId::default(),
        newcomers: Vec::new(),
        stored,
        logged: BTreeMap::new(),
        stalled: None,
    };
    let handle = &task.member.handle;
    let (mut statuses, mut members) = (handle.watch_status(), handle.member_registry().changes());
    let (mut next_look, mut is_at_rest) = (began, false);
    while task.survey.verdict().is_none() {
        let local = tokio::select! {
            () = sleep_until(next_look) => {
                let now = next_look;
                next_look = next_multiple_since(began, RESTING_LOOK_INTERVAL);
                task.ask_due(now).await?
            }
            Some(exchanged) = task.exchanges.next() => task.on_exchanged(exchanged).await?,
            Some((theirs, reply)) = calls.recv() => {
                let local = task.on_report(ReportSource::Called, &theirs).await?;
                drop(reply.send(task.survey.report(&local)));
                local
            }
            Some(event) = links.recv() => task.on_link(event).await?,
            Ok(()) = statuses.changed(), if is_at_rest => task.local(LATEST).await?,
            Ok(()) = members.changed(), if is_at_rest => task.local(LATEST).await?,
        };
        task.follow(&local).await?;
        is_at_rest = task.survey.is_at_rest(&local.log);
        if !is_at_rest {
            next_look = next_look.min(next_multiple_since(began, LOOK_INTERVAL));
        }
        task.report_conditions();
        task.report_stall(&local);
    }
    drop((calls, links));
    verdict.send_replace(task.end().await);
    Some(())
}

impl Task {
    fn local(&self, probe: Index) -> impl Future<Output = Option<Local>> {
        self.member.local(self.began, probe)
    }

    /// Begins an exchange with every address that is due.
    async fn ask_due(&mut self, now: Instant) -> Option<Local> {
        let local = self.local(LATEST).await?;
        let addresses = self.survey.addresses(&local.log);
        self.channels.retain(|address, _| addresses.contains(address));
        let now_ms = (now - self.began).as_millis() as u64;
        for Due { address, probe } in self.survey.begin_due(&local.log, now_ms) {
            let own = self.survey.request(&self.local(probe).await?, &address);
            self.begin_exchange(address, own);
        }
        Some(local)
    }

    fn begin_exchange(&mut self, address: String, own: Report) {
        let Ok(host) = address.parse() else { return self.survey.on_silence(&address) };
        let (client, timeout) = (self.member.client.clone(), self.member.transport.dial_timeout);
        let channel = self.channels.entry(address.clone());
        let channel = channel.or_insert_with(|| client.channel(&host, timeout)).clone();
        let timeouts = CallTimeouts { dial: timeout, response: timeout };
        let exchange = move |channel, metadata| survey::exchange(channel, metadata, own);
        self.exchanges.push(Box::pin(async move {
            let theirs = client.call_peer(Callee::Channel(channel), timeouts, exchange).await;
            (address, theirs.into())
        }));
    }

    async fn on_exchanged(&mut self, (address, theirs): Exchanged) -> Option<Local> {
        match theirs {
            Answer::Report(theirs) => {
                return self.on_report(ReportSource::Asked(&address), &theirs).await;
            }
            Answer::Unsupported => self.survey.on_unsupported(&address),
            Answer::Silence => {
                self.channels.remove(&address);
                self.survey.on_silence(&address);
            }
        }
        self.local(LATEST).await
    }

    async fn on_report(&mut self, from: ReportSource<'_>, theirs: &Report) -> Option<Local> {
        let local = self.local(theirs.probe.map_or(LATEST, |probe| probe.id.index)).await?;
        let finding = self.survey.on_report(&local, from, theirs);
        self.record_fence(finding, theirs);
        if let Some(finding) = finding {
            self.on_finding(finding, theirs);
        }
        if let Some(Verdict::Fenced(fence)) = self.survey.verdict() {
            let (peer, addr) = (theirs.id.get(), theirs.address.as_str());
            let (own_last, peer_last) = (local.log.last, theirs.last);
            let reason = fence.reason.as_str();
            detail!(reason, peer, addr, %own_last, %peer_last, "a report fences this directory");
        }
        Some(local)
    }

    /// A fenced member exits, so only its witnesses can tell the console why it is gone.
    fn record_fence(&self, finding: Option<Finding>, theirs: &Report) {
        let handle = &self.member.handle;
        let mut members = handle.members().into_iter();
        if !members.any(|member| member.id == theirs.id && member.peer_addr == theirs.address) {
            return;
        }
        let is_apart = theirs.superseded_by.is_some()
            || matches!(
                finding,
                Some(
                    Finding::OtherHistory
                        | Finding::Contradicts
                        | Finding::Stranger
                        | Finding::Rival
                )
            );
        let config = handle.membership();
        let fenced = &mut handle.conditions().fenced_peers;
        fenced.retain(|id, _| NodeId::new(*id).is_some_and(|id| !config.was_removed(id)));
        if is_apart && !theirs.is_unused {
            fenced.insert(theirs.id.get(), theirs.process);
        } else if fenced.get(&theirs.id.get()) != Some(&theirs.process) {
            fenced.remove(&theirs.id.get());
        }
    }

    fn on_finding(&mut self, finding: Finding, theirs: &Report) {
        if finding == Finding::Recreated
            && let Err(error) = self.member.directories.locked().forget(theirs.id)
        {
            warn!(%error, "the record of a peer's earlier directory was not deleted");
        }
        let key = (theirs.address.clone(), finding);
        if (self.logged.len() < LOGGED_MAX || self.logged.contains_key(&key))
            && self.logged.insert(key, theirs.process) != Some(theirs.process)
        {
            log_finding(&self.config, finding, theirs);
        }
    }

    async fn on_link(&mut self, event: LinkEvent) -> Option<Local> {
        let local = self.local(LATEST).await?;
        match event {
            LinkEvent::Accepted(peer) => drop(self.survey.on_rejection(peer, None)),
            LinkEvent::Rejected(peer, why) => self.on_rejection(peer, why),
            LinkEvent::Ended(peer) => {
                // The survey's own connection may be dead too, which would cost one attempt.
                self.channels.retain(|address, _| local.log.peers.get(&peer) != Some(address));
                self.survey.on_disconnection(peer);
            }
        }
        Some(local)
    }

    fn on_rejection(&mut self, by: NodeId, why: PeerRejection) {
        if self.survey.on_rejection(by, Some(why)) {
            let meaning = match why {
                PeerRejection::Removed => "this member was removed from the cluster",
                PeerRejection::ClusterLeft => "the peer belongs to a forced new cluster",
                PeerRejection::OtherDirectory => "the peer knows it with another data directory",
                PeerRejection::ClusterHasData => "the cluster has data that this member lacks",
            };
            warn!(peer = by.get(), ?why, "a peer rejects this member: {meaning}");
        }
    }

    /// Carries out what has been decided so far.
    async fn follow(&mut self, local: &Local) -> Option<()> {
        self.survey.check(local);
        let (extent, floor) = (self.survey.participation(local), self.survey.floor(local));
        let is_removed = self.survey.verdict() == Some(&Verdict::Removed);
        let newcomers = self.survey.newcomers(local);
        let is_change =
            (self.participation, self.floor, &self.newcomers) != (extent, floor, &newcomers);
        (self.participation, self.floor, self.newcomers) = (extent, floor, newcomers.clone());
        // The peers may have started since the last campaign.
        let campaigns = extent == Participation::Campaigning && !local.log.leads;
        if !is_removed && (is_change || campaigns) {
            self.member.events.send(Event::Participate { extent, floor, newcomers }).await.ok()?;
        }
        if self.stored != *self.survey.lineage() {
            self.stored.clone_from(self.survey.lineage());
            let (lineage, disk) = (self.stored.clone(), self.disk.clone());
            let cluster_id = self.member.handle.status().cluster_id;
            let store = move || lineage.write(&disk, cluster_id);
            // If this fails, the next start learns the lineage again.
            drop(off_loop(move || Ok(store())).await);
        }
        Some(())
    }

    fn report_conditions(&self) {
        let mut conditions = self.member.handle.conditions();
        conditions.rivals = self.survey.rivals();
        conditions.is_rolled_back = self.survey.is_rolled_back();
        conditions.is_restore_ignored = self.survey.is_restore_ignored();
    }

    /// Logs a lasting stall with its remedy. The advice for a member of a cluster knows more than
    /// the survey, so it shows only the stall of an empty member.
    fn report_stall(&mut self, local: &Local) {
        let Some(stall) = self.survey.stall(local) else {
            if self.stalled.take().is_some() {
                self.member.handle.conditions().survey_awaits = None;
            }
            return;
        };
        let is_empty = matches!(stall, Stall::InitialMembers(_) | Stall::NoData);
        let (since, reported) = self.stalled.get_or_insert((Instant::now(), None));
        let is_lasting = since.elapsed() > if is_empty { EMPTY_NOTICE } else { LEADERLESS_NOTICE };
        if is_lasting && reported.replace(stall.clone()).as_ref() != Some(&stall) {
            let text = Cause::Stalled(stall).explain(&self.config);
            warn!("this member {text}");
            self.member.handle.conditions().survey_awaits = is_empty.then_some(text);
        }
    }

    /// Makes a fence durable, and tells the other members of it.
    async fn end(mut self) -> Option<Verdict> {
        let verdict = self.survey.verdict()?.clone();
        let Verdict::Fenced(fence) = verdict.clone() else { return Some(verdict) };
        let disk = self.disk.clone();
        let written = off_loop(move || fence.write(&disk).map_err(std::io::Error::other)).await;
        if let Err(error) = written {
            error!(%error, "the fence was not written: a restart would serve this directory");
        }
        let local = self.local(LATEST).await?;
        let own = self.survey.report(&local);
        if own.superseded_by.is_some() || own.is_rolled_back {
            self.exchanges.clear();
            for address in self.survey.addresses(&local.log) {
                let own = self.survey.request(&local, &address);
                self.begin_exchange(address, own);
            }
            drop(tokio::time::timeout(FAREWELL_TIMEOUT, self.exchanges.count()).await);
        }
        Some(verdict)
    }
}

fn log_finding(config: &NodeConfig, finding: Finding, theirs: &Report) {
    let what = match finding {
        Finding::Stranger => {
            "a member of another cluster was met: check the addresses in RAFT_PEERS, RAFT_JOIN and \
             `member list` of both. See \"Another cluster\" in docs/recovery.md"
        }
        Finding::Rival => &Cause::Rival(theirs.address.clone()).explain(config),
        Finding::Clone => "a second process runs on a clone of this data directory, and is refused",
        Finding::Forced => {
            "a process at no member's address has forced a new cluster with a member's data, or \
             has joined such a cluster. That cluster is a copy and has to stop, unless the forced \
             member stays away from this one"
        }
        Finding::OtherHistory => {
            "a peer has another data directory than this history knows, and has to stop. The data \
             here is kept: see \"Two histories\" in docs/recovery.md"
        }
        Finding::Recreated => "a peer got a new data directory before this member had any data",
        Finding::RolledBack => {
            "a peer has returned with less than it acknowledged: its volume was rolled back, and \
             it has to be rebuilt"
        }
        Finding::Ahead => {
            "this member lacks entries that it acknowledged to a peer. It serves no data, and is \
             rebuilt as soon as the other members are a quorum without it"
        }
        Finding::Contradicts => {
            "a peer has committed entries that this leader lacks, and has to stop: acknowledged \
             writes were lost. See \"A rolled-back volume\" in docs/recovery.md"
        }
    };
    let (peer, cluster) = (theirs.id.get(), format!("{:016x}", theirs.cluster_id));
    warn!(peer, addr = theirs.address, cluster, peer_last = %theirs.last, "{what}");
}
