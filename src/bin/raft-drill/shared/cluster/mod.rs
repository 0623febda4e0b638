//! A cluster that this program starts and controls.

pub mod control;
pub mod member;
pub mod port;
pub mod processes;
pub mod survey;
