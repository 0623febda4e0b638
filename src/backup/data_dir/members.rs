//! etcd's membership: the one in the database, updated by the log entries that the database lacks.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::messages::{Attributes, Body, ConfChange, ConfState, Payload, V2Request};
use super::wal::Log;

/// A member, as etcd writes it in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Member {
    pub(crate) id: u64,
    /// Empty if it was added and has never run.
    pub(crate) name: String,
    pub(crate) is_learner: bool,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    /// In a change that adds a member: it is a learner already, and becomes a voter.
    is_promote: bool,
}

impl Member {
    /// Its first peer URL, without the scheme.
    pub(crate) fn address(&self) -> &str {
        let url = self.urls().first().map_or("", String::as_str);
        url.split_once("://").map_or(url, |(_, address)| address)
    }

    fn urls(&self) -> &[String] {
        self.peer_urls.as_deref().unwrap_or_default()
    }
}

/// The members at the end of the log.
#[derive(Debug, Default)]
pub(super) struct Membership {
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) removed: BTreeSet<u64>,
}

impl Membership {
    /// Continues the membership of a database to the end of `log`. `snapshot` is that of the
    /// newest snapshot. Returns the voters as of the last entry that is known to be committed.
    pub(super) fn replay(
        &mut self,
        snapshot: &ConfState,
        log: &Log,
    ) -> Result<Vec<Member>, &'static str> {
        let in_snapshot: BTreeSet<u64> =
            snapshot.voters.iter().chain(&snapshot.learners).copied().collect();
        // Up to 3.5 etcd's database is not authoritative for the membership, and may keep the
        // members of the cluster from whose backup it was restored. A restore always writes a
        // snapshot.
        if !in_snapshot.is_empty() {
            self.members.retain(|id, _| in_snapshot.contains(id) || log.added.contains(id));
        }
        let mut committed = None;
        for entry in &log.tail {
            if entry.index > log.state.commit {
                committed.get_or_insert_with(|| self.voters());
            }
            match entry.payload().ok_or("an entry cannot be decoded")? {
                Payload::Change(change) => self.change(&change)?,
                Payload::V2(request) => self.publish(published_by(&request)),
                Payload::Request(request) => {
                    if let Some(Body::Publish(publish)) = request.body {
                        self.publish(Some((publish.member_id, publish.attributes)));
                    }
                }
            }
        }
        if in_snapshot.iter().any(|id| !self.members.contains_key(id) && !self.removed.contains(id))
        {
            return Err("the database lacks a member of the cluster");
        }
        Ok(committed.unwrap_or_else(|| self.voters()))
    }

    pub(super) fn voters(&self) -> Vec<Member> {
        self.members.values().filter(|member| !member.is_learner).cloned().collect()
    }

    fn publish(&mut self, published: Option<(u64, Attributes)>) {
        if let Some((id, attributes)) = published
            && let Some(member) = self.members.get_mut(&id)
        {
            member.name = attributes.name;
        }
    }

    /// etcd validates a change when it applies it, so the log also has rejected ones.
    fn change(&mut self, change: &ConfChange) -> Result<(), &'static str> {
        let id = change.member_id;
        if change.kind == ConfChange::REMOVE {
            self.removed.extend(self.members.remove(&id).map(|member| member.id));
            return Ok(());
        }
        let new: Member = serde_json::from_slice(&change.context)
            .map_err(|_| "a change of members cannot be decoded")?;
        let has_url = |other: &Member| other.urls().iter().any(|url| new.urls().contains(url));
        let is_url_taken = self.members.values().any(|other| other.id != id && has_url(other));
        if self.removed.contains(&id) || is_url_taken {
            return Ok(());
        }
        match (change.kind, self.members.get_mut(&id)) {
            (ConfChange::UPDATE, Some(member)) => member.peer_urls = new.peer_urls,
            (ConfChange::ADD, Some(member)) if new.is_promote => member.is_learner = false,
            (ConfChange::ADD | ConfChange::ADD_LEARNER, None) if !new.is_promote => {
                self.members.insert(id, new);
            }
            _ => {}
        }
        Ok(())
    }
}

fn published_by(request: &V2Request) -> Option<(u64, Attributes)> {
    let path = std::str::from_utf8(&request.path).ok()?;
    let id = path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?;
    Some((u64::from_str_radix(id, 16).ok()?, serde_json::from_slice(&request.value).ok()?))
}
