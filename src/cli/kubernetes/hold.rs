//! The command `raft-node hold`, a preStop hook: it keeps the member of a deleted pod running while
//! the quorum needs that member. An update replaces a pod even while another is down (ADR 39), and
//! a scale-down deletes pods that are still voters (ADR 54).

use std::fs::OpenOptions;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;
use http::Method;
use serde::Deserialize;
use tokio::time::timeout;

use crate::cli::local_member::{Uses, log_of_member, own_dialer, with_local_config};
use crate::cli::outcome::{block_on, complain};
use crate::config::{Config, LogFormat, PodAddress, reachable};
use crate::net::address::HostPort;
use crate::net::dial::Dialer;
use crate::output::exit;
use crate::start::pod::declaration::{declared_last, mark_deleted, resolve};
use crate::start::pod::size::DNS_CACHE_MAX;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// A headless Service of the pods that are ready
    service: String,
    /// A pod counts toward the quorum once its member has run for this long
    seconds: u64,
}

/// The timeout of an HTTP request: long enough for a member on a busy node.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum duration of [`Decision::Linger`], chosen to outlast an election. Also the connect
/// timeout of a probe.
const TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// How long to wait for the member removals of a scale-down. They normally take less time, but may
/// never happen, for example after a failed upgrade.
const SHRINK_WAIT: Duration = DNS_CACHE_MAX.saturating_mul(2);
/// A name that resolves in every Kubernetes cluster, used to test whether DNS works.
const KNOWN_NAME: &str = "kubernetes.default.svc";

/// The observed state of another voter.
#[derive(Clone, Copy, Debug)]
struct Voter {
    /// Whether the voter is ready, and has run long enough for its old address to expire from DNS
    /// caches.
    is_settled: bool,
    fate: Fate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// The Service lists the voter's pod, so the pod is not being deleted.
    Stays,
    /// The voter's pod may be terminating, but has a lower ordinal than this pod. Deleted pods stop
    /// from the highest ordinal down, so that no two rely on each other for the quorum.
    StopsLater,
    Unknown,
}

/// Whether the declared cluster size implies a scale-down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Size {
    /// Members are about to be removed, which needs a quorum of the current members.
    Shrinks,
    /// Members are to be removed, but that has not happened within [`SHRINK_WAIT`].
    ShrinksLate,
    /// No scale-down is visible yet. This pod has the highest ordinal, so a scale-down that is
    /// still propagating would remove its member.
    MayShrink,
    Stays,
}

#[derive(Clone, Debug)]
struct HookFacts {
    /// Whether this member is a voter, and ready.
    is_ready: bool,
    /// Whether DNS works. Only then does an empty lookup of the Service mean that all pods are
    /// being deleted.
    has_dns: bool,
    size: Size,
    others: Vec<Voter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Stop,
    /// Keep the member running, because the quorum needs it. The value is the number of voters that
    /// would remain without it.
    Stay(usize),
    AwaitRemoval,
    /// Keep running only until a timeout, because the quorum is lost, or would be lost even if this
    /// member stayed.
    Linger,
}

fn decide(HookFacts { is_ready, has_dns, size, others }: &HookFacts) -> Decision {
    let voters = others.len() + 1;
    let remain =
        others.iter().filter(|voter| voter.is_settled && voter.fate != Fate::Unknown).count();
    let is_wanted = !has_dns
        || *size == Size::ShrinksLate
        || others.iter().any(|voter| voter.fate == Fate::Stays);
    match (size, voters) {
        // Keep the member running during a scale-down, because removing members needs a quorum.
        (Size::Shrinks, _) => Decision::AwaitRemoval,
        // With two voters, the pod with the higher ordinal waits briefly, in case a scale-down
        // becomes visible.
        (Size::MayShrink, 2) => Decision::Linger,
        // Keep running if a member removal is overdue, because that removal still needs both
        // voters.
        (Size::ShrinksLate, 2) if *is_ready => Decision::Stay(remain),
        // With fewer than three voters, any stop breaks the quorum, so waiting does not help.
        (_, ..3) => Decision::Stop,
        // Stop if the other voters form a quorum without this member.
        _ if remain > voters / 2 => Decision::Stop,
        // Keep running if the quorum needs this member, unless all pods are probably being deleted.
        _ if *is_ready && is_wanted => Decision::Stay(remain),
        _ => Decision::Linger,
    }
}

