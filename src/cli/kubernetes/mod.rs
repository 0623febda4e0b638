//! The commands that the chart and the manifests run: the preStop hook, the job before an upgrade,
//! and `helm test`.

mod hold;
mod remote;
mod shrink;
mod smoke_test;

pub use hold::hold;
pub use shrink::shrink;
pub use smoke_test::smoke_test;
