//! Encodes watch responses, and sends them frame by frame as the client's socket takes them.
//!
//! A small event is encoded once for all watches that receive it in the same form, and each
//! response copies those bytes. A large event is copied from the store piece by piece. So a
//! response of any size needs only one frame of memory.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, message};
use tonic::Status;

use crate::api::ANSWER_BYTES_MAX;
use crate::handlers::{Error, SharedEvent};
use crate::kv;
use crate::proto::frame::{self, HEAD_BYTES};
use crate::proto::{etcdserverpb as pb, mvccpb};

use super::convert;
use super::encode::encode_key_value;
use super::error::to_status;

/// The field `events` of a `WatchResponse`, which comes last.
const EVENTS: u32 = 11;

/// The fields `kv` and `prev_kv` of an `Event`.
const KV: u32 = 2;
const PREV_KV: u32 = 3;

/// The target size of an outgoing frame of watch responses. It is reduced if memory is short.
pub(super) const FRAME_BYTES: usize = 128 << 10;

/// An event of at least this size is written piece by piece, and its encoding is not shared.
const LARGE_BYTES: usize = 8 << 10;

/// Consecutive events of a response.
#[derive(Clone, Debug)]
pub(crate) struct Events {
    all: Arc<[Arc<SharedEvent>]>,
    /// The indexes of the selected events within `all`.
    places: Range<usize>,
    /// Whether the events are encoded with their previous values.
    prev_kv: bool,
}

impl Events {
    pub(crate) fn new(all: Arc<[Arc<SharedEvent>]>, prev_kv: bool) -> Self {
        let places = 0..all.len();
        Self { all, places, prev_kv }
    }

    /// The length of these events in a response.
    pub(crate) fn encoded_len(&self) -> u64 {
        self.all[self.places.clone()].iter().map(|event| field_len(event, self.prev_kv)).sum()
    }

    /// Splits the events into parts of about `bytes_max` bytes. Returns at least one part.
    pub(crate) fn split(self, bytes_max: usize) -> VecDeque<Self> {
        let Self { all, places, prev_kv } = self;
        let mut parts = VecDeque::new();
        let (mut begin, mut bytes) = (places.start, 0);
        for place in places.clone() {
            let event_bytes = field_len(&all[place], prev_kv);
            if place > begin && bytes + event_bytes > bytes_max as u64 {
                parts.push_back(Self { all: Arc::clone(&all), places: begin..place, prev_kv });
                begin = place;
                bytes = 0;
            }
            bytes += event_bytes;
        }
        parts.push_back(Self { all, places: begin..places.end, prev_kv });
        parts
    }
}

/// Writes messages into frames.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    /// The events of the current message that are not written yet.
    events: Option<Events>,
    /// The unwritten rest of a large event. It is written before `events`.
    pieces: VecDeque<Bytes>,
}

impl Writer {
    /// Begins a message whose events total `events_len` bytes. The caller then [adds](Self::add)
    /// those events. The previous message must have been written completely.
    pub(crate) fn begin(
        &mut self,
        head: &pb::WatchResponse,
        events_len: u64,
        frame: &mut Vec<u8>,
    ) -> Result<(), Status> {
        assert!(self.events.is_none() && self.pieces.is_empty(), "unfinished message: {self:?}");
        let len = head.encoded_len() as u64 + events_len;
        let Some(len) = u32::try_from(len).ok().filter(|len| *len as usize <= ANSWER_BYTES_MAX)
        else {
            return Err(to_status(Error::ResponseTooLarge));
        };
        frame.reserve(HEAD_BYTES + (FRAME_BYTES + LARGE_BYTES).min(len as usize));
        frame.put_slice(&frame::head(len));
        head.encode_raw(frame);
        Ok(())
    }

    /// Adds the next events of the current message.
    pub(crate) fn add(&mut self, events: Events) {
        self.events = Some(events);
    }

    /// Writes events until `frame` has about `bytes_max` bytes. False if there is no room for more.
    pub(crate) fn fill(&mut self, frame: &mut Vec<u8>, bytes_max: usize) -> bool {
        if frame.is_empty() && self.events.is_some() {
            // Reserve extra space, because the last event may overshoot `bytes_max`.
            frame.reserve(bytes_max + LARGE_BYTES);
        }
        while frame.len() < bytes_max {
            if let Some(piece) = self.pieces.front_mut() {
                let len = piece.len().min(bytes_max - frame.len());
                frame.extend_from_slice(&piece[..len]);
                piece.advance(len);
                if piece.is_empty() {
                    self.pieces.pop_front();
                }
                continue;
            }
            let Some(Events { all, places, prev_kv }) = &mut self.events else { return true };
            match places.next().map(|place| &all[place]) {
                Some(event) if is_large(event) => self.pieces = pieces(event, *prev_kv),
                Some(event) => frame.extend_from_slice(event.encoded(*prev_kv, encode_event)),
                None => self.events = None,
            }
        }
        false
    }
}

fn is_large(event: &SharedEvent) -> bool {
    event.size_bytes() >= LARGE_BYTES
}

fn field_len(event: &SharedEvent, prev_kv: bool) -> u64 {
    if is_large(event) {
        event_len(event, prev_kv)
    } else {
        event.encoded(prev_kv, encode_event).len() as u64
    }
}

