//! Elections: votes (§5.2, §5.4.1) and pre-votes (thesis §9.6).
//!
//! A member without a leader first requests pre-votes, which change no state on any member. Only
//! with a quorum of them does it raise its term and request votes. Members refuse both kinds of
//! request while they hear from a live leader, unless that leader ordered the campaign, or their
//! own connection to it broke too. The candidate's vote for itself counts once it is durable, and
//! only in its term.
//!
//! A broken connection to the leader counts as a hint that it crashed: the pre-vote begins after a
//! small random delay instead of the whole election timeout. A false alarm is harmless, since the
//! others still hear the leader and refuse.
//!
//! A member that can reach the others but receives nothing from the leader keeps requesting
//! pre-votes, and keeps being refused. After several refusals in a row, it backs off.
//!
//! A vote takes a sync at the candidate and then one at the voter, which on a slow disk is far
//! longer than an election timeout. So no timer runs while term and vote are written, a candidate
//! extends its timeout by the time that its own sync took, and elections that get no answer back
//! off.

pub(crate) mod check_quorum;
pub(crate) mod detector;
pub(crate) mod transfer;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::testpoints::{Mark, mark, mutate};

use super::message::Body;
use super::node::RaftNode;
use super::notice::{Cause, Notice};
use super::quorum::{self, Tally};
use super::role::{Candidacy, RoleState};
use super::types::{EntryId, NodeId, Term};

/// After this many refused pre-votes in a row, the delay before the next one doubles each time. An
/// ordinary election takes far fewer.
const PRE_VOTES_BEFORE_BACKOFF: u32 = 8;

/// Maximum number of doublings of the pre-vote backoff. It is low, so that this member still
/// campaigns soon if the leader really fails.
const PRE_VOTE_DOUBLINGS_MAX: u32 = 4;

/// Maximum number of doublings of a candidate's timeout, while elections get no reply.
const ELECTION_DOUBLINGS_MAX: u32 = 4;

/// A candidate's election timeout allows for this many disk syncs at each voter: one for the term
/// and one for the vote.
const VOTER_SYNCS: u32 = 2;

/// A candidate extends its election timeout according to how long its own disk sync took. This
/// constant caps the sync time used for that, in case the disk hung. The unit is the longest
/// election timeout.
const SYNC_TIMEOUTS_MAX: u32 = 10;

/// The kinds of campaign (etcd's `CampaignType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Campaign {
    /// Requests pre-votes for the next term.
    PreVote,
    /// Requests votes, after a quorum granted pre-votes.
    Election,
    /// Requests votes without pre-votes, as ordered by the leader (thesis §3.10).
    Transfer,
}

/// The fields of a request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoteRequest {
    pub(super) candidate: NodeId,
    pub(super) term: Term,
    pub(super) last: EntryId,
    pub(super) pre_vote: bool,
    pub(super) transfer: bool,
}

impl RaftNode {
    /// Starts a pre-vote now, as if the election timeout had expired.
    pub fn campaign(&mut self) {
        self.election_timeout(Cause::Requested);
        self.assert_invariants();
    }

    /// Makes this learner campaign. Use it when the learner's log is newer than every voter's, for
    /// example after all disks were rolled back. The election is as safe as any other, since only
    /// the voters' votes count. The learner transfers leadership once the voters have its log.
    pub(crate) fn campaign_as_learner(&mut self) {
        if !self.role.is_leader() && self.is_fit_to_lead() {
            self.start_pre_vote(Cause::Requested);
        }
        self.assert_invariants();
    }

    /// Whether election timers are paused, because this member can send nothing until its term and
    /// vote are on disk.
    ///
    /// Example: member 1 needs a second to sync its own vote, and its timeout is 300 ms. With the
    /// timer running, it would abandon every campaign before the vote requests were even sent.
    pub(super) fn awaits_hard_state(&self) -> bool {
        mutate!(TimerRunsInSync => return false);
        !self.disk.hard_state_durable()
    }

