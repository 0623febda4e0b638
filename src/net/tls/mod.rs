//! TLS: the certificates of a port, which clients it accepts, and connections to other members.
//!
//! Each port with TLS has a [`Port`], which loads the files that the operator configured. A
//! [`Watcher`] reloads them while the node runs, so a certificate is renewed by replacing its
//! files. `rustls` speaks the protocol. `trust` decides which certificates are accepted, by the
//! rules of Go's library, so that those made for etcd work: see
//! `docs/adr/0033-certificates-as-in-go.md`.
//!
//! The certificate of a member contains the ids that it is valid for: see
//! `Certificate::speaks_for` and `docs/adr/0020-certificates-name-members.md`.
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
#[expect(unreachable_pub, reason = "the harness includes this file, and exports its items")]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod verify;

#[cfg(feature = "sim")]
pub mod bare;

#[cfg(test)]
pub(crate) use certificate::Certificate;
pub(crate) use certificate::MEMBER_DOMAIN;
pub use client::{Dialling, client_config};
pub(crate) use client::{system_config, unverified_config};
pub(crate) use files::Faults;
pub(crate) use keys::KeyError;
pub(crate) use keys::{PublicKey, private_key};
pub use peer_connection::PresentedCertificate;
pub(crate) use peer_connection::{Impostor, MemberStream, MemberStreams, PeerConnection};
pub use port::Port;
pub(crate) use port::Watcher;
pub(crate) use refusal::HandshakeError;
pub use refusal::explain;
pub(crate) use settings::Options;
pub(crate) use settings::{CIPHER_SUITES, CallerNames};
pub use settings::{ClientAuth, MinVersion, PeerIdentity, Role, Settings};
