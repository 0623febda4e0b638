//! What the benchmarks, the drills and the lab have in common.

pub mod cluster;
pub mod docker;
#[cfg(test)]
pub mod fake;
pub mod grpc;
pub mod html;
pub mod lag;
pub mod launch;
pub mod median;
pub mod output;
pub mod runtime;
pub mod verdict;