    /// Advances the timer of a candidate or pre-candidate, and starts over when it expires.
    pub(super) fn tick_candidate(&mut self) {
        let is_election = matches!(self.role, RoleState::Candidate(_));
        let is_syncing = self.awaits_hard_state();
        let sync_ticks_max = SYNC_TIMEOUTS_MAX * self.config.election_ticks_max;
        let Some(candidacy) = self.role.candidacy_mut() else { return };
        if is_syncing {
            candidacy.sync_ticks = (candidacy.sync_ticks + 1).min(sync_ticks_max);
            return;
        }
        candidacy.elapsed_ticks += 1;
        let voter_ticks = if is_election { VOTER_SYNCS * candidacy.sync_ticks } else { 0 };
        if candidacy.elapsed_ticks < candidacy.timeout_ticks.saturating_add(voter_ticks) {
            return;
        }
        // Double the timeout if the election expired without a refusal. Example: members 2 and 3
        // have slow disks. With a fixed timeout, their votes would always reach member 1 too late.
        let is_unanswered = is_election && candidacy.votes.values().all(|granted| *granted);
        mutate!(ElectionsNotBackedOff => let is_unanswered = false);
        if is_unanswered {
            self.elections_unanswered = (self.elections_unanswered + 1).min(ELECTION_DOUBLINGS_MAX);
        }
        self.election_timeout(Cause::NotElected);
    }

    /// Gives up on the current leader or campaign, and starts a pre-vote if this member may lead.
    pub(super) fn election_timeout(&mut self, cause: Cause) {
        if self.role.is_leader() {
            return;
        }
        self.note_suspicion();
        if self.promotable() && !self.skips_campaign() {
            self.start_pre_vote(cause);
        } else {
            // This member does not campaign now, but it still forgets its leader.
            self.become_follower(None);
        }
    }

    /// Marks the leader as a suspect in the failure detector, if it is silent but still connected.
    /// Called when an election begins, since such a leader may turn out to be alive.
    pub(super) fn note_suspicion(&mut self) {
        if let Some(follower) = self.role.follower()
            && let Some(leader) = follower.reachable_leader()
            && follower.elapsed_ticks >= self.config.election_ticks_min
        {
            self.detector.suspect(leader, follower.elapsed_ticks);
        }
    }

    /// Whether this member may lead.
    ///
    /// A voter that is being removed may lead until its removal is committed, although its own vote
    /// no longer counts (thesis §4.2.2).
    ///
    /// Example: the voters change from {1, 2} to {1}, and after a crash only member 2 has the final
    /// entry. Member 1 is still in the joint configuration and needs the vote of 2, which refuses
    /// the shorter log. So only member 2 can win.
    pub(super) fn promotable(&self) -> bool {
        let own_id = self.config.id;
        let is_committed_voter = self.membership.at(self.log.committed()).is_voter(own_id);
        mutate!(LeftOutSilent => let is_committed_voter = false);
        let is_voter = self.membership.current().is_voter(own_id) || is_committed_voter;
        is_voter && self.is_fit_to_lead()
    }

    fn is_fit_to_lead(&self) -> bool {
        // Do not lead while the state machine is still loading a received snapshot.
        let has_restored_state = self.log.applied() >= self.log.base().index;
        has_restored_state && self.may_vote()
    }

    fn start_pre_vote(&mut self, cause: Cause) {
        let mut candidacy = self.new_candidacy(BTreeMap::from([(self.config.id, true)]));
        // Use the short retry timeout: a pre-vote changes no state, so repeating it is harmless.
        candidacy.timeout_ticks = self.draw_retry();
        self.enter(RoleState::PreCandidate(candidacy));
        self.out.note(Notice::PreVoteStarted { term: self.term.next(), cause });
        self.request_votes(self.term.next(), Campaign::PreVote);
        self.count_votes();
    }

