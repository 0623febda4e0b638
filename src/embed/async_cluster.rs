//! A cluster for async tests.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::os::sync::MutexExt;
use crate::os::threads::start_thread;
use crate::start::StartError;

use super::control::Control;
use super::member::Member;
use super::{Builder, Cluster, Error};

/// A [`Cluster`] whose functions do not block the caller's runtime, so that the caller's
/// keep-alives and watches continue during a fault. Clones share the cluster, which stops when the
/// last clone is dropped.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
/// let cluster = raft_node::embed::AsyncCluster::start(3).await?;
/// let old = cluster.leader().await?;
/// cluster.kill(old).await?;
/// assert_ne!(cluster.leader().await?, old);
/// # Ok::<(), raft_node::embed::Error>(()) })?;
/// # Ok::<(), raft_node::embed::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct AsyncCluster {
    cluster: Arc<Mutex<Cluster>>,
    control: Arc<Control>,
    endpoints: Vec<String>,
}

impl Builder {
    /// Like [`start`](Self::start), for async tests.
    pub async fn start_async(self) -> Result<AsyncCluster, Error> {
        let cluster = on_thread(|| self.start()).await?;
        let (control, endpoints) = (Arc::clone(&cluster.control), cluster.endpoints());
        Ok(AsyncCluster { cluster: Arc::new(Mutex::new(cluster)), control, endpoints })
    }
}

impl AsyncCluster {
    /// See [`Cluster::start`].
    pub async fn start(members: usize) -> Result<Self, Error> {
        Cluster::builder(members).start_async().await
    }

    /// See [`Cluster::endpoints`].
    pub fn endpoints(&self) -> Vec<String> {
        self.endpoints.clone()
    }

    /// See [`Cluster::leader`]. Other tasks can cause faults meanwhile.
    pub async fn leader(&self) -> Result<usize, Error> {
        let control = Arc::clone(&self.control);
        // Hold only a weak reference, so that a cancelled wait does not keep the members running.
        let cluster = Arc::downgrade(&self.cluster);
        let check = move || {
            let cluster = cluster.upgrade().ok_or(Error::NoLeader)?;
            let mut cluster = cluster.locked();
            cluster.members().iter_mut().try_for_each(Member::check)
        };
        on_thread(move || control.await_leader(check)).await
    }

    /// See [`Cluster::current_leader`].
    pub fn current_leader(&self) -> Option<usize> {
        self.control.current_leader()
    }

    /// See [`Cluster::isolate`].
    pub fn isolate(&self, index: usize) -> Result<(), Error> {
        self.control.isolate(index)
    }

    /// See [`Cluster::heal`].
    pub fn heal(&self, index: usize) {
        self.control.heal(index);
    }

    /// See [`Cluster::transfer_leadership`].
    pub async fn transfer_leadership(&self, index: usize) -> Result<(), Error> {
        let control = Arc::clone(&self.control);
        on_thread(move || control.transfer_leadership(index)).await
    }

    /// See [`Cluster::expire_lease`].
    pub async fn expire_lease(&self, id: i64) -> Result<(), Error> {
        let control = Arc::clone(&self.control);
        on_thread(move || control.expire_lease(id)).await
    }

    /// See [`Member::stop`].
    pub async fn stop(&self, index: usize) -> Result<(), Error> {
        self.on_member(index, Member::stop).await
    }

    /// See [`Member::kill`].
    pub async fn kill(&self, index: usize) -> Result<(), Error> {
        self.on_member(index, Member::kill).await
    }

    /// See [`Member::restart`].
    pub async fn restart(&self, index: usize) -> Result<(), Error> {
        self.on_member(index, Member::restart).await
    }

    /// See [`Member::wipe`].
    pub async fn wipe(&self, index: usize) -> Result<(), Error> {
        self.on_member(index, Member::wipe).await
    }

    async fn on_member(
        &self,
        index: usize,
        act: fn(&mut Member) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let cluster = Arc::clone(&self.cluster);
        on_thread(move || act(cluster.locked().member(index))).await
    }
}

/// Runs `work` on a thread of its own, so that any executor can wait for it.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (sender, outcome) = oneshot::channel();
    start_thread("embed", move || drop(sender.send(catch_unwind(AssertUnwindSafe(work)))))
        .map_err(StartError::from)?;
    outcome.await.expect("the thread sends its outcome").unwrap_or_else(|why| resume_unwind(why))
}
