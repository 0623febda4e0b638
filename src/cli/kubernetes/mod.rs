//! The commands that the chart and the manifests run: the preStop hook, the job before an upgrade,
//! and `helm test`.

pub(super) mod hold;
mod remote;
pub(super) mod shrink;
pub(super) mod smoke_test;
