//! Finds out which member a pod of a `StatefulSet` is (`RAFT_POD_VOLUME`, ADR 47).
//!
//! A pod with data is the member that it was, and asks nobody. Any other pod surveys the other pods
//! until the `decision` gives it an id, and records that id on its `volume`. The ordinary start
//! follows: it forms the cluster, joins it, or has the member rebuilt.

mod decision;
mod moved;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tracing::{info, warn};

use crate::api::peer::{survey, vacancy};
use crate::config::{NodeConfig, Peer, Pod};
use crate::net::address::HostPort;
use crate::node::survey::{Formation, Report};
use crate::raft::NodeId;
use crate::storage::{self, RealDisk};
use crate::transport::Callee;

use super::ask::Awaited;
use super::early_port::EarlyPort;
use super::error::StartError;
use super::identity::{Identity, formation};
use super::security::Security;
use super::{ask, import};

use volume::ChosenMember;

pub use decision::{Answer, Decision, Facts, Roster, Seat, Volume, Wait, decide};
pub(super) use moved::check_set;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A wait is logged once it has lasted this long, and whenever its reason changes after that.
const WAIT_NOTICE: Duration = Duration::from_secs(3);

const UNAWAITED: &str = "the list of pods lacks this pod, so empty pods could form a new cluster \
                         without asking this pod for its data. Scale with the chart's value \
                         `replicas`, and not with `kubectl scale`";

/// Checks the volume, and writes the file that [`Security`] reads from it.
pub(crate) fn prepare(config: &NodeConfig) -> Result<(), StartError> {
    let Some(pod) = &config.pod else { return Ok(()) };
    // First, so that a wrong user leaves no file that the right one cannot read.
    volume::check_layout(config, pod)?;
    volume::derive_secret(config, pod)
}

/// Waits until the pod is a member, or may become one.
pub(super) async fn identify(
    config: &NodeConfig,
    pod: &Pod,
    security: &Security,
    awaited: &Awaited,
) -> Result<Identity, StartError> {
    let record = ChosenMember::read(config, pod)?;
    let recorded = record.as_ref().and_then(|ChosenMember { id, founders }| {
        Some(Seat { id: NodeId::from((*id)?), founders: founders.len() as u64 })
    });
    let is_removed = |disk| Ok::<_, storage::Error>(storage::REMOVED.read(&disk)? != 0);
    if open(config)?.map(is_removed).transpose()? != Some(true) {
        match import::prepare(config, security).await {
            Ok(None) => {}
            Ok(Some(imported)) if record.is_some() => return Ok(imported),
            Ok(Some(imported)) => {
                return ChosenMember::default().write(config, pod).map(|()| imported);
            }
            Err(StartError::RemovedFromEtcd) => {
                record_removal(config, NodeId::from(config.node_id))?;
            }
            Err(error) => return Err(error),
        }
    }
    let volume = open(config)?.map(|disk| Volume::read(&disk, recorded, pod.uid)).transpose()?;
    let volume = volume.unwrap_or(Volume::Empty);
    let Place { seat, is_new, join } = place(config, pod, security, volume, awaited).await?;
    let founders = match record {
        _ if is_new => begin(config, pod, volume, seat)?,
        Some(record) => record.founders,
        None => Vec::new(),
    };
    info!(node_id = seat.id.get(), is_initial = !founders.is_empty(), "this pod is a member");
    Ok(Identity::new(config, non_zero(seat.id), founders, join))
}

/// Records that the member has been removed, so that a later pod may set its data aside.
pub(crate) fn record_removal(config: &NodeConfig, id: NodeId) -> Result<(), StartError> {
    match config.pod {
        Some(_) => Ok(storage::REMOVED.write(&RealDisk::open(&config.data_dir)?, id.get())?),
        None => Ok(()),
    }
}

/// Records that the member has had a leader in this pod, so that its removal lasts as long as the
/// pod does.
pub(crate) fn record_service(config: &NodeConfig) {
    let Some(pod) = &config.pod else { return };
    let written =
        RealDisk::open(&config.data_dir).and_then(|disk| storage::SERVED_IN.write(&disk, pod.uid));
    if let Err(error) = written {
        warn!(%error, "the pod is not recorded: if its member is removed, the pod joins again");
    }
}

