//! The results of all long runs, and whether they are sufficient.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use raft_node::testpoints::{self, Mark, Mutant};
use serde_json::Value;

use crate::components;

/// The maximum number of seeds that a component test gets to detect a mutant.
const COMPONENT_SEEDS: u64 = 2000;

/// The number of seeds with which each component is tested without a mutant.
const COMPONENT_SEEDS_SOUND: u64 = 500;

/// How a mutant was detected.
#[derive(Clone, Debug)]
pub struct Kill {
    /// The check that detected the mutant, and the number of seeds or states that it needed.
    pub by: String,
    /// The observed failure.
    pub how: String,
}

/// The figures of all long runs.
#[derive(Debug, Default)]
pub struct Figures {
    /// The simulation's counters, by name.
    pub counts: BTreeMap<String, u64>,
    /// Simulated time.
    pub hours: f64,
    /// The duration of the simulation.
    pub sweep_seconds: f64,
    /// Unique states of the model.
    pub states: u64,
    /// Transitions between the model's states.
    pub transitions: u64,
    /// The duration of the model search.
    pub model_seconds: f64,
    /// Invariant violations in the simulation or the model.
    pub violations: u64,
    /// How often each coverage mark was hit.
    pub marks: BTreeMap<String, u64>,
    /// Each detected mutant, with all checks that detected it.
    pub kills: BTreeMap<Mutant, Vec<Kill>>,
}

impl Figures {
    /// Reads the reports about mutants in `folder`, and checks the components without mutants.
    pub fn of_mutants(folder: &Path) -> Result<Self, String> {
        let mut figures = Self::default();
        figures.check_components();
        figures.take_component_kills(&json(folder, "mutants-components.json")?);
        figures.take_model_kills(&json(folder, "mutants-model.json")?);
        figures.take_sim_kills(&json(folder, "mutants-sim.json")?);
        Ok(figures)
    }

    /// Adds the reports of the long simulation and the long search in `folder`.
    pub fn add_long_runs(&mut self, folder: &Path) -> Result<(), String> {
        for name in sweeps(folder)? {
            self.take_sweep(&json(folder, &name)?);
        }
        self.take_model(&json(folder, "model.json")?);
        Ok(())
    }

    fn take_sweep(&mut self, sweep: &Value) {
        for (name, count) in entries(&sweep["counts"]) {
            *self.counts.entry(name).or_default() += count;
        }
        self.hours += sweep["simulated_hours"].as_f64().unwrap_or_default();
        self.sweep_seconds += sweep["seconds"].as_f64().unwrap_or_default();
        self.violations += sweep["violations"].as_u64().unwrap_or(1);
        self.take_marks(&sweep["marks"]);
    }

    fn take_model(&mut self, model: &Value) {
        for search in model["searches"].as_array().into_iter().flatten() {
            self.states += search["states"].as_u64().unwrap_or_default();
            self.transitions += search["transitions"].as_u64().unwrap_or_default();
            self.model_seconds += search["seconds"].as_f64().unwrap_or_default();
            self.violations += search["violations"].as_u64().unwrap_or(1);
            self.take_marks(&search["marks"]);
        }
    }

    fn take_marks(&mut self, marks: &Value) {
        for (name, count) in entries(marks) {
            *self.marks.entry(name).or_default() += count;
        }
    }

    /// Checks the components without mutants.
    fn check_components(&mut self) {
        for seed in 0..COMPONENT_SEEDS_SOUND {
            let checked = [
                components::store::check(seed),
                components::disk::check(seed),
                components::quorum::check(seed),
                components::callers::check(seed),
                components::poison::check(seed),
                components::leases::check(seed),
                components::rebuild::check(seed),
                components::users::check(seed),
            ];
            self.violations += checked.iter().filter(|result| result.is_err()).count() as u64;
        }
        for (mark, hits) in testpoints::take_hits() {
            *self.marks.entry(mark.name().to_owned()).or_default() += hits;
        }
    }

    fn take_component_kills(&mut self, report: &Value) {
        for row in report["mutants"].as_array().into_iter().flatten() {
            let (Some(mutant), Some(how)) = (mutant(row), row["property"].as_str()) else {
                continue;
            };
            let seeds = row["seeds"].as_u64().unwrap_or_default();
            self.note(mutant, Kill { by: format!("component, {seeds} seeds"), how: how.into() });
        }
    }

    fn take_model_kills(&mut self, report: &Value) {
        for row in report["mutants"].as_array().into_iter().flatten() {
            let (Some(mutant), Some(how)) = (mutant(row), row["property"].as_str()) else {
                continue;
            };
            let preset = row["preset"].as_str().unwrap_or_default();
            let states = row["states"].as_u64().unwrap_or_default();
            let by = format!("model `{preset}`, {} states", grouped(states));
            self.note(mutant, Kill { by, how: how.to_owned() });
        }
    }

