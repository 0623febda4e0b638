//! The module paths of release 0.1.0, for `RAFT_LOG`. A log line's target is the path of its
//! module, and operators' filters name the paths that they know.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// Modules that log: the path in 0.1.0, and the present one.
const MOVED: [(&str, &str); 18] = [
    ("api::slow_log", "api::pipeline::slow_log"),
    ("app::backups", "tasks::backups"),
    ("app::memory", "tasks::memory"),
    ("app::new_cluster", "start::force"),
    ("app::port", "net::listener"),
    ("app::port::http_server", "api::pipeline::http_server"),
    ("app::preferred_leader", "tasks::preferred_leader"),
    ("app::publish", "tasks::publish"),
    ("app::recover", "start::open"),
    ("app::restore", "start::restore"),
    ("app::scrub", "tasks::scrub"),
    ("node::applier", "node::workers::applier"),
    ("node::disk_space", "node::workers::disk_space"),
    ("node::persister", "node::workers::persister"),
    ("node::report", "node::status::report"),
    ("node::snapshotter", "node::workers::snapshotter"),
    ("node::timeouts", "node::status::timeouts"),
    ("trace", "telemetry::trace"),
];

/// Extends `filter`, so that a directive for a module's old path applies to its present path.
pub(crate) fn with_old_targets(filter: &Targets) -> Targets {
    let mut added: Vec<(String, LevelFilter)> = Vec::new();
    for (old, new) in MOVED {
        let (old, new) = (format!("raft_node::{old}"), format!("raft_node::{new}"));
        // `Targets` matches by prefix, and lists the longest target first.
        let longest = filter
            .iter()
            .find(|(target, _)| old.starts_with(target) || new.starts_with(target))
            .filter(|(target, _)| old.starts_with(target));
        added.extend(longest.map(|(_, level)| (new.clone(), level)));
        added.extend(filter.iter().filter_map(|(target, level)| {
            let below = target.strip_prefix(&old)?.strip_prefix("::")?;
            Some((format!("{new}::{below}"), level))
        }));
    }
    // A later directive for the same target replaces an earlier one: the operator's own come last.
    Targets::new()
        .with_default(filter.default_level().unwrap_or(LevelFilter::OFF))
        .with_targets(added)
        .with_targets(filter)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tracing::Level;

    use super::*;

    fn logs_debug(filter: &str, module: &str) -> bool {
        with_old_targets(&filter.parse().unwrap())
            .would_enable(&format!("raft_node::{module}"), &Level::DEBUG)
    }

    #[test]
    fn old_and_present_targets_select_a_moved_module() {
        let accept = "net::listener::accept";
        for target in ["app", "app::port", "app::port::accept", "net", accept] {
            assert!(logs_debug(&format!("warn,raft_node::{target}=debug"), accept), "{target}");
            assert!(!logs_debug(&format!("debug,raft_node::{target}=warn"), accept), "{target}");
        }
        assert!(!logs_debug("warn,raft_node::app::port::connections=debug", accept));
        assert!(!logs_debug("warn,raft_node::app::port=debug", "net::dial"));
        assert!(logs_debug("raft_node=warn,raft_node::net=debug", accept));
        let filter = "raft_node::node=debug,raft_node::node::applier=warn";
        assert!(!logs_debug(filter, "node::workers::applier"));
        assert!(logs_debug(filter, "node::workers::persister"));
    }

    #[test]
    fn present_paths_exist() {
        for (_, new) in MOVED {
            let path = Path::new("src").join(new.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{new}");
        }
    }
}
