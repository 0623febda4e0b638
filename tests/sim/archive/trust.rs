//! Tests with missing encryption keys, a second cluster and wrong clocks. A restore must return the
//! requested state or be refused. The simulated bucket also panics if an unencrypted object follows
//! an encrypted one.

use std::rc::Rc;
use std::time::Duration;

use raft_node::archive::{Error, Target, Writer, select};

use super::world::World;
use super::{Outcome, simulate};

fn reports(world: &World, id: usize, words: &str) -> bool {
    world.report(id).error.is_some_and(|error| error.contains(words))
}

pub fn cluster_without_the_key_uploads_nothing_to_an_encrypted_archive() -> Outcome {
    simulate(1, async |mut world| {
        let key = "1".repeat(64);
        world.key_file.clone_from(&key);
        world.start_at(0).await;
        world.write(10).await;
        world.idle(2).await;
        let objects = world.server.paths("");
        "none".clone_into(&mut world.key_file);
        // The cases are: a restart, rolled-back volumes, emptied volumes, and a restored or forced
        // cluster.
        for (index, writer, cluster_id) in [(11, 1, 7), (5, 1, 7), (0, 10, 7), (0, 20, 8)] {
            world.settings.writer = Writer(writer);
            world.settings.cluster_id = cluster_id;
            world.start_at(index).await;
            world.write(30).await;
            assert_eq!(world.server.paths(""), objects);
            assert!(reports(&world, 0, "uploads are suspended") && world.report(0).lag_ms > 0);
        }
        world.server.expects_plain_text.set(true);
        // Turn encryption off explicitly, and then restart without any key.
        for file in [format!("none\n{key}"), "none".to_owned()] {
            world.key_file = file;
            world.start_at(world.head().index).await;
            world.write(5).await;
            world.idle(2).await;
            world.check_complete().await;
        }
    })
}

pub fn follower_reports_an_error_when_it_lacks_the_archive_encryption_key() -> Outcome {
    simulate(1, async |mut world| {
        let (key, other) = ("1".repeat(64), "2".repeat(64));
        world.key_file.clone_from(&key);
        world.start_at(0).await;
        for (file, differs) in
            [(other.clone(), true), (format!("{other}\n{key}"), false), ("none".to_owned(), true)]
        {
            world.key_file = file;
            world.crash(1, 0);
            world.write(5).await;
            world.idle(15).await;
            assert_eq!(reports(&world, 1, "keys differ"), differs);
            assert_eq!((world.report(0).error, world.report(2).error), (None, None));
        }
    })
}

/// Makes `second` resemble a cluster restored from `first` with a revision bump: it gets another
/// cluster id, higher revisions, and the same bucket.
async fn restored_from(first: &World, mut second: World) -> World {
    second.settings.cluster_id = 8;
    second.settings.writer = Writer(10);
    second.start_at(0).await;
    while second.head().revision < first.head().revision + 100 {
        second.put("bump");
    }
    second.server = Rc::clone(&first.server);
    second
}

pub fn restore_must_name_a_history_when_two_clusters_share_a_url() -> Outcome {
    simulate(1, async |mut production| {
        let staging = World::new(2);
        production.start_at(0).await;
        production.write(10).await;
        let mut staging = restored_from(&production, staging).await;
        // Hide the obvious signs that both clusters wrote at the same time. A short retention
        // deletes the staging cluster's oldest objects, and a clock that is an hour ahead shifts
        // its timestamps.
        staging.settings.retention = Duration::from_secs(30);
        (0..3).for_each(|id| staging.set_clock(id, 3600));
        let copied = production.head().revision;
        staging.start_at(staging.head().index).await;
        for _ in 0..15 {
            production.write(4).await;
            staging.write(4).await;
        }
        assert!([&production, &staging].iter().all(|world| reports(world, 0, "another cluster")));
        let catalogs = staging.catalogs().await;
        let selected = select(&catalogs, Target::Revision(copied), None)
            .expect("the revision precedes the overlap");
        assert_eq!(selected.history, catalogs[0].history);

        drop(production);
        staging.idle(500).await;
        assert_eq!(staging.report(0).error, None);
        let (catalogs, now_ms) = (staging.catalogs().await, staging.now_ms() + 3_600_000);
        let revision = staging.head().revision;
        for target in [Target::Latest, Target::Time(now_ms - 20_000), Target::Revision(revision)] {
            let failure = select(&catalogs, target, None).expect_err("the history is ambiguous");
            assert!(matches!(failure.error, Error::Ambiguous(..)), "{failure}");
        }
        let named = select(&catalogs, Target::Latest, Some("2")).expect("a named history");
        assert_eq!(staging.restore(named, Target::Latest).await, Ok(staging.log.len() - 1));
    })
}

