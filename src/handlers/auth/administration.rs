//! Logins, and the administration of users and roles.

use std::net::IpAddr;

use bytes::Bytes;

use crate::kv::{Access, AuthRequest, AuthResponse, Store, WriteRequest};

use super::super::{Consistency, Error, Outcome, Server};
use super::claims::TokenSubject;
use super::{Caller, passwords};

/// The length of the secret that signs tokens. Each time that authentication is turned on, there is
/// a new one.
const SECRET_BYTES: usize = 32;

/// Maximum number of login attempts while the user keeps changing concurrently.
const LOGIN_TRIES: usize = 8;

/// A login under a longer name fails at once unless that user exists. Thousands may wait, and each
/// keeps its name in memory.
const WAITING_NAME_BYTES_MAX: usize = 1024;

/// A password as the client sent it.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    /// Not hashed yet.
    Plain(String),
    /// A hash in bcrypt's format. Empty if no password matches.
    Hashed(Bytes),
}

impl Server {
    /// Changes users and roles by an [`AuthRequest`], or reads them by an
    /// [`AuthRead`](crate::kv::AuthRead), which determines the type of the answer.
    pub async fn administer<A>(
        &self,
        caller: &Caller,
        request: impl WriteRequest<Response = AuthResponse<A>>,
    ) -> Result<Outcome<AuthResponse<A>>, Error> {
        self.write(caller, request).await
    }

    /// Turns authentication on.
    pub async fn auth_enable(&self, caller: &Caller) -> Result<Outcome<AuthResponse>, Error> {
        let secret = Bytes::copy_from_slice(&rand::random::<[u8; SECRET_BYTES]>());
        self.administer(caller, AuthRequest::Enable { secret }).await
    }

    /// Adds a user. One without a password can only authenticate with its certificate.
    pub async fn user_add(
        &self,
        caller: &Caller,
        name: String,
        password: Option<String>,
    ) -> Result<Outcome<AuthResponse>, Error> {
        let no_password = password.is_none();
        let password_hash = match password {
            Some(password) => self.hashed(caller, Password::Plain(password)).await?,
            None => Bytes::new(),
        };
        self.administer(caller, AuthRequest::UserAdd { name, password_hash, no_password }).await
    }

    /// Changes the password of a user.
    pub async fn user_change_password(
        &self,
        caller: &Caller,
        name: String,
        password: Password,
    ) -> Result<Outcome<AuthResponse>, Error> {
        let password_hash = self.hashed(caller, password).await?;
        self.administer(caller, AuthRequest::UserChangePassword { name, password_hash }).await
    }

    /// The hash of a password. Since hashing is expensive, `caller` must be an administrator.
    async fn hashed(&self, caller: &Caller, password: Password) -> Result<Bytes, Error> {
        match password {
            Password::Plain(password) => {
                let _ = self.authorize(caller, Access::Administration).await?;
                self.passwords.hash(password).await
            }
            Password::Hashed(hash) => Ok(hash),
        }
    }

    /// Logs a user in at the address `client`: returns a token for `name`, and the revision of the
    /// store.
    ///
    /// # Errors
    ///
    /// [`Error::AuthDisabled`], [`Error::LoginFailed`], [`Error::NoPassword`].
    pub async fn authenticate(
        &self,
        name: &str,
        password: String,
        client: Option<IpAddr>,
    ) -> Result<Outcome<(i64, String)>, Error> {
        let password = passwords::significant(password);
        self.wait_for(Consistency::Linearizable).await?;
        let look = |store: &Store| {
            let (auth, revision) = (store.auth(), store.revision());
            let secret = auth.is_enabled().then(|| auth.secret().clone());
            (secret, auth.credential(name), auth.revision(), revision)
        };
        let mut seen = self.handle.read_store(look).await;
        for _ in 0..LOGIN_TRIES {
            let (secret, credential, ..) = &seen;
            let secret = secret.as_ref().ok_or(Error::AuthDisabled)?;
            if secret.is_empty() {
                // The cluster was restored with the users of another one, but without its secret.
                let _ = self.auth_enable(&Caller::member()).await?;
                seen = self.handle.read_store(look).await;
                continue;
            }
            if credential.as_ref().is_some_and(|credential| credential.no_password) {
                return Err(Error::NoPassword);
            }
            if credential.is_none() && name.len() > WAITING_NAME_BYTES_MAX {
                return Err(Error::LoginFailed);
            }
            let hash = credential.as_ref().map(|credential| credential.password_hash.clone());
            let fits = self.passwords.verify(client, password.clone(), hash).await?;
            // Verifying takes long, and the password may have changed in the meantime.
            let before = std::mem::replace(&mut seen, self.handle.read_store(look).await);
            if (&before.0, &before.1) != (&seen.0, &seen.1) {
                continue;
            }
            let (Some(secret), Some(credential), auth_revision, revision) = &seen else {
                return Err(Error::LoginFailed);
            };
            if !fits {
                return Err(Error::LoginFailed);
            }
            let (credential, auth_revision) = (credential.revision, *auth_revision);
            let subject = TokenSubject { user: name, credential, auth_revision, secret };
            let (me, members) = (self.handle.status().node_id, self.handle.members());
            // A replica that does not answer must not delay a login.
            let others = members.into_iter().filter(|member| member.id != me && !member.replica);
            let others = others.map(|member| member.peer_addr).collect();
            let token = self.tokens.issue(&subject, self.tokens.now(others).await)?;
            let term = self.handle.status().term;
            return Ok(Outcome { response: (*revision, token), term, reservation: None });
        }
        Err(Error::TooManyPasswords)
    }
}
