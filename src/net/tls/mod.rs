//! TLS: the certificates of a port, which clients it accepts, and connections to other members.
//!
//! Each port with TLS has a [`Port`], which loads the files that the operator configured. A
//! [`Watcher`] reloads them while the node runs, so a certificate is renewed by replacing its
//! files. `rustls` speaks the protocol. `trust` decides which certificates are accepted, by the
//! rules of Go's library, so that those made for etcd work: see
//! `docs/adr/0033-certificates-as-in-go.md`.
//!
//! The certificate of a member contains the ids that it is valid for: see
//! [`Certificate::speaks_for`] and `docs/adr/0020-certificates-name-members.md`.
//!
//! Deliberately absent: session resumption. It would skip the check of the client's certificate,
//! and so ignore revocations. Connections are long-lived, so handshakes are rare anyway.

mod algorithms;
mod certificate;
mod client;
mod files;
mod hello;
mod keys;
mod outgoing;
mod peer_connection;
mod port;
mod refusal;
mod self_signed;
mod server;
mod server_name;
mod settings;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod verify;

#[cfg(feature = "sim")]
pub mod bare;

pub use certificate::{Certificate, MEMBER_DOMAIN};
pub use client::{Dialling, client_config};
pub(crate) use client::{system_config, unverified_config};
pub use files::{Fault, Faults};
pub use keys::KeyError;
pub(crate) use keys::{PublicKey, private_key};
pub use peer_connection::{
    Impostor, MemberStream, MemberStreams, PeerConnection, PresentedCertificate, check_member,
};
pub use port::{Accepting, Port, Watcher};
pub(crate) use refusal::HandshakeError;
pub use refusal::explain;
pub(crate) use settings::{CIPHER_SUITES, CallerNames};
pub use settings::{ClientAuth, MinVersion, Options, PeerIdentity, Role, Settings};
