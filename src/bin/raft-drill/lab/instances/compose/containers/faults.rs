//! Injects and heals the faults of containers.

use super::{Containers, NOT_RUNNING, hooks, lock};
use crate::lab::faults::Action;
use crate::lab::history::InstanceId;
use crate::lab::instances::compose::inspection::{Inspection, Status};
use crate::lab::instances::compose::relays::Post;
use crate::lab::instances::relay::Tunnel;
use crate::shared::docker;
use futures_util::TryFutureExt as _;
use futures_util::future::{try_join, try_join_all};
use std::sync::Arc;

impl Containers {
    async fn command(self: &Arc<Self>, verb: &str, id: InstanceId) -> Result<(), String> {
        docker::run(docker::command(&[verb, &self.of(id).id])).await?;
        self.refresh().await
    }

    /// Runs the hooks with this `key`. The fault goes on without a hook that fails, as a real one
    /// would.
    async fn run_hooks(&self, key: &str, id: InstanceId) {
        let container = self.of(id);
        let all = &self.services[&container.replica.service][key];
        if let Err(why) = hooks::run(all, &container.id).await {
            let note = format!("The hook {key} of {} failed: {why}", container.name());
            self.stage.history().course.notes.push(note);
        }
    }

    async fn start(self: &Arc<Self>, id: InstanceId) -> Result<(), String> {
        self.command("start", id).await?;
        self.run_hooks("post_start", id).await;
        Ok(())
    }

    /// Returns once `action` is in effect.
    pub async fn inject(self: &Arc<Self>, id: InstanceId, action: Action) -> Result<(), String> {
        let kill = async {
            // Docker reports the death only after it has taken the container's network down.
            self.stage.history().instances[id.index()].end_life(self.stage.now());
            self.command("kill", id).await
        };
        match action {
            Action::Stop => {
                self.run_hooks("pre_stop", id).await;
                self.command("stop", id).await
            }
            Action::Kill => kill.await,
            Action::Restart => kill.and_then(|()| self.start(id)).await,
            Action::Freeze => {
                self.freezer.clone().await?.freeze(self.running(id)?.processes()).await
            }
            Action::Isolate => {
                self.isolate(id, &self.tunnel(&self.of(id), Post::Network).await?).await
            }
        }
    }

    /// Undoes [`inject`](Self::inject), and starts a container that the `action` has ended.
    pub async fn heal(self: &Arc<Self>, id: InstanceId, action: Action) -> Result<(), String> {
        let life = self.of(id);
        let undoing = match action {
            Action::Freeze => self.freezer.clone().await?.thaw(life.processes()).await,
            Action::Isolate => {
                self.end_bypass(id).await?;
                async { self.tunnel(&life, Post::Network).await?.rejoin().await }.await
            }
            _ if matches!(life.status, Status::Exited(_)) => return self.start(id).await,
            Action::Stop | Action::Kill | Action::Restart => Ok(()),
        };
        match undoing {
            Err(why) if !self.has_ended(&life).await => Err(why),
            _ => Ok(()),
        }
    }

    /// Isolates `id` through its `tunnel`. The client still reaches the instance, as a probe within
    /// the instance's own container would.
    pub(super) async fn isolate(
        self: &Arc<Self>,
        id: InstanceId,
        tunnel: &Tunnel,
    ) -> Result<(), String> {
        tunnel.isolate().await?;
        let Some(client) = self.client().filter(|it| it.status == Status::Alive) else {
            return Ok(());
        };
        let (bypasses, far) =
            (self.of(id).bypasses(&client), self.tunnel(&client, Post::Network).await?);
        let pins =
            bypasses.iter().map(|it| try_join(tunnel.pin(it.at_isolated), far.pin(it.at_other)));
        try_join_all(pins).await?;
        lock(&self.bypasses).insert(id, (client, bypasses));
        Ok(())
    }

    /// Undoes the bypass of an isolation at the client. The instance's own end goes with its
    /// hardware address.
    async fn end_bypass(self: &Arc<Self>, id: InstanceId) -> Result<(), String> {
        let Some((client, bypasses)) = lock(&self.bypasses).remove(&id) else { return Ok(()) };
        let unpinning = async {
            let far = self.tunnel(&client, Post::Network).await?;
            try_join_all(bypasses.iter().map(|it| far.unpin(it.at_other))).await
        };
        match unpinning.await {
            Err(why) if !self.has_ended(&client).await => Err(why),
            _ => Ok(()),
        }
    }

    /// Like [`of`](Self::of), for a container that runs.
    fn running(&self, id: InstanceId) -> Result<Inspection, String> {
        let container = Some(self.of(id)).filter(|container| container.status == Status::Alive);
        container.ok_or_else(|| NOT_RUNNING.to_owned())
    }
}
