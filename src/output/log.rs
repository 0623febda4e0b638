//! Writes the log to each of its outputs, through a bounded buffer and on a thread of its own.
//!
//! A thread that logs never waits for an output, which may be a full disk or a pipe that nobody
//! reads. If the buffer is full, lines are dropped and counted. Buffered lines are written in
//! order, in batches.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tracing::warn;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::config::{Config, LogFormat, LogOutput};
use crate::os::sync::MutexExt;
use crate::os::threads::{SystemError, start_thread};
use crate::telemetry::log_detail;
use crate::telemetry::metrics::LOG_LINES_LOST;

/// The size of the buffer. Lines that do not fit are dropped.
const PENDING_BYTES_MAX: usize = 1 << 20;

/// How long an exiting process waits for a log buffer to be flushed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before the next attempt if an output is non-blocking and full.
const FULL_PAUSE: Duration = Duration::from_millis(10);

/// A buffer for each output.
static LOG: OnceLock<Vec<Buffer>> = OnceLock::new();
/// The buffer of the audit log.
static AUDIT: OnceLock<Buffer> = OnceLock::new();

/// The open outputs of the log.
pub struct Outputs {
    writers: Vec<Box<dyn Write + Send>>,
    /// Whether to use colours, which requires every output to be a terminal.
    has_colours: bool,
}

impl Outputs {
    /// Opens the outputs listed in `RAFT_LOG_OUTPUTS`. An error is a message for the operator.
    pub fn open(config: &Config) -> Result<Self, String> {
        let mut outputs = Self { writers: Vec::new(), has_colours: true };
        for output in &config.log_outputs {
            match output {
                LogOutput::StandardError => outputs.add(io::stderr()),
                LogOutput::StandardOutput => outputs.add(io::stdout()),
                LogOutput::File(path) => outputs.add(append_to(path).map_err(|error| {
                    format!("RAFT_LOG_OUTPUTS: {} cannot be written: {error}", path.display())
                })?),
            }
        }
        Ok(outputs)
    }

    fn add(&mut self, writer: impl Write + IsTerminal + Send + 'static) {
        self.has_colours &= writer.is_terminal();
        self.writers.push(Box::new(writer));
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::options().create(true).append(true).open(path)
}

/// Starts the log of the process, on the given `outputs`.
pub fn start(config: &Config, outputs: Outputs) -> Result<(), SystemError> {
    let Outputs { writers, has_colours } = outputs;
    let buffers = LOG.get_or_init(|| writers.iter().map(|_| Buffer::default()).collect());
    for (buffer, mut writer) in buffers.iter().zip(writers) {
        start_thread("log", move || buffer.write_out(&mut writer))?;
    }
    let filter: Targets = config.log_filter.parse().expect("the configuration is checked");
    let log = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(move || LineWriter(buffers))
        .log_internal_errors(false)
        .with_target(false);
    match config.log_format {
        LogFormat::Text => log.with(lines.with_ansi(has_colours)).init(),
        LogFormat::Json => {
            log_detail::raise_to_info();
            log.with(lines.json().flatten_event(true)).init();
        }
    }
    Ok(())
}

/// Logs a line whatever the log level is.
pub(super) fn write_unfiltered(why: &str) {
    match LOG.get() {
        Some(buffers) => drop(LineWriter(buffers).write_all(format!("{why}\n").as_bytes())),
        None => print(&mut io::stderr(), why),
    }
}

/// Waits, with a timeout, until the buffered lines are written. Call this before the process exits.
pub fn flush() {
    for buffer in AUDIT.get().into_iter().chain(LOG.get().into_iter().flatten()) {
        buffer.flush(FLUSH_TIMEOUT);
    }
}

/// A log destination: a function that is called with one whole line at a time.
pub(crate) type Sink = Box<dyn Fn(&[u8]) + Send + Sync>;

/// Starts the thread `name`, which writes the audit log to `out`. Returns a non-blocking sink that
/// drops lines if the buffer is full.
///
/// If an earlier node in this process has already started the thread, it keeps its old output, and
/// `out` is dropped.
pub(crate) fn lines(
    name: &'static str,
    mut out: impl Write + Send + 'static,
) -> Result<Sink, SystemError> {
    let mut is_new = false;
    let buffer: &'static Buffer = AUDIT.get_or_init(|| {
        is_new = true;
        Buffer::default()
    });
    if is_new {
        start_thread(name, move || buffer.write_out(&mut out))?;
    }
    Ok(Box::new(|line| buffer.push(line)))
}

