//! Keeps the program of `--writer` running, hands it numbers, and matches its acknowledgements.
//!
//! A writer says nothing about a write that has failed. So a number stays open for as long as the
//! program lives, and an acknowledgement counts however late it comes.

use super::group::{DRAIN_WITHIN, Group, Groups, Watched, watch};
use super::job::{Late, Outcome, Program};
use crate::lab::history::{Answer, Ms, Number};
use futures_util::future::join;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::process::{Child, ChildStdin};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The least time between two starts, so that a writer which fails at once does not use a core.
const RESTART_AFTER: Duration = Duration::from_millis(500);
const LINE_BYTES_MAX: u64 = 64 << 10;
/// An outcome carries at most this many of the latest lines.
const LINES_MAX: usize = 100;
const UNANSWERED: &str = "did not print the number in time; --writer must print each acknowledged \
                          number on a line of its own, and flush its output";

pub struct Writer {
    program: Program,
    groups: Groups,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The latest run of the program.
    life: Option<Life>,
    /// How that run has ended, if it has.
    ending: Option<Outcome>,
    open: BTreeMap<Number, Open>,
    late: Vec<Late>,
    lines: VecDeque<String>,
    last_line: String,
}

#[derive(Clone)]
struct Life {
    began: Instant,
    pid: i32,
    input: Arc<tokio::sync::Mutex<ChildStdin>>,
}

/// A number that the program has got, and has not acknowledged.
struct Open {
    since: Instant,
    job: oneshot::Sender<Outcome>,
}

impl Writer {
    pub fn new(program: Program, groups: Groups) -> Self {
        Self { program, groups, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics with this lock")
    }

    pub async fn write(self: Arc<Self>, number: Number, deadline: Instant) -> Outcome {
        let (since, (job, answer)) = (Instant::now(), oneshot::channel());
        let mut outcome = match self.open(number, Open { since, job }) {
            Ok(Life { pid, input, .. }) => {
                let writing = async {
                    // If the program has closed its input, its exit or the deadline ends the job.
                    input.lock().await.write_all(format!("{number}\n").as_bytes()).await.ok();
                    answer.await.ok()
                };
                let Watched { result, busy } = watch(pid, since, deadline, writing).await;
                let unanswered = || Outcome::new(Answer::Silence, UNANSWERED.to_owned());
                Outcome { busy, ..result.flatten().unwrap_or_else(unanswered) }
            }
            Err(ending) => *ending,
        };
        let mut state = self.state();
        if outcome.answer != Answer::Yes {
            outcome.complaint.clone_from(&state.last_line);
        }
        let (late, lines) = (std::mem::take(&mut state.late), std::mem::take(&mut state.lines));
        Outcome { late, lines: lines.into(), ..outcome }
    }

    /// Records `number` as open, and starts the program if that is due.
    fn open(self: &Arc<Self>, number: Number, open: Open) -> Result<Life, Box<Outcome>> {
        let mut state = self.state();
        let life = match (&state.life, &state.ending) {
            (Some(life), None) => life.clone(),
            (Some(life), Some(ending)) if life.began.elapsed() < RESTART_AFTER => {
                return Err(Box::new(ending.clone()));
            }
            _ => self.start().map_err(|why| Outcome::silence(&why))?,
        };
        (state.life, state.ending) = (Some(life.clone()), None);
        state.open.insert(number, open);
        Ok(life)
    }

    fn start(self: &Arc<Self>) -> Result<Life, String> {
        let mut program = self.program.clone();
        // Python buffers its output by default when it writes to a pipe.
        program.variables.push(("PYTHONUNBUFFERED".to_owned(), "1".to_owned()));
        let (mut child, group) = self.groups.spawn(&program, Stdio::piped())?;
        let input = Arc::new(child.stdin.take().expect("the input is a pipe").into());
        let life = Life { began: Instant::now(), pid: group.id, input };
        tokio::spawn(self.clone().follow(child, group));
        Ok(life)
    }

    /// Reads the program's output until its exit, which ends the open numbers.
    async fn follow(self: Arc<Self>, mut child: Child, group: Group) {
        let pipes = child.stdout.take().zip(child.stderr.take());
        let (output, errors) = pipes.expect("the writer has two pipes");
        let mut reading = pin!(join(
            read_lines(output, |line| self.state().take_output(line)),
            read_lines(errors, |line| self.state().take_other(line)),
        ));
        let status = tokio::select! {
            _ = &mut reading => child.wait().await,
            status = child.wait() => {
                drop(group);
                timeout(DRAIN_WITHIN, reading).await.ok();
                status
            }
        };
        let mut ending =
            status.map_or_else(|why| Outcome::silence(&why.to_string()), Outcome::of_exit);
        // Even the exit code 0 acknowledges nothing.
        ending.answer = Answer::Silence;
        let mut state = self.state();
        for open in std::mem::take(&mut state.open).into_values() {
            open.job.send(ending.clone()).ok();
        }
        state.ending = Some(ending);
    }
}

impl State {
    fn take_output(&mut self, line: &str) {
        // A line without its end may be the beginning of a longer number.
        let number = line.strip_suffix('\n').and_then(|line| line.trim().parse().ok());
        let Some((number, Open { since, job })) = number.and_then(|it| self.open.remove_entry(&it))
        else {
            return self.take_other(line);
        };
        if job.send(Outcome::new(Answer::Yes, String::new())).is_err() {
            self.late.push(Late { number, took: since.elapsed().as_millis() as Ms });
        }
    }

