//! A cluster of real processes, and the faults that a test can cause.

use std::time::Duration;

use raft_node::net::dial::Dialer;
use raft_node::proto::etcdserverpb as pb;
use raft_node::testpoints::FORM_AT_ONCE;
use tempfile::TempDir;

use super::history::Recorder;
use super::link::Net;
use super::member::Site;
use super::{Client, Member, TIMEOUT, eventually, stalls, within};

/// How the processes are set up.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of members.
    pub members: u64,
    /// Whether member 1 is restarted so that it accepts new members although it began alone.
    pub grows: bool,
    /// Whether the connections between members run through links that can be cut and slowed.
    pub links: bool,
    /// Heartbeat interval, minimum and maximum election timeout, in milliseconds.
    pub timing_ms: (u64, u64, u64),
    /// Additional environment variables for every member.
    pub env: Vec<(&'static str, String)>,
    /// The addresses and network namespaces of members 1, 2, and so on. The default is loopback.
    pub sites: Vec<Site>,
    /// How clients reach the members.
    pub dialer: Dialer,
}

impl Default for Options {
    /// Three members with the default timing.
    fn default() -> Self {
        Self {
            members: 3,
            grows: false,
            links: false,
            timing_ms: (50, 150, 300),
            env: Vec::new(),
            sites: Vec::new(),
            dialer: Dialer::plain(),
        }
    }
}

impl Options {
    /// The options for a cluster of one member.
    pub fn single() -> Self {
        Self { members: 1, ..Self::default() }
    }

    /// The options for a cluster of one member that others can join until its next start.
    pub fn growing() -> Self {
        Self { grows: true, ..Self::single() }
    }

    /// Long timeouts, so that a busy machine is not mistaken for a dead leader: for tests that
    /// assert that no election happened.
    #[must_use]
    pub fn long_timeouts(self) -> Self {
        Self { timing_ms: (100, 2000, 4000), ..self }
    }

    /// Lets a majority of the initial members form the cluster.
    #[must_use]
    pub fn formed_by_a_majority(self) -> Self {
        self.env("RAFT_BOOTSTRAP", "majority")
    }

    /// Routes the traffic between members through proxies that a test can cut or slow.
    #[must_use]
    pub fn linked(self) -> Self {
        Self { links: true, ..self }
    }

    /// Adds an environment variable for every member.
    #[must_use]
    pub fn env(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.env.push((name, value.into()));
        self
    }
}

fn site(sites: &[Site], id: u64) -> Site {
    sites.get(id as usize - 1).cloned().unwrap_or_else(Site::loopback)
}

/// A cluster of processes. Member ids start at 1.
pub struct Cluster {
    members: Vec<Member>,
    clients: Vec<Client>,
    net: Option<Net>,
    env: Vec<(String, String)>,
    sites: Vec<Site>,
    dialer: Dialer,
    recorder: Recorder,
    // Dropped last, so that the processes end before their files are deleted.
    root: TempDir,
}

/// A leader and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lead {
    /// The leader.
    pub id: u64,
    /// Its term.
    pub term: u64,
}

impl Cluster {
    /// Starts the processes and waits until all are ready under one leader.
    ///
    /// In production, a member with an empty directory waits before it forms a cluster, in case it
    /// has lost its data. Only this first start skips that wait: a restart, or a start after
    /// [`Self::prepare`], does not.
    pub async fn start(options: Options) -> Self {
        let grows = options.grows;
        let mut cluster = Self::prepare(options).await;
        for id in cluster.ids().into_iter().rev() {
            // Start member 1 only when the others listen. It campaigns at once, and if its vote
            // requests were lost, it would wait for an election timeout.
            if id == 1 {
                cluster.until_alive(&cluster.others(id)).await;
            }
            let member = cluster.member(id);
            member.set(FORM_AT_ONCE, "1");
            member.start();
            member.unset(FORM_AT_ONCE);
        }
        cluster.settled().await;
        if grows {
            cluster.allow_growth().await;
        }
        stalls::disregard_earlier();
        cluster
    }

    /// Restarts member 1, the only member, so that others can join it until its next start.
    pub async fn allow_growth(&mut self) {
        // With only its first entry, the member would count as empty, and would wait for data.
        eventually("member 1 to publish its name", async || {
            let status = self.client(1).status().await.map_err(|status| status.to_string())?;
            (status.raft_applied_index > 1).then_some(()).ok_or_else(String::new)
        })
        .await;
        self.stop(1).await;
        self.member(1).set("RAFT_BOOTSTRAP", "never");
        self.restart(1);
        self.member(1).unset("RAFT_BOOTSTRAP");
        self.settled_among(&[1]).await;
    }

    async fn until_alive(&mut self, ids: &[u64]) {
        for id in ids {
            eventually(&format!("member {id} to be alive"), async || {
                self.member(*id).assert_runs();
                self.client(*id).serves("").await.then_some(()).ok_or_else(String::new)
            })
            .await;
        }
    }

