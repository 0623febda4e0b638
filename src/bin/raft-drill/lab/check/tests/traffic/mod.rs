//! Tests the rules on traffic.

mod calls;
mod leases;
mod locks;
mod refusals;
mod unheld_locks;
mod watches;
pub mod work;
