//! One member of the cluster: the event loop, and the threads that write the log and apply it.
//!
//! | module | subject |
//! |---|---|
//! | [`engine`] | the member as a state machine without I/O: [`Event`]s in, [`Effect`]s out |
//! | [`driver`], [`event`], [`clock`] | the event loop, its inputs and outputs, and its ticks |
//! | `workers` | the threads that write the log, apply it, and write snapshots |
//! | `client` | the code that runs on callers' threads: [`Handle`], admission control, batching |
//! | `space` | whether a write fits: the quota, commands in flight, the alarm, pinned history |
//! | [`survey`] | whether a member may take part with the data directory that it has |
//! | [`replay`] | rebuilding a member from its data directory |
//! | `replica_lag` | how far a replica is behind, and when it stops serving |
//! | [`status`] | the state that probes, metrics, the log and the status page show |
//!
//! The worker threads report their results as events. The driver does not wait for their work, with
//! two exceptions that [`driver`] documents. Messages leave through [`driver::PeerSender`], so this
//! module does not depend on the transport.

pub mod client;
pub mod clock;
pub(crate) mod driver;
pub mod engine;
pub(crate) mod error;
pub(crate) mod event;
#[cfg(any(test, feature = "sim"))]
mod for_tests;
pub mod priority;
pub mod replay;
pub(crate) mod replica_lag;
pub(crate) mod space;
pub(crate) mod status;
pub mod survey;
pub mod workers;

#[cfg(test)]
mod tests;

pub use client::handle::{Handle, Limits};
pub(crate) use client::handle::{NoStore, SharedStore};
pub(crate) use client::reply::Reply;
pub use client::reply::{Applied, ProposalReply, Replies, ReplyChannels};
pub use client::store_gate::StoreGate;
pub use engine::lessor::{LeaseTime, LessorConfig};
pub use engine::{Engine, EngineConfig};
pub use error::RequestError;
pub(crate) use event::ViewReply;
pub use event::{Effect, Event, LeaseRequest, PeerTable};
#[cfg(any(test, feature = "sim"))]
#[cfg(test)]
pub(crate) use for_tests::TestEnds;
pub use status::Status;
pub(crate) use status::conditions::{ConfiguredPassword, IdleHash};
pub(crate) use status::entry_times::{EntryTime, EntryTimes, Interval};
pub(crate) use status::load::{CallSample, LoadHistory, LoadSample};
pub use status::members::Member;
pub(crate) use status::members::Members;
pub(crate) use status::readiness::Obstacle;
pub(crate) use status::{MatchIndexes, MemberReport, TimelineEvent};
pub(crate) use workers::disk_space::DiskSpace;