    /// Sets up the cluster without starting the processes.
    pub async fn prepare(options: Options) -> Self {
        let root = tempfile::Builder::new().prefix("raft-node-").tempdir().expect("a directory");
        let (heartbeat, least, most) = options.timing_ms;
        let mut env = vec![
            ("RAFT_HEARTBEAT_INTERVAL_MS", heartbeat.to_string()),
            ("RAFT_ELECTION_TIMEOUT_MIN_MS", least.to_string()),
            ("RAFT_ELECTION_TIMEOUT_MAX_MS", most.to_string()),
            ("RAFT_LOG", "info".to_owned()),
        ];
        env.extend(options.env.clone());
        let env: Vec<(String, String)> =
            env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let (sites, dialer) = (options.sites, options.dialer);
        let member = |id| Member::at(site(&sites, id), id, root.path(), env.clone());
        let mut members: Vec<Member> = (1..=options.members).map(member).collect();
        let real: Vec<(u64, String)> =
            members.iter().map(|member| (member.id, member.peer_addr.clone())).collect();
        let net = if options.links { Some(Net::between(&real).await) } else { None };
        for member in &mut members {
            let peer_entries = real.iter().map(|(id, addr)| match &net {
                Some(net) if *id != member.id => format!("{id}={}", net.addr(member.id, *id)),
                _ => format!("{id}={addr}"),
            });
            let peers = peer_entries.collect::<Vec<_>>().join(",");
            member.set("RAFT_PEERS", &peers);
        }
        let recorder = Recorder::default();
        let clients = members
            .iter()
            .map(|member| {
                Client::dialling(&dialer, member.id, &member.client_addr, &member.peer_addr)
            })
            .map(|client| client.recorded(&recorder))
            .collect();
        Self { members, clients, net, env, sites, dialer, recorder, root }
    }

    /// Starts a new member `id` that joins through the members `by`, with the extra variables
    /// `more`.
    pub fn join(&mut self, id: u64, by: &[u64], more: &[(&str, &str)]) {
        let asked: Vec<String> = by.iter().map(|id| self.member(*id).peer_addr.clone()).collect();
        let site = site(&self.sites, id);
        let mut member = Member::at(site, id, self.root.path(), self.env.clone());
        member.set("RAFT_JOIN", &asked.join(","));
        for (name, value) in more {
            member.set(name, value);
        }
        member.start();
        let client = Client::dialling(&self.dialer, id, &member.client_addr, &member.peer_addr);
        self.clients.push(client.recorded(&self.recorder));
        self.members.push(member);
    }

    /// Starts a replica that joins through member 1, and waits until it is ready.
    pub async fn join_replica(&mut self, id: u64, more: &[(&str, &str)]) {
        self.join(id, &[1], &[&[("RAFT_ROLE", "replica")], more].concat());
        eventually(&format!("replica {id} to be ready"), async || {
            self.member(id).assert_runs();
            self.client(id).serves("ready").await.then_some(()).ok_or_else(String::new)
        })
        .await;
    }

    /// The member's `/status`.
    pub async fn status_page(&mut self, id: u64) -> serde_json::Value {
        let answer = super::http::get(&self.member(id).client_addr, "/status").await;
        serde_json::from_str(&answer.body).expect("JSON")
    }

    /// Waits until member `by` lists exactly `ids`, all as voters.
    pub async fn voters(&mut self, ids: &[u64], by: u64) {
        let client = self.client(by).clone();
        within(Duration::from_mins(1), &format!("{ids:?} to be the voters"), async || {
            let request = pb::MemberListRequest { linearizable: true };
            let list = client.timely(client.members().member_list(request)).await;
            let members = list.map_err(|status| status.to_string())?.members;
            let seen: Vec<(u64, bool)> =
                members.iter().map(|member| (member.id, member.is_learner)).collect();
            let wanted: Vec<(u64, bool)> = ids.iter().map(|id| (*id, false)).collect();
            if seen == wanted { Ok(()) } else { Err(format!("(id, learner): {seen:?}")) }
        })
        .await;
    }

    /// Asks member `by` to remove member `id`, and retries until it is removed.
    pub async fn remove(&mut self, id: u64, by: u64) {
        let client = self.client(by).clone();
        super::eventually(&format!("{id} to be removed"), async || {
            let request = pb::MemberRemoveRequest { id };
            match client.timely(client.members().member_remove(request)).await {
                // `NotFound` counts as success, because an earlier attempt may have removed the
                // member.
                Err(status) if status.code() != tonic::Code::NotFound => Err(status.to_string()),
                Ok(_) | Err(_) => Ok(()),
            }
        })
        .await;
    }

    /// Waits until a removed member has exited by itself, and asserts exit code 0.
    pub async fn ended_as_removed(&mut self, id: u64) {
        let status = self.member(id).exit(TIMEOUT).await;
        let log = self.member(id).log();
        assert_eq!(status.code(), Some(0), "member {id} was removed:\n{log}");
        assert!(log.contains("removed from the cluster"), "{log}");
    }

