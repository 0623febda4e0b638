//! Tests of the usage by prefix, and of the change history of a key.

use crate::kv::{Command, CompactionRequest, DeleteRangeRequest, LogPosition, Machine, PutRequest};

use super::*;

fn apply(machine: &mut Machine, command: Command) {
    machine.apply(LogPosition { term: 1, index: machine.applied() + 1 }, command).unwrap();
}

/// Puts each key, or deletes it if it begins with a minus.
fn write(machine: &mut Machine, keys: &[&'static str]) {
    for &key in keys {
        let command = match key.strip_prefix('-') {
            Some(key) => {
                Command::DeleteRange(DeleteRangeRequest { key: key.into(), ..Default::default() })
            }
            None => Command::Put(PutRequest { key: key.into(), ..Default::default() }),
        };
        apply(machine, command);
    }
}

fn compact(machine: &mut Machine) {
    let revision = machine.store().revision();
    apply(machine, Command::Compact(CompactionRequest { revision }));
    machine.compact_step(usize::MAX);
}

#[test]
fn space_usage_scan_is_unaffected_by_concurrent_writes_and_compactions() {
    for budget in [1, 2, 3, 100] {
        let mut machine = Machine::new();
        write(&mut machine, &["/a/1", "/a/1", "/a/1", "/a/2", "/b/1", "-/b/1", "/top"]);
        let size_bytes = machine.store().size_in_use_bytes();
        let mut scan = UsageScan::new(machine.store(), "/".into(), "0".into());
        let mut children = Children::new(Grouping { prefix_bytes: Some(1), live_first: false });
        while !scan
            .step(machine.store(), budget, &mut |key, usage| children.add(key, usage))
            .unwrap()
        {
            write(&mut machine, &["/a/1", "-/a/2", "/c/1"]);
            compact(&mut machine);
        }
        children.flush();
        let unit = Store::version_bytes(b"/a/1", b"", false);
        let found: Vec<_> = children
            .largest
            .iter()
            .map(|child| (&child.path[..], child.usage.keys, child.usage.history_bytes / unit))
            .collect();
        assert_eq!(found, [(&b"/a/"[..], 2, 2), (b"/b/", 0, 2), (b"/top", 1, 0)]);
        assert_eq!((children.total.bytes(), children.total.modified), (size_bytes, 8));
        assert!(scan.step(Machine::new().store(), 1, &mut |_, _| ()).is_err());
    }
}

#[test]
fn usage_report_keeps_only_the_largest_keys_and_folders() {
    for (live_first, first) in [(false, b"999"), (true, b"001")] {
        let mut children = Children::new(Grouping { prefix_bytes: None, live_first });
        for number in 1..1000 {
            let usage =
                Usage { keys: (number == 1).into(), history_bytes: number, ..Usage::default() };
            children.add(format!("{number:03}").as_bytes(), usage);
        }
        children.flush();
        assert_eq!((children.count, children.largest.len()), (999, 100));
        assert_eq!(children.largest[0].path, first);
    }
}

#[test]
fn usage_report_lists_subfolders_when_a_few_of_them_hold_most_of_the_bytes() {
    let mut prefixes = Prefixes::default();
    for number in 0..20_000 {
        prefixes.add(format!("/registry/events/shop/{number}").as_bytes(), 9);
        prefixes.add(format!("/jobs\n/{number}/state").as_bytes(), 2);
        prefixes.add(format!("flat-{number}").as_bytes(), 1);
    }
    let expected =
        [("/registry/events/shop/", 180_000), ("/jobs\\n/", 40_000), ("(other keys)", 20_000)];
    assert_eq!(prefixes.largest(5), expected.map(|(prefix, bytes)| (prefix.to_owned(), bytes)));
}

#[test]
fn key_history_includes_changes_from_before_the_key_was_deleted() {
    let mut machine = Machine::new();
    write(&mut machine, &["k", "k", "other", "-k", "k"]);
    let changes = |machine: &Machine, limit| -> Vec<_> {
        machine
            .store()
            .changes_of(b"k", limit)
            .iter()
            .map(|change| (change.revision, change.version))
            .collect()
    };
    let all = [(6, 1), (5, 0), (3, 2), (2, 1)];
    for limit in 0..6 {
        assert_eq!(changes(&machine, limit), all[..limit.min(4)]);
    }
    compact(&mut machine);
    assert_eq!(changes(&machine, 9), [(6, 1)]);
}
