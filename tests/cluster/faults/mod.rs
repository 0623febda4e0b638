//! Tests of faults of processes, hosts and networks.

mod crashes;
mod descriptors;
mod elections;
mod hostile;
mod links;
mod memory_limit;
mod stops;
mod unwritten;
