//! One member of the cluster: the event loop, and the threads that write the log and apply it.
//!
//! | files | subject |
//! |---|---|
//! | [`replica`] | the member as a synchronous state machine without I/O: [`Event`]s in, [`Effect`]s out |
//! | [`pending`], [`pending_proposals`], [`reads`] | requests that wait for their outcome; parts of the replica |
//! | [`lessor`] | when leases expire; a part of the replica |
//! | [`intake`], `committed` | validation of commands that other members forward; commands in committed entries |
//! | [`driver`], [`event`], [`clock`] | the event loop; its inputs and outputs; ticks |
//! | [`persister`] | the thread that writes the log (group commit) |
//! | [`applier`] | the thread that applies entries to the state machine |
//! | [`snapshotter`], [`snapshot_stream`], [`received`], [`throttle`] | snapshots: writing, format, receiving; pacing of background work |
//! | [`disk_space`] | free space on the disk |
//! | [`startup`] | whether a member may take part with the data directory that it has |
//! | [`recovery`] | restoring a member from its data directory |
//! | [`handle`], [`reply`], [`error`] | requests from the rest of the process, and their replies |
//! | [`status`], [`members`] | what probes, operators and clients see of this member and the others |
//! | [`admission`], [`read_batcher`], [`reply_batcher`] | on the clients' threads: a limit for writes under way; one read index for many reads; replies to many writes |
//! | [`large_writes`] | large writes give way to small requests |
//! | `report`, `timeouts` | log lines about elections |
//! | [`timeline`], [`load`] | what the status page shows of the past |
//! | [`entry_times`] | when the latest entries were written and applied, for traces |
//!
//! The threads report by events, and the driver does not wait for them, with two exceptions that it
//! documents. Messages leave through [`driver::PeerSender`]: the transport is not known here.

pub(crate) mod client;
pub mod clock;
pub mod driver;
pub mod error;
pub mod event;
#[cfg(any(test, feature = "sim"))]
mod for_tests;
pub mod recovery;
pub mod replica;
pub mod startup;
pub mod status;
pub(crate) mod workers;

#[cfg(test)]
mod tests;

pub use client::handle::{Handle, Limits};
pub use client::reply::{Applied, ProposalReply, Replies, Reply, ReplyChannels};
pub use error::RequestError;
pub use event::{Effect, Event, LeaseRequest, PeerTable, ViewReply};
#[cfg(any(test, feature = "sim"))]
pub use for_tests::TestEnds;
pub use replica::lessor::{LeaseTime, LessorConfig};
pub use replica::{Replica, ReplicaConfig};
pub use status::entry_times::{EntryTime, EntryTimes, Interval};
pub use status::load::{CallSample, LoadHistory, LoadSample};
pub use status::members::{Member, Members};
pub use status::timeline::Timeline;
pub use status::{MatchIndexes, MemberReport, Status, TimelineEvent};
pub use workers::disk_space::DiskSpace;

// The paths of release 0.1.0.
#[doc(hidden)]
pub use client::{
    admission, handle, large_writes, proposal_batcher, read_batcher, reply, reply_batcher,
};
#[doc(hidden)]
pub use replica::{intake, lessor, pending, pending_proposals, pending_reads as reads};
#[doc(hidden)]
pub use status::{entry_times, load, members, timeline};
#[doc(hidden)]
pub use workers::{applier, disk_space, persister, received, snapshot_stream, snapshotter};