    /// Requests votes, in a new term (§5.2).
    pub(super) fn start_election(&mut self, campaign: Campaign) {
        let granted = self.answered(true);
        let transfer = campaign == Campaign::Transfer;
        self.raise_term(self.term.next());
        self.out.note(Notice::CampaignStarted { term: self.term, transfer, granted });
        self.vote = Some(self.config.id);
        let candidacy = self.new_candidacy(BTreeMap::new());
        self.enter(RoleState::Candidate(candidacy));
        self.request_votes(self.term, campaign);
    }

    fn new_candidacy(&mut self, votes: BTreeMap<NodeId, bool>) -> Candidacy {
        let timeout_ticks = self.draw_election_timeout();
        let timeout_ticks = self.detector.stretched(timeout_ticks, &self.config);
        let timeout_ticks = timeout_ticks.saturating_mul(1 << self.elections_unanswered);
        Candidacy { votes, elapsed_ticks: 0, timeout_ticks, sync_ticks: 0 }
    }

    fn request_votes(&mut self, term: Term, campaign: Campaign) {
        let last = self.log.last();
        let pre_vote = campaign == Campaign::PreVote;
        let transfer = campaign == Campaign::Transfer;
        let voters: Vec<NodeId> = self.other_voters().collect();
        for voter in voters {
            self.send_as(term, voter, Body::RequestVote { last, pre_vote, transfer });
        }
    }

    /// Draws a random election timeout (§5.2) from the configured range, without the failure
    /// detector's stretch.
    pub(super) fn draw_election_timeout(&mut self) -> u32 {
        self.rng.between(self.config.election_ticks_min, self.config.election_ticks_max)
    }

    /// The current minimum election timeout, including any increase by the failure detector. This
    /// member refuses candidates for this long after a leader's last message.
    pub(crate) fn election_ticks_min(&self) -> u32 {
        self.detector.stretched(self.config.election_ticks_min, &self.config)
    }

    /// The longest election timeout in force. A leader without a quorum steps down after this long.
    pub(crate) fn election_ticks_max(&self) -> u32 {
        self.detector.stretched(self.config.election_ticks_max, &self.config)
    }

    /// The delay before the next pre-vote, when the last one failed.
    fn draw_retry(&mut self) -> u32 {
        let doublings = self.pre_votes_refused.saturating_sub(PRE_VOTES_BEFORE_BACKOFF);
        let ticks = self.rng.between(self.config.heartbeat_ticks, self.config.election_ticks_min);
        ticks.saturating_mul(1 << doublings.min(PRE_VOTE_DOUBLINGS_MAX))
    }

    /// Whether this member considers a vote request. If not, it also ignores the request's term.
    ///
    /// While a leader is alive, all candidates are refused (thesis §4.2.3, §6.2), except the target
    /// of a leadership transfer.
    ///
    /// A candidate that is not a voter in this member's configuration must be known to belong to
    /// the cluster and have a newer log, which may contain its promotion. That excludes unknown
    /// hosts and removed members.
    pub(super) fn should_consider(&self, request: VoteRequest) -> bool {
        let may_lead = self.membership.current().is_voter(request.candidate)
            || (request.last > self.log.last() && self.has_standing(request.candidate));
        let refused_by_lease = self.leader_lease_refuses(request);
        if may_lead && refused_by_lease {
            mark(Mark::CandidateRefusedByLease);
        }
        may_lead && !refused_by_lease
    }

    /// Whether this member refuses the candidate because the current leader, possibly this member
    /// itself, is still alive. The target of a leadership transfer is exempt.
    ///
    /// Example: only the link between leader 1 and member 3 is down. If member 2 voted for 3, it
    /// would depose a leader that still has a quorum.
    fn leader_lease_refuses(&self, request: VoteRequest) -> bool {
        mutate!(LeaderLeaseIgnored => return false);
        let hears_leader = match &self.role {
            RoleState::Leader(_) => true,
            RoleState::Follower(follower) => follower.hears_leader(self.election_ticks_min()),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => false,
        };
        let ordered_by_leader = request.transfer
            && !request.pre_vote
            && request.term == self.term.next()
            && self.is_successor(request.candidate);
        hears_leader && !ordered_by_leader
    }

