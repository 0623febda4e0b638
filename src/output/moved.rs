//! Keeps `RAFT_LOG` filters working after modules have moved. A log line's target is its module
//! path, and operators' filters may still name the old paths.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// The old and the current path of each moved module that logs. A module may have several old
/// paths.
const MOVED: &[(&str, &str)] = &[
    ("admin", "api::admin"),
    ("api::slow_log", "api::pipeline::slow_log"),
    ("app::backups", "app::tasks::scheduled_backups"),
    ("app::bootstrap", "start::join"),
    ("app::bootstrap::import", "start::import"),
    ("app::bootstrap::new_cluster", "start::force"),
    ("app::bootstrap::node_id", "start::driver"),
    ("app::bootstrap::recover", "start::driver"),
    ("app::bootstrap::restore", "start::restore"),
    ("app::cli", "cli"),
    ("app::exit", "output::exit"),
    ("app::inspect", "cli::inspect"),
    ("app::log", "output::log"),
    ("app::memory", "app::tasks::memory"),
    ("app::new_cluster", "start::force"),
    ("app::port", "net::listener"),
    ("app::port::http_server", "api::pipeline::http_server"),
    ("app::preferred_leader", "app::tasks::preferred_leader"),
    ("app::publish", "app::tasks::publish"),
    ("app::recover", "start::driver"),
    ("app::restore", "start::restore"),
    ("app::scrub", "app::tasks::scrub"),
    ("app::security", "start::security"),
    ("app::stand_in", "app::early_server"),
    ("app::survey", "app::tasks::survey"),
    ("app::tasks::backups", "app::tasks::scheduled_backups"),
    ("app::tasks::freshness", "app::tasks::replica_lag"),
    ("app::tasks::systemd", "app::tasks::readiness"),
    ("backup::data_dir", "etcd::data_dir"),
    ("compat", "etcd::launcher"),
    ("gateway", "api::gateway"),
    ("node::applier", "node::workers::applier"),
    ("node::disk_space", "node::workers::disk_space"),
    ("node::persister", "node::workers::persister"),
    ("node::recovery", "node::replay"),
    ("node::replica", "node::engine"),
    ("node::report", "node::status::report"),
    ("node::snapshotter", "node::workers::snapshotter"),
    ("node::startup", "node::survey"),
    ("node::timeouts", "node::status::timeouts"),
    ("platform", "os"),
    ("process", "output"),
    ("server", "handlers"),
    ("start::growth", "start::driver"),
    ("start::identify", "start::driver"),
    ("start::open", "start::driver"),
    ("tasks", "app::tasks"),
    ("tasks::backups", "app::tasks::scheduled_backups"),
    ("tasks::freshness", "app::tasks::replica_lag"),
    ("trace", "telemetry::trace"),
];

/// Extends `filter`, so that a directive for a module's old path applies to its present path.
pub(crate) fn with_old_targets(filter: &Targets) -> Targets {
    let mut added: Vec<(usize, String, LevelFilter)> = Vec::new();
    for (old, new) in MOVED {
        let (old, new) = (format!("raft_node::{old}"), format!("raft_node::{new}"));
        // `Targets` matches by prefix, and lists the longest target first.
        let longest = filter
            .iter()
            .find(|(target, _)| old.starts_with(target) || new.starts_with(target))
            .filter(|(target, _)| !new.starts_with(target));
        added.extend(longest.map(|(target, level)| (target.len(), new.clone(), level)));
        added.extend(filter.iter().filter_map(|(target, level)| {
            let below = target.strip_prefix(&old)?.strip_prefix("::")?;
            Some((target.len(), format!("{new}::{below}"), level))
        }));
    }
    // For equal targets, the last directive wins. So add the translated directives from least to
    // most specific, and the operator's own directives last.
    added.sort_by_key(|(length, ..)| *length);
    Targets::new()
        .with_default(filter.default_level().unwrap_or(LevelFilter::OFF))
        .with_targets(added.into_iter().map(|(_, target, level)| (target, level)))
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
    fn log_filter_matches_a_moved_module_by_its_old_or_new_path() {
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
    fn log_filter_still_matches_startup_and_task_modules_by_their_old_paths() {
        for (target, module) in [
            ("app", "start::import"),
            ("app", "output::exit"),
            ("app::bootstrap", "start::join"),
            ("app::bootstrap", "start::force"),
            ("app::bootstrap::new_cluster", "start::force"),
            ("app::new_cluster", "start::force"),
            ("app::bootstrap::import", "start::import"),
            ("app::bootstrap::restore", "start::restore::archive"),
            ("app::security", "start::security"),
            ("tasks", "app::tasks::survey"),
            ("server::auth", "handlers::auth"),
            ("app::survey", "app::tasks::survey"),
            ("app::tasks", "app::tasks::scrub"),
            ("app::tasks::scrub", "app::tasks::scrub"),
            ("app::scrub", "app::tasks::scrub"),
        ] {
            assert!(logs_debug(&format!("warn,raft_node::{target}=debug"), module), "{target}");
            assert!(!logs_debug(&format!("debug,raft_node::{target}=warn"), module), "{target}");
        }
        assert!(!logs_debug("warn,raft_node::app::bootstrap=debug", "start::security"));
    }

    #[test]
    fn log_level_set_for_a_moved_module_overrides_the_level_of_its_parent() {
        for target in ["app::scrub", "tasks::scrub", "app::tasks::scrub"] {
            let filter = format!("raft_node::app=debug,raft_node::{target}=warn");
            assert!(!logs_debug(&filter, "app::tasks::scrub"), "{target}");
            assert!(logs_debug(&filter, "app::tasks::survey"), "{target}");
        }
    }

    #[test]
    fn table_of_moved_modules_points_only_to_existing_modules() {
        for (_, new) in MOVED {
            let path = Path::new("src").join(new.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{new}");
        }
    }
}
