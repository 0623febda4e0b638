//! The report as one HTML page: no script, no external resource, light and dark, readable on a
//! phone.

use super::plot::{self, NARROW, WIDE};
use super::report::{Figures, GameDayReport, Outcome, StepReport};
use crate::shared::html::{PAGE, STYLE, escaped};
use crate::shared::verdict::RunError;
use std::fmt::Write as _;

/// The caption of the health plot.
pub const LANES: &str =
    "Health is what each member's own gRPC health service answered, asked every 20 ms.";

/// A summary of the run: the cluster, the duration and the number of writes.
pub fn facts(report: &GameDayReport) -> String {
    format!(
        "{}, project {}, image {}: {} writes were acknowledged in {:.0} s. In the end {} of them, \
         over all members, were looked for and {} were missing; {} answers were stale.",
        report.began,
        report.project,
        report.image,
        report.writes,
        report.seconds,
        report.read_back.checked,
        report.read_back.lost.count,
        report.stale.count,
    )
}

/// Renders the report as an HTML page.
pub fn render(report: &GameDayReport) -> String {
    let mut text = String::new();
    write(report, &mut text).expect("writing to a string cannot fail");
    text
}

fn write(report: &GameDayReport, out: &mut String) -> std::fmt::Result {
    let colour = match report.verdict() {
        Ok(()) => "good",
        Err(RunError::Inconclusive(_)) => "warn",
        Err(RunError::Failed(_)) => "bad",
    };
    write!(
        out,
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Game day</title>\n<style>\n{STYLE}{PAGE}</style>\n</head>\n<body>\n\
         <h1>Game day</h1>\n<p class=\"verdict {colour}\">{}</p>\n<p class=\"faint\">{}</p>\n",
        escaped(&report.conclusion()),
        escaped(&facts(report)),
    )?;
    let (wide, narrow) = (plot::all(report, WIDE), plot::all(report, NARROW));
    for (wide, narrow) in wide.iter().zip(&narrow) {
        writeln!(
            out,
            "<h2>{}</h2>\n<figure><div class=\"wide\">{}</div>\n<div class=\"narrow\">{}</div>\
             </figure>",
            wide.title,
            wide.inline(),
            narrow.inline(),
        )?;
    }
    writeln!(out, "<p class=\"faint\">{LANES}</p>\n<h2>Steps</h2>\n<ol>")?;
    for (at, step) in report.steps.iter().enumerate() {
        write_step(at + 1, step, out)?;
    }
    writeln!(out, "</ol>\n<h2>Health transitions</h2>\n<details><summary>All</summary>\n<table>")?;
    writeln!(out, "<tr><th>at</th><th>member</th><th>health</th></tr>")?;
    for change in &report.health {
        let (member, health) = (escaped(&change.member), change.health.name());
        writeln!(out, "<tr><td>{:.2} s</td><td>{member}</td><td>{health}</td></tr>", change.at_s)?;
    }
    writeln!(out, "</table>\n</details>\n</body>\n</html>")
}

fn write_step(number: usize, step: &StepReport, out: &mut String) -> std::fmt::Result {
    let (result, why) = step.outcome.parts();
    let colour = match step.outcome {
        Outcome::Passed => "good",
        Outcome::Inconclusive(_) => "warn",
        Outcome::Failed(_) => "bad",
        Outcome::Skipped(_) => "faint",
    };
    let name = step.step.name();
    write!(
        out,
        "<li><header><span>{number}. {name}</span><span class=\"{colour}\">{result}</span></header>"
    )?;
    if !why.is_empty() {
        write!(out, "<p>{}</p>", escaped(why))?;
    }
    if let Some(figures) = &step.figures {
        let Figures { what, gap_ms, gap_max_ms, health_ms, lost, stale, .. } = figures;
        let health = health_ms.map_or(String::new(), |ms| {
            format!("After {ms:.0} ms every member reported its health correctly. ")
        });
        write!(
            out,
            "<p>{}.</p><p class=\"faint\">{gap_ms:.0} ms without a write, at most {gap_max_ms} ms \
             allowed. {health}{lost} lost writes, {stale} stale answers.</p>",
            escaped(what)
        )?;
    }
    writeln!(out, "</li>")
}
