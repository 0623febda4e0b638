//! Follows the output of the containers during a run, and saves all of it afterwards.

use super::inspection::Inspection;
use crate::lab::run::Stage;
use crate::lab::run::stage::plain;
use crate::shared::docker;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, PipeReader, Read as _, Write};
use std::path::Path;
use std::sync::Arc;
use tokio::process::Child;

/// A longer line is split.
const LINE_BYTES_MAX: u64 = 16 << 20;

/// Starts `docker logs` with `args`, whose two outputs share one pipe.
fn open(args: &[&str]) -> io::Result<(Child, PipeReader)> {
    let (from, to) = io::pipe()?;
    let mut command = docker::command(&["logs"]);
    command.args(args).stdout(to.try_clone()?).stderr(to);
    Ok((docker::for_task(command).spawn()?, from))
}

/// Records the output of one `life` of a container, and returns after its last line.
pub async fn follow(stage: Arc<Stage>, life: Inspection, label: String) -> io::Result<()> {
    let since = format!("--since={}", life.started.unwrap_or_default());
    let (mut logs, pipe) = open(&["--follow", &since, &life.id])?;
    stage.read_output(pipe, format!("{label}: "), None::<io::Sink>);
    logs.wait().await.map(drop)
}

/// The last line that the container has printed.
pub async fn last_line(container: &str) -> Option<String> {
    let (_logs, pipe) = open(&["--tail=10", container]).ok()?;
    let lines = || BufReader::new(pipe).lines().map_while(Result::ok);
    let last = || lines().filter(|line| !line.trim().is_empty()).last();
    tokio::task::spawn_blocking(last).await.ok()?
}

/// Writes all that the container has printed in all of its lives to `file`.
pub async fn save(container: &str, file: &Path) -> io::Result<()> {
    let (mut logs, pipe) = open(&["--timestamps", container])?;
    let file = BufWriter::new(File::create(file)?);
    tokio::task::spawn_blocking(|| redact(BufReader::new(pipe), file)).await??;
    if logs.wait().await?.success() {
        Ok(())
    } else {
        Err(io::Error::other("`docker logs` failed"))
    }
}

fn redact(mut log: impl BufRead, mut file: impl Write) -> io::Result<()> {
    let mut line = Vec::new();
    while log.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
        let text = String::from_utf8_lossy(&line);
        // Docker repeats the time after each 16 KiB of a line, also in the middle of a secret.
        let time = text.split_inclusive(' ').next().filter(|word| word.ends_with("Z "));
        let whole = time.map(|time| time.to_owned() + &text.replace(time, ""));
        writeln!(file, "{}", plain(whole.as_deref().unwrap_or(&text)))?;
        line.clear();
    }
    file.flush()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::report::secrets;

    #[test]
    fn saved_log_keeps_long_lines_and_hides_a_secret_that_docker_has_split() {
        secrets::add("split-by-docker");
        let (time, filler) = ("2027-01-08T10:00:00.1Z ", "x".repeat(20_000));
        let log = format!("{time}{filler} split-{time}by-docker\n{time}\u{1b}[1mlast");
        let mut file = Vec::new();
        redact(log.as_bytes(), &mut file).unwrap();
        assert_eq!(
            String::from_utf8(file).unwrap(),
            format!("{time}{filler} [redacted]\n{time}last\n")
        );
    }
}
