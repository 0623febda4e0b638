//! Tests of lease expiry and checkpoints on a leader, with ten ticks per second.

use super::*;

const SECOND: Tick = 10;
const EXTENSION: Tick = 7;

fn config() -> LessorConfig {
    LessorConfig { tick_us: 100_000, extension_ticks: EXTENSION as u32, checkpoint_interval_s: 60 }
}

fn lease(id: i64, ttl_s: i64, remaining_s: i64) -> LeaseState {
    LeaseState { id: LeaseId(id), ttl_s, remaining_s }
}

/// A lessor without leases, whose member has led since tick 0.
fn leader() -> Lessor {
    let mut lessor = Lessor::new(config(), []);
    lessor.begin(Term(1), 0);
    lessor
}

/// Advances from `now` until work is due. Returns that tick and the work.
fn next(lessor: &mut Lessor, now: Tick) -> (Tick, Due) {
    (now..now + 100_000)
        .map(|tick| (tick, lessor.due(tick)))
        .find(|(_, due)| *due != Due::default())
        .expect("something is due")
}

fn expired(ids: &[i64]) -> Due {
    Due { expired: ids.iter().copied().map(LeaseId).collect(), checkpoints: Vec::new() }
}

fn checkpoint(id: i64, remaining_s: i64) -> LeaseCheckpoint {
    LeaseCheckpoint { id: LeaseId(id), remaining_s }
}

#[test]
fn lease_expires_exactly_at_its_deadline() {
    let mut lessor = leader();
    lessor.applied(LeaseChange::Granted(lease(1, 5, 0)), 3);
    lessor.applied(LeaseChange::Granted(lease(2, 2, 0)), 3);
    assert_eq!(next(&mut lessor, 3), (3 + 2 * SECOND, expired(&[2])));
    assert_eq!(next(&mut lessor, 24), (3 + 5 * SECOND, expired(&[1])));
    assert_eq!(lessor.due(100_000), Due::default(), "each expiry is proposed only once");
}

#[test]
fn keep_alive_extends_the_lease() {
    let mut lessor = leader();
    lessor.applied(LeaseChange::Granted(lease(1, 5, 0)), 0);
    for now in (0..1000).step_by(45) {
        assert_eq!(lessor.due(now), Due::default());
        let time = LeaseTime { granted_ttl_s: 5, remaining_s: 5 };
        assert_eq!(lessor.renew(LeaseId(1), now), Renewal::Done(time));
    }
    assert_eq!(lessor.time(LeaseId(1), 991).unwrap().remaining_s, 4, "seconds are rounded down");
    assert_eq!(next(&mut lessor, 990), (990 + 5 * SECOND, expired(&[1])));
    assert_eq!(lessor.renew(LeaseId(1), 1041), Renewal::Waits, "the revocation is in flight");
    lessor.applied(LeaseChange::Revoked(LeaseId(1)), 1042);
    assert_eq!(lessor.settled(LeaseId(1), 1042), Renewal::Missing);
    assert_eq!(lessor.renew(LeaseId(1), 1043), Renewal::Missing);
}

#[test]
fn new_leader_extends_leases_by_an_election_timeout() {
    let mut lessor = Lessor::new(config(), [lease(1, 5, 0), lease(2, 1000, 3)]);
    assert_eq!(lessor.due(1 << 40), Due::default(), "a follower expires no lease");
    lessor.begin(Term(3), 100);
    assert_eq!(next(&mut lessor, 100), (100 + 3 * SECOND + EXTENSION, expired(&[2])));
    assert_eq!(next(&mut lessor, 100), (100 + 5 * SECOND + EXTENSION, expired(&[1])));
    lessor.end();
    lessor.begin(Term(5), 1000);
    assert_eq!(
        next(&mut lessor, 1000).0,
        1000 + 3 * SECOND + EXTENSION,
        "each new term extends the lease again"
    );
}

#[test]
fn lease_expiry_is_proposed_again_after_raft_refuses_the_proposal() {
    let mut lessor = leader();
    lessor.applied(LeaseChange::Granted(lease(1, 1, 0)), 0);
    for _ in 0..3 {
        let (at, due) = next(&mut lessor, 0);
        assert_eq!(due, expired(&[1]));
        lessor.expiry_refused(LeaseId(1), at);
    }
}

