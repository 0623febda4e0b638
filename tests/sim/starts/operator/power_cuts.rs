//! Cuts the power at each file operation of each kind of start. The cluster must then recover
//! without an operator's help.

use harness::sweep;
use libtest_mimic::Failed;

use super::manual::RESTORE;
use super::{Installation, Operator};

/// An upper bound on the number of startup file operations in one scenario.
const OPERATIONS_MAX: u64 = 1000;

type Scenario = fn(&mut Operator) -> Result<(), Failed>;

const SCENARIOS: [(&str, Installation, Scenario); 10] = [
    ("join", Installation::Variables, |operator| operator.add(false)),
    ("lost disk", Installation::Flags, lose_disk),
    ("lost claim", Installation::Pods, lose_disk),
    ("damage", Installation::Variables, |operator| {
        operator.damage(0);
        Ok(())
    }),
    ("force", Installation::Variables, Operator::lose_site),
    ("restore", Installation::Variables, restore),
    ("restore of pods", Installation::Pods, restore),
    ("return of a removed pod", Installation::Pods, |operator| {
        operator.remove(2)?;
        operator.add(false)
    }),
    ("import", Installation::Etcd, migrate),
    ("migration with a removed pod", Installation::EtcdPods, |operator| {
        operator.remove_from_etcd(2);
        migrate(operator)
    }),
];

fn lose_disk(operator: &mut Operator) -> Result<(), Failed> {
    operator.lose_disk(0);
    operator.wait(0)
}

fn restore(operator: &mut Operator) -> Result<(), Failed> {
    operator.follow(&RESTORE, operator.notes())
}

fn migrate(operator: &mut Operator) -> Result<(), Failed> {
    operator.hosts().into_iter().for_each(|at| operator.world.run_program(at, false));
    operator.wait(0)
}

/// Runs `scenario` with a power cut at file operation number `operation`. Returns false if the
/// scenario ended before that operation.
fn run(installation: Installation, scenario: Scenario, operation: u64) -> Result<bool, Failed> {
    let mut operator = Operator::install(1, installation, 3, false)?;
    operator.is_careful = true;
    operator.world.power_cut_in = Some(operation);
    scenario(&mut operator)?;
    operator.recover(0)?;
    Ok(operator.world.power_cut_in.is_none())
}

pub fn start_survives_a_power_cut_at_every_operation() -> Result<(), Failed> {
    // A shortened run tests only every `stride`-th operation.
    let stride = OPERATIONS_MAX / sweep::seeds(OPERATIONS_MAX).end;
    for (name, installation, scenario) in SCENARIOS {
        let mut operation = 0;
        while run(installation, scenario, operation).map_err(|why| {
            format!("{name}, operation {operation}: {}", why.message().unwrap_or_default())
        })? {
            operation += stride;
        }
        assert!((1..=OPERATIONS_MAX).contains(&operation), "{name} has {operation} operations");
    }
    Ok(())
}
