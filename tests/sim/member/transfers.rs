//! The transfer of snapshots from one member's store to another's disk, piece by piece, as in the
//! real node. The sender applies entries between the pieces. The receiver's core gets the snapshot
//! only when its file is complete and durable.

use raft_node::node::workers::received::Receiving;
use raft_node::node::workers::sending::Sending;
use raft_node::node::{Event, replay};
use raft_node::raft::{Body, Index, Message, SnapshotMeta, Term};
use raft_node::storage;
use raft_node::storage::testing::SimDisk;

use crate::simulator::{SimEvent, Simulator};

/// A snapshot transfer times out if its sender or receiver stalls for this long.
const STALL_US: u64 = 5_000_000;

/// The interval at which a stalled snapshot transfer is retried.
const POLL_US: u64 = 100_000;

/// A snapshot transfer in progress.
pub struct Transfer {
    from: usize,
    to: usize,
    from_life: u32,
    to_life: u32,
    term: Term,
    meta: SnapshotMeta,
    sending: Sending,
    writer: Option<Receiving<SimDisk>>,
    /// Whether the receiver has created the snapshot file.
    begun: bool,
    stalled_us: u64,
}

/// The result of sending one piece.
enum Piece {
    /// More pieces follow.
    More,
    /// The snapshot transfer is stalled, because a member is paused or unreachable.
    Stalled,
    /// The receiver has the whole snapshot.
    Whole,
    /// The transfer failed.
    Broken,
}

impl Simulator {
    /// Starts sending a snapshot of the leader's applied state. Only one transfer from `from` to
    /// `to` runs at a time, and at most one more is queued.
    pub fn send_snapshot(&mut self, from: usize, to: usize) {
        if !self.process(from).contacts.table.peers.contains_key(&Self::id(to)) {
            return;
        }
        if let Some(again) = self.lanes.get_mut(&(from, to)) {
            *again = true;
            return;
        }
        // Like the transport, use the term in which the sender last acted as leader. Its core may
        // already have seen a later term.
        let term = self.members[from].led;
        let (meta, sending) = Sending::begin(&self.process(from).applier.lock());
        // Fail if the snapshot's last entry is newer than `term`, because the receiver would refuse
        // such a snapshot.
        if meta.last.term > term {
            self.notify_sent(from, self.members[from].life, to, meta.last.index, false);
            return;
        }
        self.print_trace(|| format!("member {from} sends its snapshot of {} to {to}", meta.last));
        self.transfers_begun += 1;
        let transfer = Transfer {
            from,
            to,
            from_life: self.members[from].life,
            to_life: self.members[to].life,
            term,
            meta,
            sending,
            writer: None,
            begun: false,
            stalled_us: 0,
        };
        let id = self.transfers_begun;
        self.transfers.insert(id, transfer);
        self.lanes.insert((from, to), false);
        self.next_piece(id, from, to);
    }

    fn next_piece(&mut self, transfer: u64, from: usize, to: usize) {
        let plan = self.plan.links;
        let slow_us = self.network.link(from, to).slow_us;
        let took_us = plan.latency_us + slow_us + self.rng.around(plan.jitter_us) + 1;
        self.queue.push(self.now_us + took_us, SimEvent::Piece { transfer });
    }

    /// Delivers the next piece of a snapshot transfer.
    pub fn piece(&mut self, id: u64) {
        let Some(mut transfer) = self.transfers.remove(&id) else { return };
        let (from, to) = (transfer.from, transfer.to);
        match self.carry_piece(&mut transfer) {
            Piece::More => {
                self.transfers.insert(id, transfer);
                self.next_piece(id, from, to);
            }
            Piece::Stalled => {
                transfer.stalled_us += POLL_US;
                if transfer.stalled_us > STALL_US {
                    self.end_transfer(transfer, false);
                } else {
                    self.transfers.insert(id, transfer);
                    self.queue.push(self.now_us + POLL_US, SimEvent::Piece { transfer: id });
                }
            }
            Piece::Whole => {
                let sender = self.members[from].id;
                let message = Message {
                    from: sender,
                    to: self.members[to].id,
                    term: transfer.term,
                    body: Body::InstallSnapshot { meta: Box::new(transfer.meta.clone()) },
                };
                self.end_transfer(transfer, true);
                self.trace(8, to, message.term.0);
                self.give(to, Event::Message(message));
            }
            Piece::Broken => self.end_transfer(transfer, false),
        }
        self.check_power(from);
        self.check_power(to);
    }

