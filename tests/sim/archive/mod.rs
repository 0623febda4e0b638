//! Seeded simulation of the archive, on tokio's paused clock. Leaders change and crash while bucket
//! requests fail. Every point that the archive lists as restorable must restore to the state that
//! the cluster had at that point.

mod bucket;
mod storage;
mod trust;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use harness::sweep;
use libtest_mimic::{Failed, Trial};
use raft_node::archive::{Error, Target, Window, Writer};
use tokio::runtime::Builder;
use tokio::task::LocalSet;
use world::World;

type Outcome = Result<(), Failed>;

pub fn trials() -> Vec<Trial> {
    macro_rules! trials {
        ($($name:path,)*) => {
            vec![$(Trial::test(concat!("archive::", stringify!($name)), $name)),*]
        };
    }
    trials![
        archive_has_no_gap_after_failovers_and_failed_bucket_requests,
        every_listed_revision_is_restorable_under_all_faults,
        long_outage_is_reported_as_a_gap,
        restore_fails_at_a_lost_or_damaged_object_and_offers_the_nearest_point,
        restore_by_time_is_refused_among_entries_that_were_timestamped_late,
        rolled_back_cluster_begins_another_history,
        emptied_cluster_begins_another_history,
        cluster_begins_a_new_history_when_its_copy_continues_the_old_one,
        verification_replaces_a_damaged_base_snapshot,
        replay_that_differs_from_the_leaders_store_is_reported,
        retention_keeps_its_period_and_the_newest_chain,
        idle_cluster_uploads_only_heartbeats,
        latest_state_needs_only_the_new_key_after_a_rotation,
        archive_log_lists_each_revision_in_the_requested_window_once,
        trust::cluster_without_the_key_uploads_nothing_to_an_encrypted_archive,
        trust::follower_reports_an_error_when_it_lacks_the_archive_encryption_key,
        trust::restore_must_name_a_history_when_two_clusters_share_a_url,
        trust::restore_selects_the_successor_of_a_stopped_cluster_by_default,
        trust::restore_by_time_is_correct_or_refused_after_a_clock_error,
        trust::leader_with_a_clock_far_ahead_expires_no_objects,
        storage::archiver_deletes_expired_objects_even_when_the_bucket_is_full,
        storage::idle_cluster_stays_restorable_under_a_bucket_lifecycle_rule,
        storage::slow_upload_pins_compacted_revisions_only_without_spool_space,
        storage::spooled_upload_is_aborted_and_retried_when_disk_space_is_low,
        storage::list_requests_are_fewer_than_uploads_however_large_the_archive,
    ]
}

fn simulate(seeds: u64, scenario: impl AsyncFn(World)) -> Outcome {
    sweep::seeds(seeds)
        .try_for_each(|seed| run(seed, Box::pin(async { scenario(World::new(seed)).await })))
}

fn run(seed: u64, scenario: Pin<Box<dyn Future<Output = ()> + '_>>) -> Outcome {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
    catch_unwind(AssertUnwindSafe(|| LocalSet::new().block_on(&runtime, scenario))).map_err(|why| {
        let text = why.downcast_ref::<String>().map(String::as_str);
        format!("seed {seed}: {}", text.or(why.downcast_ref().copied()).unwrap_or("a panic")).into()
    })
}

/// Alternates a random member fault with a few writes, `rounds` times. A crashed member restarts
/// from a snapshot at least `log_entries` before the end of the log.
async fn write_under_faults(world: &mut World, rounds: u64, log_entries: u64) {
    for _ in 0..rounds {
        let (id, count) = (world.rng.below(3) as usize, world.rng.below(12));
        match world.rng.below(4) {
            0 => world.elect(id),
            1 => world.crash(id, world.head().index.saturating_sub(log_entries + count)),
            2 => world.cut_off(id),
            _ => world.reconnect(id),
        }
        world.write(count).await;
    }
}

