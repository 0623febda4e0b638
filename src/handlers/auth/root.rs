//! Turns authentication on in a new cluster, before any client is served.
//!
//! Every member proposes the same steps, and tolerates a step that another member has already done.
//! Clients are blocked meanwhile, so the store still counts as new until the last step, even after
//! a restart.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SetOnce;
use tracing::{debug, info, warn};

use crate::kv::{self, AuthRequest, ROOT, Store};

use super::super::{Error, Server};
use super::Caller;

/// The auth revision after creating the root user and role, and granting the role. A cluster with a
/// higher auth revision does not count as new. This includes any cluster in which authentication
/// was turned off again.
const PREPARED_REVISION: u64 = 4;
const CLIENT_WAIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Server {
    /// Blocks clients until [`create_root`](Self::create_root) has returned.
    #[must_use]
    pub(crate) fn awaiting_root(self) -> Self {
        Self { root_created: Some(Arc::new(SetOnce::new())), ..self }
    }

    /// Creates the user `root` and turns authentication on, unless the cluster has been used.
    pub(crate) async fn create_root(self, password: String) {
        while self.handle.read_store(is_new).await {
            match self.enable_with_root(&password).await {
                Ok(()) => break,
                Err(error) => debug!(?error, "could not turn authentication on yet; retrying"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if self.handle.auth().revision().is_none() {
            warn!(
                "authentication is off, and the root password has no effect: it applies only to a \
                 new cluster. `etcdctl auth enable` turns authentication on"
            );
        }
        if let Some(created) = &self.root_created {
            // `set` cannot fail, because nothing else sets `root_created`.
            let _ = created.set(());
        }
    }

    async fn enable_with_root(&self, password: &str) -> Result<(), Error> {
        // Catch up first: until then, an empty member of an existing cluster also looks new.
        self.handle.read_index().await?;
        if !self.handle.read_store(is_new).await {
            return Ok(());
        }
        let (member, root) = (Caller::member(), || ROOT.to_owned());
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

    /// Waits until the setup of `root` is done. Fails with an error that makes clients try another
    /// member.
    pub(in super::super) async fn wait_for_root(&self) -> Result<(), Error> {
        let Some(created) = self.root_created.as_ref().filter(|created| !created.initialized())
        else {
            return Ok(());
        };
        self.refuse_without_data()?;
        self.require_leader()?;
        // Boxed, so that the future of every request stays small.
        let waited = Box::pin(tokio::time::timeout(CLIENT_WAIT, created.wait())).await;
        waited.map(drop).map_err(|_| Error::NotReady)
    }
}

/// Whether the cluster is unused: it has no key history and no leases, authentication is off, and
/// at most the root user and role have been set up.
fn is_new(store: &Store) -> bool {
    let auth = store.auth();
    let is_empty = store.revision() == 1 && store.lease_count() == 0;
    is_empty && !auth.is_enabled() && auth.revision() <= PREPARED_REVISION
}

fn ignore_already_exists(step: Result<(), Error>) -> Result<(), Error> {
    match step {
        Ok(()) | Err(Error::Kv(kv::Error::UserExists | kv::Error::RoleExists)) => Ok(()),
        Err(error) => Err(error),
    }
}
