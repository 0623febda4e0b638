//! Tests of this module: writing and reading, detection of damage, and starts after crashes.

mod bytes;
mod crash;
mod damage;
mod disk_errors;
mod full_disk;
mod growth;
mod inspect;
mod layouts;
mod log;
mod model;
mod real;
mod seals;
mod snapshots;
