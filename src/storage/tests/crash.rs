//! Tests of crashes at specific points. `tests/sim/crashes.rs` sweeps over all crash points.

use super::model::*;
use crate::storage::testing::{Fault, Life, SimDisk};

/// After a kill, the restart replays data that may exist only in the page cache. That data must
/// survive a later power cut, even if an earlier failed sync has left its pages marked clean.
#[test]
fn wal_entries_replayed_after_a_failed_sync_survive_a_later_power_cut() {
    for seed in 0..30 {
        let mut life = Life::new(seed);
        life.start().unwrap();
        for _ in 0..12 {
            life.append().unwrap();
        }
        let operation = life.disk.operations();
        life.disk.fault_at(operation, Fault::Fail(std::io::ErrorKind::Other));
        life.sync().unwrap_err();
        life.stop();
        life.disk.kill();
        life.start().unwrap();
        let found = life.now().clone();
        life.stop();
        life.disk.power_cut();
        let (_, after) = reopen(&life.disk, small()).unwrap();
        assert_eq!(found, after);
    }
}

#[test]
fn data_directory_is_initialised_again_after_a_power_cut_during_the_first_start() {
    for at in 0.. {
        let disk = SimDisk::new(at);
        disk.fault_at(at, Fault::PowerCut);
        let done = reopen(&disk, small()).is_ok();
        disk.clear_faults();
        disk.power_cut();
        let (_, model) = reopen(&disk, small()).unwrap();
        assert_eq!(model, Model::new());
        if done {
            break;
        }
    }
}