    /// The directory that holds the data directories and logs of all members.
    pub fn root(&self) -> &std::path::Path {
        self.root.path()
    }

    /// The ids of all members.
    pub fn ids(&self) -> Vec<u64> {
        self.members.iter().map(|member| member.id).collect()
    }

    /// The ids of all members except `id`.
    pub fn others(&self, id: u64) -> Vec<u64> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// The member with this id.
    pub fn member(&mut self, id: u64) -> &mut Member {
        self.members.iter_mut().find(|member| member.id == id).expect("a member")
    }

    /// A client of one member.
    pub fn client(&self, id: u64) -> &Client {
        self.clients.iter().find(|client| client.id == id).expect("a member")
    }

    /// Another client of a member, with connections of its own.
    pub fn new_client(&mut self, id: u64) -> Client {
        let dialer = self.dialer.clone();
        let member = self.member(id);
        Client::dialling(&dialer, id, &member.client_addr, &member.peer_addr)
    }

    /// A client of each member.
    pub fn clients(&self) -> &[Client] {
        &self.clients
    }

    /// The proxies between the members. Panics if the cluster was started without them.
    pub fn net(&self) -> &Net {
        self.net.as_ref().expect("a cluster with links")
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, id: u64) {
        self.member(id).kill();
    }

    /// Starts a member that is not running.
    pub fn restart(&mut self, id: u64) {
        self.member(id).start();
    }

    /// Stops a member with SIGTERM, and asserts that it exits with code 0.
    pub async fn stop(&mut self, id: u64) {
        let member = self.member(id);
        member.terminate();
        let status = member.exit(TIMEOUT).await;
        assert_eq!(status.code(), Some(0), "member {id} did not stop cleanly: {status}");
    }

    /// Waits until all running members are ready and follow one leader with a confirmed quorum.
    /// Returns that leader.
    pub async fn settled(&mut self) -> Lead {
        let running: Vec<u64> =
            self.members.iter().filter(|member| member.runs()).map(|member| member.id).collect();
        self.settled_among(&running).await
    }

    /// Like [`Self::settled`], but only for the members `ids`.
    pub async fn settled_among(&mut self, ids: &[u64]) -> Lead {
        eventually(&format!("{ids:?} to follow one leader"), async || {
            let mut leads = Vec::new();
            for id in ids {
                self.member(*id).assert_runs();
                leads.push(self.lead_by(*id).await?);
            }
            let lead = leads[0];
            if leads.iter().any(|other| *other != lead) || !ids.contains(&lead.id) {
                return Err(format!("{leads:?}"));
            }
            if !self.client(lead.id).serves("leader").await {
                return Err(format!("{lead:?} does not report itself as the leader"));
            }
            for id in ids {
                if !self.client(*id).serves("ready").await {
                    return Err(format!("{lead:?}, and {id} is not ready"));
                }
            }
            Ok(lead)
        })
        .await
    }

    /// Makes `id` the leader of `members`.
    pub async fn lead_with(&mut self, id: u64, members: &[u64]) {
        eventually(&format!("{id} to lead"), async || {
            let lead = self.settled_among(members).await;
            if lead.id == id {
                return Ok(());
            }
            let client = self.client(lead.id).clone();
            let request = pb::MoveLeaderRequest { target_id: id };
            let moved = client.timely(client.maintenance().move_leader(request)).await;
            Err(format!("{lead:?} was asked to transfer its leadership: {moved:?}"))
        })
        .await;
    }

    /// Waits until the other members have elected a successor of `old`, and returns it.
    pub async fn replaced(&mut self, old: Lead) -> Lead {
        let others = self.others(old.id);
        let new = self.settled_among(&others).await;
        assert!(new.term > old.term, "{old:?} was followed by {new:?}");
        new
    }

    /// The leader according to member `id`.
    pub async fn lead_by(&self, id: u64) -> Result<Lead, String> {
        let client = self.client(id).with_deadline(Duration::from_secs(2));
        let status = client.status().await.map_err(|status| format!("{id}: {status}"))?;
        if status.leader == 0 {
            return Err(format!("{id} knows no leader"));
        }
        Ok(Lead { id: status.leader, term: status.raft_term })
    }

    /// Returns `outcome`, and prints the logs of all members if it is an error.
    pub fn with_logs(&self, outcome: Result<(), String>) -> Result<(), String> {
        outcome.inspect_err(|_| self.members.iter().for_each(Member::print_log))
    }

    /// Waits until member `id` reaches the current applied index of member `by`.
    pub async fn caught_up(&mut self, id: u64, by: u64) {
        let goal = self.client(by).status().await.expect("the status").raft_applied_index;
        within(Duration::from_mins(1), &format!("{id} to apply {goal}"), async || {
            let status = self.client(id).status().await.map_err(|status| status.to_string())?;
            let applied = status.raft_applied_index;
            if applied >= goal { Ok(()) } else { Err(format!("applied {applied}")) }
        })
        .await;
    }
}
