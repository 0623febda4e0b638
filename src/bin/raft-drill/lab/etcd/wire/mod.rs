//! Reads a client's connection as its bytes pass the proxy.
//!
//! The proxy is not an HTTP server: it forwards bytes unchanged, so pings, flow control, chunks and
//! `GOAWAY` come from the member. The [`Tap`] only parses the bytes, withholds individual requests,
//! and decides when to reset the connection.

mod exchange;
mod http1;
mod http2;
mod messages;
mod piece;
mod requests;
#[cfg(test)]
mod tests;

use crate::lab::faults::Kind;
use crate::lab::history::Connection;
use crate::lab::run::Stage;
use bytes::BytesMut;
pub use exchange::LOGIN;
use exchange::{Exchange, Progress};
use piece::{Part, Piece, Unreadable, header};
use std::collections::BTreeMap;
use std::sync::Arc;

const TLS: &str =
    "a client used TLS on a plaintext port: give the lab --tls, or turn TLS off in the client";
const NO_HTTP: &str = "a connection carried a protocol other than HTTP";
/// The first byte of a TLS handshake.
const TLS_RECORD: u8 = 0x16;

enum Protocol {
    Undecided,
    Http1 { requests: http1::Reader, responses: http1::Reader },
    Http2 { requests: http2::Reader, responses: http2::Reader },
    Unreadable,
}

pub struct Tap {
    stage: Arc<Stage>,
    /// The caller's index in `Etcd::processes`. `None` for a member, and for the lab itself.
    process: Option<usize>,
    member: usize,
    protocol: Protocol,
    connection: Option<Connection>,
    requests: BytesMut,
    responses: BytesMut,
    exchanges: BTreeMap<u32, Exchange>,
    /// The withheld bytes of each stream.
    withheld: BTreeMap<u32, Vec<u8>>,
    has_lost_request: bool,
}

impl Tap {
    pub fn new(stage: Arc<Stage>, process: Option<usize>, member: usize) -> Self {
        if let Some(at) = process {
            let caller = &mut stage.history().etcd.processes[at];
            caller.connections[member] += 1;
            caller.connections_peak = caller.connections_peak.max(caller.connections.iter().sum());
        }
        Self {
            stage,
            process,
            member,
            protocol: Protocol::Undecided,
            connection: None,
            requests: BytesMut::new(),
            responses: BytesMut::new(),
            exchanges: BTreeMap::new(),
            withheld: BTreeMap::new(),
            has_lost_request: false,
        }
    }

    pub fn process(&self) -> Option<usize> {
        self.process
    }

    pub fn has_watches(&self) -> bool {
        self.exchanges.values().any(Exchange::has_watches)
    }

    /// Whether the connection must break before the member gets the client's latest bytes.
    pub fn has_lost_request(&self) -> bool {
        self.has_lost_request
    }

    /// Takes `bytes` from the client, and returns the bytes to forward to the member now. Call it
    /// with no bytes to release those that an ended fault had withheld.
    pub fn request(&mut self, bytes: &[u8]) -> Vec<u8> {
        let is_free = |stream: &u32, _: &mut Vec<u8>| {
            !self.exchanges.get(stream).is_some_and(Exchange::is_withheld)
        };
        let mut passed: Vec<u8> = self.withheld.extract_if(.., is_free).flat_map(|x| x.1).collect();
        self.requests.extend_from_slice(bytes);
        loop {
            match self.next_request() {
                Ok(None) => return passed,
                Ok(Some(piece)) if self.withholds(&piece) => {
                    self.withheld.entry(piece.stream).or_default().extend_from_slice(&piece.raw);
                }
                Ok(Some(piece)) => passed.extend_from_slice(&piece.raw),
                Err(Unreadable) => {
                    self.give_up();
                    passed.extend(std::mem::take(&mut self.withheld).into_values().flatten());
                    passed.extend_from_slice(&self.requests.split());
                    return passed;
                }
            }
        }
    }

