//! Tests the image, and the cluster that the README's quick start makes of it.

#![allow(clippy::print_stdout, reason = "the tests print their results")]

mod advice;
mod backup;
mod build;
mod included;
mod lab;
mod ports;
mod start;
mod walk;

use harness::compose::{Test, health, run_suite};

const TESTS: [(&str, Test); 12] = [
    ("all_are_healthy_and_node1_leads_within_8_s", |c| Box::pin(start::in_time(c))),
    ("containers_have_minimal_privileges", |c| Box::pin(start::confined(c))),
    ("image_contains_raft_drill", |c| Box::pin(start::tool_of_the_image(c))),
    ("every_member_serves_node_registration", |c| Box::pin(start::node_registration(c))),
    ("health_probes_report_the_actual_state", |c| Box::pin(health::all_probes_agree(c))),
    ("advised_commands_are_right_in_a_container_and_on_the_host", |c| {
        Box::pin(advice::advised_commands_work(c))
    }),
    ("backup_needs_no_etcdctl_on_the_host", |c| Box::pin(backup::is_saved_by_the_image(c))),
    ("variables_move_published_ports_that_are_in_use", |c| Box::pin(ports::moved(c))),
    ("readme_quick_start_works_twice_in_a_row", |c| Box::pin(walk::twice(c))),
    ("included_cluster_serves_a_client_that_follows_the_member_list", |_| {
        Box::pin(included::client_follows_the_member_list_in_two_projects_at_once())
    }),
    ("lab_replaces_the_etcd_of_a_compose_file_and_removes_its_containers", |_| {
        Box::pin(async { lab::replaces_etcd_and_removes_its_containers() })
    }),
    ("image_is_built_once_and_never_pulled", |c| {
        Box::pin(async { build::once_and_without_registry(c) })
    }),
];

fn main() {
    run_suite(&TESTS);
}