pub fn restore_selects_the_successor_of_a_stopped_cluster_by_default() -> Outcome {
    simulate(1, async |mut lost| {
        let successor = World::new(2);
        lost.start_at(0).await;
        lost.write(10).await;
        let mut successor = restored_from(&lost, successor).await;
        drop(lost);
        successor.idle(1).await;
        successor.start_at(successor.head().index).await;
        successor.write(60).await;
        successor.idle(2).await;
        assert_eq!(successor.report(0).error, None);
        let catalogs = successor.catalogs().await;
        let chosen = select(&catalogs, Target::Latest, None).expect("the successor");
        assert_eq!(successor.restore(chosen, Target::Latest).await, Ok(successor.log.len() - 1));
    })
}

/// The leader's clock is wrong for less time than the size of its error: for example, it is 12 s
/// off for less than 12 s. Errors that last longer are not tested. A restore cannot detect them,
/// because the timestamps around some target times would look normal.
pub fn restore_by_time_is_correct_or_refused_after_a_clock_error() -> Outcome {
    simulate(24, async |mut world| {
        world.settings.interval = Duration::from_millis(world.rng.pick(&[300, 1000, 5000]));
        world.start_at(0).await;
        let from_ms = world.now_ms();
        world.write(100).await;
        let error_s: i64 = world.rng.pick(&[-3600, -20, -12, 12, 20, 3600]);
        let (wrong, wrong_from_ms) = (world.rng.below(2) as usize, world.now_ms());
        world.set_clock(wrong, error_s);
        if world.rng.below(2) == 0 {
            // Remove the archive's base snapshot from the bucket for a moment, so that the next
            // leader writes a new one.
            let base = world.server.paths(".base").pop().expect("a base snapshot");
            let kept = world.server.objects.borrow_mut().remove_entry(&base);
            world.put("before the base");
            world.elect(wrong);
            world.idle(1).await;
            world.server.objects.borrow_mut().extend(kept);
        } else if wrong != world.leader {
            world.elect(wrong);
        }
        let count = world.rng.between(1, 12);
        world.write(count).await;
        world.set_clock(wrong, 0);
        let wrong_to_ms = world.now_ms();
        world.write(150).await;
        let (to_ms, mut refused) = (world.now_ms(), 0);
        world.put("after the last target");
        world.idle(11).await;
        let catalog = world.newest().await;
        let doubtful = wrong_from_ms.saturating_add_signed(error_s.min(0) * 1000 - 1000)
            ..wrong_to_ms
                .saturating_add_signed((error_s.max(0) + error_s.abs().min(65)) * 1000 + 1000);
        for time_ms in (from_ms..to_ms).step_by(700) {
            let Err(failure) = world.restore(&catalog, Target::Time(time_ms)).await else {
                continue;
            };
            refused += 1;
            assert!(doubtful.contains(&time_ms), "{time_ms} is not in {doubtful:?}: {failure}");
            let Error::ClockRanBackwards(low, high) = failure.error else { continue };
            for revision in [low, high] {
                world
                    .restore(&catalog, Target::Revision(revision))
                    .await
                    .expect("the suggested revision restores");
            }
        }
        assert!(refused > 0, "no restore was refused despite the wrong clock");
    })
}

pub fn leader_with_a_clock_far_ahead_expires_no_objects() -> Outcome {
    simulate(1, async |mut world| {
        world.settings.retention = Duration::from_secs(100);
        world.start_at(0).await;
        world.write(280).await;
        assert!(world.server.paths(".base").len() > 1, "the test needs a chain that could expire");
        world.set_clock(1, 8 * 24 * 3600);
        world.elect(1);
        world.write(60).await;
        assert!(world.report(1).verified_ms.is_some());
        world.restore(&world.newest().await, Target::Revision(2)).await.expect("still retained");
        // Once the clock is corrected, objects with future timestamps must not block expiry.
        world.set_clock(1, 0);
        let revision = world.head().revision;
        world.write(900).await;
        assert!(world.newest().await.ranges()[0].from.revision >= revision);
    })
}
