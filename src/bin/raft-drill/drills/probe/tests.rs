//! Tests the probe against fake members with known defects. It must find each defect, and report
//! nothing for a correct member.

use super::*;
use crate::shared::fake::{self, Flaw};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Seen {
    stale: Violations,
    findings: Findings,
    writes: Outcomes,
    reads: Outcomes,
}

/// Probes one member until it has tried enough writes and reads, then reads everything back.
async fn probed(flaw: Flaw) -> Seen {
    let endpoint = fake::member(flaw).await;
    let args = PaceArgs {
        interval_ms: 1,
        read_interval_ms: 1,
        deadline_ms: 1000,
        serializable: false,
        keep: true,
    };
    let mut probe = Probe::start(&[endpoint], &args);
    let begun = Instant::now();
    loop {
        let (writes, reads) = {
            let ledger = probe.shared.ledger();
            (ledger.writes[0].clone(), ledger.reads[0].clone())
        };
        let enough = |outcomes: &Outcomes| outcomes.ok + outcomes.failures() >= 100;
        if enough(&writes) && (enough(&reads) || writes.ok == 0) {
            break;
        }
        assert!(begun.elapsed() < TIMEOUT, "the probe is stuck: {writes:?} {reads:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    probe.stop().await;
    let findings = match flaw {
        Flaw::Refuses | Flaw::HangsUp => Findings::default(),
        Flaw::None
        | Flaw::Forgets
        | Flaw::ReadsThePast
        | Flaw::WritesTwice
        | Flaw::CompactsLate
        | Flaw::KeepsHistory => probe.read_all_back().await.expect("the member answers"),
    };
    let ledger = probe.shared.ledger();
    let (writes, reads) = (ledger.writes[0].clone(), ledger.reads[0].clone());
    Seen { stale: ledger.stale.clone(), findings, writes, reads }
}

#[tokio::test]
async fn probe_reports_no_violation_for_a_member_without_defects() {
    let seen = probed(Flaw::None).await;
    assert!(seen.findings.clean(), "{:?}", seen.findings);
    assert!(seen.findings.checked >= 100);
    assert_eq!(seen.stale.count, 0, "{:?}", seen.stale);
    assert!(seen.reads.ok >= 100);
}

#[tokio::test]
async fn probe_detects_a_member_that_loses_acknowledged_writes() {
    let seen = probed(Flaw::Forgets).await;
    assert!(seen.findings.lost.count >= 10, "{:?}", seen.findings);
}

#[tokio::test]
async fn probe_detects_a_member_that_serves_stale_reads() {
    let seen = probed(Flaw::ReadsThePast).await;
    // Expect only some of the 100 reads to be stale. A read that overlaps five writes may validly
    // return the old state.
    assert!(seen.stale.count >= 10, "{:?}", seen.stale);
}

#[tokio::test]
async fn probe_detects_a_member_that_applies_a_write_twice() {
    let seen = probed(Flaw::WritesTwice).await;
    assert!(seen.findings.duplicated.count >= 10, "{:?}", seen.findings);
}

#[tokio::test]
async fn probe_counts_refused_requests_per_error_message() {
    let seen = probed(Flaw::Refuses).await;
    assert_eq!(seen.writes.ok, 0);
    let message = "etcdserver: no leader (code 14)";
    assert!(seen.writes.failed.contains_key(message), "{:?}", seen.writes);
}

#[tokio::test]
async fn probe_reconnects_after_the_member_closes_the_connection() {
    let seen = probed(Flaw::HangsUp).await;
    assert!(seen.writes.ok > 2, "{:?}", seen.writes);
    let lost = ["connection lost", "not connected"];
    assert!(lost.iter().any(|why| seen.writes.failed.contains_key(*why)), "{:?}", seen.writes);
}
