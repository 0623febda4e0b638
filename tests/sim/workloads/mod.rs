//! The clients and operators of a simulated cluster, each with the checks of what it observes.

pub mod changes;
pub mod clients;
pub mod leases;
pub mod locks;
pub mod users;
pub mod watches;
