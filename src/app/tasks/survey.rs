//! The I/O for [`Survey`]: exchanges reports with the other members, and carries out the survey's
//! decisions. It sets how far the engine takes part in Raft. It also saves the [`Lineage`], and any
//! fence (a marker that forbids serving the data directory).

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tonic::transport::Channel;
use tracing::warn;

use crate::api::peer::callers::Callers;
use crate::api::peer::survey::{self, Answer, Call, SurveyService};
use crate::app::tasks::fencing::{self, StopReason};
use crate::config::Config;
use crate::node::survey::{
    Due, Finding, Lineage, Local, Participation, Report, ReportSource, RestoreOutcome,
    SURVEY_RETRY_MS, Settings, Stall, Survey, Verdict,
};
use crate::node::{Event, Handle, NoStore, ReplyChannels, ViewReply};
use crate::os::sync::MutexExt;
use crate::os::threads::off_loop;
use crate::os::timer::next_multiple_since;
use crate::proto::raft::survey_server::SurveyServer;
use crate::raft::peer_claim::PeerRejection;
use crate::raft::{EntryId, Index, NodeId};
use crate::start::cause::Cause;
use crate::start::{could_form_alone, refuses_growth};
use crate::storage::{PeerDirectories, RealDisk};
use crate::telemetry::log_detail::detail;
use crate::transport::{CallTimeouts, Callee, PeerClient, add_sender_directory};

/// The capacity of each of the survey task's two queues: calls from peers, and state changes of
/// peer connections.
pub(crate) const QUEUE_MAX: usize = 64;
/// How often the survey task checks whether an exchange of reports with a peer is due.
const POLL_INTERVAL: Duration = Duration::from_millis(SURVEY_RETRY_MS);
/// The poll interval while no exchange of reports with a peer is urgent. As soon as an exchange
/// becomes urgent, the survey task returns to [`POLL_INTERVAL`].
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a fenced member goes on exchanging reports before it exits. Its peers heed only
/// answers, and each of them calls within this time.
const LINGER: Duration = Duration::from_secs(1);
/// How long a member without data may be unable to serve before it logs the reason.
const EMPTY_NOTICE: Duration = Duration::from_secs(3);
/// How long a member of an existing cluster may be unable to serve before it logs the reason. By
/// then its status has already reported that there is no leader.
const LEADERLESS_NOTICE: Duration = Duration::from_secs(15);
/// Maximum number of findings (problems seen in peers' reports) that are remembered to avoid
/// duplicate log lines. The bound is needed because any host can cause findings.
const LOGGED_MAX: usize = 256;
/// A placeholder index that stands for the current commit index.
const LATEST: Index = Index(u64::MAX);

/// A state change of this member's outbound control connection to a peer.
pub(crate) enum LinkEvent {
    Accepted(NodeId),
    Rejected(NodeId, PeerRejection),
    Ended(NodeId),
}

/// The members' directory ids, which the transport checks and the survey reports.
pub(crate) type SharedDirectories = Arc<Mutex<PeerDirectories<RealDisk>>>;

/// The inputs of the survey task.
pub(crate) struct SurveyParts {
    config: Config,
    settings: Settings,
    disk: RealDisk,
    stop_reason: watch::Sender<Option<StopReason>>,
}

impl SurveyParts {
    /// Creates the survey task's inputs for the member whose directory is `disk`.
    pub(crate) fn new(
        config: &Config,
        settings: Settings,
        disk: RealDisk,
        stop_reason: watch::Sender<Option<StopReason>>,
    ) -> Self {
        Self { config: config.clone(), settings, disk, stop_reason }
    }
}

/// The parts of the running member that the survey task uses.
pub(crate) struct Member {
    pub(crate) events: mpsc::Sender<Event<ReplyChannels>>,
    pub(crate) handle: Handle<NoStore>,
    pub(crate) directories: SharedDirectories,
    pub(crate) client: PeerClient,
}

impl Member {
    /// Reads this member's current state, including the log entry at `probe`. Returns `None` once
    /// the driver has ended.
    async fn local(&self, began: Instant, probe: Index) -> Option<Local> {
        let (sender, log) = oneshot::channel();
        let reply = ViewReply(Box::new(|log| drop(sender.send(log))));
        self.events.send(Event::View { probe, reply }).await.ok()?;
        let log = log.await.ok()?;
        let met = self.directories.locked().met().clone();
        let now_ms = began.elapsed().as_millis() as u64;
        let figures = self.handle.figures();
        Some(Local {
            now_ms,
            log,
            met,
            is_store_unused: figures.is_unused(),
            revision: figures.revision(),
        })
    }
}

