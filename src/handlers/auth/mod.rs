//! Authentication and authorization: identifies the user of a request and checks its permissions.
//!
//! Every operation is checked here. A read is checked before and after it reads the store, since
//! permissions may change in the meantime. A write is checked before it is proposed, to keep
//! unauthorized commands out of the log. The decisive check happens when the write is applied (see
//! [`kv`]), so the command carries its user.
//!
//! A lagging member may not know a user, permission or token yet. It therefore rejects a request
//! only after it has caught up to a read index.
//!
//! While authentication is off, a check only reads one number and ignores the credentials.

mod administration;
mod claims;
mod jwt;
mod jwt_keys;
mod jwt_options;
mod passwords;
mod root;
mod signed_tokens;
mod token_lifetime;
mod tokens;
mod turns;

use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use crate::kv::{self, Access, Command, Envelope, Identity, KeySet, Principal, Store};
use crate::testpoints::mutate;

use super::{ConnectionId, Error, Server};

pub(crate) use administration::Password;
pub use jwt_options::JwtOptions;
pub(crate) use passwords::{PasswordWork, Passwords};
pub use tokens::Tokens;

use claims::Claims;

/// The sender of a request.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The connection on which the request arrived, if it is known.
    pub connection: Option<ConnectionId>,
    credentials: Credentials,
    /// The token's claims, cached once verified, so that a long call can outlive its token.
    verified: OnceLock<Claims>,
}

/// The credentials sent with a request. The `Debug` output does not contain the token.
#[derive(Clone, Default)]
pub enum Credentials {
    /// The request carries no credentials.
    #[default]
    None,
    /// A token, which has yet to be verified.
    Token(Arc<str>),
    /// The common name of a verified certificate.
    Certificate(Arc<str>),
    /// This member itself, which acts for the cluster. No client has these credentials.
    Member,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::None => f.write_str("None"),
            Self::Token(_) => f.write_str("Token"),
            Self::Certificate(name) => f.debug_tuple("Certificate").field(name).finish(),
            Self::Member => f.write_str("Member"),
        }
    }
}

impl Caller {
    /// Creates the caller for a client request.
    pub fn new(connection: Option<ConnectionId>, credentials: Credentials) -> Self {
        Self { connection, credentials, verified: OnceLock::new() }
    }

    /// Creates the caller for a request that this member makes itself.
    pub fn member() -> Self {
        Self::new(None, Credentials::Member)
    }

    /// Whether the caller sent credentials but `principal` is anonymous, which happens while
    /// authentication is off.
    pub(super) fn is_missing_from(&self, principal: &Principal) -> bool {
        matches!(self.credentials, Credentials::Token(_) | Credentials::Certificate(_))
            && *principal == Principal::default()
    }
}

/// Proof that a read was authorized. It records the auth revision at the time of the check.
#[derive(Clone, Copy, Debug)]
#[must_use = "call `ensure_still_permitted` after the read: permissions may change during it"]
pub(crate) struct ReadPermit {
    /// None if authentication was off.
    revision: Option<u64>,
}

/// The user who created a watch. The watch ends if this user loses permission to read its keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchOwner {
    /// The user's name. None if the watch was created while authentication was off, by a client
    /// without a certificate.
    user: Option<Arc<str>>,
}

impl WatchOwner {
    /// Checks that the user may read `keys` now.
    pub(super) fn check(&self, store: &Store, keys: &KeySet) -> Result<(), kv::Error> {
        mutate!(WatchOutlivesPermission => return Ok(()));
        let of = |user: &Arc<str>| Identity {
            user: Arc::clone(user),
            // Use the current auth revision, so that an auth change ends the watch only if it
            // removes the permission.
            revision: store.auth().revision(),
        };
        let identity = self.user.as_ref().map_or_default(of);
        store.permits(&identity, Access::Watch(keys))
    }
}

impl Server {
    /// Sets how clients are authenticated.
    #[must_use]
    pub(crate) fn with_authentication(self, tokens: Tokens, passwords: Passwords) -> Self {
        Self { tokens: Arc::new(tokens), passwords, ..self }
    }

    /// The user name of `caller`, if this member can verify it. While authentication is off,
    /// certificates can be verified, but the cluster's own tokens cannot. Locks the store.
    pub(crate) fn verified_user(&self, caller: &Caller) -> Option<Arc<str>> {
        match self.principal_now(caller, &|_: &Store, _: &mut Principal| Ok(())) {
            Ok(Principal::Client(identity)) if !identity.user.is_empty() => Some(identity.user),
            Ok(Principal::Client(_) | Principal::Member) | Err(_) => None,
        }
    }

