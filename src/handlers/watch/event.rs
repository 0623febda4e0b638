//! Events that several watches share.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::kv::Event;

/// An event with its cached encodings. Watches share the event, so each encoding is computed once.
#[derive(Debug)]
pub struct SharedEvent {
    event: Event,
    /// The encodings without and with the previous state of the key.
    forms: [OnceLock<Bytes>; 2],
}

impl SharedEvent {
    /// Prepares an event for sharing.
    pub fn new(event: Event) -> Arc<Self> {
        Arc::new(Self { event, forms: Default::default() })
    }

    /// The event encoded by `encode`, with the previous state of the key if `prev_kv`. All callers
    /// must pass the same `encode`, since the result is stored.
    pub(crate) fn encoded(&self, prev_kv: bool, encode: fn(&Event, bool) -> Bytes) -> &Bytes {
        let with_before = prev_kv && self.event.prev_kv.is_some();
        self.forms[usize::from(with_before)].get_or_init(|| encode(&self.event, with_before))
    }
}

impl Deref for SharedEvent {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.event
    }
}
