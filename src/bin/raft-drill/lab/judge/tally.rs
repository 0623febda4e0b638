//! What a run has put to the test.

use crate::lab::finding::Rule;

/// How often the faults gave the rules something to judge.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Calls other than keep-alives and watches, since the first fault.
    pub calls: usize,
    pub calls_failed: usize,
    pub watches_broken: usize,
    pub watches_resumed: usize,
    pub watches_compacted: usize,
    /// Watches on a member that was cut off or silent for longer than the limit.
    pub watches_cut_off: usize,
    /// Leases that were kept alive since the first fault.
    pub leases_kept: usize,
    /// Those of them that expired.
    pub leases_ended: usize,
    /// The keys that went with these leases.
    pub keys_lost: usize,
    /// Holders of a lock who lost it with their lease, and had a successor.
    pub holders_deposed: usize,
    pub replies_lost: usize,
    pub serializable_reads: usize,
    /// Families of keys that were written regularly, and locks that changed hands regularly.
    pub regular_work: usize,
    pub locks: usize,
    pub ready_checks: usize,
}

impl Tally {
    /// Why the run gave `rule` nothing to judge, if that is so.
    pub fn lack(&self, rule: Rule) -> Option<&'static str> {
        let (cases, lack) = match rule {
            Rule::Stalled | Rule::NeverRecovered => {
                (self.calls, "no client read or wrote during the faults")
            }
            Rule::WatchAbandoned | Rule::WatchesPiledUp => (self.watches_broken, "no watch broke"),
            Rule::EventsSkipped | Rule::EventsRepeated => {
                (self.watches_resumed, "no watch of keys that change was resumed")
            }
            Rule::WatchStranded => {
                (self.watches_cut_off, "no watch was at a member that was cut off for long")
            }
            Rule::LeaseLost | Rule::KeepAliveStopped => {
                (self.leases_kept, "no lease was kept alive")
            }
            Rule::RegistrationLost | Rule::RegistrationUnleased
                if self.leases_kept > 0 && self.leases_ended == 0 =>
            {
                (0, "no lease ended: each outlived the faults")
            }
            Rule::RegistrationLost | Rule::RegistrationUnleased => {
                (self.keys_lost, "no key ended with its lease")
            }
            Rule::DeposedHolder => (self.holders_deposed, "no holder lost a lock to another"),
            Rule::WriteRepeated => (self.replies_lost, "no reply to a write was lost"),
            Rule::ReadWentBack => (self.serializable_reads, "no read was serializable"),
            Rule::NotReady => (self.ready_checks, "no --ready was asked after a fault"),
            Rule::WorkStopped => (self.regular_work, "no write was regular before the faults"),
            Rule::RetryStorm => (self.calls_failed + self.watches_broken, "no call failed"),
            Rule::SelfDeadlock | Rule::LeaseNotRenewed => (self.locks, "no client took a lock"),
        };
        (cases == 0).then_some(lack)
    }
}
