//! Tests that inspection and startup find the same content and damage in a directory.

use super::model::*;
use crate::storage::inspect::{self, DirectoryReport};
use crate::storage::testing::SimDisk;
use crate::storage::testing::rng::Rng;

fn inspected(disk: &SimDisk) -> DirectoryReport {
    inspect::directory(&disk.for_process()).expect("the directory can be read")
}

/// Writes a directory with several segments, a snapshot, and entries after the snapshot.
fn filled() -> (SimDisk, Model) {
    let disk = SimDisk::new(1);
    let (mut dir, mut model) = reopen(&disk, small()).unwrap();
    for index in 1..=12 {
        let term = 1 + index / 5;
        let entries = [command(index, term, vec![7; 900])];
        let hard_state = hard_state(term, 1, index);
        dir.wal.append(hard_state, None, &entries).unwrap();
        dir.wal.sync().unwrap();
        model.append(hard_state, None, &entries);
        if index == 6 {
            take_snapshot(&mut dir.wal, &dir.snapshots, &meta(4, 1)).unwrap();
            model.release(&meta(4, 1));
        }
    }
    (disk, model)
}

#[test]
fn inspect_reports_a_sound_directory_without_changing_it() {
    let (disk, model) = filled();
    let (operations, names) = (disk.operations(), disk.names());
    let report = inspected(&disk);
    assert_eq!((disk.operations(), disk.names()), (operations, names), "nothing was written");
    assert_eq!(report.all_damages().count(), 0, "{report:?}");
    assert_eq!(report.identity, Some(identity()));
    assert_eq!(report.restarts, 1);
    let log = report.log.as_ref().expect("a log");
    assert_eq!((log.hard_state, log.last), (model.hard_state, model.last()));
    assert_eq!((&log.base, &log.configuration), (&model.base, &model.base.config));
    let needed: Vec<_> = report.segments.iter().filter(|segment| segment.needed).collect();
    assert!(needed.len() > 1);
    let commands: u64 = needed.iter().map(|segment| segment.commands).sum();
    assert!(commands >= model.entries.len() as u64, "{commands}");
    assert_eq!(needed.last().and_then(|segment| segment.last), Some(model.last()));
    let [snapshot] = &report.snapshots[..] else { panic!("{:?}", report.snapshots) };
    assert_eq!(snapshot.meta.as_ref(), Some(&model.base));
}

#[test]
fn inspect_and_startup_find_the_same_damage() {
    let (disk, _) = filled();
    let names: Vec<_> = disk.names().into_iter().filter(|name| name != "lock").collect();
    let mut rng = Rng::new(3);
    let mut found = 0;
    for _ in 0..1500 {
        let name = &names[rng.below(names.len() as u64) as usize];
        let damaged = disk.fork();
        let bits = damaged.content(name).expect("a file").len() as u64 * 8;
        damaged.flip_bit(name, rng.below(bits) as usize);
        let report = inspected(&damaged);
        let told: Vec<String> = report.all_damages().map(ToString::to_string).collect();
        match reopen(&damaged, small()) {
            Ok(_) => assert_eq!(told, [""; 0], "a start accepts {name}"),
            Err(error) => {
                assert!(told.contains(&error.to_string()), "{error} is not in {told:?}");
                found += 1;
            }
        }
    }
    assert!(found > 300, "{found}");
}

#[test]
fn inspect_reports_a_missing_file_by_name() {
    let (disk, _) = filled();
    for name in disk.names() {
        let without = disk.fork();
        without.lose_file(&name);
        let report = inspected(&without);
        let told: Vec<String> = report.all_damages().map(ToString::to_string).collect();
        if ["wal-", "snapshot-", "identity"].iter().any(|kind| name.starts_with(kind)) {
            assert!(told.iter().any(|damage| damage.contains(&name)), "{name}: {told:?}");
        }
    }
}

/// A torn write is normal while the member runs, and after a crash.
#[test]
fn inspect_does_not_report_a_torn_write_as_damage() {
    let disk = SimDisk::new(1);
    let (mut dir, _) = reopen(&disk, small()).unwrap();
    for index in 1..=2 {
        dir.wal.append(hard_state(1, 1, 0), None, &[command(index, 1, vec![7; 100])]).unwrap();
        dir.wal.sync().unwrap();
    }
    dir.wal.append(hard_state(1, 1, 0), None, &[command(3, 1, vec![7; 1100])]).unwrap();
    let name = disk.names().into_iter().rfind(|name| name.starts_with("wal-")).expect("a log");
    let content = disk.content(&name).expect("the log");
    let end = content.iter().rposition(|byte| *byte != 0).expect("content");
    let sector = end / 512 - 1;
    disk.rot(&name, |content| content[sector * 512..(sector + 1) * 512].fill(0));
    let report = inspected(&disk);
    assert_eq!(report.all_damages().count(), 0, "{report:?}");
    assert_eq!(report.log.map(|log| log.last), Some(id(2, 1)));
    assert!(report.segments.last().is_some_and(|segment| segment.torn));
}
