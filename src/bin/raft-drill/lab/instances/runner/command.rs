//! Runs a probe that is a command.

use super::OUTPUT_BYTES_MAX;
use super::group::{DRAIN_WITHIN, Group, Groups, Watched, watch};
use super::job::{Outcome, Program};
use crate::lab::history::Answer;
use futures_util::future::try_join;
use std::pin::pin;
use std::process::Stdio;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Child;
use tokio::time::{Instant, timeout};

pub async fn run(program: &Program, groups: &Groups, deadline: Instant) -> Outcome {
    let began = Instant::now();
    let (child, group) = match groups.spawn(program, Stdio::null()) {
        Ok(started) => started,
        Err(why) => return Outcome::silence(&why),
    };
    let (mut output, mut errors) = (Vec::new(), Vec::new());
    let Watched { result, busy } =
        watch(group.id, began, deadline, finish(child, group, &mut output, &mut errors)).await;
    let outcome = match result {
        Some(Ok(outcome)) => outcome,
        Some(Err(why)) => Outcome::new(Answer::Silence, why),
        None => Outcome::timeout(),
    };
    if outcome.answer == Answer::Yes {
        return Outcome { output, busy, ..outcome };
    }
    let errors = String::from_utf8_lossy(&errors);
    let complaint = errors.lines().map(str::trim).rfind(|line| !line.is_empty());
    Outcome { complaint: complaint.unwrap_or_default().to_owned(), busy, ..outcome }
}

/// Collects what `child` prints, until it has exited. The rest of its `group` ends with it.
async fn finish(
    mut child: Child,
    group: Group,
    output: &mut Vec<u8>,
    errors: &mut Vec<u8>,
) -> Result<Outcome, String> {
    let pipes = child.stdout.take().zip(child.stderr.take());
    let (from_output, from_errors) = pipes.expect("the command has two pipes");
    let mut reading = pin!(try_join(collect(from_output, output), collect(from_errors, errors)));
    let status = tokio::select! {
        read = &mut reading => {
            read?;
            child.wait().await
        }
        status = child.wait() => {
            drop(group);
            timeout(DRAIN_WITHIN, reading).await.ok().transpose()?;
            status
        }
    };
    status.map(Outcome::of_exit).map_err(|why| format!("ended without a status: {why}"))
}

async fn collect(pipe: impl AsyncRead + Unpin, bytes: &mut Vec<u8>) -> Result<(), String> {
    let reading = pipe.take(OUTPUT_BYTES_MAX as u64 + 1).read_to_end(bytes).await;
    if reading.map_err(|why| format!("has unreadable output: {why}"))? > OUTPUT_BYTES_MAX {
        return Err(format!("printed more than {} MiB", OUTPUT_BYTES_MAX >> 20));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::Answer::{No, Silence, Yes};
    use crate::lab::instances::procfs;
    use std::time::Duration;

    async fn shell(script: &str, within: Duration) -> Outcome {
        let words = ["sh", "-c", script].map(str::to_owned).into();
        let (program, groups) = (Program::new(words, &[("A", "b".into())]), Groups::default());
        let outcome = run(&program, &groups, Instant::now() + within).await;
        assert!(groups.all().is_empty());
        outcome
    }

    const LONG: Duration = Duration::from_mins(1);

    #[tokio::test]
    async fn exit_code_of_a_command_is_read_as_yes_no_or_no_answer() {
        for (script, expected) in [
            ("test $A = b", Yes),
            ("exit 1", No),
            ("exit 22", No),
            ("exit 28", Silence),
            ("no-such-program", Silence),
            ("kill -9 $$", Silence),
        ] {
            assert_eq!(shell(script, LONG).await.answer, expected, "{script}");
        }
    }

    #[tokio::test]
    async fn output_of_a_command_is_returned_whole_or_not_at_all() {
        assert_eq!(shell("head -c 1000000 /dev/zero", LONG).await.output.len(), 1_000_000);
        assert_eq!(shell("echo 1; sleep 600 &", LONG).await.output, b"1\n");
        let endless = shell("yes 1", LONG).await;
        assert_eq!((&*endless.wording, endless.output.len()), ("printed more than 16 MiB", 0));
    }

    #[tokio::test]
    async fn command_that_times_out_ends_with_its_descendants_in_other_groups() {
        let script = "setsid sh -c 'echo $$ >&2; exec sleep 600'; true";
        let mut within = Duration::from_millis(100);
        let pid = loop {
            let outcome = shell(script, within).await;
            assert_eq!(outcome.answer, Silence);
            match outcome.complaint.parse() {
                Ok(pid) => break pid,
                Err(_) => within *= 2,
            }
        };
        let deadline = Instant::now() + LONG;
        while procfs::runs(pid) {
            assert!(Instant::now() < deadline, "the descendant still runs");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn command_is_busy_while_a_child_computes_but_not_once_it_has_slept() {
        let computing = "(while :; do :; done); true";
        // On a busy host, the start of a program alone may outlast one attempt.
        for (script, is_busy) in [(computing, true), (&format!("sleep 0.3; {computing}"), false)] {
            let mut within = Duration::from_millis(800);
            while (u128::from(shell(script, within).await.busy) > within.as_millis() / 2) != is_busy
            {
                within *= 2;
                assert!(within < LONG, "{script}");
            }
        }
    }
}