    /// The permissions of `caller` in this member's applied state. Needs no quorum. Returns None if
    /// everything is permitted.
    pub(crate) async fn known_permissions(
        &self,
        caller: &Caller,
    ) -> Result<Option<Vec<kv::Permission>>, Error> {
        self.wait_for(super::Consistency::Serializable).await?;
        if self.handle.auth().revision().is_none() {
            return Ok(None);
        }
        let user = self.handle.store_gate().when_open(|| self.verified_user(caller)).await;
        let user = user.ok_or(Error::InvalidToken)?;
        Ok(self.handle.read_store(|store| store.auth().permissions_of(&user)).await)
    }

    /// Checks that `caller` has the permission for `access`.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidToken`], or [`Error::Kv`] with the reason.
    pub(crate) async fn authorize(
        &self,
        caller: &Caller,
        access: Access<'_>,
    ) -> Result<ReadPermit, Error> {
        let check = |store: &Store, principal: &mut Principal| match principal {
            Principal::Client(identity) => store.permits(identity, access),
            Principal::Member => Ok(()),
        };
        let before = self.handle.auth().revision();
        let revision = match self.principal(caller, check).await? {
            // Record the newer of two auth revisions in the read permit: the store's, and the one
            // in the caller's identity. Some calls accept a token from an old auth revision.
            // Recording that old revision would make the check after the read fail.
            Principal::Client(identity) if identity.revision > 0 => {
                Some(identity.revision).max(before)
            }
            Principal::Client(_) | Principal::Member => before,
        };
        Ok(ReadPermit { revision })
    }

    /// Counts a request that this member forwards as a use of the token of `caller`.
    pub(crate) fn renew_forwarded(&self, caller: &Caller) {
        if let Credentials::Token(token) = &caller.credentials {
            self.tokens.renew_forwarded(token, SystemTime::now());
        }
    }

    /// Checks that `caller` may read this member's status.
    ///
    /// A member that cannot serve and knows no users yet answers anyone, as its `/status` does. It
    /// does not wait for the setup of `root`, because that wait would last as long as a rebuild.
    pub(crate) async fn authorize_status(&self, caller: &Caller) -> Result<(), Error> {
        if self.handle.auth().revision().is_none() && self.diverts_calls() {
            return Ok(());
        }
        self.authorize(caller, Access::Anything).await.map(drop)
    }

    /// Checks that users and permissions have not changed since `permit` was issued. To be called
    /// after the read.
    ///
    /// # Errors
    ///
    /// [`Error::Kv`] with [`OldAuthRevision`](kv::Error::OldAuthRevision). The client can try
    /// again.
    pub(crate) fn ensure_still_permitted(&self, permit: ReadPermit) -> Result<(), Error> {
        let now = self.handle.auth().revision();
        if now.is_none() || now == permit.revision {
            return Ok(());
        }
        Err(kv::Error::OldAuthRevision.into())
    }

    /// Checks that `caller` may propose `command`, and attaches the caller's identity for the log.
    pub(super) async fn attributed(
        &self,
        caller: &Caller,
        command: Command,
    ) -> Result<Envelope, Error> {
        if !matches!(caller.credentials, Credentials::Member) {
            self.wait_for_root().await?;
            self.wait_for_start().await?;
        }
        let mut envelope = Envelope::from(command);
        if matches!(caller.credentials, Credentials::Member) {
            // Mark internal commands even while authentication is off, since it may be on by the
            // time they are applied.
            envelope.origin = Principal::Member;
        } else if self.handle.auth().revision().is_some() {
            let command = &envelope.command;
            let check = |store: &Store, principal: &mut Principal| {
                store.renew_identity(principal, command);
                store.permits_command(principal, command)
            };
            envelope.origin = self.principal(caller, check).await?;
        }
        Ok(envelope)
    }

    /// Checks that `caller` may watch `keys`, and returns the owner to record for the watch.
    pub(super) async fn watch_owner(
        &self,
        caller: &Caller,
        keys: &KeySet,
    ) -> Result<WatchOwner, Error> {
        let check = |store: &Store, principal: &mut Principal| match principal {
            Principal::Client(identity) => store.permits(identity, Access::Watch(keys)),
            Principal::Member => Ok(()),
        };
        let has_token = matches!(caller.credentials, Credentials::Token(_));
        if has_token && self.handle.auth().revision().is_none() {
            // Catch up first: this member may not know yet that authentication is on. Ignore a
            // failure, since a watch needs no leader. The watch then has no user.
            let _ = self.handle.read_index().await;
        }
        let user = match (self.principal(caller, check).await?, &caller.credentials) {
            (Principal::Client(identity), _) if identity.revision > 0 => Some(identity.user),
            (_, Credentials::Certificate(name)) => Some(Arc::clone(name)),
            (_, Credentials::None | Credentials::Token(_) | Credentials::Member) => None,
        };
        Ok(WatchOwner { user })
    }

