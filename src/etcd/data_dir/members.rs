//! etcd's members, and its rules for changing them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::messages::{ConfChange, ConfState, Entry, Payload};

/// A member, as etcd writes it in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Member {
    pub id: u64,
    /// The member's name. Empty if the member was added but has never run.
    pub name: String,
    pub is_learner: bool,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    /// Set in an "add member" change that actually promotes an existing learner to a voter.
    is_promote: bool,
    /// Whether etcd's member list shows this learner as a voter, which happens after a member
    /// update. etcd validates changes against that list, but Raft still treats the member as a
    /// learner.
    #[serde(skip)]
    is_mislisted: bool,
}

impl Member {
    /// Creates a member for the simulator's model of etcd.
    #[cfg(feature = "sim")]
    pub fn new(id: u64, name: &str, address: &str, is_learner: bool) -> Self {
        let peer_urls = Some(vec![format!("http://{address}")]);
        Self { id, name: name.to_owned(), is_learner, peer_urls, ..Self::default() }
    }

    /// The member's first peer URL, without the scheme.
    pub fn address(&self) -> &str {
        let url = self.urls().first().map_or("", String::as_str);
        url.split_once("://").map_or(url, |(_, address)| address)
    }

    pub(crate) fn is_https(&self) -> bool {
        self.urls().first().is_some_and(|url| url.starts_with("https:"))
    }

    /// Whether the member's first peer URL is a Unix socket.
    pub(crate) fn is_at_socket(&self) -> bool {
        self.urls().first().is_some_and(|url| url.starts_with("unix"))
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
    /// The maximum number of learners is unknown. From etcd 3.6 on it is set by `--max-learners`,
    /// which no file records.
    Configured,
}

/// The evidence from which the import decides whether etcd accepted a promotion or a new learner.
/// It is needed only after a `MemberUpdate` of a learner.
///
/// etcd's releases differ in that case. Before 3.5.31 and 3.6.12, the update made etcd list the
/// learner as a voter. Later releases still list it as a learner.
#[derive(Clone, Copy, Debug)]
pub(super) enum Evidence<'a> {
    /// The data are from etcd 3.4, which lists a learner as a voter after any `MemberUpdate` of
    /// that learner.
    OldRelease,
    /// etcd has applied the membership change to its database, which records these voters and
    /// learners.
    Applied(&'a ConfState),
    Unapplied,
}

/// The members at one index of the log.
#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) removed: BTreeSet<u64>,
    /// Whether a `MemberUpdate` has changed a learner. If so, [`Evidence`] is needed to decide
    /// whether etcd accepted later membership changes.
    has_updated_a_learner: bool,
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
        if let Some(member) =
            self.members.get_mut(&id).filter(|member| member.is_listed_as_learner())
        {
            member.is_learner = false;
        }
    }

    /// Records that Raft treats `id` as a learner, even if etcd lists it as a voter.
    pub(super) fn keep_learner(&mut self, id: u64) {
        if let Some(member) = self.members.get_mut(&id).filter(|member| !member.is_learner) {
            member.is_learner = true;
            member.is_mislisted = true;
        }
    }

    /// If `entry` adds a member that has no name yet, copies the name from the entry.
    pub(super) fn take_first_name(&mut self, entry: &Entry) {
        if let Some(Payload::Change(change)) = entry.payload()
            && let Some(member) = self.members.get_mut(&change.member_id)
            && member.name.is_empty()
            && let Ok(added) = serde_json::from_slice::<Member>(&change.context)
        {
            member.name = added.name;
        }
    }

    /// Applies the next entry. Fails with the reason if the entry's outcome in etcd is uncertain.
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        limit: LearnerLimit,
        evidence: Evidence,
    ) -> Result<(), &'static str> {
        if entry.is_change() {
            let Some(Payload::Change(change)) = entry.payload() else { return Err(UNDECODABLE) };
            return self.change(&change, limit, evidence);
        }
        if let Some((id, name)) = entry.published() {
            self.members.entry(id).and_modify(|member| member.name = name);
        }
        Ok(())
    }

    /// Applies `change` unless etcd would reject it. The log contains rejected changes too, because
    /// etcd validates a change only when it applies it.
    fn change(
        &mut self,
        change: &ConfChange,
        limit: LearnerLimit,
        evidence: Evidence,
    ) -> Result<(), &'static str> {
        let id = change.member_id;
        if change.kind == ConfChange::REMOVE {
            self.removed.extend(self.members.remove(&id).map(|member| member.id));
            return Ok(());
        }
        let new: Member = serde_json::from_slice(&change.context).map_err(|_| UNDECODABLE)?;
        let has_url = |other: &Member| other.urls().iter().any(|url| new.urls().contains(url));
        let is_url_taken = self.members.values().any(|other| other.id != id && has_url(other));
        let has_learner = self.members.values().any(Member::is_listed_as_learner);
        let is_addition = matches!(change.kind, ConfChange::ADD | ConfChange::ADD_LEARNER);
        if self.has_updated_a_learner && is_addition && (new.is_promote || new.is_learner) {
            let is_affected =
                |member: &Member| member.is_mislisted && (!new.is_promote || member.id == id);
            match evidence {
                Evidence::Applied(roles) => {
                    self.apply_if_accepted(roles, Member { id, ..new });
                    return Ok(());
                }
                Evidence::Unapplied if self.members.values().any(is_affected) => {
                    return Err(
                        "etcd's releases differ on whether a learner that was updated is a voter",
                    );
                }
                Evidence::Unapplied | Evidence::OldRelease => {}
            }
        }
        match change.kind {
            ConfChange::UPDATE if is_url_taken => {}
            ConfChange::UPDATE => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.peer_urls = new.peer_urls;
                    self.has_updated_a_learner |= member.is_listed_as_learner() && !new.is_learner;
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

    /// Promotes or adds the member `new`, but only if etcd accepted that change. `roles` shows
    /// whether it did: these are the voters and learners that etcd recorded afterwards.
    fn apply_if_accepted(&mut self, roles: &ConfState, new: Member) {
        let votes = roles.voters.contains(&new.id);
        match self.members.get_mut(&new.id) {
            Some(member) if new.is_promote && votes => {
                member.is_learner = false;
                member.is_mislisted = false;
            }
            None if !new.is_promote && (votes || roles.learners.contains(&new.id)) => {
                self.members.insert(new.id, new);
            }
            Some(_) | None => {}
        }
    }
}

