//! `summary`: compares two systems, from the lines that `--json --label` printed in alternating
//! rounds.
//!
//! On a shared machine, single figures vary a lot. The ratio of the medians is more reliable, and
//! the range of the ratios per round shows how reliable.

use super::load::{GENERATOR_CPU, GENERATOR_LATE};
use super::measured::Measured;
use crate::shared::median::median;
use crate::shared::output;
use clap::Args;
use raft_node::cli::local_path;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// `summary`'s arguments.
#[derive(Args)]
pub struct SummaryArgs {
    /// A file with one JSON line per run
    #[arg(value_parser = local_path())]
    file: PathBuf,
    /// The label of the system to compare with
    #[arg(long, default_value = "etcd")]
    base: String,
    /// The label of the system that is compared
    #[arg(long, default_value = "raft-node")]
    other: String,
}

/// `raft-drill summary`.
pub fn run(args: &SummaryArgs) -> Result<(), String> {
    let name = args.file.display();
    let text = std::fs::read_to_string(&args.file).map_err(|error| format!("{name}: {error}"))?;
    let mut series: BTreeMap<String, [Vec<f64>; 2]> = BTreeMap::new();
    // The keys of `series`, in order of first appearance.
    let mut names = Vec::new();
    for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let run: Measured = serde_json::from_str(line)
            .map_err(|error| format!("{name}, line {}: {error}", index + 1))?;
        let system = usize::from(run.label == args.other);
        for (figure, value) in &run.figures {
            if [GENERATOR_CPU, GENERATOR_LATE].contains(&figure.as_str()) {
                continue;
            }
            let name = format!("{}: {figure}", run.what);
            if !series.contains_key(&name) {
                names.push(name.clone());
            }
            series.entry(name).or_default()[system].push(*value);
        }
    }
    let rows: Vec<Vec<String>> =
        names.iter().map(|name| row(name, &series[name][0], &series[name][1])).collect();
    output::table(&["", &args.base, &args.other, "ratio", "ratio by round"], &rows);
    Ok(())
}

fn row(what: &str, base: &[f64], other: &[f64]) -> Vec<String> {
    let by_round: Vec<String> =
        base.iter().zip(other).map(|(base, other)| cell(other / base)).collect();
    vec![
        what.to_owned(),
        cell(median(base)),
        cell(median(other)),
        cell(median(other) / median(base)),
        by_round.join(" "),
    ]
}

/// Formats a figure with at least three digits, or as a dash if it was not measured.
fn cell(figure: f64) -> String {
    match figure.abs() {
        0.0..10.0 => format!("{figure:.2}"),
        10.0..100.0 => format!("{figure:.1}"),
        100.0..f64::INFINITY => format!("{figure:.0}"),
        _ => "-".to_owned(),
    }
}