/// A peer's address, and the outcome of the exchange of survey reports with that peer.
type Exchanged = (String, Answer);

struct Task {
    config: Config,
    survey: Survey,
    member: Member,
    disk: RealDisk,
    began: Instant,
    channels: BTreeMap<String, Channel>,
    exchanges: FuturesUnordered<BoxFuture<'static, Exchanged>>,
    participation: Participation,
    floor: EntryId,
    newcomers: Vec<NodeId>,
    /// The cause and the remedy, if the latest attempt to store the lineage has failed.
    lineage_write_failure: Option<String>,
    /// The findings (problems seen in peers' reports) that were logged, each with the id of the
    /// peer's process at that time. A finding is logged again only after that peer has restarted.
    logged: BTreeMap<(String, Finding), u64>,
    /// The peers that refuse this member's connections, each with the reason that was logged.
    rejections: BTreeMap<NodeId, PeerRejection>,
    /// When the member became unable to serve, and the reason that was last logged. `None` while it
    /// can serve.
    stalled: Option<(Instant, Option<Stall>)>,
}

/// Starts the survey task. Returns the service for the peer port, and the sender for changes of
/// peer connections.
pub(crate) fn start(
    parts: SurveyParts,
    member: Member,
    callers: Callers,
) -> (SurveyServer<SurveyService>, mpsc::Sender<LinkEvent>) {
    let (calls, called) = mpsc::channel(QUEUE_MAX);
    let (links, link_events) = mpsc::channel(QUEUE_MAX);
    tokio::spawn(run(parts, member, called, link_events));
    (SurveyService::server(calls, "stopping", callers), links)
}

/// Exchanges reports with the other members until this member must stop (it is removed or fenced),
/// or the driver has ended.
async fn run(
    parts: SurveyParts,
    member: Member,
    mut calls: mpsc::Receiver<Call>,
    mut links: mpsc::Receiver<LinkEvent>,
) -> Option<()> {
    let SurveyParts { config, settings, disk, stop_reason } = parts;
    let began = Instant::now();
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
        lineage_write_failure: None,
        logged: BTreeMap::new(),
        rejections: BTreeMap::new(),
        stalled: None,
    };
    let handle = &task.member.handle;
    handle.conditions().could_form_alone = could_form_alone(&task.config);
    handle.conditions().refuses_growth = refuses_growth(&task.config);
    let mut statuses = handle.watch_status();
    let mut members = handle.member_registry().changes();
    let mut next_poll = began;
    let mut is_at_rest = false;
    while task.survey.verdict().is_none() {
        let local = tokio::select! {
            () = sleep_until(next_poll) => {
                let now = next_poll;
                next_poll = next_multiple_since(began, IDLE_POLL_INTERVAL);
                task.ask_due(now).await?
            }
            Some(exchanged) = task.exchanges.next() => task.on_exchanged(exchanged).await?,
            Some(call) = calls.recv() => task.on_call(call).await?,
            Some(event) = links.recv() => task.on_link(event).await?,
            Ok(()) = statuses.changed(), if is_at_rest => task.local(LATEST).await?,
            Ok(()) = members.changed(), if is_at_rest => task.local(LATEST).await?,
        };
        task.apply_decisions(&local).await?;
        is_at_rest = task.survey.is_at_rest(&local.log);
        if !is_at_rest {
            next_poll = next_poll.min(next_multiple_since(began, POLL_INTERVAL));
        }
        task.report_conditions(&local);
        task.report_stall(&local);
    }
    drop(links);
    stop_reason.send_replace(Some(task.end(calls).await?));
    Some(())
}

impl Task {
    fn local(&self, probe: Index) -> impl Future<Output = Option<Local>> {
        self.member.local(self.began, probe)
    }

    /// Starts exchanging survey reports with every peer whose next exchange is due.
    async fn ask_due(&mut self, now: Instant) -> Option<Local> {
        let local = self.local(LATEST).await?;
        let addresses = self.survey.addresses(&local.log);
        self.channels.retain(|address, _| addresses.contains(address));
        let now_ms = (now - self.began).as_millis() as u64;
        for Due { address, probe } in self.survey.begin_due(&local.log, now_ms) {
            let local_report = self.survey.request(&self.local(probe).await?, &address);
            self.begin_exchange(address, local_report);
        }
        Some(local)
    }

