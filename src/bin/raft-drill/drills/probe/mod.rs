//! `probe`: writes and reads at every member continuously, and checks the results.
//!
//! It answers three questions: What was the longest time without an acknowledged write? Does every
//! member have all acknowledged writes in the end? Did any linearizable read miss a write that was
//! acknowledged before the read began?

mod ledger;
#[cfg(test)]
mod tests;
mod traffic;

#[cfg(test)]
pub use ledger::WriteId;
pub use ledger::{Ack, Findings, Gap, Outcomes, Violations};
pub use traffic::Pace;

use crate::shared::grpc::{self, Endpoint, Link};
use crate::shared::lag::LagMeter;
use crate::shared::output;
use crate::shared::runtime;
use crate::shared::verdict::{self, RunError};
use bytes::Bytes;
use clap::Args;
use ledger::Ledger;
use raft_node::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse,
};
use serde::Serialize;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::task::JoinHandle;
use traffic::{Shared, Target};

/// How long a member may need to answer the read-back.
const READ_BACK_TIMEOUT: Duration = Duration::from_mins(1);
const READ_BACK_PAGE: i64 = 1000;
const REQUEST_DEADLINE: Duration = Duration::from_secs(5);

/// How the probe writes and reads; shared by `probe` and `drill`.
#[derive(Args, Clone, Debug)]
pub struct PaceArgs {
    /// Interval between writes to the same member
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    interval_ms: u64,
    /// Interval between linearizable reads from the same member
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    read_interval_ms: u64,
    /// Timeout of a write
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    deadline_ms: u64,
    /// Read from the member asked, without asking the leader: shows that stale reads are found
    #[arg(long)]
    serializable: bool,
    /// Leave the keys in the cluster (they begin with drill/)
    #[arg(long)]
    keep: bool,
}

impl PaceArgs {
    fn pace(&self) -> Pace {
        Pace {
            write_interval: Duration::from_millis(self.interval_ms),
            read_interval: Duration::from_millis(self.read_interval_ms),
            write_deadline: Duration::from_millis(self.deadline_ms),
            serializable: self.serializable,
        }
    }
}

/// `probe`'s arguments.
#[derive(Args)]
pub struct ProbeArgs {
    /// Client endpoints of the members
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(default_value = crate::shared::grpc::default_endpoints())]
    endpoints: Vec<Endpoint>,
    /// How long to run
    #[arg(long, default_value_t = 30)]
    duration_s: u64,
    #[command(flatten)]
    pace: PaceArgs,
    /// Fail when no member acknowledged a write for longer than this
    #[arg(long)]
    max_gap_ms: Option<u64>,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
}

/// A running probe.
pub struct Probe {
    shared: Arc<Shared>,
    /// A separate connection to each member, so that the read-back does not queue behind the
    /// probe's traffic.
    links: Vec<Arc<Link>>,
    traffic: Vec<Traffic>,
    started: Instant,
    lag: LagMeter,
    args: PaceArgs,
}

/// The tasks that send requests to one member.
struct Traffic {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
    /// The member was removed, and is left out of the read-back.
    retired: bool,
}

/// A point in a run, from which the impact of a fault is measured.
pub struct Mark {
    /// The time of the mark.
    pub at: Instant,
    sent: Vec<u64>,
    failed: u64,
    stale: u64,
}

/// The impact on clients since a [`Mark`].
pub struct Impact {
    /// The end of the period.
    pub until: Instant,
    /// The longest time without an acknowledged write at any member.
    pub gap: Gap,
    /// The worst scheduling lag of this process.
    pub own_lag: Duration,
    /// Unacknowledged writes.
    pub failed_writes: u64,
    /// The number of stale responses.
    pub stale: u64,
    /// The result of reading back, from every member, the writes that began since the [`Mark`].
    pub read_back: Findings,
}

#[derive(Serialize)]
struct MemberReport {
    endpoint: String,
    longest_gap_ms: f64,
    writes: Outcomes,
    reads: Outcomes,
}

