//! Keeps authentication on at a member that has a root password (ADR 63).
//!
//! Every member proposes the same steps, and tolerates a step that another member has already done.
//! Clients are blocked for as long as authentication is off.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use crate::kv::{self, Access, AuthRequest, AuthResponse, Credential, ROOT};

use super::super::{Error, Outcome, Server};
use super::Caller;

const CLIENT_WAIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How often the member looks whether `auth disable` has succeeded at a member without a password.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What becomes of root's stored password when authentication is turned on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StoredPassword {
    /// Anyone could set it while authentication was off, so the configured password replaces it.
    Untrusted,
    /// Authentication was on a moment ago. The configured password may be a retired one.
    Trusted,
}

impl Server {
    /// Turns authentication on whenever it is off. Never returns.
    pub(crate) async fn keep_authentication_on(self, password: String) {
        let (mut has_warned, mut stored) = (false, StoredPassword::Untrusted);
        loop {
            let pause = match self.enable_with_root(&password, stored).await {
                Ok(()) => {
                    // While the log is replayed, a later entry may still turn authentication off.
                    if self.handle.status().applied_at_start && !self.handle.awaits_authentication()
                    {
                        stored = StoredPassword::Trusted;
                    }
                    CHECK_INTERVAL
                }
                Err(Error::Kv(kv::Error::NoSpace)) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!(
                            "this member serves no client, because the cluster has no room for \
                             the user root: raise RAFT_QUOTA_BYTES or free the disk. If the alarm \
                             NOSPACE stays, clear it at a member without the root password"
                        );
                    }
                    CHECK_INTERVAL
                }
                Err(error) => {
                    debug!(?error, "could not turn authentication on yet; retrying");
                    RETRY_PAUSE
                }
            };
            sleep(pause).await;
        }
    }

    async fn enable_with_root(&self, password: &str, stored: StoredPassword) -> Result<(), Error> {
        if !self.handle.awaits_authentication() {
            return Ok(());
        }
        // Catch up first: this member may not know yet that authentication is on.
        self.handle.read_index().await?;
        if !self.handle.awaits_authentication() {
            return Ok(());
        }
        let (member, root) = (Caller::member(), || ROOT.to_owned());
        if stored == StoredPassword::Untrusted && self.has_other_password(password).await? {
            // Unlike a change of the password, the deletion fails if authentication has been turned
            // on meanwhile.
            self.administer(&member, AuthRequest::UserDelete { name: root() }).await?;
            warn!(
                "authentication was off, so root gets the configured password instead of its own"
            );
        }
        ignore_already_exists(
            self.user_add(&member, root(), Some(password.to_owned())).await.map(drop),
        )?;
        ignore_already_exists(
            self.administer(&member, AuthRequest::RoleAdd { name: root() }).await.map(drop),
        )?;
        self.administer(&member, AuthRequest::UserGrantRole { name: root(), role: root() }).await?;
        self.auth_enable(&member).await?;
        info!("authentication is on, with the user root");
        Ok(())
    }

    /// Whether the user `root` exists, and does not have `password`.
    async fn has_other_password(&self, password: &str) -> Result<bool, Error> {
        let Some(root) = self.root_credential().await else { return Ok(false) };
        Ok(!self.is_password_of(&root, password).await?)
    }

    pub(crate) async fn root_credential(&self) -> Option<Credential> {
        self.handle.read_store(|store| store.auth().credential(ROOT)).await
    }

    pub(crate) async fn is_password_of(
        &self,
        user: &Credential,
        password: &str,
    ) -> Result<bool, Error> {
        self.passwords.verify(None, password.to_owned(), Some(user.password_hash.clone())).await
    }

    /// Turns authentication off, unless this member would turn it on again.
    pub(crate) async fn auth_disable(
        &self,
        caller: &Caller,
    ) -> Result<Outcome<AuthResponse>, Error> {
        if self.handle.requires_authentication() {
            let _ = self.authorize(caller, Access::Administration).await?;
            return Err(Error::AuthRequired);
        }
        self.administer(caller, AuthRequest::Disable).await
    }

    /// Waits while this member has a root password and authentication is off. Fails with an error
    /// that makes clients try another member.
    pub(in super::super) async fn wait_for_root(&self) -> Result<(), Error> {
        if !self.handle.awaits_authentication() {
            return Ok(());
        }
        self.refuse_without_data()?;
        self.require_leader()?;
        let enabled = async {
            while self.handle.awaits_authentication() {
                sleep(RETRY_PAUSE).await;
            }
        };
        // Boxed, so that the future of every request stays small.
        Box::pin(timeout(CLIENT_WAIT, enabled)).await.map_err(|_| Error::NotReady)
    }
}

fn ignore_already_exists(step: Result<(), Error>) -> Result<(), Error> {
    match step {
        Ok(()) | Err(Error::Kv(kv::Error::UserExists | kv::Error::RoleExists)) => Ok(()),
        Err(error) => Err(error),
    }
}