    fn begin_exchange(&mut self, address: String, local_report: Report) {
        let Ok(host) = address.parse() else { return self.survey.on_silence(&address) };
        let client = self.member.client.clone();
        let election_timeout = Duration::from_millis(self.config.election_timeout_max_ms);
        let timeouts = CallTimeouts::of_survey(election_timeout);
        let channel = self.channels.entry(address.clone());
        let channel = channel.or_insert_with(|| client.channel(&host, timeouts.dial)).clone();
        // The directory id is a credential, so it goes only to the address of a member.
        let is_member = !local_report.targets.is_empty();
        let directory = is_member.then(|| self.member.directories.locked().own());
        let exchange = move |channel, mut metadata| {
            add_sender_directory(&mut metadata, directory);
            survey::exchange(channel, metadata, local_report)
        };
        self.exchanges.push(Box::pin(async move {
            let answer = client.call_peer(Callee::Channel(channel), timeouts, exchange).await;
            (address, answer.into())
        }));
    }

    async fn on_exchanged(&mut self, (address, answer): Exchanged) -> Option<Local> {
        match answer {
            Answer::Report(peer_report) => {
                return self.on_report(ReportSource::Asked(&address), &peer_report).await;
            }
            Answer::Unreadable(why) => {
                self.survey.on_unreadable(&address);
                if self.is_unlogged(&address, Finding::Unreadable, 0) {
                    warn!(
                        addr = address,
                        why,
                        "{}",
                        describe(&self.config, Finding::Unreadable, &address)
                    );
                }
            }
            Answer::Silence => {
                self.channels.remove(&address);
                self.survey.on_silence(&address);
            }
        }
        self.local(LATEST).await
    }

    async fn on_call(&mut self, Call { report, origin, reply }: Call) -> Option<Local> {
        let local = self.on_report(ReportSource::Called { origin: &origin }, &report).await?;
        drop(reply.send(self.survey.report(&local)));
        Some(local)
    }

    async fn on_report(&mut self, from: ReportSource<'_>, peer_report: &Report) -> Option<Local> {
        let local = self.local(peer_report.probe.map_or(LATEST, |probe| probe.id.index)).await?;
        let was_fenced = self.survey.verdict().is_some();
        let finding = self.survey.on_report(&local, from, peer_report);
        if matches!(from, ReportSource::Asked(_)) {
            self.record_fence(finding, peer_report);
        }
        if let Some(finding) = finding {
            self.on_finding(finding, from, peer_report);
        }
        if !was_fenced && let Some(Verdict::Fenced(fence)) = self.survey.verdict() {
            let (peer, addr) = (peer_report.id.get(), peer_report.address.as_str());
            let (own_last, peer_last) = (local.log.last, peer_report.last);
            let reason = fence.reason.as_str();
            detail!(reason, peer, addr, %own_last, %peer_last,
                "a peer's report shows that this node must stop serving its data");
        }
        Some(local)
    }

    /// Records whether the peer that sent `peer_report` is fenced (forbidden to serve its data). A
    /// fenced peer exits, so only the other members' consoles can show why it is gone.
    fn record_fence(&self, finding: Option<Finding>, peer_report: &Report) {
        let handle = &self.member.handle;
        let mut members = handle.members().into_iter();
        if !members
            .any(|member| member.id == peer_report.id && member.peer_addr == peer_report.address)
        {
            return;
        }
        let must_stop = peer_report.superseded_by.is_some()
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
        if must_stop && !peer_report.is_unused {
            fenced.insert(peer_report.id.get(), peer_report.process);
        } else if fenced.get(&peer_report.id.get()) != Some(&peer_report.process) {
            fenced.remove(&peer_report.id.get());
        }
    }

    fn on_finding(&mut self, finding: Finding, from: ReportSource, peer_report: &Report) {
        if finding == Finding::Recreated
            && let Err(error) = self.member.directories.locked().forget(peer_report.id)
        {
            warn!(%error, "could not delete the record of a peer's earlier data directory");
        }
        let Report { id, cluster_id, last, process, .. } = peer_report;
        let (address, origin) = (self.survey.locate(from, peer_report), from.address());
        if self.is_unlogged(address, finding, *process) {
            let (peer, cluster) = (id.get(), format!("{cluster_id:016x}"));
            let what = describe(&self.config, finding, address);
            warn!(peer, addr = address, origin, cluster, peer_last = %last, "{what}");
        }
    }

    /// Whether `finding` is new for the `process` at `address`. Records the finding as logged.
    fn is_unlogged(&mut self, address: &str, finding: Finding, process: u64) -> bool {
        let key = (address.to_owned(), finding);
        (self.logged.len() < LOGGED_MAX || self.logged.contains_key(&key))
            && self.logged.insert(key, process) != Some(process)
    }