#[derive(Serialize)]
struct ProbeReport {
    seconds: f64,
    longest_gap_ms: f64,
    longest_gap_at_s: f64,
    own_lag_ms: f64,
    members: Vec<MemberReport>,
    stale: Violations,
    read_back: Findings,
}

impl Probe {
    /// Starts writing and reading at every endpoint.
    pub fn start(endpoints: &[Endpoint], args: &PaceArgs) -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let prefix = format!("drill/{:x}-{}/", since_epoch.as_millis(), std::process::id());
        let mut probe = Self {
            shared: Arc::new(Shared::new(Ledger::new(prefix))),
            links: Vec::new(),
            traffic: Vec::new(),
            started: Instant::now(),
            lag: LagMeter::start(),
            args: args.clone(),
        };
        for endpoint in endpoints {
            probe.add(endpoint);
        }
        probe
    }

    /// Starts the traffic to one more member, and returns its index.
    pub fn add(&mut self, endpoint: &Endpoint) -> usize {
        let member = self.shared.ledger().add_member();
        let (stop, pace) = (Arc::new(AtomicBool::new(false)), self.args.pace());
        let link = || Arc::new(Link::open(endpoint.clone()));
        let target = || Target { member, link: link(), stop: stop.clone() };
        let writes = traffic::write_loop(self.shared.clone(), target(), pace);
        let reads = traffic::read_loop(self.shared.clone(), target(), pace);
        let tasks = vec![tokio::spawn(writes), tokio::spawn(reads)];
        self.links.push(link());
        self.traffic.push(Traffic { stop, tasks, retired: false });
        member
    }

    /// Stops the traffic to a member that is being removed.
    pub async fn retire(&mut self, member: usize) {
        let traffic = &mut self.traffic[member];
        traffic.retired = true;
        traffic.end().await;
    }

    /// The indexes of the current members.
    pub fn members(&self) -> Vec<usize> {
        (0..self.traffic.len()).filter(|member| !self.traffic[*member].retired).collect()
    }

    /// Waits until each of `members` has acknowledged a write since this call began.
    pub async fn all_writing(&self, members: &[usize], within: Duration) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            let silent = {
                let ledger = self.shared.ledger();
                let fresh =
                    |member: &&usize| ledger.last_ack(**member).is_some_and(|at| at > begun);
                members.iter().find(|member| !fresh(member)).copied()
            };
            match silent {
                None => return Ok(()),
                Some(member) if begun.elapsed() > within => {
                    let endpoint = self.links[member].endpoint();
                    return Err(format!("{endpoint} acknowledges no writes"));
                }
                Some(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    }

    /// A link to each member, for queries outside the traffic.
    pub fn links(&self) -> &[Arc<Link>] {
        &self.links
    }

    /// The writes acknowledged within `window`.
    pub fn acks(&self, window: &Range<Instant>) -> Vec<Ack> {
        self.shared.ledger().acks(window).to_vec()
    }

    /// The longest time in `window` without an acknowledged write: at `member` if given, else at
    /// any member.
    pub fn longest_gap(&self, window: &Range<Instant>, member: Option<usize>) -> Gap {
        self.shared.ledger().longest_gap(window, member)
    }

    /// The worst scheduling lag of this process within `window`.
    pub fn own_lag(&self, window: &Range<Instant>) -> Duration {
        self.lag.worst(window)
    }

    /// Returns the current time and counters, as a baseline for measuring the impact of a fault.
    pub fn mark(&self) -> Mark {
        let ledger = self.shared.ledger();
        let failed = ledger.writes.iter().map(Outcomes::failures).sum();
        Mark { at: Instant::now(), sent: ledger.sent(), failed, stale: ledger.stale.count }
    }

    /// Measures the impact on clients since the point `since`. This reads back all writes that
    /// began after that point.
    pub async fn impact_since(&self, since: &Mark) -> Result<Impact, String> {
        let now = self.mark();
        let before = since.sent.iter().copied().chain(std::iter::repeat(0));
        let numbers: Vec<Range<u64>> =
            before.zip(&now.sent).map(|(before, now)| before..*now).collect();
        let window = since.at..now.at;
        Ok(Impact {
            until: now.at,
            gap: self.longest_gap(&window, None),
            own_lag: self.own_lag(&window),
            failed_writes: now.failed - since.failed,
            stale: now.stale - since.stale,
            read_back: self.read_back(&numbers).await?,
        })
    }

    /// Stale answers so far.
    pub fn stale(&self) -> Violations {
        self.shared.ledger().stale.clone()
    }

    /// Stops the traffic, and waits for outstanding responses.
    pub async fn stop(&mut self) {
        // Signal all members' tasks before waiting for any, because each may take a while to drain.
        for traffic in &self.traffic {
            traffic.stop.store(true, Ordering::Relaxed);
        }
        for traffic in &mut self.traffic {
            traffic.end().await;
        }
    }

    /// Reads all writes back from every member, linearizably, and checks them.
    pub async fn read_all_back(&self) -> Result<Findings, String> {
        let sent = self.shared.ledger().sent();
        let all: Vec<Range<u64>> = sent.into_iter().map(|sent| 0..sent).collect();
        self.read_back(&all).await
    }

    /// Reads writes back from every member, and checks them. `numbers[i]` selects among the writes
    /// that were sent to member `i`.
    async fn read_back(&self, numbers: &[Range<u64>]) -> Result<Findings, String> {
        let mut findings = Findings::default();
        for reader in self.members() {
            let link = &self.links[reader];
            for (writer, numbers) in numbers.iter().enumerate() {
                let acked_writes = self.shared.ledger().acked_writes(writer, numbers.clone());
                let found = self.read_range(link, writer, numbers).await?;
                self.shared.ledger().judge(reader, acked_writes, &found, &mut findings);
            }
        }
        Ok(findings)
    }

    async fn read_range(
        &self,
        link: &Link,
        member: usize,
        numbers: &Range<u64>,
    ) -> Result<Vec<raft_node::proto::mvccpb::KeyValue>, String> {
        let key = |number| self.shared.ledger().key(ledger::WriteId { member, number });
        let (mut from, to) = (key(numbers.start), key(numbers.end));
        let mut found = Vec::new();
        while from < to {
            let request = RangeRequest {
                key: from,
                range_end: to.clone(),
                limit: READ_BACK_PAGE,
                ..Default::default()
            };
            let page = call_with_retries::<RangeResponse>(link, grpc::RANGE, &request).await?;
            let last = page.kvs.last().map(|kv| kv.key.clone());
            found.extend(page.kvs);
            match last {
                Some(last) if page.more => from = Bytes::from([&last[..], b"\0"].concat()),
                Some(_) | None => break,
            }
        }
        Ok(found)
    }

    /// Deletes the probe's keys, unless `--keep` is set.
    pub async fn clean_up(&self) -> Result<(), String> {
        if self.args.keep {
            return Ok(());
        }
        let key = Bytes::from(self.shared.ledger().prefix().to_owned());
        let mut range_end = key.to_vec();
        *range_end.last_mut().expect("the prefix is not empty") += 1;
        let range_end = Bytes::from(range_end);
        let member = *self.members().first().expect("a cluster has a member");
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        call_with_retries::<DeleteRangeResponse>(&self.links[member], grpc::DELETE_RANGE, &request)
            .await?;
        Ok(())
    }

    fn report(&self, window: &Range<Instant>, read_back: Findings) -> ProbeReport {
        let ledger = self.shared.ledger();
        let ms = |gap: Gap| gap.length.as_secs_f64() * 1e3;
        let members = self.links.iter().enumerate().map(|(member, link)| MemberReport {
            endpoint: link.endpoint().to_string(),
            longest_gap_ms: ms(ledger.longest_gap(window, Some(member))),
            writes: ledger.writes[member].clone(),
            reads: ledger.reads[member].clone(),
        });
        let longest = ledger.longest_gap(window, None);
        ProbeReport {
            seconds: (window.end - window.start).as_secs_f64(),
            longest_gap_ms: ms(longest),
            longest_gap_at_s: (longest.from - self.started).as_secs_f64(),
            own_lag_ms: self.own_lag(window).as_secs_f64() * 1e3,
            members: members.collect(),
            stale: ledger.stale.clone(),
            read_back,
        }
    }
}