pub fn archive_has_no_gap_after_failovers_and_failed_bucket_requests() -> Outcome {
    simulate(6, async |mut world| {
        world.start_at(0).await;
        world.server.fails_one_in.set(8);
        write_under_faults(&mut world, 25, 1000).await;
        world.server.fails_one_in.set(0);
        world.idle(6).await;
        let ranges = world.check_complete().await;
        assert!(ranges.len() == 1 && ranges[0].from.revision == 1, "{ranges:?}");
        assert_eq!(world.catalogs().await.len(), 1);
    })
}

fn every_listed_revision_is_restorable_under_all_faults() -> Outcome {
    simulate(8, async |mut world| {
        world.feed_bytes = 1500;
        world.settings.retention = Duration::from_secs(30);
        world.settings.interval = Duration::from_millis(world.rng.pick(&[200, 1000]));
        world.start_at(0).await;
        for _ in 0..8 {
            world.server.fails_one_in.set(world.rng.pick(&[0, 1, 5, 30]));
            write_under_faults(&mut world, 8, 0).await;
            assert!(!world.check().await.is_empty(), "the archive has no restorable range");
        }
        world.server.fails_one_in.set(0);
        world.idle(130).await;
        world.check_complete().await;
        assert_eq!(world.catalogs().await.len(), 1);
        assert_eq!(
            (world.report(world.leader).error, world.report(world.leader).lag_ms),
            (None, 0)
        );
    })
}

fn long_outage_is_reported_as_a_gap() -> Outcome {
    simulate(1, async |mut world| {
        world.feed_bytes = 2000;
        world.start_at(0).await;
        for (writes, gaps) in [(30, 0), (200, 1)] {
            world.server.fails_one_in.set(1);
            world.write(writes).await;
            assert!(world.report(0).lag_ms > 5000 && world.report(0).error.is_some());
            world.server.fails_one_in.set(0);
            world.idle(30).await;
            assert_eq!(world.check_complete().await.len() as u64, gaps + 1);
            for report in (0..3).map(|id| world.report(id)) {
                assert_eq!((report.gaps, report.lag_ms, report.error), (gaps, 0, None));
            }
        }
        let (catalog, lost) = (world.newest().await, &world.log[100]);
        let ranges = catalog.ranges();
        for target in [Target::Time(lost.time_ms), Target::Revision(lost.at.revision)] {
            let failure =
                world.restore(&catalog, target).await.expect_err("the target is in the gap");
            assert_eq!((failure.before, failure.after), (Some(ranges[0].to), Some(ranges[1].from)));
        }
    })
}

pub fn restore_fails_at_a_lost_or_damaged_object_and_offers_the_nearest_point() -> Outcome {
    simulate(2, async |mut world| {
        world.start_at(0).await;
        world.write(25).await;
        world.idle(2).await;
        let whole = world.server.objects.take();
        let segments = 1..5;
        for (path, bytes) in whole.iter().take(segments.end).skip(segments.start) {
            for damaged in [None, Some(bytes.slice(1..))] {
                world.server.objects.replace(whole.clone());
                world.server.objects.borrow_mut().remove(path);
                world.check().await;
                world.server.objects.borrow_mut().extend(damaged.map(|cut| (path.clone(), cut)));
                let catalog = world.newest().await;
                let last = &world.log[world.log.len() - 1];
                for target in [Target::Latest, Target::Time(last.time_ms)] {
                    let failure = world.restore(&catalog, target).await.expect_err(path);
                    let nearest = failure.before.expect("the nearest point");
                    for target in
                        [Target::Revision(nearest.revision), Target::Time(nearest.time_ms)]
                    {
                        world.restore(&catalog, target).await.expect("the nearest point restores");
                    }
                }
            }
        }
    })
}

pub fn restore_by_time_is_refused_among_entries_that_were_timestamped_late() -> Outcome {
    simulate(1, async |mut world| {
        world.start_at(0).await;
        for (successor, is_late) in [(1, false), (2, true)] {
            world.server.fails_one_in.set(1);
            if is_late {
                world.cut_off(successor);
            }
            world.write(20).await;
            let (time_ms, index) = (world.now_ms() - 1, world.log.len() - 1);
            world.write(20).await;
            world.elect(successor);
            world.idle(3).await;
            world.server.fails_one_in.set(0);
            world.idle(3).await;
            assert_eq!(world.check_complete().await.len(), 1);
            let restored = world.restore(&world.newest().await, Target::Time(time_ms)).await;
            assert_eq!(restored.ok(), (!is_late).then_some(index));
        }
    })
}