    async fn on_link(&mut self, event: LinkEvent) -> Option<Local> {
        let local = self.local(LATEST).await?;
        match event {
            LinkEvent::Accepted(peer) => {
                self.rejections.remove(&peer);
                self.survey.on_connection(peer, true);
            }
            LinkEvent::Rejected(peer, why) => self.on_rejection(peer, why),
            LinkEvent::Ended(peer) => {
                // Drop the survey's separate connection to this peer. That connection may be dead
                // too, and the next exchange of reports would then fail.
                self.channels.retain(|address, _| local.log.peers.get(&peer) != Some(address));
                self.survey.on_connection(peer, false);
            }
        }
        Some(local)
    }

    fn on_rejection(&mut self, by: NodeId, why: PeerRejection) {
        if self.rejections.insert(by, why) != Some(why) {
            let meaning = match why {
                PeerRejection::Removed => "this member was removed from the cluster",
                PeerRejection::ClusterLeft => {
                    "the peer belongs to a new cluster, created with RAFT_FORCE_NEW_CLUSTER"
                }
                PeerRejection::OtherDirectory => "the peer expects a different data directory",
                PeerRejection::ClusterHasData => "the cluster has data that this member lacks",
            };
            warn!(peer = by.get(), ?why, "a peer rejects this member: {meaning}");
        }
    }

    /// Carries out the survey's decisions: sets how far the engine takes part in Raft, and saves
    /// the lineage if it has changed.
    async fn apply_decisions(&mut self, local: &Local) -> Option<()> {
        self.survey.check(local);
        // Restrict the engine before the write, so that a slow disk cannot delay a restriction.
        self.update_participation(local).await?;
        if let Some(lineage) = self.survey.unstored_lineage().cloned() {
            self.store_lineage(lineage).await;
            self.update_participation(local).await?;
        }
        Some(())
    }

    async fn update_participation(&mut self, local: &Local) -> Option<()> {
        let extent = self.survey.participation(local);
        let floor = self.survey.floor(local);
        let is_removed = self.survey.verdict() == Some(&Verdict::Removed);
        let newcomers = self.survey.newcomers(local);
        let is_change =
            (self.participation, self.floor, &self.newcomers) != (extent, floor, &newcomers);
        self.participation = extent;
        self.floor = floor;
        self.newcomers.clone_from(&newcomers);
        // Repeat the campaign until this member leads: peers may have started since the last
        // attempt.
        let campaigns = extent == Participation::Campaigning && !local.log.leads;
        if !is_removed && (is_change || campaigns) {
            self.member.events.send(Event::Participate { extent, floor, newcomers }).await.ok()?;
        }
        Some(())
    }

    /// Writes `lineage` to disk. The next poll repeats a failed write.
    async fn store_lineage(&mut self, lineage: Lineage) {
        let disk = self.disk.clone();
        let cluster_id = self.member.handle.status().cluster_id;
        let written = off_loop(move || {
            lineage.write(&disk, cluster_id).map_err(io::Error::other)?;
            Ok(lineage)
        })
        .await;
        match written {
            Ok(lineage) => {
                self.survey.on_lineage_stored(lineage);
                self.lineage_write_failure = None;
            }
            Err(error) => {
                let text = format!(
                    "cannot store the cluster's lineage, and keeps trying: {error}. An empty \
                     member receives no data until this write succeeds. Free space in the data \
                     directory, or fix the named file"
                );
                if self.lineage_write_failure.is_none() {
                    warn!("this member {text}");
                }
                self.lineage_write_failure = Some(text);
            }
        }
    }

    fn report_conditions(&self, local: &Local) {
        let mut conditions = self.member.handle.conditions();
        conditions.rivals = self.survey.rivals();
        conditions.claimants = self.survey.claimants();
        conditions.is_rolled_back = self.survey.is_rolled_back();
        let restore = self.survey.restore_outcome(&local.log);
        conditions.is_restore_ignored = restore == Some(RestoreOutcome::Ignored);
        conditions.is_restore_unverified = restore == Some(RestoreOutcome::Unknown);
    }

