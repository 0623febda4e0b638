//! Runs probes, wherever the instances are: within the lab for processes, and within a relay for
//! containers.
//!
//! A job is a `command`, a `request`, or a number for a `writer` that stays. The runner times each
//! job itself, so that the lab can tell the service's time from its own.

mod command;
mod group;
mod job;
mod request;
mod writer;

use crate::lab::history::Ms;
use group::Groups;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;
use writer::Writer;

pub use job::{Job, Outcome, Program, Request, Task};

/// A longer output is an error, because a cut would look like lost writes.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub struct Runner {
    groups: Groups,
    writers: Mutex<BTreeMap<Program, Arc<Writer>>>,
}

impl Runner {
    /// The process groups of the commands and writers that run.
    pub fn groups(&self) -> BTreeSet<i32> {
        self.groups.all()
    }

    /// Dropping the future ends the job's command, as its timeout does.
    pub async fn run(&self, job: &Job) -> Outcome {
        let began = Instant::now();
        let deadline = began + Duration::from_millis(job.within);
        let mut outcome = match &job.task {
            Task::Command(program) | Task::HealthCheck(program) => {
                command::run(program, &self.groups, deadline).await
            }
            Task::Request(request) => request::send(request, job.needs_output, deadline).await,
            Task::Write { writer, number } => self.writer(writer).write(*number, deadline).await,
        };
        if !job.needs_output {
            outcome.output = Vec::new();
        }
        Outcome { took: began.elapsed().as_millis() as Ms, ..outcome }
    }

    fn writer(&self, program: &Program) -> Arc<Writer> {
        let mut writers = self.writers.lock().expect("nothing panics with this lock");
        let fresh = || Arc::new(Writer::new(program.clone(), self.groups.clone()));
        writers.entry(program.clone()).or_insert_with(fresh).clone()
    }
}
