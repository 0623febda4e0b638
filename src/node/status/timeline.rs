//! The latest changes of leader that this member saw, for the console. The log has all events
//! of elections, with details.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::node::clock;
use crate::os::sync::MutexExt;
use crate::raft::Term;

use super::TimelineEvent;

/// Maximum number of events kept.
const EVENTS_MAX: usize = 64;

/// The latest events, such as leader changes, oldest first. Clones of a `Timeline` share one list.
#[derive(Clone, Debug, Default)]
pub struct Timeline(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    events: Mutex<VecDeque<TimelineEvent>>,
    added: Notify,
}

impl Timeline {
    /// Adds an event that happens now.
    pub fn add(&self, term: Term, text: String) {
        let mut events = self.0.events.locked();
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(TimelineEvent { at_ms: clock::unix_ms(), term, text });
        self.0.added.notify_one();
    }

    /// Waits until an event was added since the last wait ended. Only one task may wait.
    pub(crate) async fn added(&self) {
        self.0.added.notified().await;
    }

    /// All retained events.
    pub fn events(&self) -> Vec<TimelineEvent> {
        self.0.events.locked().iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_change_timeline_keeps_only_the_newest_events() {
        let timeline = Timeline::default();
        for term in 0..100 {
            timeline.add(Term(term), format!("event {term}"));
        }
        let events = timeline.events();
        assert_eq!((events.len(), events[0].term), (EVENTS_MAX, Term(36)));
    }
}