    /// If the member has been unable to serve for a while, logs the reason and the remedy. A member
    /// without data also publishes the reason in its status. A member with data does not, because
    /// the console's advice already describes its problem better.
    fn report_stall(&mut self, local: &Local) {
        let Some(stall) = self.survey.stall(local) else {
            if self.stalled.take().is_some() {
                self.member.handle.conditions().survey_awaits = None;
            }
            return;
        };
        let is_empty = matches!(stall, Stall::InitialMembers(_) | Stall::NoData);
        let (since, reported) = self.stalled.get_or_insert((Instant::now(), None));
        // Publish a failed lineage write instead of the stall, because the write causes the stall.
        let awaits_lineage = matches!(self.participation, Participation::AwaitingLineage { .. });
        if awaits_lineage && self.lineage_write_failure.is_some() {
            self.member.handle.conditions().survey_awaits.clone_from(&self.lineage_write_failure);
            *reported = None;
            return;
        }
        let is_lasting = since.elapsed() > if is_empty { EMPTY_NOTICE } else { LEADERLESS_NOTICE };
        if is_lasting && reported.replace(stall.clone()).as_ref() != Some(&stall) {
            let text = if matches!(stall, Stall::NoLeader { has_data: true, .. }) {
                // Only the advice knows of announced stops and hung disks, which need no force.
                let cause = Cause::Stalled(stall).describe(&self.config);
                format!("{cause}. For the remedy, run `raft-node doctor`")
            } else {
                Cause::Stalled(stall).explain(&self.config)
            };
            warn!("this member {text}");
            self.member.handle.conditions().survey_awaits = is_empty.then_some(text);
        }
    }

    /// Returns the reason why this member must stop. If the member is fenced, first saves the fence
    /// to disk, and lets its peers learn why it goes.
    async fn end(mut self, mut calls: mpsc::Receiver<Call>) -> Option<StopReason> {
        let fence = match self.survey.verdict()? {
            Verdict::Removed => return Some(StopReason::Removed),
            Verdict::Fenced(fence) => fence.clone(),
        };
        // Read the log again, because a write may have arrived before the engine stopped.
        let local = self.local(LATEST).await;
        let is_unused = local.as_ref().is_some_and(Local::is_unused);
        let reason = fencing::record(fence, &self.disk, is_unused).await;
        let Some(local) = local else { return Some(reason) };
        let is_exit = matches!(reason, StopReason::Fenced(_));
        let final_report = self.survey.report(&local);
        let lingers = is_exit || final_report.superseded_by.is_some();
        if lingers || final_report.is_rolled_back {
            self.exchanges.clear();
            for address in self.survey.addresses(&local.log) {
                let local_report = self.survey.request(&local, &address);
                self.begin_exchange(address, local_report);
            }
            let farewell = async {
                while lingers || !self.exchanges.is_empty() {
                    tokio::select! {
                        Some(_) = self.exchanges.next() => {}
                        Some(call) = calls.recv() => drop(self.on_call(call).await),
                        else => break,
                    }
                }
            };
            drop(tokio::time::timeout(LINGER, farewell).await);
        }
        Some(reason)
    }
}

fn describe(config: &Config, finding: Finding, address: &str) -> String {
    let what = match finding {
        Finding::Stranger => {
            "a peer turned out to be a member of another cluster: check the addresses in \
             RAFT_PEERS, RAFT_JOIN and `member list` of both clusters. See \"Another cluster\" in \
             docs/recovery.md"
        }
        Finding::Rival => return Cause::Rival(address.to_owned()).explain(config),
        Finding::Clone => "a second process runs on a clone of this data directory, and is refused",
        Finding::Unconfirmed => {
            "a process claims to have a history that replaces this member's. This member goes on, \
             because it has not found that process at a member's address. If that is an old \
             machine or a copy, stop it, and keep this cluster's data. Otherwise see \"Who stops\" \
             in docs/recovery.md"
        }
        Finding::OtherHistory => {
            "a peer has a different data directory from the one recorded for it. This member goes \
             on with its data. If either side is a machine of an earlier installation, stop that \
             side. Otherwise see \"Two histories\" in docs/recovery.md"
        }
        Finding::Recreated => {
            "a peer got a new data directory. That is harmless, because this member has no data yet"
        }
        Finding::RolledBack => {
            "a peer has returned with a log that holds less than it acknowledged: its volume was \
             rolled back, and it has to be rebuilt"
        }
        Finding::Ahead => {
            "this member lacks entries that it acknowledged to a peer. It serves no data, and is \
             rebuilt as soon as the other members are a quorum without it"
        }
        Finding::Contradicts => {
            "a peer has committed entries that this leader lacks, and has to stop: acknowledged \
             writes were lost. See \"A rolled-back volume\" in docs/recovery.md"
        }
        Finding::Unreadable => {
            "a peer and this member cannot read each other's reports, so they cannot compare their \
             data directories. Check that the address is a peer port, that the peer runs 0.7.0 or \
             later, and that any proxy between them passes all gRPC headers unchanged"
        }
    };
    what.to_owned()
}