const UNDECODABLE: &str = "the entry's membership change cannot be decoded";

#[cfg(test)]
mod tests {
    use super::*;

    const LEARNER: (i32, u64, &str) = (ConfChange::ADD_LEARNER, 2, r#"{"isLearner":true}"#);
    const SECOND_LEARNER: (i32, u64, &str) = (ConfChange::ADD_LEARNER, 3, r#"{"isLearner":true}"#);
    const UPDATE: (i32, u64, &str) = (ConfChange::UPDATE, 2, r#"{"peerURLs":["http://b:1"]}"#);
    const PROMOTE: (i32, u64, &str) = (ConfChange::ADD, 2, r#"{"isPromote":true}"#);

    /// The members after `changes`, and whether each is a learner.
    fn after(changes: &[(i32, u64, &'static str)]) -> Vec<(u64, bool)> {
        judged(changes, Evidence::OldRelease).expect("is certain")
    }

    fn judged(
        changes: &[(i32, u64, &'static str)],
        evidence: Evidence,
    ) -> Result<Vec<(u64, bool)>, &'static str> {
        let mut membership = Membership::default();
        for &(kind, member_id, context) in changes {
            let change = ConfChange { request_id: 0, kind, member_id, context: context.into() };
            membership.change(&change, LearnerLimit::One, evidence)?;
        }
        Ok(membership.members.values().map(|member| (member.id, member.is_learner)).collect())
    }

    #[test]
    fn import_takes_member_roles_from_etcds_database_after_a_learner_was_updated() {
        let changes = [LEARNER, UPDATE, SECOND_LEARNER, PROMOTE];
        let older = ConfState { voters: vec![], learners: vec![2, 3], auto_leave: false };
        assert_eq!(judged(&changes, Evidence::Applied(&older)), Ok(vec![(2, true), (3, true)]));
        let newer = ConfState { voters: vec![2], learners: vec![], auto_leave: false };
        assert_eq!(judged(&changes, Evidence::Applied(&newer)), Ok(vec![(2, false)]));
        for last in [PROMOTE, SECOND_LEARNER] {
            judged(&[LEARNER, UPDATE, last], Evidence::Unapplied).expect_err("releases differ");
        }
        let ordinary = [LEARNER, PROMOTE, UPDATE, SECOND_LEARNER];
        assert_eq!(judged(&ordinary, Evidence::Unapplied), Ok(vec![(2, false), (3, true)]));
    }

    #[test]
    fn import_applies_the_addition_of_a_second_learner_only_after_the_first_is_promoted() {
        assert_eq!(after(&[LEARNER, SECOND_LEARNER]), [(2, true)]);
        assert_eq!(after(&[LEARNER, PROMOTE, SECOND_LEARNER]), [(2, false), (3, true)]);
    }

    #[test]
    fn import_from_etcd_3_4_ignores_the_promotion_of_a_learner_after_a_member_update() {
        assert_eq!(after(&[LEARNER, UPDATE, PROMOTE, SECOND_LEARNER]), [(2, true), (3, true)]);
    }

    #[test]
    fn import_ignores_a_logged_addition_of_a_removed_member_id() {
        assert_eq!(after(&[LEARNER, (ConfChange::REMOVE, 2, ""), LEARNER]), []);
    }
}
