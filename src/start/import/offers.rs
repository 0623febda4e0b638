//! The exchange of offers, on the peer port, before the member starts. The client port stays
//! closed, so clients use other members, and probes fail.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::sync::mpsc;
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::api::peer::import::{self as service, ImportService, ImportState};
use crate::api::peer::survey::{Call, SurveyService, exchange};
use crate::backup::data_dir::{DataDir, Member, Outcome, Turn, is_outvoted};
use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::start::early_port::EarlyPort;
use crate::start::error::StartError;
use crate::start::security::Security;
use crate::transport::{self, CallTimeouts, Callee};

use super::refusal;
use super::witness::{Witness, has_met, id_of};

/// Maximum number of surveys that wait for the witness.
const SURVEYS_MAX: usize = 16;
const TIMEOUTS: CallTimeouts =
    CallTimeouts { dial: Duration::from_secs(2), response: Duration::from_secs(2) };
const RETRY_PAUSE: Duration = Duration::from_millis(100);

const OUTVOTED: &str = "this member has the longest log, but most voters lack entries that it \
    records as committed, so their directories were restored or rolled back without this one. \
    Nothing was changed. To keep their data, put the same backup or volume snapshot here, and \
    start again. To keep this copy, use --force-new-cluster here (docs/from-etcd.md)";

/// Serves this member's offer, and its [`Witness`].
pub(super) fn serve(
    config: &NodeConfig,
    security: &Security,
    etcd: &DataDir,
) -> Result<EarlyPort, StartError> {
    let (surveys, surveyed) = mpsc::channel(SURVEYS_MAX);
    let routes = ImportService::waiting(etcd.offer(), SurveyService::server(surveys));
    let routes = match security.client.secret.clone() {
        Some(secret) => transport::guard(routes, secret),
        None => routes,
    };
    EarlyPort::open(config, security, routes, answer_surveys(Witness::of(etcd), surveyed))
}

async fn answer_surveys(witness: Witness, mut calls: mpsc::Receiver<Call>) {
    while let Some((caller, reply)) = calls.recv().await {
        if let Some(report) = witness.answer(&caller) {
            drop(reply.send(report));
        }
    }
}

/// Asks the other members until one of them has imported its copy. None if this member has to. One
/// that continues alone asks only once.
pub(super) async fn agree(
    config: &NodeConfig,
    security: &Security,
    etcd: &DataDir,
    is_alone: bool,
) -> Result<Option<Outcome>, StartError> {
    let own = etcd.offer();
    let known = etcd.members().iter().chain(etcd.voters());
    let known = known.filter(|member| member.id != own.member_id);
    // A member that lags may know the present members only from its configuration.
    let mut addresses: BTreeSet<HostPort> = config.other_members().into_iter().collect();
    addresses.extend(known.filter_map(|member| member.address().parse().ok()));
    let (mut notice, mut was_chosen, witness) = (Notice::new(), false, Witness::of(etcd));
    loop {
        // Offers count only within one round: a member may return to etcd at any time.
        let answers = join_all(addresses.iter().map(|addr| ask(security, addr))).await;
        let (mut offers, mut failures, mut serving) = (Vec::new(), Vec::new(), None);
        for (addr, answer) in addresses.iter().zip(answers) {
            match answer {
                Ok(ImportState::Offered(offer)) if offer.cluster_id == own.cluster_id => {
                    offers.push(offer);
                }
                Ok(ImportState::Done(outcome)) if outcome.cluster_id == own.cluster_id => {
                    return Ok(Some(outcome));
                }
                Ok(_) => failures.push(format!("{addr}: it has the data of another cluster")),
                Err(status) => {
                    if status.code() == Code::NotFound
                        && survey(security, etcd, &witness, addr).await == Some(Found::OwnCluster)
                    {
                        serving = Some(addr);
                    }
                    failures.push(format!("{addr}: {}", status.message()));
                }
            }
        }
        match own.turn(etcd.voters(), &offers) {
            _ if is_alone => return Ok(None),
            Turn::Own if is_outvoted(etcd.committed(), etcd.voters(), &offers) => {
                return Err(refusal(OUTVOTED));
            }
            Turn::Own => return Ok(None),
            Turn::Other if !std::mem::replace(&mut was_chosen, true) => {
                info!("another member's copy of etcd's data is chosen; waiting for its import");
            }
            Turn::Other if notice.is_due() => {
                let errors = (!failures.is_empty()).then(|| failures.join("; "));
                info!(errors, "waiting for another member's import");
            }
            Turn::Missing(missing) if notice.is_due() => match serving {
                Some(addr) => warn_of_own_cluster(config, addr),
                None => warn_of(&missing, &failures),
            },
            Turn::Other | Turn::Missing(_) => {}
        }
        tokio::time::sleep(notice.pause()).await;
    }
}

