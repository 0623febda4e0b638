//! Adopts the orphans of the probes in a user's container.
//!
//! Otherwise the container's first process would get them. Redis would leave each as a zombie, and
//! `PostgreSQL` takes a child that was killed for a crash of its own.

use rustix::process::{Pid, WaitOptions, wait};
use std::process::Command;

/// Runs `words`, and reaps all descendants that lose their parent, until that command has exited.
pub fn reap_for(words: &[String]) -> Result<(), String> {
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|why| format!("cannot adopt orphans: {why}"))?;
    let child = Command::new(&words[0]).args(&words[1..]).spawn();
    let child = Pid::from_child(&child.map_err(|why| format!("cannot run {}: {why}", words[0]))?);
    loop {
        match rustix::io::retry_on_intr(|| wait(WaitOptions::empty())) {
            Ok(Some((pid, _))) if pid == child => return Ok(()),
            Ok(_) => {}
            Err(why) => return Err(format!("cannot wait for {}: {why}", words[0])),
        }
    }
}
