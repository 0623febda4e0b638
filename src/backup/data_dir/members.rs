//! etcd's members, and its rules for changing them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::messages::{ConfChange, Entry, Payload};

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
    /// etcd lists this learner as a voter, as it does after an update, and validates changes by
    /// that list. Raft still counts it as a learner.
    #[serde(skip)]
    is_mislisted: bool,
}

impl Member {
    /// Its first peer URL, without the scheme.
    pub(crate) fn address(&self) -> &str {
        let url = self.urls().first().map_or("", String::as_str);
        url.split_once("://").map_or(url, |(_, address)| address)
    }

    fn is_listed_as_learner(&self) -> bool {
        self.is_learner && !self.is_mislisted
    }

    fn urls(&self) -> &[String] {
        self.peer_urls.as_deref().unwrap_or_default()
    }
}

/// How many learners etcd accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LearnerLimit {
    One,
    /// From 3.6 on it is `--max-learners`, which no file records.
    Configured,
}

/// The members at one index of the log.
#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) removed: BTreeSet<u64>,
}

impl Membership {
    pub(super) fn voters(&self) -> Vec<Member> {
        self.members.values().filter(|member| !member.is_learner).cloned().collect()
    }

    /// Whether `id` is or was a member.
    pub(super) fn knows(&self, id: u64) -> bool {
        self.members.contains_key(&id) || self.removed.contains(&id)
    }

    pub(super) fn promote(&mut self, id: u64) {
        if let Some(member) = self.members.get_mut(&id).filter(|one| one.is_listed_as_learner()) {
            member.is_learner = false;
        }
    }

    /// Notes that Raft counts `id` as a learner, however etcd lists it.
    pub(super) fn keep_learner(&mut self, id: u64) {
        if let Some(member) = self.members.get_mut(&id).filter(|one| !one.is_learner) {
            (member.is_learner, member.is_mislisted) = (true, true);
        }
    }

    /// Gives a member that has never run the name with which `entry` added it.
    pub(super) fn take_first_name(&mut self, entry: &Entry) {
        if let Some(Payload::Change(change)) = entry.payload()
            && let Some(member) = self.members.get_mut(&change.member_id)
            && member.name.is_empty()
            && let Ok(added) = serde_json::from_slice::<Member>(&change.context)
        {
            member.name = added.name;
        }
    }

    /// Applies the next entry. The error says why its outcome in etcd is not known.
    pub(super) fn apply(&mut self, entry: &Entry, limit: LearnerLimit) -> Result<(), &'static str> {
        if entry.is_change() {
            let Some(Payload::Change(change)) = entry.payload() else { return Err(UNDECODABLE) };
            return self.change(&change, limit);
        }
        if let Some((id, name)) = entry.published() {
            self.members.entry(id).and_modify(|member| member.name = name);
        }
        Ok(())
    }

    /// etcd validates a change when it applies it, so the log also has rejected ones.
    fn change(&mut self, change: &ConfChange, limit: LearnerLimit) -> Result<(), &'static str> {
        let id = change.member_id;
        if change.kind == ConfChange::REMOVE {
            self.removed.extend(self.members.remove(&id).map(|member| member.id));
            return Ok(());
        }
        let new: Member = serde_json::from_slice(&change.context).map_err(|_| UNDECODABLE)?;
        let has_url = |other: &Member| other.urls().iter().any(|url| new.urls().contains(url));
        let is_url_taken = self.members.values().any(|other| other.id != id && has_url(other));
        let has_learner = self.members.values().any(Member::is_listed_as_learner);
        match change.kind {
            ConfChange::UPDATE if is_url_taken => {}
            ConfChange::UPDATE => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.peer_urls = new.peer_urls;
                    member.is_mislisted = member.is_learner && !new.is_learner;
                }
            }
            ConfChange::ADD | ConfChange::ADD_LEARNER if new.is_promote => self.promote(id),
            ConfChange::ADD | ConfChange::ADD_LEARNER if self.knows(id) || is_url_taken => {}
            ConfChange::ADD | ConfChange::ADD_LEARNER if new.is_learner && has_learner => {
                if limit == LearnerLimit::Configured {
                    return Err("whether etcd accepts another learner depends on --max-learners");
                }
            }
            ConfChange::ADD | ConfChange::ADD_LEARNER => {
                self.members.insert(id, Member { id, ..new });
            }
            _ => return Err(UNDECODABLE),
        }
        Ok(())
    }
}

const UNDECODABLE: &str = "it is a change of members that cannot be decoded";

#[cfg(test)]
mod tests {
    use super::*;

    const LEARNER: (i32, u64, &str) = (ConfChange::ADD_LEARNER, 2, r#"{"isLearner":true}"#);
    const SECOND_LEARNER: (i32, u64, &str) = (ConfChange::ADD_LEARNER, 3, r#"{"isLearner":true}"#);
    const UPDATE: (i32, u64, &str) = (ConfChange::UPDATE, 2, r#"{"peerURLs":["http://b:1"]}"#);
    const PROMOTE: (i32, u64, &str) = (ConfChange::ADD, 2, r#"{"isPromote":true}"#);

    /// The members after `changes`, and whether each is a learner.
    fn after(changes: &[(i32, u64, &'static str)]) -> Vec<(u64, bool)> {
        let mut membership = Membership::default();
        for &(kind, member_id, context) in changes {
            let change = ConfChange { kind, member_id, context: context.into() };
            membership.change(&change, LearnerLimit::One).expect("is certain");
        }
        membership.members.values().map(|member| (member.id, member.is_learner)).collect()
    }

    #[test]
    fn promotion_makes_room_for_a_learner() {
        assert_eq!(after(&[LEARNER, SECOND_LEARNER]), [(2, true)]);
        assert_eq!(after(&[LEARNER, PROMOTE, SECOND_LEARNER]), [(2, false), (3, true)]);
    }

    #[test]
    fn updated_learner_gets_no_vote() {
        assert_eq!(after(&[LEARNER, UPDATE, PROMOTE, SECOND_LEARNER]), [(2, true), (3, true)]);
    }

    #[test]
    fn removed_id_is_not_added_again() {
        assert_eq!(after(&[LEARNER, (ConfChange::REMOVE, 2, ""), LEARNER]), []);
    }
}