impl Traffic {
    async fn end(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks.drain(..) {
            task.await.expect("the traffic does not panic");
        }
    }
}

async fn call_with_retries<A: prost::Message + Default>(
    link: &Link,
    path: &'static str,
    request: &impl prost::Message,
) -> Result<A, String> {
    let begun = Instant::now();
    loop {
        match link.unary(path, request, REQUEST_DEADLINE).await {
            Ok(answer) => return Ok(answer),
            Err(failure) if begun.elapsed() > READ_BACK_TIMEOUT => {
                return Err(format!("{}: {failure}", link.endpoint()));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// `raft-drill probe`.
pub fn run(args: &ProbeArgs) -> Result<(), RunError> {
    runtime::runtime().block_on(async {
        runtime::connect(&args.endpoints, args.endpoints.len()).await?;
        let mut probe = Probe::start(&args.endpoints, &args.pace);
        let everyone: Vec<usize> = (0..args.endpoints.len()).collect();
        probe.all_writing(&everyone, runtime::CONNECT_DEADLINE).await?;
        let start = Instant::now();
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(args.duration_s)) => {}
            _interrupted = tokio::signal::ctrl_c() => {}
        }
        let window = start..Instant::now();
        probe.stop().await;
        output::progress("reading everything back from every member");
        let findings = probe.read_all_back().await?;
        let report = probe.report(&window, findings);
        probe.clean_up().await?;
        if args.json {
            let json = serde_json::to_string(&report).expect("a report is plain data");
            output::line(&json);
        } else {
            print(&report);
        }
        verdict(&report, args.max_gap_ms)
    })
}

fn print(report: &ProbeReport) {
    let rows: Vec<Vec<String>> = report
        .members
        .iter()
        .map(|member| {
            vec![
                member.endpoint.clone(),
                member.writes.ok.to_string(),
                member.writes.failures().to_string(),
                format!("{:.1}", member.longest_gap_ms),
                member.reads.ok.to_string(),
                member.reads.failures().to_string(),
            ]
        })
        .collect();
    let head = ["member", "writes", "failed", "longest gap ms", "reads", "failed"];
    output::table(&head, &rows);
    for member in &report.members {
        for (what, outcomes) in [("writes", &member.writes), ("reads", &member.reads)] {
            for (message, count) in &outcomes.failed {
                output::line(&format!("  {} {what}: {count} × {message}", member.endpoint));
            }
        }
    }
    output::line(&format!(
        "longest time without an acknowledged write: {:.1} ms, {:.1} s into the run of {:.1} s",
        report.longest_gap_ms, report.longest_gap_at_s, report.seconds
    ));
    output::line(&format!("the probe itself was late by at most {:.1} ms", report.own_lag_ms));
    print_violations("stale answers", &report.stale);
    print_findings(&report.read_back);
}

/// Prints the count, and a few examples if there are any.
pub fn print_violations(what: &str, violations: &Violations) {
    output::line(&format!("{what}: {}", violations.count));
    for example in &violations.examples {
        output::line(&format!("  {example}"));
    }
}

/// Prints the findings of the read-back.
pub fn print_findings(findings: &Findings) {
    let checked = findings.checked;
    output::line(&format!("acknowledged writes read back, over all members: {checked}"));
    print_violations("lost acknowledged writes", &findings.lost);
    print_violations("writes that happened twice", &findings.duplicated);
    print_violations("writes that no client sent", &findings.phantom);
}

fn verdict(report: &ProbeReport, max_gap_ms: Option<u64>) -> Result<(), RunError> {
    if !report.read_back.clean() || report.stale.count > 0 {
        return Err(RunError::Failed("the cluster violated consistency".to_owned()));
    }
    max_gap_ms
        .map_or(Ok(()), |max_ms| verdict::gap("", report.longest_gap_ms, report.own_lag_ms, max_ms))
}