    fn next_request(&mut self) -> Result<Option<Piece>, Unreadable> {
        match &mut self.protocol {
            Protocol::Undecided if self.requests.len() < 3 => Ok(None),
            Protocol::Undecided if self.requests[0] == TLS_RECORD => {
                self.protocol = Protocol::Unreadable;
                if self.process.is_some() {
                    self.stage.history().note_mismatch(TLS);
                }
                Err(Unreadable)
            }
            Protocol::Undecided => {
                self.protocol = if self.requests.starts_with(&http2::PREFACE[..3]) {
                    self.connection = Some(self.stage.history().etcd.next_serial());
                    let requests = http2::Reader::new(true);
                    let responses = http2::Reader::new(false);
                    Protocol::Http2 { requests, responses }
                } else {
                    let (requests, responses) = Default::default();
                    Protocol::Http1 { requests, responses }
                };
                self.next_request()
            }
            Protocol::Http1 { requests, responses } => {
                let piece = requests.next(&mut self.requests)?;
                if let Some(Piece { stream, part: Part::Head(head), .. }) = &piece
                    && header(head, ":method") == Some("HEAD")
                {
                    responses.bodiless = Some(*stream);
                }
                Ok(piece)
            }
            Protocol::Http2 { requests, .. } => requests.next(&mut self.requests),
            Protocol::Unreadable => Err(Unreadable),
        }
    }

    /// Records a piece of a request, and returns whether to withhold it from the member.
    fn withholds(&mut self, piece: &Piece) -> bool {
        match &piece.part {
            Part::Head(head) => {
                let opened =
                    Exchange::open(&self.stage, head, self.process, self.connection, self.member);
                self.exchanges.extend(opened.map(|exchange| (piece.stream, exchange)));
            }
            Part::Body(bytes) => {
                if let Some(exchange) = self.exchanges.get_mut(&piece.stream) {
                    exchange.request(bytes);
                    self.has_lost_request |= exchange.loses_request();
                }
            }
            Part::Reset => {
                self.withheld.remove(&piece.stream);
                if let Some(exchange) = self.exchanges.remove(&piece.stream) {
                    exchange.cancel();
                }
            }
            Part::Ping if self.stage.is_active(Kind::Silent, self.member) => {
                let mut history = self.stage.history();
                if history.admits(size_of::<Connection>() * 4) {
                    history.etcd.pings.extend(self.connection.map(|id| (id, self.stage.now())));
                }
            }
            Part::Ping | Part::Framing => {}
        }
        let is_withheld = self.exchanges.get(&piece.stream).is_some_and(Exchange::is_withheld);
        // In HTTP/2, withhold only data frames. Headers must stay in order, because HPACK is
        // stateful.
        match self.protocol {
            Protocol::Http2 { .. } => is_withheld && matches!(piece.part, Part::Body(_)),
            _ => is_withheld || !self.withheld.is_empty(),
        }
    }

    /// Takes `bytes` from the member. If a response must be lost, returns how many bytes to forward
    /// before resetting the connection. Those bytes belong to other calls, which are recorded as
    /// answered.
    pub fn response(&mut self, bytes: &[u8]) -> Option<usize> {
        self.responses.extend_from_slice(bytes);
        // Consecutive parsed pieces may belong to the same HTTP stream. `run` holds the current
        // stream's id, and the offset in `bytes` at which its pieces begin.
        let (mut run, mut offset) = ((None, 0), 0);
        loop {
            let piece = match &mut self.protocol {
                Protocol::Http1 { responses, .. } => responses.next(&mut self.responses),
                Protocol::Http2 { responses, .. } => responses.next(&mut self.responses),
                Protocol::Undecided => Ok(None),
                Protocol::Unreadable => Err(Unreadable),
            };
            let Ok(piece) = piece else {
                self.give_up();
                return None;
            };
            let Piece { stream, part, is_last, .. } = piece?;
            if run.0 != Some(stream) {
                run = (Some(stream), offset);
            }
            offset = bytes.len().saturating_sub(self.responses.len());
            match self.exchanges.get_mut(&stream).map(|exchange| exchange.response(&part, is_last))
            {
                None | Some(Progress::Continues) => {}
                Some(Progress::Ends) => drop(self.exchanges.remove(&stream)),
                Some(Progress::LosesReply) => return Some(run.1),
            }
        }
    }

    /// Cancels all open calls, because the client has closed the connection.
    pub fn hang_up(&mut self) {
        self.withheld.clear();
        std::mem::take(&mut self.exchanges).into_values().for_each(Exchange::cancel);
    }

    /// Stops parsing the connection. If the connection was readable until now, marks the run as
    /// inconclusive. Bytes are still forwarded, so the application keeps working.
    fn give_up(&mut self) {
        if !matches!(self.protocol, Protocol::Unreadable) {
            self.stage.history().go_blind(NO_HTTP);
        }
        self.protocol = Protocol::Unreadable;
        self.responses.clear();
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        if let Some(at) = self.process {
            self.stage.history().etcd.processes[at].connections[self.member] -= 1;
        }
    }
}
