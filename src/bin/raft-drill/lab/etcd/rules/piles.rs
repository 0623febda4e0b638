//! Watches that pile up, because a client opens one more with each fault.

use super::Case;
use super::watches::{finding, has_run};
use crate::lab::check::finding::RISES_PROVED;
use crate::lab::check::{Finding, Rule};
use crate::lab::history::{Ms, Watch};

/// A client gets a warning once its watch count has risen this many times. One rise is not enough:
/// the extra watch may belong to a component that started late.
const RISES_SUSPECT: usize = 2;

impl Case<'_> {
    /// `watches-piled-up`: a client has one more watch of the same keys after each of several
    /// faults.
    ///
    /// `watches` are those of one client and the same keys, until the client's `exit`.
    pub fn pile(&self, watches: &[&Watch], exit: Ms) -> Option<Finding> {
        let open = |at: Ms| {
            let is_open =
                move |watch: &&&Watch| watch.requested < at && watch.ended >= at && has_run(watch);
            watches.iter().filter(is_open)
        };
        let (usual, count) = (open(self.first_fault()).count(), open(exit).count());
        // Report nothing if any open watch was created recently. A watch count that is still
        // growing at the end is not caused by the faults.
        let is_old = |watch: &&Watch| self.served.during(watch.requested..exit) > self.limit / 2;
        if usual == 0 || count < usual + RISES_SUSPECT || !open(exit).all(is_old) {
            return None;
        }
        let (mut level, mut rises) = (usual, Vec::new());
        let (mut follows_failure, mut rises_min) = (false, RISES_SUSPECT);
        for (_, window) in self.windows() {
            let next = open(window.end.min(exit)).count();
            let has_failed = self.has_failed(&watches[0].client, &(window.start..window.end - 1));
            if next > level {
                match (has_failed, follows_failure) {
                    (true, _) => rises.push(window.start),
                    // The client had no error during this fault, so the extra watch may be a late
                    // effect of the previous fault. Because of this doubt, require the higher
                    // number of rises before reporting a leak.
                    (false, true) => rises_min = RISES_PROVED,
                    (false, false) => return None,
                }
                level = next;
            }
            follows_failure = has_failed;
        }
        let what = format!(
            "The client had {usual} of these watches before the faults, and {count} after them. \
             The number rose after {} of the faults.",
            rises.len()
        );
        let doubt = (rises.len() < RISES_PROVED).then_some("the extra watches may be intended");
        (rises.len() >= rises_min)
            .then(|| finding(Rule::WatchesPiledUp, watches[0], rises[0], what, doubt))
    }
}