    /// Requests the peers' member lists if the candidate is unknown, since it may have joined
    /// recently.
    fn inquire_about(&mut self, request: VoteRequest) {
        let unknown = request.last > self.log.last() && !self.has_standing(request.candidate);
        if unknown && !self.leader_lease_refuses(request) {
            self.ask_for_members();
        }
    }

    /// Answers a vote or pre-vote request. If the request raises this member's term, `step` has
    /// already done that.
    pub(super) fn handle_request_vote(&mut self, request: VoteRequest) {
        let VoteRequest { candidate, term, pre_vote, .. } = request;
        if self.has_removed(candidate) {
            self.send(candidate, Body::Removed { pre_vote });
            return;
        }
        let granted = self.is_up_to_date(request)
            && self.may_vote()
            && if pre_vote { self.grants_pre_vote(request) } else { self.grants_vote(request) };
        // A learner votes too, because it may have been promoted without knowing it. Example:
        // leader 1 promotes learner 4 and crashes after the entry has reached only 2 and 3. They
        // now need three votes out of {1, 2, 3, 4}, so neither can win unless 4 votes.
        mutate!(LearnerMute if !self.membership.current().is_voter(self.config.id)
            => let granted = false);
        self.out.note(Notice::VoteAnswered { candidate, term, pre_vote, granted });
        let body = Body::Vote { granted, pre_vote };
        if !granted {
            self.inquire_about(request);
            self.send(candidate, body);
            if pre_vote && self.has_priority_over(request) {
                self.repeat_refused_pre_vote(candidate);
            }
            return;
        }
        if pre_vote {
            self.defer_campaign();
        } else {
            self.record_vote(candidate);
        }
        // Send the reply. A granted pre-vote carries the term of the request, not this member's
        // term.
        self.send_as(term, candidate, body);
    }

    /// Whether the candidate's log is at least as up to date as this one (§5.4.1).
    ///
    /// Example: members 1 and 2 have committed entry 7, which member 3 lacks. If 2 voted for 3, the
    /// new leader would overwrite that entry.
    fn is_up_to_date(&self, request: VoteRequest) -> bool {
        mutate!(VoteBlind => return true);
        // Compare the logs even if the candidate is the target of a leadership transfer. Example:
        // leader 1 aborts a transfer to member 3, commits more entries with member 2, and crashes.
        // If the delayed `TimeoutNow` got member 3 elected, those entries would be lost.
        mutate!(TransferVoteBlind if request.transfer => return true);
        let up_to_date = request.last >= self.log.last();
        if !up_to_date {
            mark(Mark::ShorterLogRefused);
        }
        up_to_date
    }

    /// Whether a candidate with an up-to-date log gets a pre-vote (thesis §9.6).
    fn grants_pre_vote(&self, request: VoteRequest) -> bool {
        request.term > self.term
            && self.should_consider(request)
            && !self.has_priority_over(request)
    }

    /// Whether a candidate with an up-to-date log gets the vote of this term (§5.2). A repeated
    /// request from the same candidate is granted again, since the reply may have been lost.
    fn grants_vote(&self, request: VoteRequest) -> bool {
        // Vote once per term. If member 3 voted for both 1 and 2, each would have a majority.
        let free = self.vote.is_none() && self.term_leader.is_none();
        mutate!(VoteTwice => let free = true);
        request.term == self.term
            && (self.vote == Some(request.candidate) || (free && self.should_consider(request)))
    }