/// The length of an event as a field of a response.
pub(super) fn event_len(event: &kv::Event, prev_kv: bool) -> u64 {
    message::encoded_len(EVENTS, &convert::event(event, prev_kv)) as u64
}

/// Encodes an event as a field of a response.
fn encode_event(event: &kv::Event, prev_kv: bool) -> Bytes {
    let event = convert::event(event, prev_kv);
    let mut field = BytesMut::with_capacity(message::encoded_len(EVENTS, &event));
    message::encode(EVENTS, &event, &mut field);
    field.freeze()
}

/// Encodes an event as a response field, in pieces that share the store's values without a copy.
fn pieces(event: &kv::Event, prev_kv: bool) -> VecDeque<Bytes> {
    let whole = convert::event(event, prev_kv);
    let mut head = Vec::new();
    encode_key(EVENTS, WireType::LengthDelimited, &mut head);
    encode_varint(whole.encoded_len() as u64, &mut head);
    mvccpb::Event { kv: None, prev_kv: None, ..whole }.encode_raw(&mut head);
    encode_key_value(KV, &event.kv.by_reference(), &mut head);
    let mut pieces = VecDeque::from([Bytes::from(head), event.kv.value.clone()]);
    if let Some(before) = event.prev_kv.as_ref().filter(|_| prev_kv) {
        let mut head = Vec::new();
        encode_key_value(PREV_KV, &before.by_reference(), &mut head);
        pieces.extend([Bytes::from(head), before.value.clone()]);
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(value: &str) -> Arc<SharedEvent> {
        let kv = |value: &str| kv::KeyValue {
            key: "k".into(),
            value: value.to_owned().into(),
            version: 7,
            ..kv::KeyValue::default()
        };
        SharedEvent::new(kv::Event {
            kind: if value.is_empty() { kv::EventKind::Delete } else { kv::EventKind::Put },
            kv: kv(value),
            prev_kv: Some(kv(&value.repeat(2))),
        })
    }

    fn head() -> pb::WatchResponse {
        pb::WatchResponse { watch_id: 7, ..pb::WatchResponse::default() }
    }

    /// Writes `parts` as one message in frames of `frame_bytes`, and decodes the result.
    fn sent(parts: &[Events], frame_bytes: usize) -> pb::WatchResponse {
        let (mut writer, mut frame, mut all) = (Writer::default(), Vec::new(), Vec::new());
        let len = parts.iter().map(Events::encoded_len).sum();
        writer.begin(&head(), len, &mut frame).expect("it is not too large");
        for part in parts {
            writer.add(part.clone());
            while !writer.fill(&mut frame, frame_bytes) {
                assert!(frame.len() < frame_bytes + LARGE_BYTES, "{} bytes", frame.len());
                all.append(&mut frame);
            }
        }
        all.append(&mut frame);
        let len = u32::from_be_bytes(all[1..HEAD_BYTES].try_into().expect("four bytes"));
        assert_eq!((all[0], len as usize), (0, all.len() - HEAD_BYTES));
        pb::WatchResponse::decode(&all[HEAD_BYTES..]).expect("it is a response")
    }

    #[test]
    fn watch_response_is_the_same_whether_encoded_in_frames_or_at_once() {
        let large = "v".repeat(3 * LARGE_BYTES);
        let events: Arc<[_]> = ["1", large.as_str(), "", "2", large.as_str()].map(event).into();
        for prev_kv in [false, true] {
            let whole = events.iter().map(|event| convert::event(event, prev_kv)).collect();
            let expected = pb::WatchResponse { events: whole, ..head() };
            let all = Events::new(Arc::clone(&events), prev_kv);
            let lens = events.iter().map(|event| event_len(event, prev_kv));
            assert_eq!(all.encoded_len(), lens.sum::<u64>());
            for frame_bytes in [100, FRAME_BYTES, 1 << 20] {
                assert_eq!(sent(std::slice::from_ref(&all), frame_bytes), expected);
                let parts: Vec<Events> = all.clone().split(LARGE_BYTES).into();
                assert_eq!(sent(&parts, frame_bytes), expected);
            }
        }
    }

    #[test]
    fn encoding_is_cached_only_for_small_watch_events() {
        let (small, large) = (event("shared"), event(&"v".repeat(LARGE_BYTES)));
        let all = [&small, &large].map(Arc::clone);
        for prev_kv in [false, true] {
            sent(&[Events::new(all.clone().into(), prev_kv)], FRAME_BYTES);
            small.encoded(prev_kv, |_, _| unreachable!("the encoding is cached"));
            assert!(large.encoded(prev_kv, |_, _| Bytes::new()).is_empty());
        }
    }

    #[test]
    fn watch_events_are_split_into_parts_of_limited_size() {
        let long = "v".repeat(100);
        let long = long.as_str();
        let events: Arc<[_]> = [long, long, "short", long].map(event).into();
        let lens = |events: Events, bytes_max: usize| -> Vec<usize> {
            events.split(bytes_max).iter().map(|part| part.places.len()).collect()
        };
        let all = Events::new(events, false);
        assert_eq!(lens(all.clone(), 150), [1, 2, 1]);
        assert_eq!(lens(all, usize::MAX), [4]);
        assert_eq!(lens(Events::new(Arc::new([]), false), 150), [0]);
    }
}
