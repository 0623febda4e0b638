//! The report as Markdown, with the plots as files beside it.

use super::plot::{self, WIDE};
use super::report::{Figures, GameDayReport, StepReport};
use std::fmt::Write as _;

/// Renders the report as Markdown.
pub fn render(report: &GameDayReport) -> String {
    let mut text = String::new();
    write(report, &mut text).expect("writing to a string cannot fail");
    text
}

fn write(report: &GameDayReport, out: &mut String) -> std::fmt::Result {
    writeln!(out, "# Game day\n\n**{}**\n", report.conclusion())?;
    writeln!(out, "{}\n", super::page::facts(report))?;
    writeln!(
        out,
        "| | step | what happened | longest gap in writes | at most | health true after | lost \
         | stale | result |\n|---|---|---|---|---|---|---|---|---|"
    )?;
    for (at, step) in report.steps.iter().enumerate() {
        writeln!(out, "{}", row(at + 1, step))?;
    }
    for plot in plot::all(report, WIDE) {
        writeln!(out, "\n## {}\n\n![{}]({}.svg)", plot.title, plot.title, plot.name)?;
    }
    writeln!(out, "\n{}\n", super::page::LANES)?;
    writeln!(out, "## Health transitions\n\n| at | member | health |\n|---|---|---|")?;
    for change in &report.health {
        writeln!(out, "| {:.2} s | {} | {} |", change.at_s, change.member, change.health.name())?;
    }
    Ok(())
}

fn row(number: usize, step: &StepReport) -> String {
    let name = step.step.name();
    let (result, why) = step.outcome.parts();
    let why = if why.is_empty() { String::new() } else { format!(": {}", cell(why)) };
    let Some(Figures { what, gap_ms, gap_max_ms, health_ms, lost, stale, .. }) = &step.figures
    else {
        return format!("| {number} | {name} | | | | | | | {result}{why} |");
    };
    let what = cell(what);
    let health_ms = health_ms.map_or(String::new(), |ms| format!("{ms:.0} ms"));
    format!(
        "| {number} | {name} | {what} | {gap_ms:.0} ms | {gap_max_ms} ms | {health_ms} \
         | {lost} | {stale} | {result}{why} |"
    )
}

/// Makes `text` safe for a table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}