async fn ask(security: &Security, addr: &HostPort) -> Result<ImportState, Status> {
    security.client.call_peer(Callee::Address(addr), TIMEOUTS, service::ask).await
}

/// A member that runs this program, and has imported nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// It has lost its volume in the swap.
    Emptied,
    /// It goes on with the cluster that this member has left for etcd.
    OwnCluster,
}

/// Asks for the report of the member at `addr`. Shows an emptied one that its cluster has data.
async fn survey(
    security: &Security,
    etcd: &DataDir,
    witness: &Witness,
    addr: &HostPort,
) -> Option<Found> {
    let own = etcd.members().iter().find(|one| one.id == etcd.offer().member_id)?;
    let other = etcd.members().iter().find(|one| one.address() == addr.as_str())?;
    // The next round repeats a call that fails.
    let send = async |report: Report| {
        let send = async |channel, metadata| exchange(channel, metadata, report).await;
        security.client.call_peer(Callee::Address(addr), TIMEOUTS, send).await.ok()
    };
    let theirs = send(Report::inquiry(id_of(own), own.address().to_owned())).await?;
    if theirs.cluster_id == etcd.offer().cluster_id && has_met(&theirs, id_of(own)) {
        return Some(Found::OwnCluster);
    }
    send(witness.call(own, other, &theirs)?).await.map(|_| Found::Emptied)
}

fn warn_of_own_cluster(config: &NodeConfig, addr: &HostPort) {
    let directory = config.etcd_data_dir.clone().unwrap_or_default();
    warn!(
        "not ready: this member was reverted to etcd, but its cluster still runs raft-node at \
         {addr}, and has newer data. To return to that cluster, move the contents of {} and of any \
         --wal-dir away, and start this member again. To go back to etcd, stop and revert all \
         members (docs/from-etcd.md)",
        directory.display()
    );
}

fn warn_of(missing: &[&Member], failures: &[String]) {
    let named = |one: &&Member| format!("{:x} ({}, {})", one.id, one.name, one.address());
    warn!(
        missing = missing.iter().map(named).collect::<Vec<_>>().join(", "),
        errors = failures.join("; "),
        "not ready: all members of etcd must be swapped together, and the missing ones still run \
         etcd, are down, or lack their data. Nothing was changed yet. If one is gone for good, \
         start etcd again and remove it with `etcdctl member remove`; if a majority is, use \
         --force-new-cluster (docs/from-etcd.md)"
    );
}

/// Decides when a wait is logged: once it exceeds an ordinary migration's, and then at intervals.
pub(super) struct Notice {
    began: Instant,
    due: Instant,
}

impl Notice {
    const FIRST: Duration = Duration::from_secs(1);
    const INTERVAL: Duration = Duration::from_secs(30);

    pub(super) fn new() -> Self {
        let began = Instant::now();
        Self { began, due: began + Self::FIRST }
    }

    pub(super) fn is_due(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.due;
        if is_due {
            self.due = now + Self::INTERVAL;
        }
        is_due
    }

    /// The backoff until the next attempt. It grows with the wait, since a running etcd logs each.
    pub(super) fn pause(&self) -> Duration {
        if self.began.elapsed() < Self::INTERVAL { RETRY_PAUSE } else { 10 * RETRY_PAUSE }
    }
}
