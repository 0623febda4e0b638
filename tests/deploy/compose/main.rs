//! Tests the compose file with the commands that users type: `docker stop`, `docker pause`,
//! `docker network disconnect`, and the procedures of the manual. Crashes and changes of the
//! membership are steps of the game day; `tests/cluster` has their variants.

#![allow(clippy::print_stdout, reason = "the tests print their results")]

mod address;
mod exits;
mod faults;
mod game_day;
mod lab;
mod manual;
mod procedures;
mod tls;

use harness::compose::{Test, run_suite};

const TESTS: [(&str, Test); 14] = [
    ("stopped_leader_is_replaced_and_rejoins", |c| Box::pin(faults::STOP.of_the_leader(c))),
    ("paused_leader_is_replaced_and_rejoins", |c| Box::pin(faults::PAUSE.of_the_leader(c))),
    ("paused_follower_causes_no_election", |c| Box::pin(faults::PAUSE.of_a_follower(c))),
    ("partitioned_leader_is_replaced_and_rejoins", |c| Box::pin(faults::CUT.of_the_leader(c))),
    ("partitioned_follower_causes_no_election", |c| Box::pin(faults::CUT.of_a_follower(c))),
    // The following tests each start a new cluster. They run last, because they use up member ids.
    ("docker_stops_restarting_a_member_that_cannot_start", |c| Box::pin(exits::docker_gives_up(c))),
    ("a_game_day_loses_no_write_and_health_is_right", |c| Box::pin(game_day::every_step(c))),
    ("a_member_moves_to_another_address", |c| Box::pin(address::changed(c))),
    ("membership_commands_work_as_written", |c| Box::pin(manual::grow_shrink_replace(c))),
    ("the_tutorial_works_as_written", |c| Box::pin(procedures::tutorial(c))),
    ("runbooks_backup_and_recovery_work_as_written", |c| Box::pin(procedures::as_written(c))),
    ("archive_restore_works_as_written", |c| Box::pin(async { procedures::archive_as_written(c) })),
    ("tls_setup_works_as_written", |c| Box::pin(tls::started_by_the_manual(c))),
    ("the_lab_runs_as_one_container", |c| Box::pin(lab::in_one_container(c))),
];

fn main() {
    run_suite(&TESTS);
}
