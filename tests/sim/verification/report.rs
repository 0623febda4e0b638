//! The Markdown report of a long run: what was simulated and searched, which checks detected each
//! mutant, and how often each coverage mark was hit.

use std::fmt::Write as _;

use raft_node::testpoints::{Mark, Mutant};

use crate::figures::{Figures, grouped};

/// The rows of the report: a label, and the simulation counters that are summed for it.
const COUNTS: [(&str, &[&str]); 18] = [
    ("seeds", &["seeds"]),
    ("elections won", &["elections"]),
    ("entries committed", &["commits"]),
    ("client operations checked", &["operations_checked"]),
    ("states of two members compared", &["states_compared"]),
    ("messages", &["messages"]),
    (
        "messages lost, repeated, overtaken or damaged",
        &["lost", "duplicated", "reordered", "corrupted"],
    ),
    ("partitions: whole, one-way, bridges", &["partitions", "one_way", "bridges"]),
    ("links slowed or broken", &["slow_links", "disconnects"]),
    ("processes killed", &["kills"]),
    ("power cuts", &["power_cuts"]),
    ("processes stopped or paused", &["stops", "pauses"]),
    ("clock jumps and wrong clock rates", &["clock_faults"]),
    ("disks slow, hung or full", &["slow_disks", "hung_disks", "disks_full"]),
    ("errors of reads and writes", &["write_errors", "read_errors"]),
    (
        "bits flipped, writes lost or misdirected",
        &["bits_rotten", "writes_lost", "writes_misdirected"],
    ),
    ("snapshots written", &["snapshots_saved"]),
    ("snapshots installed by another member", &["snapshots_installed"]),
];

/// The whole report.
pub fn markdown(figures: &Figures) -> String {
    let mut out = String::new();
    let mut row = |what: &str, figure: String| {
        writeln!(out, "| {what} | {figure} |").expect("writing to a string cannot fail");
    };
    row("figure", String::new());
    row("---", "---:".to_owned());
    row("simulated hours of a cluster", format!("{:.0}", figures.hours));
    let ratio = figures.hours * 3600.0 / figures.sweep_seconds.max(1.0);
    row("times real time", format!("{ratio:.0}"));
    for (what, names) in COUNTS {
        let sum = names.iter().filter_map(|name| figures.counts.get(*name)).sum();
        row(what, grouped(sum));
    }
    row("unique states of the model", grouped(figures.states));
    row("transitions of the model", grouped(figures.transitions));
    row("mutants found", found(figures));
    row("violations", figures.violations.to_string());
    out.push_str("\n| mutant | what it does | found by |\n| --- | --- | --- |\n");
    for mutant in Mutant::ALL {
        let kills = figures.kills.get(mutant).map_or(&[][..], Vec::as_slice);
        let by: Vec<&str> = kills.iter().map(|kill| kill.by.as_str()).collect();
        let by = if by.is_empty() { "nothing".to_owned() } else { by.join("; ") };
        writeln!(out, "| `{}` | {} | {by} |", mutant.name(), mutant.what())
            .expect("writing to a string cannot fail");
    }
    out.push_str("\n| mark | what it means | met |\n| --- | --- | ---: |\n");
    for mark in Mark::ALL {
        let met = figures.marks.get(mark.name()).copied().unwrap_or_default();
        writeln!(out, "| `{}` | {} | {} |", mark.name(), mark.what(), grouped(met))
            .expect("writing to a string cannot fail");
    }
    out
}

fn found(figures: &Figures) -> String {
    format!("{} of {}", figures.kills.len(), Mutant::ALL.len())
}
