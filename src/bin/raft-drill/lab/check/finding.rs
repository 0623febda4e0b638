//! A finding, and the rules with their remedies.

use crate::lab::history::{Call, Method, Ms};
use clap::ValueEnum;
use std::sync::Arc;

/// `watches-piled-up` is proved once a client's watch count has risen after this many faults.
pub const RISES_PROVED: usize = 3;

#[derive(Clone, Debug)]
pub struct Finding {
    pub rule: Rule,
    pub client: Arc<str>,
    pub at: Ms,
    /// The method of the offending call, or `None` if the finding is not about a call.
    pub method: Option<Method>,
    /// The affected key. Empty if there is none, as for a lease without keys.
    pub key: Vec<u8>,
    pub what: String,
    /// Why the behaviour may be correct after all. If set, the finding is only a warning.
    pub doubt: Option<&'static str>,
    /// A remedy that fits what was seen better than the rule's own.
    pub advice: Option<&'static str>,
}

impl Finding {
    pub fn at_call(rule: Rule, call: &Call, what: String, doubt: Option<&'static str>) -> Self {
        let (client, key) = (call.client.clone(), call.key.clone());
        Self {
            rule,
            client,
            at: call.sent,
            method: Some(call.method),
            key,
            what,
            doubt,
            advice: None,
        }
    }

    /// Creates a finding that is not tied to a particular call.
    pub fn without_call(rule: Rule, client: &str, at: Ms, what: String) -> Self {
        let (client, key) = (client.into(), Vec::new());
        Self { rule, client, at, method: None, key, what, doubt: None, advice: None }
    }

    /// Whether the finding rests on the application's own answers, and not on its traffic.
    pub fn is_from_probe(&self) -> bool {
        self.method.is_none() && self.rule != Rule::RetryStorm
    }

    pub fn is_like(&self, other: &Self) -> bool {
        (self.rule, &self.client, &self.key) == (other.rule, &other.client, &other.key)
    }
}

/// The variants' doc comments are the table of findings in the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Rule {
    /// A client's calls did not succeed for longer than the recovery timeout
    Stalled,
    /// A client's calls never succeeded again after a fault
    NeverRecovered,
    /// A watch broke, and the client did not replace it
    WatchAbandoned,
    /// A client resumed a watch from too high a revision, and missed events
    EventsSkipped,
    /// A client resumed a watch from too low a revision, and got events twice (only a warning)
    EventsRepeated,
    /// A watch stayed with a member that was cut off or dead
    WatchStranded,
    /// A lease expired, because its keep-alives waited at a faulty member
    LeaseLost,
    /// A client sent no more keep-alives after a fault
    KeepAliveStopped,
    /// A key vanished with its lease, and the client never put it again
    RegistrationLost,
    /// A client kept writing after it had lost its lock
    DeposedHolder,
    /// A client's retry applied an unconditional put twice
    WriteRepeated,
    /// A serializable read returned an older state than an earlier read (only a warning)
    ReadWentBack,
    /// A client's regular writes, or its regular acquisitions of a lock, stopped at a fault
    WorkStopped,
    /// A client retried without a pause (only a warning)
    RetryStorm,
    /// Each fault left a client with another watch of the same keys
    WatchesPiledUp,
    /// A key vanished with its lease, and the client put it again without a lease
    RegistrationUnleased,
    /// A client waited for a lock behind a key of its own
    SelfDeadlock,
    /// A client held a lock, and never sent a keep-alive for its lease (only a warning)
    LeaseNotRenewed,
    /// A leader got SIGTERM and kept its lease, so its successor had to wait (only a warning)
    LeaseNotReleased,
    /// A fault of one member deposed a leader whose lease was still valid (only a warning)
    NeedlessFailover,
    // The rules from here on rest on the probes alone.
    /// The application was down for too long, or one instance never worked again
    NotReady,
    /// Two instances led at the same time
    TwoLeaders,
    /// No instance took over from a lost leader
    NoLeader,
    /// An acknowledged number was gone after the recovery, even if it came back later
    WriteLost,
    /// A read listed a number twice
    WriteDoubled,
    /// A takeover took longer than your limit, or than a pass allows
    SlowTakeover,
    /// The application was down for longer than your limit
    LongDowntime,
    /// Instances that take writes still listed different numbers after the recovery
    InstancesDiffer,
    /// An instance that leads or takes writes lacked an acknowledged number for too long
    StaleRead,
    /// An unacknowledged number appeared in a read, and was gone later (only a warning)
    WriteVanished,
    /// An instance that leads or takes writes failed all reads for too long (only a warning)
    ReadFailed,
    /// A leader kept its role through a fault that was meant to depose it (only a warning)
    LeaderStayed,
}