    /// Identifies `caller` and runs `check`. If either fails, catches up to a read index and
    /// retries once.
    async fn principal(
        &self,
        caller: &Caller,
        check: impl Fn(&Store, &mut Principal) -> Result<(), kv::Error>,
    ) -> Result<Principal, Error> {
        if !matches!(caller.credentials, Credentials::Member) {
            self.wait_for_root().await?;
        }
        if self.handle.auth().revision().is_none() {
            return Ok(Principal::default());
        }
        let identify = || self.handle.store_gate().when_open(|| self.principal_now(caller, &check));
        if let Ok(principal) = identify().await {
            return Ok(principal);
        }
        // Catch up before rejecting: this member may lag and not know the permission yet.
        self.handle.read_index().await?;
        identify().await
    }

    /// Identifies `caller` and runs `check`, against the state that this member has applied.
    fn principal_now(
        &self,
        caller: &Caller,
        check: &impl Fn(&Store, &mut Principal) -> Result<(), kv::Error>,
    ) -> Result<Principal, Error> {
        let claims = match (&caller.credentials, caller.verified.get()) {
            (_, Some(verified)) => Some(verified.clone()),
            (Credentials::Token(token), None) => {
                Some(self.tokens.read(token).ok_or(Error::InvalidToken)?)
            }
            (Credentials::Certificate(name), None) => Some(Claims::certified(name)),
            (Credentials::None | Credentials::Member, None) => None,
        };
        let (principal, checked, keys) = self.handle.with_store(|store| {
            let auth = store.auth();
            let mut principal = match (&claims, &caller.credentials) {
                (Some(claims), _) => Principal::Client(Identity {
                    user: Arc::clone(&claims.user),
                    revision: claims.revision.unwrap_or(auth.revision()),
                }),
                (None, Credentials::Member) => Principal::Member,
                (None, _) => Principal::default(),
            };
            let checked = check(store, &mut principal);
            let unverified = claims.as_ref().filter(|claims| claims.unverified.is_some());
            let keys =
                unverified.map(|claims| (auth.secret().clone(), auth.credential(&claims.user)));
            (principal, checked, keys)
        });
        // Verify the token before returning the result of the permission check, so that a forged
        // token reveals nothing.
        let mut verified = None;
        if let (Some(claims), Some((secret, credential))) = (claims, keys) {
            let credential = credential.ok_or(Error::InvalidToken)?;
            if !self.tokens.verify(&claims, &secret, credential.revision, SystemTime::now()) {
                return Err(Error::InvalidToken);
            }
            verified = Some(Claims { unverified: None, ..claims });
        }
        checked?;
        // Cache the token's claims only if the permission check passed. After a failed check, this
        // member catches up with the log and retries, and the retry must verify the token again.
        if let Some(claims) = verified {
            // `set` fails only if another task of the same call has already cached the claims.
            let _ = caller.verified.set(claims);
        }
        Ok(principal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::ResponseMemory;
    use crate::kv::CompactionRequest;
    use crate::node::Handle;

    fn server() -> Server {
        let (handle, _) = Handle::for_tests(Arc::default(), vec![]);
        Server::new(handle, ResponseMemory::new(1 << 20, std::sync::mpsc::sync_channel(1).0))
    }

    #[tokio::test]
    async fn command_issued_by_a_member_is_marked_as_internal_even_while_auth_is_off() {
        let server = server();
        let command = || Command::Compact(CompactionRequest { revision: 1 });
        let envelope = server.attributed(&Caller::member(), command()).await.expect("permitted");
        assert_eq!(envelope.origin, Principal::Member);
    }

    #[tokio::test]
    async fn watch_records_the_user_of_the_client_certificate_even_while_auth_is_off() {
        let caller = Caller::new(None, Credentials::Certificate("ann".into()));
        let keys = KeySet::One(Arc::from(*b"a"));
        let owner = server().watch_owner(&caller, &keys).await.expect("permitted");
        assert_eq!(owner.user.as_deref(), Some("ann"));
    }
}
