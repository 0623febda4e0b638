//! Counts of what happened in one run or in many, which show that the runs were not idle.

/// Declares the counts once: their names, their sum, their report.
macro_rules! counts {
    ($($(#[$meta:meta])* $name:ident,)*) => {
        /// Counts of what happened.
        #[derive(Clone, Debug, Default)]
        pub struct Stats {
            $($(#[$meta])* pub $name: u64,)*
        }

        impl Stats {
            /// Adds those of another run.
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
    /// Of the writes and reads, those that a replica answered.
    replica_answers,
    /// Transfers of leadership that a priority asked for.
    priority_transfers,
    /// Leases granted.
    leases_granted,
    /// Keep-alives answered.
    leases_kept,
    /// Leases that expired.
    leases_expired,
    /// Requests that were denied permission.
    denied,
    /// Requests refused since users or roles had changed, to be made again.
    outdated,
    /// Watches that were cancelled or refused for lack of permission.
    watches_denied,
    /// Watches begun.
    watches_opened,
    /// Responses that they were given.
    watch_responses,
    /// Watches that ended since their history was compacted.
    watches_compacted,
    /// Events that were compared with the log.
    events_checked,
    /// Operations in the histories that were checked.
    operations_checked,
    /// Histories for which the search gave up.
    searches_undecided,
    /// States of two members at one index that were compared.
    states_compared,
    /// Requests to a member that was down.
    refused_requests,
    /// Requests that failed.
    failed_requests,
    /// Requests whose answer nobody waited for.
    given_up,
    /// Messages sent.
    messages,
    /// Messages lost at random.
    lost,
    /// Messages that a cut or broken link swallowed.
    cut,
    /// Messages that came twice.
    duplicated,
    /// Messages that were overtaken.
    reordered,
    /// Frames damaged.
    corrupted,
    /// Damaged frames that the gate itself refused.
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
    /// Clocks that jumped or went wrong.
    clock_faults,
    /// Symmetric partitions.
    partitions,
    /// One-way partitions.
    one_way,
    /// Bridges.
    bridges,
    /// Slow links.
    slow_links,
    /// Broken connections.
    disconnects,
    /// Members that nobody could dial.
    refusals,
    /// Messages sent on a connection that their receiver dialled.
    sent_back,
    /// Slow disks.
    slow_disks,
    /// Hung disks.
    hung_disks,
    /// Errors of writes, syncs and names.
    write_errors,
    /// Errors of reads.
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
    /// Members that lost their disk and were taken back.
    rejoined,
    /// Members that were fully rebuilt.
    rebuilt,
    /// Runs with such a member.
    rebuilt_seeds,
    /// Messages from a data directory that another one has replaced.
    old_directories,
    /// Last groups that never arrived, which no log can notice.
    tails_lost,
    /// Batches that a driver wrote itself.
    written_at_once,
    /// Batches that a driver applied itself.
    applied_at_once,
    /// Snapshots written.
    snapshots_saved,
    /// Snapshots that could not be written.
    snapshots_failed,
    /// Snapshots sent.
    snapshots_sent,
    /// Transfers of snapshots that broke off.
    transfers_broken,
    /// Snapshots installed.
    snapshots_installed,
    /// Transfers of leadership asked for.
    transfers_asked,
    /// Runs whose members come and go.
    changing_seeds,
    /// Changes of the membership asked for.
    changes_asked,
    /// Changes that were reported as done.
    changes_done,
    /// Changes refused for certain.
    changes_refused,
    /// Changes with an unknown outcome.
    changes_open,
    /// Configurations committed.
    configurations,
    /// Of those, joint ones.
    configurations_joint,
    /// Members that were told of their removal, and stopped.
    members_removed,
    /// Removed members that were started again.
    members_revived,
    /// Messages between members that are not each other's peers.
    strangers,
    members_named,
}

impl Stats {
    /// Simulated hours.
    pub fn hours(&self) -> f64 {
        self.simulated_ms as f64 / 3_600_000.0
    }
}
