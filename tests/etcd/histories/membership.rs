//! Membership changes. Each method returns once the member list shows its effect.

use harness::free_port;
use raft_node::proto::etcdserverpb as pb;

use crate::cluster::Cluster;
use crate::host::Role;
use crate::requests::{Request, plain_put};
use crate::{Fallible, ensure, until};

impl Cluster {
    /// Retries the membership change `request` until the callback `effect` finds its result in the
    /// member list.
    async fn change<T>(
        &self,
        request: Request,
        effect: impl Fn(&[pb::Member]) -> Option<T>,
    ) -> Fallible<T> {
        until(&format!("{request:?}"), async || {
            let root = self.root().await?;
            if effect(&root.members().await?).is_none() {
                root.send(&request).await?;
            }
            Ok(effect(&root.members().await?).ok_or("the member list is unchanged")?)
        })
        .await
    }

    /// Adds a member, and does not start it.
    pub async fn add(&mut self, role: Role) -> Fallible<usize> {
        let at = self.add_host(role).await;
        let urls = vec![self.hosts[at].peer_url().to_owned()];
        let add =
            pb::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: role != Role::Voter };
        let id = |all: &[pb::Member]| Some(all.iter().find(|member| member.peer_ur_ls == urls)?.id);
        self.hosts[at].id = self.change(Request::MemberAdd(add), id).await?;
        Ok(at)
    }

    /// Starts a member that was added, unless it runs.
    pub async fn join(&mut self, at: usize) -> Fallible<()> {
        if !self.hosts[at].is_started() {
            self.settle().await?;
            self.restart(&[at], &[]).await?;
        }
        Ok(())
    }

    /// Returns the index of the learner's host. Adds a learner first if the cluster has none.
    pub async fn learner(&mut self) -> Fallible<usize> {
        match self.hosts.iter().position(|host| host.role == Role::Learner) {
            Some(at) => Ok(at),
            None => self.add(Role::Learner).await,
        }
    }

    /// Tries to add a second learner, so that the log holds a membership change that etcd rejected.
    pub async fn add_second_learner(&self) -> Fallible<()> {
        let peer_ur_ls = vec![format!("http://127.0.0.1:{}", free_port())];
        let add = Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner: true });
        until("the refusal of a second learner", async || {
            let status = self.root().await?.send(&add).await.err().ok_or("etcd accepted it")?;
            ensure(status.message().contains("too many learner"), status.message())
        })
        .await
    }

    pub async fn promote(&mut self) -> Fallible<()> {
        let at = self.learner().await?;
        self.join(at).await?;
        let id = self.hosts[at].id;
        let votes = |all: &[pb::Member]| {
            all.iter().any(|member| member.id == id && !member.is_learner).then_some(())
        };
        self.change(Request::MemberPromote(pb::MemberPromoteRequest { id }), votes).await?;
        self.hosts[at].role = Role::Voter;
        self.settle().await
    }

    /// Adds and promotes learners, as kubeadm does, until there are three voters.
    pub async fn grow(&mut self) -> Fallible<()> {
        while self.voters().len() < 3 {
            self.promote().await?;
        }
        Ok(())
    }

    pub async fn update(&mut self, at: usize) -> Fallible<()> {
        let host = &mut self.hosts[at];
        host.take_new_url().await;
        if host.role == Role::Learner {
            host.role = Role::Mislisted;
        }
        let urls = vec![host.peer_url().to_owned()];
        let update = pb::MemberUpdateRequest { id: host.id, peer_ur_ls: urls.clone() };
        let has_url =
            |all: &[pb::Member]| all.iter().any(|member| member.peer_ur_ls == urls).then_some(());
        self.change(Request::MemberUpdate(update), has_url).await
    }

    pub async fn remove(&mut self, at: usize) -> Fallible<()> {
        let voters = self.voters();
        if let Some(&other) = voters.iter().find(|other| **other != at) {
            // Make another voter lead: a leader that removes itself may exit before the others
            // learn that the removal is committed.
            self.lead(other).await?;
        }
        let id = self.hosts[at].id;
        let is_gone = |all: &[pb::Member]| all.iter().all(|member| member.id != id).then_some(());
        self.change(Request::MemberRemove(pb::MemberRemoveRequest { id }), is_gone).await?;
        self.hosts.remove(at);
        // Write one more entry, so that etcd persists the commit index of the removal. Otherwise
        // the import would count the removed member as a voter, and wait for it.
        self.surely(plain_put("removed", id)).await
    }

    /// Makes a voter the leader.
    pub async fn lead(&self, at: usize) -> Fallible<()> {
        let transfer = Request::MoveLeader(pb::MoveLeaderRequest { target_id: self.hosts[at].id });
        until("a transfer of leadership", async || Ok(self.root().await?.send(&transfer).await?))
            .await
    }
}
