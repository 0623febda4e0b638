//! Adapters between the transport and the driver, so that neither depends on the other.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::api;
use crate::handlers::Membership;
use crate::node;
use crate::node::driver::PeerSender;
use crate::node::{Event, Members, PeerTable, ReplyChannels};
use crate::os::sync::MutexExt;
use crate::output::exit;
use crate::proto::raft::LeaseQuestion;
use crate::raft::peer_claim::{Claim, ClaimCheck};
use crate::raft::{DirectoryId, Message, NodeId};
use crate::transport::{Delivery, Inbox, LeaseReply, Transport};

use super::host::Host;
use super::peer_calls;
use super::remedies::Remedies;
use super::round_trips::RoundTrips;
use crate::app::tasks::survey::{LinkEvent, SharedDirectories};

/// Receives what the transport reports, and passes it to the driver and to the list of members.
#[derive(Clone)]
pub(crate) struct DriverInbox {
    events: mpsc::Sender<Event<ReplyChannels>>,
    members: Members,
    directories: SharedDirectories,
    links: mpsc::Sender<LinkEvent>,
    remedies: Arc<Remedies>,
    host: Host,
    round_trips: Arc<RoundTrips>,
}

impl DriverInbox {
    pub(crate) fn new(
        events: mpsc::Sender<Event<ReplyChannels>>,
        members: Members,
        directories: SharedDirectories,
        links: mpsc::Sender<LinkEvent>,
        remedies: Remedies,
        round_trips: RoundTrips,
        host: Host,
    ) -> Self {
        let (remedies, round_trips) = (Arc::new(remedies), Arc::new(round_trips));
        Self { events, members, directories, links, remedies, host, round_trips }
    }

    /// Creates the membership handler for joining nodes. The handler gets each member's known
    /// directory id, so that it can detect members that have lost their data.
    pub(crate) fn membership(
        &self,
        handle: node::Handle<node::NoStore>,
    ) -> Membership<node::NoStore> {
        let local_id = handle.status().node_id;
        let directories = Arc::clone(&self.directories);
        Membership::new(handle).with_known_directory(Arc::new(move |id| {
            let directories = directories.locked();
            if id == local_id { Some(directories.own()) } else { directories.known(id) }
        }))
    }

    /// Passes vote requests of `proto.NodeRegistration` to the transport, which treats them like
    /// those of peers.
    pub(crate) fn vote_requests(self, transport: Transport) -> api::RequestVote {
        Box::new(move |candidate, term| {
            let (inbox, transport) = (self.clone(), transport.clone());
            Box::pin(async move { transport.request_vote(&inbox, candidate, term).await })
        })
    }
}

impl Inbox for DriverInbox {
    async fn deliver(&self, delivery: Delivery) {
        let event = match delivery {
            Delivery::Message(message) => Event::Message(message),
            Delivery::PeerReached { peer, address } => {
                self.members.note_change();
                // The send fails only if the member is stopping.
                let _ = self.links.send(LinkEvent::Accepted(peer)).await;
                Event::PeerReached { peer, address }
            }
            Delivery::PeerLost(peer) => Event::PeerLost(peer),
            Delivery::Introduced { from, introduction } => {
                self.members.introduce(from, introduction.name, introduction.client_addr);
                return;
            }
            Delivery::Rejected { by, why } => {
                let _ = self.links.send(LinkEvent::Rejected(by, why)).await;
                return;
            }
            Delivery::SnapshotSent { to, upto, ok } => Event::SnapshotSent { to, upto, ok },
        };
        // The send fails only if the driver has ended, and then the process ends too.
        drop(self.events.send(event).await);
    }

    async fn disconnected(&self, peer: NodeId) {
        let _ = self.links.send(LinkEvent::Ended(peer)).await;
    }

    fn round_trip(&self, peer: NodeId, took: Duration) {
        self.round_trips.observe(peer, took, &self.members);
    }

    fn lease_times(&self, questions: Vec<LeaseQuestion>, reply: LeaseReply) {
        // The task cannot leak: it ends with the driver's reply, which has a timeout.
        tokio::spawn(peer_calls::answer(self.events.clone(), questions, reply));
    }

    /// Checks the identity that a peer claims against the directory id recorded for that peer.
    /// Blocks on the disk only when the peer connects for the first time ever.
    fn verify_claim(&self, claim: &Claim) -> ClaimCheck {
        let mut directories = self.directories.locked();
        match directories.verify(claim) {
            Ok(check) => check,
            Err(error) if error.is_full() => ClaimCheck::Unrecorded,
            Err(error) => {
                self.host.fail(exit::of_storage(&error), self.remedies.on_storage(&error));
                ClaimCheck::Unrecorded
            }
        }
    }

    fn known_directory(&self, peer: NodeId) -> Option<DirectoryId> {
        self.directories.locked().known(peer)
    }
}

/// Passes messages from the driver to the transport.
pub(crate) struct TransportOutbox {
    pub(super) transport: Transport,
    pub(super) inbox: DriverInbox,
    pub(super) has_archive: bool,
}

impl TransportOutbox {
    /// Drops the round-trip times and directory ids of removed members.
    ///
    /// If archiving is on, the directory ids of members in `config.removed` are kept. The uploader
    /// needs them to recognise a history that a removed member wrote last.
    fn forget_removed(&self, table: &PeerTable) {
        let DriverInbox { directories, round_trips, host, remedies, .. } = &self.inbox;
        round_trips.retain(&table.peers);
        let config = &table.configuration;
        let is_forgotten = |id: NodeId| {
            let is_needed = self.has_archive && config.removed.contains(&id);
            config.was_removed(id) && !table.peers.contains_key(&id) && !is_needed
        };
        // A full disk is not fatal here: the records just stay until the next start.
        if let Err(error) = directories.locked().forget_all(is_forgotten)
            && !error.is_full()
        {
            host.fail(exit::of_storage(&error), remedies.on_storage(&error));
        }
    }
}

impl PeerSender for TransportOutbox {
    fn send(&self, message: Message) {
        self.transport.send(message);
    }

    fn send_snapshot(&self, to: NodeId) {
        self.transport.send_snapshot(to);
    }

    fn has_delivered(&self, peer: NodeId) -> bool {
        self.transport.has_delivered(peer)
    }

    fn set_peers(&self, table: PeerTable) {
        self.inbox.members.set(&table.configuration);
        let replaced = self.inbox.directories.locked().set_named(&table.configuration.directories);
        self.forget_removed(&table);
        self.transport.disconnect(&replaced);
        self.transport.set_removed(table.removed);
        self.transport.set_address_list(table.address_list);
        self.transport.update_peers(table.peers);
    }
}
