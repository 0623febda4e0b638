//! The envelope of a command in the log: the command, and on whose behalf it was proposed.
//!
//! The first byte is the format version, and also identifies the kind of principal:
//!
//! 1. no user, which applies to every client while authentication is off;
//! 2. a user, followed by the user's name and auth revision;
//! 3. a member that acts for the cluster. A client's request never has this principal.

use std::sync::Arc;

use bytes::Bytes;

use crate::kv::command::codec::{DecodeError, Reader, put_bytes, put_u64};

use super::super::command::Command;

/// The values of a command's first byte, its format version. The byte also says on whose behalf the
/// command was proposed: an anonymous client, a user or a member.
const OF_NOBODY: u8 = 1;
const OF_USER: u8 = 2;
const OF_MEMBER: u8 = 3;

/// The user of a request. The default is no user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The name of the user. Empty if there is none.
    pub user: Arc<str>,
    /// The auth revision at which the user was identified, or 0 if there is no user.
    pub revision: u64,
}

/// On whose behalf a command was proposed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Principal {
    /// A client.
    Client(Identity),
    /// A member that acts for the cluster. It may do everything.
    Member,
}

impl Default for Principal {
    fn default() -> Self {
        Self::Client(Identity::default())
    }
}

/// A command as stored in the log, together with the user or member on whose behalf it was
/// proposed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// On whose behalf the command was proposed.
    pub origin: Principal,
    /// The command.
    pub command: Command,
}

impl From<Command> for Envelope {
    /// A command without a user.
    fn from(command: Command) -> Self {
        Self { origin: Principal::default(), command }
    }
}

impl Envelope {
    /// Encodes the command for the log; see [`Command::encode`].
    pub fn encode(&self) -> Bytes {
        let user_bytes = match &self.origin {
            Principal::Client(identity) => identity.user.len(),
            Principal::Member => 0,
        };
        let mut out = Vec::with_capacity(self.command.size_hint() + user_bytes);
        match &self.origin {
            Principal::Client(identity) if *identity == Identity::default() => out.push(OF_NOBODY),
            Principal::Client(Identity { user, revision }) => {
                out.push(OF_USER);
                put_bytes(&mut out, user.as_bytes());
                put_u64(&mut out, *revision);
            }
            Principal::Member => out.push(OF_MEMBER),
        }
        self.command.write(&mut out);
        out.into()
    }

    /// Decodes a command. The result refers to `bytes` without copying; see [`Command::decode`].
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if the bytes are not a known command. The member must then stop applying
    /// entries.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let principal = match reader.u8("command")? {
            OF_NOBODY => Principal::default(),
            OF_USER => {
                let user = reader.text("user")?;
                let identity = Identity { user: user.into(), revision: reader.u64("revision")? };
                if identity == Identity::default() {
                    return Err(DecodeError::Malformed("user"));
                }
                Principal::Client(identity)
            }
            OF_MEMBER => Principal::Member,
            version => return Err(DecodeError::Version(version)),
        };
        let command = Command::read(&mut reader)?;
        reader.end()?;
        Ok(Self { origin: principal, command })
    }
}

impl Command {
    /// Encodes a command without a user, for the log. Panics if transactions are nested beyond
    /// `TXN_DEPTH_MAX`, which validation rejects before.
    pub fn encode(&self) -> Bytes {
        Envelope::from(self.clone()).encode()
    }

    /// Decodes a command without a user, the inverse of [`encode`](Self::encode). The result shares
    /// `bytes`. Entries of the log may have a user, so they are decoded by [`Envelope`].
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        match Envelope::decode(bytes)? {
            Envelope { origin: principal, command } if principal == Principal::default() => {
                Ok(command)
            }
            _ => Err(DecodeError::Version(bytes[0])),
        }
    }
}
