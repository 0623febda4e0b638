//! Writes reports to standard output, and progress to standard error.
//!
//! All output goes through this module, so that a closed pipe (`raft-drill … | head`) causes no
//! panic, and standard output contains the report only.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

static FIRST_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Prints one line of the report to standard output.
pub fn line(text: &str) {
    if let Err(error) = writeln!(io::stdout().lock(), "{text}") {
        FIRST_ERROR.get_or_init(|| error);
    }
}

/// Fails if a write to standard output has failed. A closed pipe is not an error.
pub fn delivered() -> Result<(), String> {
    let lost = FIRST_ERROR.get().filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
    lost.map_or(Ok(()), |error| Err(format!("cannot write to standard output: {error}")))
}

/// Prints one line of progress to standard error.
pub fn progress(text: &str) {
    let _closed_pipe_is_fine = writeln!(io::stderr().lock(), "{text}");
}

/// The interval between progress lines on a terminal. `ELSEWHERE` applies to files and pipes.
const ON_TERMINAL: Duration = Duration::from_secs(1);
const ELSEWHERE: Duration = Duration::from_secs(10);

/// Prints progress at intervals; never part of the report.
pub struct Ticker {
    interval: Duration,
    next: Instant,
}

impl Ticker {
    /// Creates a ticker whose first line is due after one interval.
    pub fn start() -> Self {
        let on_terminal = io::stderr().is_terminal();
        let interval = if on_terminal { ON_TERMINAL } else { ELSEWHERE };
        Self { interval, next: Instant::now() + interval }
    }

    /// When the next line is due.
    pub fn next(&self) -> Instant {
        self.next
    }

    /// Prints a progress line, and schedules the next one.
    pub fn tick(&mut self, text: &str) {
        self.next += self.interval;
        progress(text);
    }
}

/// Prints the [`table_lines`].
pub fn table(head: &[&str], rows: &[Vec<String>]) {
    for text in table_lines(head, rows) {
        line(&text);
    }
}

/// Formats a table, with each column padded to its widest cell. The first column is left-aligned,
/// the others right-aligned.
pub fn table_lines(head: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let mut lines = Vec::new();
    let widths: Vec<usize> = head
        .iter()
        .enumerate()
        .map(|(column, title)| {
            let cells = rows.iter().filter_map(|row| row.get(column));
            cells.map(String::len).chain([title.len()]).max().unwrap_or(0)
        })
        .collect();
    let titles: Vec<String> = head.iter().map(|title| (*title).to_owned()).collect();
    for row in std::iter::once(&titles).chain(rows) {
        let mut text = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = widths.get(column).copied().unwrap_or(0);
            let written = if column == 0 {
                write!(text, "{cell:<width$}")
            } else {
                write!(text, "  {cell:>width$}")
            };
            written.expect("writing to a string cannot fail");
        }
        lines.push(text.trim_end().to_owned());
    }
    lines
}