    fn take_sim_kills(&mut self, report: &Value) {
        for row in report.as_array().into_iter().flatten() {
            let (Some(mutant), Some(how)) = (mutant(row), row["killed_by"].as_str()) else {
                continue;
            };
            let by = match row["seeds"].as_u64() {
                None | Some(0) => "simulation, dedicated test".to_owned(),
                Some(seeds) => format!("simulation, {seeds} seeds"),
            };
            self.note(mutant, Kill { by, how: how.into() });
        }
    }

    fn note(&mut self, mutant: Mutant, kill: Kill) {
        self.kills.entry(mutant).or_default().push(kill);
    }

    /// The violations, and the mutants that survive.
    pub fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        if self.violations > 0 {
            faults.push(format!("invariants were violated: {}", self.violations));
        }
        for mutant in Mutant::ALL.iter().filter(|mutant| !self.kills.contains_key(mutant)) {
            faults.push(format!("{} survives: {}", mutant.name(), mutant.what()));
        }
        faults
    }

    /// Describes each coverage mark that the long runs never hit.
    pub fn coverage_gaps(&self) -> Vec<String> {
        let mut faults = Vec::new();
        if self.hours == 0.0 || self.states == 0 {
            faults.push("nothing was simulated, or no state was searched".to_owned());
        }
        for mark in Mark::ALL {
            if self.marks.get(mark.name()).is_none_or(|hits| *hits == 0) {
                faults.push(format!("{} was never hit: {}", mark.name(), mark.what()));
            }
        }
        faults
    }

    /// A table of every mutant, with the checks that detected it and the first check's message.
    pub fn table_of_mutants(&self) -> String {
        let mut table = String::new();
        for mutant in Mutant::ALL {
            let kills = self.kills.get(mutant).map_or(&[][..], Vec::as_slice);
            let by: Vec<&str> = kills.iter().map(|kill| kill.by.as_str()).collect();
            let by = if by.is_empty() { "SURVIVES".to_owned() } else { by.join("; ") };
            let how = kills.first().map_or("", |kill| kill.how.as_str());
            let how = how.lines().next().unwrap_or_default();
            writeln!(table, "{:26} {by}: {how}", mutant.name())
                .expect("writing to a string cannot fail");
        }
        table
    }
}

/// Reports the mutants that the component tests detect, in the format of the model's report.
pub fn components_report() -> Value {
    let found = Mutant::ALL.iter().filter_map(|mutant| {
        let kill = components::killed(*mutant, COMPONENT_SEEDS)?;
        let (name, seeds) = (mutant.name(), kill.seed + 1);
        Some(serde_json::json!({ "mutant": name, "property": kill.how, "seeds": seeds }))
    });
    serde_json::json!({ "mutants": found.collect::<Vec<_>>() })
}

/// Formats a number with grouped digits.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

fn mutant(row: &Value) -> Option<Mutant> {
    Mutant::named(row["mutant"].as_str()?)
}

fn entries(map: &Value) -> impl Iterator<Item = (String, u64)> {
    let all = map.as_object().into_iter().flatten();
    all.map(|(name, count)| (name.clone(), count.as_u64().unwrap_or_default()))
}

/// The file names of the sweep reports in `folder`. Each report covers different seeds.
fn sweeps(folder: &Path) -> Result<Vec<String>, String> {
    let unreadable = |error| format!("{}: {error} (run `just proof` first)", folder.display());
    let entries = std::fs::read_dir(folder).map_err(unreadable)?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut sweeps: Vec<String> = names.filter(|name| name.starts_with("sweep")).collect();
    sweeps.sort();
    Ok(sweeps)
}

fn json(folder: &Path, name: &str) -> Result<Value, String> {
    let path = folder.join(name);
    let text = std::fs::read_to_string(&path)
        .map_err(|error| format!("{}: {error} (run `just proof` first)", path.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Tests that the verdict reports exactly the one surviving mutant and the one missed mark.
pub fn survivor_and_missed_mark_are_reported() -> Result<(), String> {
    let mut figures = Figures { hours: 1.0, states: 1, ..Figures::default() };
    for mutant in &Mutant::ALL[1..] {
        figures.note(*mutant, Kill { by: "a test".into(), how: "a failure".into() });
    }
    figures.marks = Mark::ALL[1..].iter().map(|mark| (mark.name().to_owned(), 1)).collect();
    let faults = [figures.faults(), figures.coverage_gaps()].concat();
    let reported = |name: &str| faults.iter().filter(|fault| fault.starts_with(name)).count();
    if faults.len() == 2
        && reported(Mutant::ALL[0].name()) == 1
        && reported(Mark::ALL[0].name()) == 1
    {
        Ok(())
    } else {
        Err(format!("expected one surviving mutant and one missed mark, got {faults:?}"))
    }
}
