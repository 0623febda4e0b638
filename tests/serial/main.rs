//! Tests of real processes that check a duration, or that no election happens. Each needs the
//! machine alone, so they run one at a time, and `.ci/run` runs nothing beside them.

mod console;
mod contacts;
mod elections;
mod hung_disks;
mod idle;
mod leases;
mod membership;
mod memory;
mod s3;
mod stops;
mod users;

use harness::trials::{block_on, serial_arguments};
use libtest_mimic::Trial;

/// Builds the list of trials. A test marked `needs "tool"` is ignored by default, and the output
/// names the tool.
macro_rules! trials {
    ($($module:ident::$test:ident $(needs $tool:literal)?,)*) => {
        vec![$(
            Trial::test(concat!(stringify!($module), "::", stringify!($test)), || {
                block_on($module::$test());
                Ok(())
            })
            $(.with_ignored_flag(true).with_kind(concat!("needs ", $tool)))?
        ),*]
    };
}

fn main() {
    let trials = trials![
        console::timeline_shows_a_leader_crash_within_a_second needs "chromedriver",
        contacts::peers_report_frozen_or_dead_member_within_a_second,
        contacts::followers_stay_in_contact_while_idle,
        contacts::leader_reports_match_index_of_dead_follower,
        elections::a_host_that_stalls_causes_no_election,
        hung_disks::keep_alives_go_on_at_a_leader_or_a_follower_whose_disk_hangs needs "root",
        hung_disks::freezing_all_idle_disks_costs_no_lease_and_no_election needs "root",
        hung_disks::watch_and_wait_for_a_lock_leave_a_member_whose_disk_hangs needs "root",
        idle::idle_cluster_stays_within_its_limit_of_peer_messages_per_second,
        leases::lease_survives_failover_and_expires_without_keep_alive,
        leases::thawed_leader_revokes_no_lease_renewed_at_successor,
        membership::a_cluster_grows_to_five_and_shrinks_to_three_under_load,
        membership::removed_leader_transfers_leadership_and_exits,
        memory::memory_and_gauges_shrink_after_compaction,
        s3::loss_of_all_disks_loses_at_most_two_upload_intervals_of_writes needs "weed and curl",
        s3::deleted_prefix_is_found_and_undone_under_load needs "weed and curl",
        s3::etcd_starts_from_archived_state_before_a_deletion needs "weed, curl and etcd",
        stops::start_and_planned_stop_log_few_lines,
        stops::stopped_leader_transfers_leadership_without_election_timeout,
        stops::member_without_quorum_stops_within_grace_period,
        stops::graceful_stop_of_a_peer_is_logged_as_info_and_a_crash_as_a_warning,
        users::regularly_used_auth_token_stays_valid_beyond_its_ttl_and_after_a_crash,
    ];
    libtest_mimic::run(&serial_arguments(), trials).exit();
}