    /// Gives this term's vote to `candidate`, and schedules it to be written to disk.
    ///
    /// Example: member 3 votes for member 1 and restarts. Without the write, it could vote for
    /// member 2 in the same term.
    fn record_vote(&mut self, candidate: NodeId) {
        if self.vote.is_none() {
            self.vote = Some(candidate);
            mutate!(VoteUnsaved => return self.reset_election_timer());
            self.disk.hard_state_changed();
        } else {
            mark(Mark::VoteRepeated);
        }
        self.reset_election_timer();
    }

    /// Whether this member is requesting pre-votes for the same term as `rival`, and outranks it.
    /// The newer log wins, and then the lower id. Without this rule, both could win their pre-votes
    /// and then split the vote.
    fn has_priority_over(&self, rival: VoteRequest) -> bool {
        let rank = |last: EntryId, id: NodeId| (last, Reverse(id));
        let has_priority_over = matches!(self.role, RoleState::PreCandidate(_))
            && rival.term == self.term.next()
            && rank(self.log.last(), self.config.id) > rank(rival.last, rival.candidate);
        if has_priority_over {
            mark(Mark::RivalOutranked);
        }
        has_priority_over
    }

    /// Asks an outranked `rival` for its pre-vote again, if the rival has refused before. The
    /// rival's own campaign shows that it no longer hears a leader.
    ///
    /// Example: leader 1 crashes, and member 2 notices first. Member 3 refuses member 2, then
    /// notices too, and is outranked. Without a second request, both would wait for a retry.
    fn repeat_refused_pre_vote(&mut self, rival: NodeId) {
        let Some(candidacy) = self.role.candidacy_mut() else { return };
        if candidacy.votes.get(&rival) == Some(&false) {
            candidacy.votes.remove(&rival);
            let body = Body::RequestVote { last: self.log.last(), pre_vote: true, transfer: false };
            self.send_as(self.term.next(), rival, body);
        }
    }

    /// Postpones this member's own campaign after it granted a pre-vote, to let the candidate win.
    fn defer_campaign(&mut self) {
        self.pre_votes_refused = 0;
        match &mut self.role {
            RoleState::Follower(follower) => {
                follower.defer_campaign(self.config.leader_lost_delay_ticks_max);
            }
            RoleState::PreCandidate(_) => self.abort_campaign(),
            RoleState::Candidate(_) | RoleState::Leader(_) => {}
        }
    }

    /// Ends the current campaign, and schedules the next one after the retry delay instead of a
    /// full election timeout.
    fn abort_campaign(&mut self) {
        let delay_ticks = self.draw_retry();
        self.become_follower(None);
        if let Some(follower) = self.role.follower_mut() {
            follower.campaign_in_ticks = Some(delay_ticks);
            // Keep the election timeout from cutting the backoff short.
            follower.timeout_ticks = follower.timeout_ticks.max(delay_ticks);
        }
    }

    /// Restarts the election timer and ends any pre-vote, after this member granted a vote. That
    /// gives the winner time to send its first heartbeat.
    fn reset_election_timer(&mut self) {
        let timeout_ticks = self.draw_election_timeout();
        match &mut self.role {
            RoleState::Follower(follower) => {
                follower.elapsed_ticks = 0;
                follower.timeout_ticks = timeout_ticks;
                follower.campaign_in_ticks = None;
            }
            RoleState::PreCandidate(_) => self.become_follower(None),
            RoleState::Candidate(_) | RoleState::Leader(_) => {}
        }
    }

