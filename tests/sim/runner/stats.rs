//! Event counters for one run or many. They show which situations the runs have exercised.

/// Defines `Stats` from a list of counters, with methods to sum and to list them.
macro_rules! counts {
    ($($(#[$meta:meta])* $name:ident,)*) => {
        /// Counts of what happened.
        #[derive(Clone, Debug, Default)]
        pub struct Stats {
            $($(#[$meta])* pub $name: u64,)*
        }

        impl Stats {
            /// Adds the counters of another run.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }

            /// Every count with its name.
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }
        }
    };
}

counts! {
    /// Runs.
    seeds,
    /// Simulated time of the cluster, in milliseconds.
    simulated_ms,
    /// Events dispatched.
    events,
    /// Elections won.
    elections,
    /// Entries committed.
    commits,
    /// Writes answered.
    writes,
    /// Reads answered.
    reads,
    /// Writes and reads that a replica answered.
    replica_answers,
    /// Leadership transfers requested because of priorities.
    priority_transfers,
    /// Leases granted.
    leases_granted,
    /// Keep-alives answered.
    leases_kept,
    /// Leases that expired.
    leases_expired,
    /// Requests that were denied permission.
    denied,
    /// Requests refused because they were checked against stale users or roles.
    outdated,
    /// Watches that were cancelled or refused for lack of permission.
    watches_denied,
    /// Watches opened.
    watches_opened,
    /// Responses that watches received.
    watch_responses,
    /// Watches that ended since their history was compacted.
    watches_compacted,
    /// Watch events that were compared with the log.
    events_checked,
    /// Operations in the histories that were checked.
    operations_checked,
    /// Histories for which the linearizability search gave up.
    searches_undecided,
    /// Comparisons of members' states at the same index.
    states_compared,
    /// Requests to a member that was down.
    refused_requests,
    /// Requests that failed.
    failed_requests,
    /// Requests on which the client timed out.
    given_up,
    /// Messages sent.
    messages,
    /// Messages lost at random.
    lost,
    /// Messages dropped by a cut or broken link.
    cut,
    /// Messages that came twice.
    duplicated,
    /// Messages that were overtaken.
    reordered,
    /// Frames damaged.
    corrupted,
    /// Damaged frames that the decoder rejected.
    refused,
    /// Frames encoded and decoded.
    encoded,
    /// Members started.
    starts,
    /// Starts that failed.
    starts_failed,
    /// Processes killed.
    kills,
    /// Processes that lost their power.
    power_cuts,
    /// Processes stopped.
    stops,
    /// Processes paused.
    pauses,
    /// Clocks that jumped or ran at the wrong rate.
    clock_faults,
    /// Symmetric partitions.
    partitions,
    /// One-way partitions.
    one_way,
    /// Partitions in which one member still reached both sides.
    bridges,
    /// Slow links.
    slow_links,
    /// Broken connections.
    disconnects,
    /// Faults that refused all inbound connections of a member.
    refusals,
    /// Messages sent on a connection that their receiver dialled.
    sent_back,
    /// Slow disks.
    slow_disks,
    /// Hung disks.
    hung_disks,
    /// Injected errors of writes, syncs, renames and removals.
    write_errors,
    /// Injected read errors.
    read_errors,
    /// Full disks.
    disks_full,
    /// Times that a log writer began to wait for disk space.
    writes_held,
    /// Bits flipped.
    bits_rotten,
    /// Writes lost.
    writes_lost,
    /// Writes misdirected.
    writes_misdirected,
    /// Directories emptied.
    wipes,
    /// Processes that ended because their disk failed.
    ended_by_disk,
    /// Damage that a member found at its start.
    damage_found,
    /// Members that lost their disk and were readmitted.
    rejoined,
    /// Members that were fully rebuilt.
    rebuilt,
    /// Runs in which a member was rebuilt.
    rebuilt_seeds,
    /// Messages rejected because the sender's data directory had been replaced.
    old_directories,
    /// How often a log lost its last group commit. A log cannot detect such a loss.
    tails_lost,
    /// Batches that a driver wrote inline.
    written_at_once,
    /// Batches that a driver applied inline.
    applied_at_once,
    /// Snapshots written.
    snapshots_saved,
    /// Snapshots that could not be written.
    snapshots_failed,
    /// Snapshots sent.
    snapshots_sent,
    /// Snapshot transfers that failed.
    transfers_broken,
    /// Snapshots installed.
    snapshots_installed,
    /// Leadership transfers requested by an operator.
    transfers_asked,
    /// Runs with membership changes.
    changing_seeds,
    /// Membership changes requested.
    changes_asked,
    /// Membership changes that were reported as done.
    changes_done,
    /// Membership changes that were definitely refused.
    changes_refused,
    /// Changes with an unknown outcome.
    changes_open,
    /// Configurations committed.
    configurations,
    /// Joint configurations committed.
    configurations_joint,
    /// Members that were told of their removal, and stopped.
    members_removed,
    /// Removed members that were started again.
    members_revived,
    /// Messages between members that are not each other's peers.
    strangers,
    /// Members that an operator restarted with the current member list.
    members_named,
}

impl Stats {
    /// Simulated hours.
    pub fn hours(&self) -> f64 {
        self.simulated_ms as f64 / 3_600_000.0
    }
}