    fn take_other(&mut self, line: &str) {
        if !line.trim().is_empty() {
            line.trim().clone_into(&mut self.last_line);
            self.lines.push_back(self.last_line.clone());
            self.lines.drain(..self.lines.len().saturating_sub(LINES_MAX));
        }
    }
}

async fn read_lines(pipe: impl AsyncRead + Unpin, mut take: impl FnMut(&str)) {
    let (mut pipe, mut line) = (BufReader::new(pipe), Vec::new());
    while matches!((&mut pipe).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await, Ok(1..)) {
        take(&String::from_utf8_lossy(&line));
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::Answer::{Silence, Yes};

    fn writer(script: &str) -> Arc<Writer> {
        let program = Program::new(["sh", "-c", script].map(str::to_owned).into(), &[]);
        Arc::new(Writer::new(program, Groups::default()))
    }

    async fn write(writer: &Arc<Writer>, number: Number, within_ms: u64) -> Outcome {
        writer.clone().write(number, Instant::now() + Duration::from_millis(within_ms)).await
    }

    const LONG: u64 = 60_000;

    #[tokio::test]
    async fn only_a_whole_line_of_the_output_with_an_open_number_acknowledges() {
        for (script, expected) in [
            ("read n; echo $n", Yes),
            (r"read n; printf ' %s\r\n' $n", Yes),
            ("read n; echo 18; echo starting; echo $n", Yes),
            ("read n", Silence),
            ("read n; echo $n failed", Silence),
            ("read n; echo $n >&2", Silence),
            ("read n; echo 1", Silence),
            ("read n; printf $n", Silence),
        ] {
            assert_eq!(write(&writer(script), 17, LONG).await.answer, expected, "{script}");
        }
    }

    #[tokio::test]
    async fn one_process_takes_all_numbers_and_may_answer_in_any_order() {
        let writer = writer("read a; read b; echo $b; echo $a");
        let (first, second) = join(write(&writer, 1, LONG), write(&writer, 2, LONG)).await;
        assert_eq!([first.answer, second.answer], [Yes; 2]);
    }

    #[tokio::test]
    async fn acknowledgement_after_the_timeout_comes_with_the_next_outcome() {
        let writer = writer("read a; read b; echo $a; echo retried; echo $b");
        assert_eq!(write(&writer, 1, 50).await.answer, Silence);
        let Outcome { answer, late, lines, .. } = write(&writer, 2, LONG).await;
        assert_eq!((answer, late.len(), late[0].number), (Yes, 1, 1));
        assert_eq!(lines, ["retried"]);
    }

    #[tokio::test]
    async fn writer_that_ends_is_started_again() {
        let writer = writer("read n; test $n != 1 || { echo not primary >&2; exit 3; }; echo $n");
        let Outcome { wording, complaint, .. } = write(&writer, 1, LONG).await;
        assert_eq!((&*wording, &*complaint), ("ended with exit status: 3", "not primary"));
        tokio::time::sleep(RESTART_AFTER).await;
        assert_eq!(write(&writer, 2, LONG).await.answer, Yes);
    }
}
