//! The commands that the chart and the manifests run: the preStop hook, `helm test`, and the job
//! that a downgrade to chart 0.3.0 runs.

pub(super) mod hold;
mod remote;
pub(super) mod shrink;
pub(super) mod smoke_test;