impl Rule {
    pub fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }

    /// Whether the probes alone can show a violation of the rule, without any traffic.
    pub fn needs_no_traffic(self) -> bool {
        self >= Self::NotReady
    }

    /// The number of faults that a run needs to prove a violation of this rule.
    pub fn faults_needed(self) -> usize {
        if self == Self::WatchesPiledUp { RISES_PROVED } else { 1 }
    }

    /// An application that `stands_alone` gets no advice about etcd.
    #[allow(clippy::too_many_lines, reason = "a table")]
    pub fn remedy(self, stands_alone: bool) -> &'static str {
        match self {
            Self::TwoLeaders if stands_alone => {
                "Let a leader step down once it has not heard from a majority for less time than \
                 a successor waits, and let a returning instance ask the others before it leads."
            }
            Self::NoLeader if stands_alone => {
                "Find in the standby's output what keeps it from taking over, such as a missing \
                 majority."
            }
            Self::SlowTakeover | Self::LongDowntime if stands_alone => {
                "Shorten the timeout of the failure detector. If the time is intended, raise the \
                 limit that the finding names."
            }
            Self::Stalled => {
                "Give every call a deadline, and repeat it at another member. If your library \
                 takes only one address, give it the load balancer's address, ETCD_BALANCER."
            }
            Self::NeverRecovered => {
                "Catch the error, and go on at another member. Retry without a limit on the \
                 attempts, and log in again if the token is refused. If the process ends by \
                 design, give --restart."
            }
            Self::WatchAbandoned => {
                "Whenever a watch ends or is refused, watch again from the last event's revision \
                 plus one. If that is compacted, read the keys again. If the token is refused, \
                 log in again, and open a new stream."
            }
            Self::EventsSkipped => {
                "Resume from the last event's revision plus one, also after your own timeout. If \
                 that is compacted, read the keys again."
            }
            Self::EventsRepeated => {
                "Note the revision of each event, and resume from the last one plus one."
            }
            Self::WatchStranded => {
                "Require a leader for the watch (`hasleader: true`; Go: `WithRequireLeader`), turn \
                 on pings (Go: `DialKeepAliveTime`) or a timeout, and resume at another member."
            }
            Self::LeaseLost => {
                "Give a keep-alive a deadline well below the time to live, and repeat it at \
                 another member."
            }
            Self::KeepAliveStopped => {
                "Keep sending keep-alives after an error. If the lease has ended, get a new one."
            }
            Self::RegistrationLost => {
                "When the lease has ended (a keep-alive returns no time to live; Go: its channel \
                 closes), get a new lease and put the key again. Retry that without a limit."
            }
            Self::DeposedHolder => {
                "Write in a transaction that compares the creation revision of the lock's key \
                 (Go: `Mutex.IsOwner`), and stop the work when that fails or the lease ends."
            }
            Self::WriteRepeated => {
                "Put the write into a transaction that compares the key's revision."
            }
            Self::ReadWentBack => {
                "Read without `serializable`, or switch to another member when a response has a \
                 lower revision than an earlier response."
            }
            Self::NotReady => {
                "Find what the application waits for. If it is only slow, raise \
                 --recovery-timeout-s."
            }
            Self::WorkStopped => {
                "Give each step of the work a deadline, and after an error release the lock or end \
                 the session. If the work is meant to end, give --tolerate work-stopped."
            }
            Self::RetryStorm => "Pause before each retry, with exponential backoff.",
            Self::WatchesPiledUp => {
                "Cancel a watch before you replace it, because the library may resume it too."
            }
            Self::RegistrationUnleased => "Attach the new lease when you put the key again.",
            Self::SelfDeadlock => {
                "Name the key after its lease, so that a retry finds it. Before you queue under \
                 another lease, revoke the first one, and stop its keep-alives."
            }
            Self::LeaseNotRenewed => {
                "Keep the lease alive for as long as you hold the lock, and stop the work when the \
                 lease ends."
            }
            Self::TwoLeaders => {
                "Lead only until a deadline: the time of the last keep-alive that succeeded, plus \
                 the time to live (Go: until `session.Done()`). After a campaign, and for as long \
                 as you lead, check that your key still exists and that no older key does. A \
                 daemon that outlives a frozen instance needs a watchdog."
            }
            Self::NoLeader => {
                "After any error, and when the lease has ended, revoke the lease and campaign \
                 again under a new one, without a limit on the attempts."
            }
            Self::WriteLost => {
                "An instance without these writes took over, or came back without them. Keep the \
                 data across a restart, acknowledge only what every possible successor has, and \
                 let no instance that lags take over."
            }
            Self::InstancesDiffer => {
                "Let an instance catch up with the others before it takes writes again. If it is \
                 only slow, raise --recovery-timeout-s."
            }
            Self::StaleRead => {
                "Let an instance answer reads only once it has all acknowledged writes. If the \
                 lag is intended, raise the limit that the finding names."
            }
            Self::WriteVanished => "List a write only once no failover can undo it.",
            Self::ReadFailed => "Let --read succeed at each instance that takes writes.",
            Self::LeaderStayed => {
                "Let the leadership expire, so that a standby can replace a leader which it \
                 cannot reach."
            }
            Self::WriteDoubled => {
                "Store each write under an id of its own, so that a retry or a successor finds it \
                 and does not add it again."
            }
            Self::SlowTakeover | Self::LongDowntime => {
                "Shorten the leader's lease, release it at a shutdown, and let the standby watch \
                 the leader's key. If the time is intended, raise the limit that the finding names."
            }
            Self::LeaseNotReleased => {
                "On SIGTERM, stop the leader's work, and then revoke the lease."
            }
            Self::NeedlessFailover => {
                "Repeat a failed call at another member, and lead until the lease's deadline."
            }
        }
    }

    /// The page and anchor in the manual that explain the remedy.
    pub fn page(self) -> &'static str {
        match self {
            Self::Stalled | Self::ReadWentBack => "clients.md#connect",
            Self::WatchAbandoned
            | Self::EventsSkipped
            | Self::EventsRepeated
            | Self::WatchStranded
            | Self::WatchesPiledUp => "clients.md#watches",
            Self::LeaseLost
            | Self::KeepAliveStopped
            | Self::RegistrationLost
            | Self::RegistrationUnleased => "clients.md#leases",
            Self::DeposedHolder
            | Self::SelfDeadlock
            | Self::LeaseNotRenewed
            | Self::TwoLeaders
            | Self::NoLeader
            | Self::SlowTakeover
            | Self::LongDowntime
            | Self::LeaseNotReleased
            | Self::NeedlessFailover => "clients.md#locks",
            Self::WriteLost
            | Self::InstancesDiffer
            | Self::StaleRead
            | Self::WriteVanished
            | Self::ReadFailed
            | Self::LeaderStayed => "lab-reference.md#findings",
            Self::NeverRecovered
            | Self::WriteRepeated
            | Self::WriteDoubled
            | Self::NotReady
            | Self::WorkStopped
            | Self::RetryStorm => "clients.md#what-to-retry",
        }
    }
}