/// Prints a line for the caller of a command. Errors are ignored: the caller may have closed the
/// output.
pub fn print(out: &mut impl Write, line: &str) {
    // Ignore errors, because there is nowhere left to report them.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Lines that wait to be written.
#[derive(Debug, Default)]
struct Buffer {
    lines: Mutex<Lines>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Lines {
    pending: Vec<u8>,
    /// Whether the writer thread is still writing a batch that it took from `pending`.
    writing: bool,
}

impl Buffer {
    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.lines.locked()
    }

    fn push(&self, line: &[u8]) {
        let mut lines = self.lock();
        if lines.pending.len() + line.len() > PENDING_BYTES_MAX {
            LOG_LINES_LOST.inc();
            return;
        }
        lines.pending.extend_from_slice(line);
        drop(lines);
        self.changed.notify_all();
    }

    /// Writes all lines. Never returns.
    fn write_out(&self, out: &mut impl Write) {
        let mut batch = Vec::new();
        let mut broken_line = false;
        let mut reported = 0;
        loop {
            let mut lines = self.lock();
            lines.writing = false;
            self.changed.notify_all();
            while lines.pending.is_empty() {
                lines = self.changed.wait(lines).unwrap_or_else(PoisonError::into_inner);
            }
            batch.clear();
            std::mem::swap(&mut lines.pending, &mut batch);
            lines.writing = true;
            drop(lines);
            if broken_line {
                batch.insert(0, b'\n');
            }
            let written = write_until_error(out, &batch);
            let rest = &batch[written..];
            broken_line = match batch[..written].last() {
                Some(last) => *last != b'\n',
                None => broken_line,
            };
            LOG_LINES_LOST.inc_by(rest.split_inclusive(|byte| *byte == b'\n').count() as u64);
            let lost = LOG_LINES_LOST.get();
            if rest.is_empty() && lost > reported {
                warn!(lines = lost - reported, "log lines were lost: an output was slow or failed");
                reported = lost;
            }
        }
    }

    fn flush(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let mut lines = self.lock();
        while lines.writing || !lines.pending.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            let waited = self.changed.wait_timeout(lines, left);
            lines = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

/// Writes `bytes` until `out` fails. Returns the number of bytes written.
fn write_until_error(out: &mut impl Write, bytes: &[u8]) -> usize {
    let mut written = 0;
    while written < bytes.len() {
        match out.write(&bytes[written..]) {
            Ok(0) => break,
            Ok(count) => written += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(FULL_PAUSE);
            }
            Err(_) => break,
        }
    }
    written
}

/// Passes each write, which is a whole line, to all buffers.
struct LineWriter(&'static [Buffer]);

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.iter().for_each(|buffer| buffer.push(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    /// A writer that accepts `room` bytes, and then fails like a full disk.
    struct LimitedWriter {
        room: usize,
        taken: Vec<u8>,
    }

    impl Write for LimitedWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = bytes.len().min(self.room);
            if count == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.room -= count;
            self.taken.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn log_write_to_a_full_disk_returns_the_number_of_bytes_written() {
        let mut out = LimitedWriter { room: 7, taken: Vec::new() };
        assert_eq!(write_until_error(&mut out, b"one\ntwo\n"), 7);
        assert_eq!(write_until_error(&mut out, b"three\n"), 0);
        assert_eq!(out.taken, b"one\ntwo");
    }

    /// Forwards each write, but blocks until the test allows it.
    struct BlockingWriter {
        open: mpsc::Receiver<()>,
        out: mpsc::Sender<Vec<u8>>,
    }

    impl Write for BlockingWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.open.recv().expect("the test unblocks the writer");
            self.out.send(bytes.to_vec()).expect("the test listens");
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn node_restarted_in_the_same_process_reuses_the_audit_log_writer() {
        let begin = || {
            let (held, open) = mpsc::channel();
            let writer = BlockingWriter { open, out: mpsc::channel().0 };
            drop(lines("audit", writer).expect("the thread starts"));
            held
        };
        let (first, second) = (begin(), begin());
        assert!(first.send(()).is_ok());
        assert!(second.send(()).is_err(), "the second writer must have been dropped");
    }

    #[test]
    fn logging_does_not_block_when_the_log_output_is_blocked() {
        let buffer: &'static Buffer = Box::leak(Box::default());
        let (open, opened) = mpsc::channel();
        let (out, written) = mpsc::channel();
        thread::spawn(move || buffer.write_out(&mut BlockingWriter { open: opened, out }));
        let lost = LOG_LINES_LOST.get();
        let line = [b"x".repeat(1023), b"\n".to_vec()].concat();
        let lines_max = PENDING_BYTES_MAX / line.len();
        buffer.push(&line);
        while !buffer.lock().writing {
            thread::yield_now();
        }
        // Push one line more than the buffer holds.
        for _ in 0..=lines_max {
            buffer.push(&line);
        }
        assert!(LOG_LINES_LOST.get() > lost, "the buffer is bounded");
        buffer.flush(Duration::from_millis(1));
        assert!(buffer.lock().writing, "flush times out while the writer is blocked");
        open.send(()).expect("the writer waits");
        open.send(()).expect("the writer waits");
        let first = written.recv().expect("the writer resumes");
        assert_eq!(first.last(), Some(&b'\n'), "whole lines are written");
        assert!(written.recv().expect("the writer resumes").len() <= PENDING_BYTES_MAX);
        buffer.flush(Duration::from_secs(10));
        assert!(buffer.lock().pending.is_empty(), "all buffered lines are written");
    }
}