    /// Counts a reply to a vote request, if it belongs to the current campaign. `term` is the
    /// voter's term, except that a granted pre-vote echoes the term of the request.
    pub(super) fn handle_vote(&mut self, from: NodeId, term: Term, granted: bool, pre_vote: bool) {
        // A late pre-vote never counts as a vote, because it promises nothing. Example: member 3
        // may grant pre-votes for term 5 to both 1 and 2. If they counted, both would lead.
        let is_vote = !pre_vote;
        mutate!(PreVoteCounted => let is_vote = true);
        let is_for_this_campaign = match &self.role {
            RoleState::PreCandidate(_) => {
                pre_vote && term == if granted { self.term.next() } else { self.term }
            }
            RoleState::Candidate(_) => is_vote && term == self.term,
            RoleState::Follower(_) | RoleState::Leader(_) => false,
        };
        if is_for_this_campaign && self.membership.current().is_voter(from) {
            if let Some(candidacy) = self.role.candidacy_mut() {
                candidacy.votes.entry(from).or_insert(granted);
            }
            self.out.note(Notice::VoteReceived { from, pre_vote, granted });
            if !granted {
                self.shorten_timeout();
            }
            self.count_votes();
        }
    }

    /// Counts the candidate's vote for itself. Called once that vote is durable.
    pub(super) fn count_own_vote(&mut self) {
        let id = self.config.id;
        if let RoleState::Candidate(candidacy) = &mut self.role {
            candidacy.votes.insert(id, true);
            self.count_votes();
        }
    }

    /// The members that granted their vote in the current campaign or, if `granted` is false, those
    /// that refused it.
    fn answered(&self, granted: bool) -> Vec<NodeId> {
        let votes = self.role.candidacy().into_iter().flat_map(|candidacy| &candidacy.votes);
        votes.filter(|(_, vote)| **vote == granted).map(|(id, _)| *id).collect()
    }

    fn count_votes(&mut self) {
        let (candidacy, pre_vote) = match &self.role {
            RoleState::PreCandidate(candidacy) => (candidacy, true),
            RoleState::Candidate(candidacy) => (candidacy, false),
            RoleState::Follower(_) | RoleState::Leader(_) => return,
        };
        let votes = |id: NodeId| candidacy.votes.get(&id).copied();
        // Count the votes against the latest configuration in the log, applied or not. Example: the
        // voters have grown to {1, 2, 3, 4, 5}, but member 1 has not applied that. By the old
        // configuration it could win with member 2, while 3, 4 and 5 elect another leader.
        let config = self.membership.current();
        mutate!(ConfigByApply => let config = self.membership.at(self.log.applied()));
        match quorum::tally(config, votes) {
            Tally::Won if pre_vote => self.start_election(Campaign::Election),
            // Become leader only once the new term is durable.
            Tally::Won if self.disk.hard_state_durable() => {
                let (granted, refused) = (self.answered(true), self.answered(false));
                self.out.note(Notice::Elected { term: self.term, granted, refused });
                self.become_leader();
            }
            Tally::Won | Tally::Open => {}
            Tally::Lost => self.campaign_lost(pre_vote),
        }
    }

    /// Shortens the candidate's election timeout after a voter has refused. If that voter is a
    /// rival candidate and the remaining member is down, no further reply will come.
    fn shorten_timeout(&mut self) {
        let delay_ticks = self.draw_retry();
        if let RoleState::Candidate(candidacy) = &mut self.role {
            let due = candidacy.elapsed_ticks + delay_ticks;
            candidacy.timeout_ticks = candidacy.timeout_ticks.min(due);
        }
    }

    /// Ends a campaign that can no longer win, and schedules the next attempt.
    fn campaign_lost(&mut self, pre_vote: bool) {
        let refused = self.answered(false);
        self.out.note(Notice::Refused { pre_vote, refused });
        if pre_vote {
            let refusals_max = PRE_VOTES_BEFORE_BACKOFF + PRE_VOTE_DOUBLINGS_MAX;
            self.pre_votes_refused = (self.pre_votes_refused + 1).min(refusals_max);
        }
        self.abort_campaign();
        if let Some(follower) = self.role.follower_mut()
            && !pre_vote
        {
            // The vote was split. Retry quickly: the refusals show that other voters are reachable.
            mark(Mark::VoteSplit);
            let delay_ticks = self.rng.between(1, self.config.leader_lost_delay_ticks_max);
            follower.campaign_in_ticks = Some(delay_ticks);
        }
    }
}
