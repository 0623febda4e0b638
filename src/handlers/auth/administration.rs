//! Logins, and the administration of users and roles.

use std::net::IpAddr;

use bytes::Bytes;

use crate::kv::{Access, AuthRequest, AuthResponse, Credential, Store, WriteRequest};

use super::super::{Consistency, Error, Outcome, Server};
use super::claims::TokenSubject;
use super::{Caller, passwords};

/// The length of the secret that signs tokens. A new secret is generated whenever authentication is
/// turned on.
const SECRET_BYTES: usize = 32;

/// Maximum number of attempts of one login. A login starts over if the password or the token secret
/// changes while the password is being verified.
const LOGIN_TRIES: usize = 8;

/// A login of an unknown user fails at once if the name is longer than this. This bounds memory,
/// because thousands of logins may be queued, and each holds its name.
const WAITING_NAME_BYTES_MAX: usize = 1024;

/// A password as the client sent it.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    /// A plaintext password.
    Plain(String),
    /// A bcrypt hash. An empty hash matches no password.
    Hashed(Bytes),
}

/// The state of the store that a login depends on.
struct LoginState {
    /// The secret that signs tokens. None while authentication is off.
    secret: Option<Bytes>,
    credential: Option<Credential>,
    auth_revision: u64,
    revision: i64,
}

impl Server {
    /// Changes users and roles with an [`AuthRequest`], or reads them with an
    /// [`AuthRead`](crate::kv::AuthRead). The request determines the type of the response.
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

    /// Adds a user. A user without a password can only authenticate with a certificate.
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

    /// Returns the bcrypt hash of a password. Hashing is expensive, so `caller` must be an
    /// administrator unless the password is already hashed.
    async fn hashed(&self, caller: &Caller, password: Password) -> Result<Bytes, Error> {
        match password {
            Password::Plain(password) => {
                let _ = self.authorize(caller, Access::Administration).await?;
                self.passwords.hash(password).await
            }
            Password::Hashed(hash) => Ok(hash),
        }
    }

    /// Logs in the user `name`, who connects from `client`. Returns the store's revision and a
    /// token.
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
        let read_state = |store: &Store| {
            let auth = store.auth();
            LoginState {
                secret: auth.is_enabled().then(|| auth.secret().clone()),
                credential: auth.credential(name),
                auth_revision: auth.revision(),
                revision: store.revision(),
            }
        };
        let mut seen = self.handle.read_store(read_state).await;
        for _ in 0..LOGIN_TRIES {
            let LoginState { secret, credential, .. } = &seen;
            let secret = secret.as_ref().ok_or(Error::AuthDisabled)?;
            if secret.is_empty() {
                // Generate a secret: this cluster was restored with another cluster's users, but
                // without its secret.
                let _ = self.auth_enable(&Caller::member()).await?;
                seen = self.handle.read_store(read_state).await;
                continue;
            }
            if credential.as_ref().is_some_and(|credential| credential.no_password) {
                return Err(Error::NoPassword);
            }
            if credential.is_none() && name.len() > WAITING_NAME_BYTES_MAX {
                return Err(Error::LoginFailed);
            }
            let hash = credential.as_ref().map(|credential| credential.password_hash.clone());
            let is_correct = self.passwords.verify(client, password.clone(), hash).await?;
            // Verification is slow, so start over if the password or the secret changed meanwhile.
            let before = std::mem::replace(&mut seen, self.handle.read_store(read_state).await);
            if before.secret != seen.secret || before.credential != seen.credential {
                continue;
            }
            let (Some(secret), Some(credential)) = (&seen.secret, &seen.credential) else {
                return Err(Error::LoginFailed);
            };
            if !is_correct {
                return Err(Error::LoginFailed);
            }
            let subject = TokenSubject {
                user: name,
                credential: credential.revision,
                auth_revision: seen.auth_revision,
                secret,
            };
            let me = self.handle.status().node_id;
            let members = self.handle.members();
            // Do not ask replicas for the time: an unresponsive replica must not delay a login.
            let others = members.into_iter().filter(|member| member.id != me && !member.replica);
            let others = others.map(|member| member.peer_addr).collect();
            let token = self.tokens.issue(&subject, self.tokens.now(others).await)?;
            let term = self.handle.status().term;
            return Ok(Outcome { response: (seen.revision, token), term, reservation: None });
        }
        Err(Error::TooManyPasswords)
    }
}
