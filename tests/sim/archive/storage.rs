//! Tests the archive with buckets that are full, are slow, have a lifecycle rule, or charge per
//! request.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use raft_node::archive::Target;
use raft_node::kv::{Command, CompactionRequest, PutRequest};

use super::world::World;
use super::{Outcome, simulate};

pub fn archiver_deletes_expired_objects_even_when_the_bucket_is_full() -> Outcome {
    simulate(3, async |mut world| {
        // With the smaller size, the buffer of entries awaiting upload overflows while the bucket
        // is full. That leaves a gap, after which the archive needs a new base snapshot.
        world.feed_bytes = world.rng.pick(&[2000, 1 << 20]);
        world.settings.retention = Duration::from_secs(40);
        world.server.forbids_deletion.set(true);
        world.start_at(0).await;
        world.write(300).await;
        world.server.capacity_bytes.set(world.server.size_bytes());
        world.write(100).await;
        assert!(world.report(0).error.is_some_and(|error| error.contains("no space")));
        world.server.forbids_deletion.set(false);
        world.idle(60).await;
        assert!(world.check_complete().await[0].from.revision > 1);
        assert_eq!((world.report(0).error, world.report(0).lag_ms), (None, 0));
    })
}

pub fn idle_cluster_stays_restorable_under_a_bucket_lifecycle_rule() -> Outcome {
    simulate(1, async |mut world| {
        // Follow the manual: the lifecycle rule's age limit exceeds the retention by more than the
        // maximum age of a base snapshot.
        world.settings.retention = Duration::from_mins(2);
        world.server.lifetime.set(Duration::from_mins(4));
        world.server.forbids_deletion.set(true);
        world.start_at(0).await;
        world.write(10).await;
        let index = world.log.len() - 1;
        for _ in 0..40 {
            world.idle(20).await;
            let oldest_ms = (world.now_ms() - 120_000).max(world.log[index].time_ms + 1);
            let restored = world.restore(&world.newest().await, Target::Time(oldest_ms)).await;
            assert_eq!((restored, world.report(0).error), (Ok(index), None));
        }
    })
}

/// Overwrites 30 keys with 1 kB each, and compacts.
fn overwrite(world: &mut World) {
    let term = world.head().term;
    for key in 0..30_u8 {
        let value: Bytes = (0..1000).map(|_| world.rng.next() as u8).collect();
        let put = PutRequest { key: vec![1, key].into(), value, ..PutRequest::default() };
        world.commit(term, Some(Command::Put(put)));
    }
    let revision = world.head().revision;
    world.commit(term, Some(Command::Compact(CompactionRequest { revision })));
}

/// Starts an archive whose first base snapshot has several parts. Each takes a minute to upload.
async fn start_slowly(world: &mut World) {
    world.feed_bytes = 200_000;
    world.server.fails_one_in.set(1);
    world.start_at(0).await;
    for key in 0..3_u8 {
        let (key, value) = (vec![0, key].into(), vec![key; 70_000].into());
        world.commit(1, Some(Command::Put(PutRequest { key, value, ..PutRequest::default() })));
    }
    overwrite(world);
    world.server.part_delay.set(Duration::from_mins(1));
    world.server.fails_one_in.set(0);
    world.idle(5).await;
}

pub fn slow_upload_pins_compacted_revisions_only_without_spool_space() -> Outcome {
    // During its upload, the base snapshot is spooled on disk or in memory. If neither has room,
    // the upload reads from the store, which pins compacted revisions.
    for (disk_bytes, memory_bytes, is_pinned) in
        [(u64::MAX, 0, false), (0, u64::MAX, false), (0, 0, true)]
    {
        simulate(1, async |mut world| {
            world.free_disk_bytes.set(disk_bytes);
            world.settings.replay_bytes = memory_bytes;
            start_slowly(&mut world).await;
            let before_bytes = world.leader_bytes();
            for _ in 0..4 {
                overwrite(&mut world);
                world.idle(2).await;
            }
            assert!(world.server.paths(".base").is_empty());
            assert_eq!(world.leader_bytes() > before_bytes + 60_000, is_pinned);
            world.idle(300).await;
            let latest = world.restore(&world.newest().await, Target::Latest).await;
            assert_eq!(latest, Ok(world.log.len() - 1));
        })?;
    }
    Ok(())
}

pub fn spooled_upload_is_aborted_and_retried_when_disk_space_is_low() -> Outcome {
    simulate(1, async |mut world| {
        start_slowly(&mut world).await;
        for (free_bytes, is_aborted) in [(600_000, false), (400_000, true)] {
            world.free_disk_bytes.set(free_bytes);
            world.idle(3).await;
            let error = world.report(0).error;
            assert_eq!(error.is_some_and(|error| error.contains("disk space")), is_aborted);
        }
        world.idle(300).await;
        let latest = world.restore(&world.newest().await, Target::Latest).await;
        assert_eq!(latest, Ok(world.log.len() - 1));
    })
}

/// Counts the uploads and the list requests of one hour with default settings. Before that hour,
/// the cluster archives `earlier` segments and then a new base snapshot.
async fn requests(world: &mut World, earlier: u64, is_idle: bool) -> (u64, u64) {
    world.settings.interval = Duration::from_secs(5);
    world.settings.retention = Duration::from_hours(7 * 24);
    world.settings.verify_interval = Duration::from_hours(6);
    let write = async |world: &mut World, segments: u64| {
        for _ in 0..segments {
            if !is_idle {
                world.commit(world.head().term, None);
            }
            world.idle(5).await;
        }
    };
    world.start_at(0).await;
    write(world, earlier).await;
    world.key_file = format!("{}\nnone", "1".repeat(64));
    world.start_at(world.head().index).await;
    write(world, 60).await;
    world.server.puts.set(0);
    world.server.listings.set(0);
    write(world, 720).await;
    (world.server.puts.get(), world.server.listings.get())
}

pub fn list_requests_are_fewer_than_uploads_however_large_the_archive() -> Outcome {
    let counts = RefCell::new(Vec::new());
    for (earlier, is_idle) in [(0, false), (1500, false), (0, true)] {
        simulate(1, async |mut world| {
            // Use small listing pages, so that the earlier segments fill many pages.
            world.server.page_names.set(100);
            let (uploads, listings) = requests(&mut world, earlier, is_idle).await;
            assert!(listings < uploads, "{uploads} uploads, {listings} listings");
            counts.borrow_mut().push(listings);
        })?;
    }
    let counts = counts.into_inner();
    assert!(counts[1] <= counts[0] + 5, "{counts:?}");
    Ok(())
}
