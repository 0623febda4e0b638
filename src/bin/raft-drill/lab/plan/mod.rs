//! One immutable description of a run, and every refusal of input.

pub mod application;
