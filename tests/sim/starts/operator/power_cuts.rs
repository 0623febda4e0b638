//! Each kind of start, with a power cut at each of its file operations in turn. No message may need
//! an operator afterwards.

use harness::sweep;
use libtest_mimic::Failed;

use super::manual::RESTORE;
use super::{Installation, Operator};

/// More file operations than the starts of any story have.
const OPERATIONS_MAX: u64 = 1000;

type Story = fn(&mut Operator) -> Result<(), Failed>;

const STORIES: [(&str, Installation, Story); 10] = [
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
    ("import", Installation::Etcd, swap),
    ("takeover with a removed pod", Installation::EtcdPods, |operator| {
        operator.remove_from_etcd(2);
        swap(operator)
    }),
];

fn lose_disk(operator: &mut Operator) -> Result<(), Failed> {
    operator.lose_disk(0);
    operator.wait(0)
}

fn restore(operator: &mut Operator) -> Result<(), Failed> {
    operator.follow(&RESTORE, operator.notes())
}

fn swap(operator: &mut Operator) -> Result<(), Failed> {
    operator.hosts().into_iter().for_each(|at| operator.world.run_program(at, false));
    operator.wait(0)
}

/// Returns whether the story had so many operations.
fn run(installation: Installation, story: Story, operation: u64) -> Result<bool, Failed> {
    let mut operator = Operator::install(1, installation, 3, false)?;
    (operator.is_careful, operator.world.power_cut_in) = (true, Some(operation));
    story(&mut operator)?;
    operator.recover(0)?;
    Ok(operator.world.power_cut_in.is_none())
}

pub fn start_survives_a_power_cut_at_every_operation() -> Result<(), Failed> {
    // A sample skips operations evenly.
    let stride = OPERATIONS_MAX / sweep::seeds(OPERATIONS_MAX).end;
    for (name, installation, story) in STORIES {
        let mut operation = 0;
        while run(installation, story, operation).map_err(|why| {
            format!("{name}, operation {operation}: {}", why.message().unwrap_or_default())
        })? {
            operation += stride;
        }
        assert!((1..=OPERATIONS_MAX).contains(&operation), "{name} has {operation} operations");
    }
    Ok(())
}