pub(crate) fn run(Arguments { service, seconds }: &Arguments) -> ExitCode {
    with_local_config(Uses::ClientPort, |config| {
        let probes = config
            .metrics_listen
            .iter()
            .find(|listener| !listener.tls)
            .map(|listener| listener.address);
        let Some(probes) = probes else {
            let why = "the preStop hook needs a port without TLS in RAFT_METRICS_LISTEN, and that \
                       port must be the same on all pods";
            return complain(exit::CONFIGURATION, why);
        };
        let hook = Hook { config, service, probes, settling: Duration::from_secs(*seconds) };
        block_on(hook.run()).map_or_else(|code| code, |()| ExitCode::from(exit::CLEAN))
    })
}

struct Hook<'a> {
    config: &'a Config,
    service: &'a str,
    /// Where this member answers probes. Every pod has the same port.
    probes: SocketAddr,
    settling: Duration,
}

/// The parts of `/status` that the hook reads.
#[derive(Deserialize)]
struct Status {
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    peer_addr: String,
    learner: bool,
    this: bool,
}

impl Hook<'_> {
    async fn run(&self) {
        // Keep a lingering pod running at least for the duration `settling`. DNS may cache an empty
        // list of ready pods for that long, and so hide members that still need this pod.
        let linger_timeout = self.settling.max(TIMEOUT_MIN);
        if let Some(Err(error)) = self.config.pod.as_ref().map(mark_deleted) {
            self.log(&format!(
                "could not mark this pod as deleted, so a scale-down cannot remove this member \
                 while it runs: {error}"
            ));
        }
        let began = Instant::now();
        let (mut needed_at, mut logged) = (began, None);
        loop {
            let facts = self.facts(began.elapsed() > SHRINK_WAIT).await;
            match decide(&facts) {
                Decision::Stay(remain) => {
                    needed_at = Instant::now();
                    let voters = facts.others.len() + 1;
                    if logged.replace((remain, voters)) != Some((remain, voters)) {
                        self.log(&format!(
                            "this pod stays for the quorum: without it, only {remain} of {voters} \
                             voters would be ready and older than {} s. To stop it anyway, run \
                             `raft-node stop`",
                            self.settling.as_secs()
                        ));
                    }
                }
                Decision::AwaitRemoval => {}
                Decision::Linger if needed_at.elapsed() <= linger_timeout => {}
                Decision::Linger | Decision::Stop => return,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn facts(&self, is_late: bool) -> HookFacts {
        let own = PodAddress::parse(self.config.peer_advertise.as_str());
        let addresses = self.other_voters().await;
        let staying = resolve(self.service).await;
        let others = addresses.iter().map(|other| self.voter(other, own.as_ref(), &staying));
        let others = join_all(others).await;
        let has_dns = !staying.is_empty() || !resolve(KNOWN_NAME).await.is_empty();
        let size = self.size(&addresses, is_late).await;
        let is_ready = self.get(self.probes.ip(), "/readyz").await.is_some();
        HookFacts { is_ready, has_dns, size, others }
    }

    async fn size(&self, others: &[HostPort], is_late: bool) -> Size {
        let Some(pod) = &self.config.pod else { return Size::Stays };
        let others = others.iter().filter_map(|other| pod.address.ordinal_of(other.as_str()));
        let ordinals: Vec<u64> = others.chain([pod.address.ordinal]).collect();
        let highest = ordinals.iter().copied().max();
        match declared_last(pod, ordinals).await {
            declared @ Some(_) if declared < highest && is_late => Size::ShrinksLate,
            declared @ Some(_) if declared < highest => Size::Shrinks,
            _ if highest == Some(pod.address.ordinal) => Size::MayShrink,
            _ => Size::Stays,
        }
    }

    /// The peer addresses of the other voters, from the local member's `/status`. If that request
    /// fails, each configured member counts as a voter.
    async fn other_voters(&self) -> Vec<HostPort> {
        let Self { config, .. } = self;
        let (dialer, own) = (own_dialer(config), config.client_loopback());
        let response = dialer.get(&own, "/status", TIMEOUT).await;
        match response.ok().and_then(|response| serde_json::from_slice(response.body()).ok()) {
            // If this member is a learner, report no voters, so that it may stop: no quorum needs
            // it.
            Some(Status { members })
                if members.iter().any(|member| member.this && member.learner) =>
            {
                Vec::new()
            }
            Some(Status { members }) => {
                let voters = members.iter().filter(|member| !member.this && !member.learner);
                voters.filter_map(|member| member.peer_addr.parse().ok()).collect()
            }
            None if config.peers.is_empty() => config.other_members(),
            None => config.others_of(config.node_id, &config.peers, &[]),
        }
    }

    async fn voter(&self, other: &HostPort, own: Option<&PodAddress>, staying: &[IpAddr]) -> Voter {
        let found = resolve(other.host()).await;
        let is_lower = |own: &PodAddress| {
            own.ordinal_of(other.as_str()).is_some_and(|ordinal| ordinal < own.ordinal)
        };
        let fate = match own {
            _ if found.iter().any(|ip| staying.contains(ip)) => Fate::Stays,
            Some(own) if is_lower(own) => Fate::StopsLater,
            _ => Fate::Unknown,
        };
        // Probe every address, because a pod with two addresses may listen on only one.
        let answers = join_all(found.iter().map(|ip| self.is_settled(*ip))).await;
        Voter { is_settled: answers.contains(&Some(true)), fate }
    }

    async fn is_settled(&self, ip: IpAddr) -> Option<bool> {
        self.get(ip, "/readyz").await?;
        let metrics = self.get(ip, "/metrics").await?;
        let started =
            metrics.lines().find_map(|line| line.strip_prefix("process_start_time_seconds "));
        let started = Duration::try_from_secs_f64(started?.parse().ok()?).ok()?;
        Some(SystemTime::UNIX_EPOCH.elapsed().ok()?.saturating_sub(started) >= self.settling)
    }

    /// Requests `path` from the probe port at `ip`. Returns the body if the status is 2xx.
    async fn get(&self, ip: IpAddr, path: &str) -> Option<String> {
        let address = reachable(SocketAddr::new(ip, self.probes.port()));
        // Use a short connect timeout: a deleted pod's address drops packets, which would delay the
        // whole check.
        let (dialer, request) = (Dialer::plain(), (Method::GET, path, Bytes::new()));
        let response = timeout(TIMEOUT, dialer.fetch(&address, request, TIMEOUT_MIN)).await;
        let response = response.ok()?.ok().filter(|response| response.status().is_success())?;
        String::from_utf8(response.into_body().into()).ok()
    }

    /// Appends `message` to the member's log, because Kubernetes discards a hook's output.
    fn log(&self, message: &str) {
        let line = match self.config.log_format {
            LogFormat::Json => serde_json::json!({"level": "WARN", "message": message}).to_string(),
            LogFormat::Text => message.to_owned(),
        };
        let log = log_of_member().and_then(|path| OpenOptions::new().append(true).open(path).ok());
        // Ignore write errors: the hook must keep the pod running even if the log is closed.
        drop(log.map(|mut log| log.write_all(format!("{line}\n").as_bytes())));
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{AwaitRemoval, Linger, Stay, Stop};
    use super::Fate::{Stays, StopsLater, Unknown};
    use super::*;

    #[test]
    fn deleted_pod_keeps_running_only_while_that_preserves_the_quorum() {
        for (is_ready, has_dns, others, expected) in [
            (true, true, &[(true, Stays), (true, Stays)][..], Stop),
            (true, true, &[(false, StopsLater), (true, Stays)], Stay(1)),
            (true, true, &[(false, Stays), (true, Stays)], Stay(1)),
            // Two pods are deleted: the pod with the higher ordinal stops, and the other keeps
            // running.
            (true, true, &[(true, StopsLater), (true, Stays)], Stop),
            (true, true, &[(true, Stays), (true, Unknown)], Stay(1)),
            // No pod is listed. That means all pods are being deleted, unless DNS is down.
            (true, true, &[(true, Unknown), (true, Unknown)], Linger),
            (true, false, &[(false, Unknown), (false, Unknown)], Stay(0)),
            (false, true, &[(false, Stays), (false, Unknown)], Linger),
            (true, true, &[(true, Stays), (true, Stays), (false, Unknown)], Stay(2)),
            (true, true, &[(true, Stays), (true, Stays), (true, Stays), (false, Unknown)], Stop),
            (true, true, &[(false, Stays)], Stop),
            (true, true, &[], Stop),
        ] {
            let others = others.iter().map(|&(is_settled, fate)| Voter { is_settled, fate });
            let facts =
                HookFacts { is_ready, has_dns, size: Size::Stays, others: others.collect() };
            assert_eq!(decide(&facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn pod_keeps_running_while_a_scale_down_needs_its_vote() {
        for (size, others, expected) in [
            (Size::Shrinks, &[Stays, Stays][..], AwaitRemoval),
            (Size::ShrinksLate, &[Stays, Stays], Stop),
            // This pod keeps running, because the pod that should remain after the scale-down is
            // not ready.
            (Size::ShrinksLate, &[Unknown, Unknown], Stay(0)),
            (Size::ShrinksLate, &[Stays], Stay(1)),
            (Size::MayShrink, &[], Stop),
            (Size::MayShrink, &[Stays], Linger),
            (Size::MayShrink, &[Stays, Stays], Stop),
        ] {
            let others = others.iter().map(|&fate| Voter { is_settled: true, fate }).collect();
            let facts = HookFacts { is_ready: true, has_dns: true, size, others };
            assert_eq!(decide(&facts), expected, "{facts:?}");
        }
    }
}