    fn carry_piece(&mut self, transfer: &mut Transfer) -> Piece {
        let (from, to) = (transfer.from, transfer.to);
        if !self.lives(from, transfer.from_life) || !self.lives(to, transfer.to_life) {
            return Piece::Broken;
        }
        let is_paused = |at: usize| self.members[at].paused_until_us.is_some();
        if is_paused(from)
            || is_paused(to)
            || !self.network.passes(from, to)
            || self.network.refuses(from, to)
        {
            return Piece::Stalled;
        }
        if !self.lets_in(to, from) {
            return Piece::Broken;
        }
        transfer.stalled_us = 0;
        // On lossy links, one piece in 200 fails, as if the connection broke or the piece was
        // damaged.
        let fragile = self.plan.links.lose > 0 && !self.healed;
        if fragile && self.rng.one_in(200) {
            return Piece::Broken;
        }
        let Some(mut writer) = transfer.writer.take() else { return self.open_file(transfer) };
        let piece = match transfer.sending.next_piece(self.plan.sizes.piece_bytes) {
            Ok(Some(piece)) => piece,
            Ok(None) => {
                return match writer.finish() {
                    Ok(_) => Piece::Whole,
                    Err(error) => self.not_received(to, &error),
                };
            }
            Err(_replaced) => return Piece::Broken,
        };
        if let Err(error) = writer.write(&piece) {
            return self.not_received(to, &error);
        }
        transfer.writer = Some(writer);
        Piece::More
    }

    /// Handles an error of the receiver. Only disk errors are allowed: a member's snapshot must
    /// always decode.
    fn not_received(&self, at: usize, error: &replay::Error) -> Piece {
        match error {
            replay::Error::Storage(error) => self.broken(at, error),
            error @ replay::Error::Snapshot { .. } => {
                panic!("member {at} was sent a snapshot that it refuses: {error}")
            }
        }
    }

    /// Aborts a snapshot transfer after a disk error at the receiver. The receiver keeps running.
    fn broken(&self, at: usize, error: &storage::Error) -> Piece {
        self.print_trace(|| format!("member {at} failed to receive a snapshot: {error}"));
        Piece::Broken
    }

    /// Creates the receiver's file when the header arrives. Fails if the receiver is already
    /// receiving a snapshot.
    fn open_file(&mut self, transfer: &mut Transfer) -> Piece {
        let process = self.process(transfer.to);
        if process.receiving {
            return Piece::Broken;
        }
        let staging = process.applier.lock().staging.clone();
        let writer = match Receiving::begin_staged(&process.snapshots, &transfer.meta, &staging) {
            Ok(writer) => writer,
            Err(error) => return self.broken(transfer.to, &error),
        };
        process.receiving = true;
        transfer.writer = Some(writer);
        transfer.begun = true;
        Piece::More
    }

    fn end_transfer(&mut self, transfer: Transfer, ok: bool) {
        let Transfer { from, to, from_life, to_life, meta, writer, begun, .. } = transfer;
        drop(writer);
        if self.lives(to, to_life) && begun {
            self.process(to).receiving = false;
        }
        let upto = meta.last.index;
        self.print_trace(|| format!("the snapshot of {upto} from {from} to {to} ended, ok: {ok}"));
        if ok {
            self.stats.snapshots_sent += 1;
        } else {
            self.stats.transfers_broken += 1;
        }
        let again = self.lanes.remove(&(from, to)).unwrap_or_default();
        if !self.lives(from, from_life) {
            return;
        }
        // The acknowledgement is lost if the link back to the sender is cut.
        let is_acknowledged = ok && self.network.passes(to, from);
        self.notify_sent(from, from_life, to, upto, is_acknowledged);
        if again {
            self.send_snapshot(from, to);
        }
    }

    fn notify_sent(&mut self, from: usize, life: u32, to: usize, upto: Index, ok: bool) {
        let event = Event::SnapshotSent { to: self.members[to].id, upto, ok };
        let at_us = self.now_us + self.plan.links.latency_us + 1;
        self.queue.push(at_us, SimEvent::Give { at: from, life, event });
    }
}