/// Opening a directory that does not exist would create it.
fn open(config: &NodeConfig) -> Result<Option<RealDisk>, storage::Error> {
    config.data_dir.is_dir().then(|| RealDisk::open(&config.data_dir)).transpose()
}

fn non_zero(id: NodeId) -> NonZeroU64 {
    NonZeroU64::new(id.get()).expect("ids begin at 1")
}

/// The member that a pod is.
struct Place {
    seat: Seat,
    /// Whether the volume belonged to another member, or to none.
    is_new: bool,
    /// `RAFT_JOIN`, and the further pods that have answered.
    join: Vec<HostPort>,
}

async fn place(
    config: &NodeConfig,
    pod: &Pod,
    security: &Security,
    volume: Volume,
    awaited: &Awaited,
) -> Result<Place, StartError> {
    // With etcd's directory or a forced member, the operator expects data.
    let expects_data = config.etcd_data_dir.is_some() || config.force_new_cluster.is_some();
    let formation = if expects_data { Formation::Never } else { formation(config.bootstrap) };
    let (ordinal, initial_replicas) = (pod.address.ordinal, pod.initial_replicas);
    let present = config.join.iter().filter_map(|addr| pod.address.ordinal_of(addr.as_str()));
    let initial = (1..=initial_replicas).filter(|_| formation != Formation::Never);
    let mut others: BTreeSet<u64> = present.chain(initial).collect();
    let is_awaited = others.remove(&ordinal);

    let routes = || vacancy::routes(&config.peer_advertise);
    let open_port = || EarlyPort::open(config, security, routes(), async {});
    let _port = volume.is_empty().then(open_port).transpose()?;
    let (began, mut logged) = (Instant::now(), None);
    let asks = !matches!(volume, Volume::Data(_));
    let decide = |answers: &_| {
        decide(Facts { ordinal, volume, initial_replicas, formation, is_awaited, answers })
    };
    if !is_awaited && !asks && formation != Formation::Never {
        warn!("{UNAWAITED}");
    }
    loop {
        // Answers count only within one round: a pod may return with another volume at any time.
        let asked = others.iter().copied().filter(|_| asks);
        let (mut answers, errors) = inquire_all(config, pod, security, asked).await;
        if let Decision::Begin(seat) | Decision::Resume(seat) = decide(&answers)
            && asks
            && seat.founders > 0
        {
            // Release 0.2.0 let pods join that the settings lack. Those count if they answer.
            let unlisted =
                (1..=Pod::REPLICAS_MAX).filter(|one| *one != ordinal && !others.contains(one));
            let (mut further, _) = inquire_all(config, pod, security, unlisted).await;
            further.retain(|_, answer| *answer != Answer::Silence);
            answers.extend(further);
        }
        let answering = answers.iter().filter(|(_, answer)| **answer != Answer::Silence);
        let further = answering.filter_map(|(other, _)| pod.address.sibling(*other));
        let further = further.filter(|addr| !config.join.contains(addr));
        let join = config.join.iter().cloned().chain(further).collect();
        let wait = match decide(&answers) {
            Decision::Resume(seat) => return Ok(Place { seat, is_new: false, join }),
            Decision::Begin(seat) => return Ok(Place { seat, is_new: true, join }),
            Decision::Wait(wait) => wait,
            Decision::Refuse => {
                return Err(StartError::File { variable: "RAFT_JOIN", why: UNAWAITED.to_owned() });
            }
        };
        let why = explain(config, pod, &wait);
        awaited.set(&why);
        if began.elapsed() > WAIT_NOTICE && logged.replace(wait.clone()) != Some(wait) {
            warn!(errors = (!errors.is_empty()).then(|| errors.join("; ")), "this pod {why}");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The answers of these pods, and the reason for each silence.
async fn inquire_all(
    config: &NodeConfig,
    pod: &Pod,
    security: &Security,
    ordinals: impl Iterator<Item = u64>,
) -> (BTreeMap<u64, Answer>, Vec<String>) {
    let ask = async |other| (other, inquire(config, pod, security, other).await);
    let (mut answers, mut errors) = (BTreeMap::new(), Vec::new());
    for (other, reply) in join_all(ordinals.map(ask)).await {
        let answer = reply.unwrap_or_else(|why| {
            errors.push(format!("{}: {why}", pod.address.name_of(other)));
            Answer::Silence
        });
        answers.insert(other, answer);
    }
    (answers, errors)
}

async fn inquire(
    config: &NodeConfig,
    pod: &Pod,
    security: &Security,
    other: u64,
) -> Result<Answer, String> {
    let addr = pod.address.sibling(other).ok_or("its host name is too long")?;
    // A certificate that lists ids has the ordinals.
    let id = NodeId::new(pod.address.ordinal).unwrap_or(NodeId::from(config.node_id));
    let own = Report::inquiry(id, config.peer_advertise.to_string());
    let exchange = |channel, metadata| survey::exchange(channel, metadata, own);
    match security.client.call_peer(Callee::Address(&addr), ask::TIMEOUTS, exchange).await {
        // The DNS may still give an address that another pod has now.
        Ok(report) if pod.address.ordinal_of(&report.address) != Some(other) => {
            Err(format!("the member of {} answers", report.address))
        }
        Ok(report) => Ok(Answer::of(&report, |address| pod.address.ordinal_of(address))),
        Err(status) => match vacancy::address_in(&status) {
            Some(address) if pod.address.ordinal_of(address) == Some(other) => Ok(Answer::Empty),
            Some(address) => Err(format!("the pod of {address} answers")),
            None => Err(status.message().to_owned()),
        },
    }
}

/// The predicate of a sentence about the pod, and the remedy.
fn explain(config: &NodeConfig, pod: &Pod, wait: &Wait) -> String {
    let names = |pods: &[u64]| {
        pods.iter().map(|one| pod.address.name_of(*one)).collect::<Vec<_>>().join(", ")
    };
    match wait {
        Wait::Deletion => "was removed from the cluster. If the pod is to stay, \
                           delete it: its successor joins as a new member"
            .to_owned(),
        Wait::Leader(pods) => format!(
            "waits for a leader among the pods with data: {}. If a majority of the \
             volumes is lost, see \"Loss of a majority\" in docs/recovery.md",
            names(pods)
        ),
        Wait::Answers(_) | Wait::Cluster if config.etcd_data_dir.is_some() => {
            "has no data of etcd, and waits for a pod that has. If no pod has any, set \
             fullnameOverride to the name of Bitnami's StatefulSet"
                .to_owned()
        }
        Wait::Answers(pods) => format!(
            "waits for pods that may have the cluster's data: {}. Start those pods. A new \
             cluster forms only when all pods answer that they are empty",
            names(pods)
        ),
        Wait::Cluster => format!(
            "waits for a cluster to join. The pods 1 to {} form one, unless \
             RAFT_BOOTSTRAP=never or RAFT_FORCE_NEW_CLUSTER is set, or a volume has data",
            pod.initial_replicas
        ),
    }
}

/// Makes the volume that of a new member. Returns the initial members, if it is one.
fn begin(
    config: &NodeConfig,
    pod: &Pod,
    volume: Volume,
    seat: Seat,
) -> Result<Vec<Peer>, StartError> {
    match volume {
        Volume::Removed { id, .. } => {
            if let Some(path) = volume::set_aside(config, pod, "removed")? {
                warn!("member {id} was removed; its data is now in {}", path.display());
            }
        }
        Volume::Unused(_) | Volume::Rebuilding(_) => {
            volume::set_aside(config, pod, "unused")?;
        }
        Volume::Empty => {}
        Volume::Data(_) => unreachable!("a pod with data resumes"),
    }
    let founder = |id| Some(Peer { id: NonZeroU64::new(id)?, addr: pod.address.sibling(id)? });
    let founders: Option<Vec<Peer>> = (1..=seat.founders).map(founder).collect();
    let founders = founders.ok_or_else(|| volume::refusal("a host name is too long".to_owned()))?;
    let record = ChosenMember { id: Some(non_zero(seat.id)), founders };
    record.write(config, pod)?;
    Ok(record.founders)
}
