//! The commands that the chart and the manifests run: the preStop hook and `helm test`.

pub(super) mod hold;
mod remote;
pub(super) mod smoke_test;
