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

pub mod admission;
pub mod applier;
pub mod clock;
mod committed;
pub mod disk_space;
pub mod driver;
pub mod entry_times;
pub mod error;
pub mod event;
#[cfg(any(test, feature = "sim"))]
mod for_tests;
pub mod handle;
pub mod intake;
pub mod large_writes;
mod leadership;
pub mod lessor;
pub mod load;
pub mod members;
pub mod pending;
pub mod pending_proposals;
pub mod persister;
pub mod proposal_batcher;
pub mod read_batcher;
pub mod reads;
pub mod received;
pub mod recovery;
pub mod replica;
pub mod reply;
pub mod reply_batcher;
mod report;
pub mod snapshot_stream;
pub mod snapshotter;
pub mod startup;
pub mod status;
mod throttle;
pub mod timeline;
mod timeouts;

#[cfg(test)]
mod tests;

pub use disk_space::DiskSpace;
pub use entry_times::{EntryTime, EntryTimes, Interval};
pub use error::RequestError;
pub use event::{Effect, Event, LeaseRequest, PeerTable, ViewReply};
#[cfg(any(test, feature = "sim"))]
pub use for_tests::TestEnds;
pub use handle::{Handle, Limits};
pub use lessor::{LeaseTime, LessorConfig};
pub use load::{CallSample, LoadHistory, LoadSample};
pub use members::{Member, Members};
pub use replica::{Replica, ReplicaConfig};
pub use reply::{Applied, ProposalReply, Replies, Reply, ReplyChannels};
pub use status::{MatchIndexes, MemberReport, Status, TimelineEvent};
pub use timeline::Timeline;