#[test]
fn expiry_blocked_by_an_alarm_is_reported_and_retried() {
    let mut lessor = leader();
    lessor.applied(LeaseChange::Granted(lease(1, 1, 0)), 0);
    let (mut at, due) = next(&mut lessor, 0);
    assert_eq!(due, expired(&[1]));
    for _ in 0..3 {
        assert_eq!(lessor.renew(LeaseId(1), at), Renewal::Waits);
        lessor.applied(LeaseChange::NotRevoked(LeaseId(1)), at);
        assert_eq!(lessor.settled(LeaseId(1), at), Renewal::Missing);
        assert_eq!(lessor.renew(LeaseId(1), at), Renewal::Missing);
        let refused = at;
        at = next(&mut lessor, refused).0;
        assert!(at > refused + SECOND, "the retry is delayed");
    }
}

#[test]
fn keep_alive_resets_the_checkpointed_remaining_ttl_of_a_lease() {
    let mut lessor = leader();
    lessor.applied(LeaseChange::Granted(lease(1, 1000, 0)), 0);
    let (at, due) = next(&mut lessor, 0);
    let written = checkpoint(1, 940);
    assert_eq!((at, &due.checkpoints[..]), (60 * SECOND, &[written][..]));
    // A keep-alive must reset the checkpoint even if it is only proposed, and not yet applied.
    assert_eq!(lessor.renew(LeaseId(1), at + 1), Renewal::Waits);
    assert_eq!(lessor.due(at + 1).checkpoints, [checkpoint(1, 0)]);
    lessor.applied(LeaseChange::Checkpointed(written), at + 2);
    assert_eq!(lessor.settled(LeaseId(1), at + 2), Renewal::Waits);
    lessor.checkpoint_refused(LeaseId(1), at + 2);
    let (at, due) = next(&mut lessor, at + 2);
    assert_eq!(due.checkpoints, [checkpoint(1, 0)]);
    lessor.applied(LeaseChange::Checkpointed(checkpoint(1, 0)), at + 1);
    assert!(matches!(lessor.settled(LeaseId(1), at + 1), Renewal::Done(_)));
    assert!(
        matches!(lessor.renew(LeaseId(1), at + 2), Renewal::Done(_)),
        "the next keep-alive needs no log entry"
    );
}

#[test]
fn frequently_renewed_lease_is_never_checkpointed() {
    let mut lessor = leader();
    lessor.applied(LeaseChange::Granted(lease(1, 150, 0)), 0);
    for now in 0..10_000 {
        assert_eq!(lessor.due(now), Due::default());
        if now % 500 == 0 {
            assert!(matches!(lessor.renew(LeaseId(1), now), Renewal::Done(_)));
        }
    }
}

#[test]
fn lease_deadline_does_not_overflow_at_the_maximum_ttl() {
    let mut lessor = leader();
    lessor.applied(LeaseChange::Granted(lease(1, 9_000_000_000, 0)), 1);
    assert!(matches!(lessor.renew(LeaseId(1), 2), Renewal::Done(_)));
    assert_eq!(lessor.time(LeaseId(1), 2).unwrap().remaining_s, 9_000_000_000);
    lessor.begin(Term(2), 3);
    assert_eq!(lessor.time(LeaseId(1), 3).unwrap().remaining_s, 9_000_000_000, "capped at the TTL");
    assert_eq!(next(&mut lessor, 3).1.checkpoints, [checkpoint(1, 9_000_000_000 - 59)]);
}

#[test]
fn lessor_spreads_many_simultaneous_lease_expiries_over_several_ticks() {
    let mut lessor = leader();
    let many = 3 * i64::try_from(EXAMINED_MAX).unwrap();
    for id in 1..=many {
        lessor.applied(LeaseChange::Granted(lease(id, 1, 0)), 0);
    }
    let counts: Vec<usize> =
        (SECOND..SECOND + 4).map(|now| lessor.due(now).expired.len()).collect();
    assert_eq!(counts, [EXAMINED_MAX, EXAMINED_MAX, EXAMINED_MAX, 0]);
}

#[test]
fn installing_a_snapshot_replaces_all_leases_in_the_lessor() {
    let mut lessor = leader();
    lessor.applied(LeaseChange::Granted(lease(1, 1, 0)), 0);
    lessor.applied(LeaseChange::Replaced(vec![lease(2, 1, 0)]), 0);
    assert_eq!(next(&mut lessor, 0), (SECOND + EXTENSION, expired(&[2])));
    lessor.applied(LeaseChange::Revoked(LeaseId(1)), 50);
    assert_eq!(lessor.due(5000), Due::default());
}
