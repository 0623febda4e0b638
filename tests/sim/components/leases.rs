//! Tests that a lease expiry takes effect only in the term in which the leader decided it.
//! Otherwise a lease could expire although a later leader has accepted keep-alives for it.

use raft_node::kv::{
    Command, LeaseGrantRequest, LeaseId, LeaseRevokeRequest, LogPosition, Machine, PutRequest,
    RangeRequest,
};

use super::Rng;

/// Checks that only valid expiries end leases in the run of `seed`.
pub fn check(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let mut machine = Machine::new();
    let (mut term, mut index) = (1, 0);
    let mut apply = |machine: &mut Machine, term: u64, command: Command| {
        index += 1;
        machine.apply(LogPosition { term, index }, command)
    };
    for number in 1..40 {
        term += rng.below(3);
        let (id, key) = (LeaseId(number), bytes::Bytes::from(format!("{number}")));
        let grant = LeaseGrantRequest { id, ttl_s: 10 };
        apply(&mut machine, term, Command::LeaseGrant(grant)).map_err(|why| format!("{why:?}"))?;
        let put = PutRequest { key: key.clone(), lease: id.0, ..PutRequest::default() };
        apply(&mut machine, term, Command::Put(put)).map_err(|why| format!("{why:?}"))?;
        let decided = term;
        term += rng.below(2);
        let expiry = LeaseRevokeRequest { id, expired_in: Some(decided) };
        let ended = apply(&mut machine, term, Command::LeaseRevoke(expiry)).is_ok();
        let range = RangeRequest { key, ..RangeRequest::default() };
        let found = machine.store().range(&range).map_err(|why| format!("{why:?}"))?;
        let gone = found.kvs.is_empty();
        if ended != gone || gone != (decided == term) {
            return Err(format!(
                "wrong result of an expiry decided in term {decided} and applied in term {term}: \
                 lease ended: {ended}, key deleted: {gone}"
            ));
        }
    }
    Ok(())
}