pub fn rolled_back_cluster_begins_another_history() -> Outcome {
    simulate(1, async |mut world| {
        world.start_at(0).await;
        world.write(10).await;
        let saved = world.head().index;
        // Round 1 is a plain restart. Round 2 rolls back and writes other values at the same
        // indexes, terms and revisions. Round 3 rolls back and leaves the log shorter.
        for (values, histories) in [(&["a", "z"][..], 1), (&["b", "z"], 2), (&[], 3)] {
            world.server.fails_one_in.set(1);
            world.start_at(saved).await;
            for value in values {
                world.put(value);
            }
            world.server.fails_one_in.set(0);
            world.idle(3).await;
            assert_eq!(world.catalogs().await.len(), histories);
            world.check_complete().await;
        }
    })
}

fn emptied_cluster_begins_another_history() -> Outcome {
    simulate(1, async |mut world| {
        world.start_at(0).await;
        world.write(10).await;
        world.server.fails_one_in.set(1);
        world.settings.writer = Writer(10);
        world.feed_bytes = 1000;
        world.settings.retention = Duration::from_secs(10);
        world.start_at(0).await;
        let old = world.server.paths("");
        world.write(100).await;
        world.server.fails_one_in.set(0);
        world.write(300).await;
        world.idle(3).await;
        world.check_complete().await;
        assert_eq!(world.catalogs().await.len(), 2);
        assert!(world.server.paths("").starts_with(&old), "the old history has changed");
    })
}

fn cluster_begins_a_new_history_when_its_copy_continues_the_old_one() -> Outcome {
    simulate(1, async |mut world| {
        let mut copy = World::new(1);
        world.start_at(0).await;
        world.write(10).await;
        world.idle(2).await;
        copy.server = Rc::clone(&world.server);
        copy.log.clone_from(&world.log);
        copy.start_at(world.head().index).await;
        copy.write(10).await;
        world.write(30).await;
        world.idle(3).await;
        world.check_complete().await;
        let catalogs = world.catalogs().await;
        assert_eq!(catalogs.len(), 2);
        assert_eq!(copy.restore(&catalogs[0], Target::Latest).await, Ok(copy.log.len() - 1));
    })
}

fn verification_replaces_a_damaged_base_snapshot() -> Outcome {
    simulate(1, async |mut world| {
        for replay_bytes in [u64::MAX, 0] {
            world.settings.replay_bytes = replay_bytes;
            world.start_at(world.head().index).await;
            world.write(10).await;
            world.idle(12).await;
            let report = world.report(0);
            assert!(report.verified_ms.is_some() && report.is_replayed == (replay_bytes > 0));
            let base = world.server.paths(".base").pop().expect("a base snapshot");
            world.server.objects.borrow_mut().insert(base, "garbage".into());
            world.idle(20).await;
            assert!(world.report(0).error.is_some_and(|error| error.contains("damaged")));
            world
                .restore(&world.newest().await, Target::Latest)
                .await
                .expect("a new base snapshot");
            world.idle(20).await;
            assert_eq!(world.report(0).error, None);
        }
        world.server.objects.take();
        world.idle(25).await;
        world.check_complete().await;
    })
}

fn replay_that_differs_from_the_leaders_store_is_reported() -> Outcome {
    simulate(1, async |mut world| {
        world.start_at(0).await;
        world.write(10).await;
        world.corrupt_leader();
        world.elect(0);
        world.idle(3).await;
        let failure = world.restore(&world.newest().await, Target::Latest).await;
        assert!(matches!(failure.expect_err("the hashes differ").error, Error::Mismatch(_)));
        world.idle(12).await;
        assert!(world.report(0).error.is_some_and(|error| error.contains("differs")));
    })
}

