//! Tests the wiring of `lab run --compose`. The stage `containers` has the longer runs.

use harness::compose::docker::{built_before, docker, typed};

/// Two contenders for a lock, whose etcd has an image that does not exist.
const FILE: &str = r#"
services:
  store: {image: registry.invalid/etcd}
  app:
    image: ${NODE_IMAGE}
    entrypoint: [etcdctl, --endpoints, "store:2379", lock, --ttl, "2", job]
    healthcheck: {disable: true}
    restart: always
    scale: 2
"#;

pub fn replaces_etcd_and_removes_its_containers() {
    let folder = tempfile::tempdir().expect("a directory");
    std::fs::write(folder.path().join("compose.yml"), FILE).expect("a file");
    let image = built_before().unwrap_or_else(|| "raft-node".to_owned());
    let options = "--service app --scenario isolate --recovery-timeout-s 1";
    let drill = env!("CARGO_BIN_EXE_raft-drill");
    // etcdctl keeps running without its lock, so only the lab's own work is checked.
    let command = format!("'{drill}' lab run --compose compose.yml {options} 2>&1; true");
    let output = typed(&command, folder.path(), &[("NODE_IMAGE", &image)]).expect("a verdict");
    for part in ["replaces store:2379", "faults: 1 of 1", "holders deposed: 1"] {
        assert!(output.contains(part), "{part}: {output}");
    }
    let project = output.split_whitespace().find(|word| word.starts_with("raft-lab-"));
    let label = format!("--filter=label=raft-lab.project={}", project.expect("a project"));
    assert_eq!(docker(&["ps", "--all", "--quiet", &label]).as_deref(), Ok(""));
}
