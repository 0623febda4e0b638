//! What a runner is asked to do, and what came of it.

use crate::lab::history::{Answer, Ms, Number};
use crate::lab::run::stage::printable;
use serde::{Deserialize, Serialize};
use std::process::ExitStatus;

/// The exit codes that count as "no answer" instead of "no": connection errors of curl (7, 28, 52,
/// 56), an expired `timeout` (124), a command that the shell cannot run (126, 127), and SIGKILL
/// (137).
const SILENT_CODES: [i32; 8] = [7, 28, 52, 56, 124, 126, 127, 137];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Program {
    pub words: Vec<String>,
    /// The variables that the program gets beside the runner's own.
    pub variables: Vec<(String, String)>,
}

impl Program {
    pub fn new(words: Vec<String>, variables: &[(&str, String)]) -> Self {
        let owned = |(name, value): &(&str, String)| ((*name).to_owned(), value.clone());
        Self { words, variables: variables.iter().map(owned).collect() }
    }
}

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub url: String,
    /// The body of a POST. Without a number, the request is a GET.
    pub number: Option<Number>,
    /// The hosts to try in turn, in place of the URL's host.
    pub hosts: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub enum Task {
    Command(Program),
    /// A command that belongs to the instance's own container.
    HealthCheck(Program),
    Request(Request),
    /// Hands `number` to the `writer`, which is started unless it runs.
    Write {
        writer: Program,
        number: Number,
    },
}

#[derive(Serialize, Deserialize)]
pub struct Job {
    pub task: Task,
    pub within: Ms,
    pub needs_output: bool,
}

/// A number that a writer has acknowledged after its job had timed out.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Late {
    pub number: Number,
    /// The time from handing the number over to its acknowledgement.
    pub took: Ms,
}

/// No text of an outcome is redacted yet, because a relay knows no secrets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    pub answer: Answer,
    /// How the job ended, as the words after the name of its option.
    pub wording: String,
    /// The last line that a failed program has printed about its trouble.
    pub complaint: String,
    #[serde(skip)]
    pub output: Vec<u8>,
    pub took: Ms,
    /// The part of `took` in which the program computed or waited for a core, before it slept.
    pub busy: Ms,
    /// What a writer has acknowledged late, since the previous outcome.
    pub late: Vec<Late>,
    /// The other lines that a writer has printed since the previous outcome.
    pub lines: Vec<String>,
}

impl Outcome {
    pub fn new(answer: Answer, wording: String) -> Self {
        let (complaint, output, took, busy, late, lines) = Default::default();
        Self { answer, wording, complaint, output, took, busy, late, lines }
    }

    pub fn silence(why: &str) -> Self {
        Self::new(Answer::Silence, format!("gave no answer: {why}"))
    }

    pub fn timeout() -> Self {
        Self::new(Answer::Silence, "gave no answer in time".to_owned())
    }

    /// How the job ended, without the secrets that this process knows.
    pub fn describe(&self) -> String {
        let complaint = printable(&self.complaint);
        let complaint = if complaint.is_empty() { complaint } else { format!(" ({complaint})") };
        printable(&self.wording) + &complaint
    }

    pub fn of_exit(status: ExitStatus) -> Self {
        let answer = match status.code() {
            Some(0) => Answer::Yes,
            Some(code) if !SILENT_CODES.contains(&code) => Answer::No,
            _ => Answer::Silence,
        };
        let hint = ": the shell found no such command; if you meant a URL, begin it with http://";
        let hint = if status.code() == Some(127) { hint } else { "" };
        Self::new(answer, format!("ended with {status}{hint}"))
    }
}