fn retention_keeps_its_period_and_the_newest_chain() -> Outcome {
    simulate(1, async |mut world| {
        world.settings.retention = Duration::from_secs(30);
        world.server.forbids_deletion.set(true);
        world.start_at(0).await;
        world.write(400).await;
        assert_eq!((world.check().await[0].from.revision, world.report(0).error), (1, None));
        world.server.forbids_deletion.set(false);
        world.write(100).await;
        let kept_ms = world.now_ms() - world.check().await[0].from.time_ms;
        assert!((30_000..75_000).contains(&kept_ms), "{kept_ms}");
        world.idle(600).await;
        world.check_complete().await;
        let kept_ms = world.now_ms() - world.check().await[0].from.time_ms;
        assert!((30_000..75_000).contains(&kept_ms), "{kept_ms}");
        assert!(world.server.paths("").len() <= 15, "{:?}", world.server.paths(""));
    })
}

fn idle_cluster_uploads_only_heartbeats() -> Outcome {
    simulate(1, async |mut world| {
        world.start_at(0).await;
        world.write(5).await;
        world.idle(15).await;
        let before = world.server.paths("").len();
        world.idle(600).await;
        assert!(world.server.paths("").len() <= before + 10);
        let (catalog, now_ms) = (world.newest().await, world.now_ms());
        assert_eq!(world.restore(&catalog, Target::Time(now_ms - 62_000)).await, Ok(6));
        let future = world.restore(&catalog, Target::Time(now_ms + 1)).await;
        assert!(matches!(future.expect_err("not archived").error, Error::Outside(_)));
    })
}

fn latest_state_needs_only_the_new_key_after_a_rotation() -> Outcome {
    simulate(1, async |mut world| {
        let (old, new) = ("1".repeat(64), "2".repeat(64));
        for file in ["none".to_owned(), format!("{old}\nnone"), format!("{new}\n{old}\nnone")] {
            world.key_file = file;
            world.start_at(world.head().index).await;
            world.write(10).await;
            world.idle(2).await;
        }
        assert_eq!(world.check_complete().await.len(), 1);
        let catalog = world.newest().await;
        world.key_file = new;
        world.restore(&catalog, Target::Latest).await.expect("the new key is sufficient");
        world.key_file = old;
        let failure = world.restore(&catalog, Target::Latest).await.expect_err("the old key");
        assert!(matches!(failure.error, Error::UnknownKey(..)) && failure.before.is_some());
    })
}

fn archive_log_lists_each_revision_in_the_requested_window_once() -> Outcome {
    simulate(3, async |mut world| {
        world.feed_bytes = 4000;
        world.server.forbids_deletion.set(true);
        world.settings.retention = Duration::from_secs(10);
        world.start_at(0).await;
        write_under_faults(&mut world, 20, 1000).await;
        world.idle(3).await;
        let last = world.head().revision;
        assert_eq!(world.changes(Window::default()).await, ((2..=last).collect(), 0));
        for _ in 0..10 {
            let since = world.rng.between(2, last.cast_unsigned()).cast_signed();
            let until = last.min(since + world.rng.below(20).cast_signed());
            let [from, to] = [since, until].map(|revision| Some(Target::Revision(revision)));
            let listed = world.changes(Window { since: from, until: to }).await;
            assert_eq!(listed, ((since..=until).collect(), 0));
        }
        let since = Some(Target::Time(world.now_ms()));
        world.write(10).await;
        world.idle(3).await;
        let before_gap = world.head().revision;
        let after = last + 1..=before_gap;
        assert_eq!(world.changes(Window { since, until: None }).await, (after.collect(), 0));

        world.server.fails_one_in.set(1);
        world.write(400).await;
        world.server.fails_one_in.set(0);
        world.idle(30).await;
        for (until, gaps) in [(before_gap - 1, 0), (before_gap + 1, 1)] {
            let until = Some(Target::Revision(until));
            assert_eq!(world.changes(Window { since, until }).await.1, gaps);
        }
    })
}
