//! Encodes and decodes messages without a network, for simulations.

pub use super::decode::Decoder;
use super::decode::{self, Lane};
use super::encode::{self, Call, Frame};
use crate::proto::{checked, raft as wire};
use crate::raft::message::Message;

/// Encodes `message`, lets `meddle` change the bytes, and decodes them, all as in production.
pub fn carry(
    cluster: u64,
    message: Message,
    meddle: impl FnOnce(&mut Vec<u8>),
) -> Result<Message, String> {
    let decoder = Decoder { cluster, me: message.to, peer: message.from };
    carry_to(&decoder, cluster, message, meddle)
}

/// Like [`carry`], but the receiver may expect another cluster, sender or target.
pub fn carry_to(
    decoder: &Decoder,
    cluster: u64,
    message: Message,
    meddle: impl FnOnce(&mut Vec<u8>),
) -> Result<Message, String> {
    let refused = |error: decode::Error| error.to_string();
    match encode::encode(cluster, message) {
        Frame::Call(Call::Vote(frame)) => decoder.vote_request(&through(&frame, meddle)?),
        Frame::Call(Call::TimeoutNow(frame)) => decoder.timeout_now(&through(&frame, meddle)?),
        Frame::VoteReply(frame) => decoder.vote_reply(&through(&frame, meddle)?),
        Frame::Append(frame) | Frame::Heartbeat(frame) => {
            decoder.append_request(through(&frame, meddle)?)
        }
        Frame::AppendReply(frame) | Frame::HeartbeatReply(frame) => {
            decoder.append_reply(&through(&frame, meddle)?)
        }
        Frame::Forward(frame) => decoder.forward_request(through(&frame, meddle)?),
        Frame::ForwardReply(frame) => decoder.forward_reply(through(&frame, meddle)?),
        Frame::Snapshot(frame) => {
            let frame = through(&frame, meddle)?;
            decoder.admit(frame.route.as_ref()).map_err(refused)?;
            let Some(wire::snapshot_frame::Body::Header(header)) = frame.body else {
                return Err("no header".to_owned());
            };
            decode::snapshot(&header).map(|(term, meta)| decoder.installed(term, meta))
        }
    }
    .map_err(refused)
}

/// Simulates a peer that opens a stream for log entries, and then tries to turn it into a control
/// stream with a second opening frame. Returns the decoder's result.
pub fn change_lane(decoder: &Decoder) -> Result<(), String> {
    let refused = |error: decode::Error| error.to_string();
    let hello = |lane| {
        let route = encode::route(decoder.cluster, decoder.peer, decoder.me);
        through(&encode::append_hello(route, lane), |_| {})
    };
    decode::append_lane(&hello(Lane::Bulk)?).map_err(refused)?;
    decoder.append_request(hello(Lane::Control)?).map(drop).map_err(refused)
}

fn through<F: prost::Message + Default>(
    frame: &F,
    meddle: impl FnOnce(&mut Vec<u8>),
) -> Result<F, String> {
    let mut bytes = Vec::new();
    checked::seal(frame, &mut bytes);
    meddle(&mut bytes);
    checked::open(bytes.into())
}
