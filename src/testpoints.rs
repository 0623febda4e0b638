//! Test points: coverage marks on rare paths, and mutants, the deliberate bugs that the tests must
//! find.
//!
//! Marks show whether a run reached the paths for which it was written; a mutant that survives
//! shows a gap in the tests. Both are local to a thread, so that parallel runs do not interfere.
//! They exist only with the feature `sim` *and* the profile `dev`: in a production build [`mark`]
//! does nothing and every [`mutate!`] is dead code, since [`mutant`] is the constant `false`.

/// Whether the instruments are in this build.
pub const ENABLED: bool = cfg!(testpoints);

/// Declares a closed set of instruments: each with its name and what it stands for.
macro_rules! instruments {
    ($(#[$meta:meta])* $type:ident { $($name:ident = $what:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $type {
            $(#[doc = $what] $name,)*
        }

        #[cfg(feature = "sim")]
        impl $type {
            /// All of them, in the order in which they are declared.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Its name.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// Its description.
            pub fn what(self) -> &'static str {
                match self { $(Self::$name => $what,)* }
            }

            /// The instrument with this name.
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|one| one.name() == name)
            }
        }
    };
}

instruments! {
    /// A rare path that a run should reach.
    Mark {
        // The core.
        CandidateRefusedByLease = "a member with a live leader refused a candidate",
        CommittedSkipped = "an append overlapped what is committed",
        ConfirmedInPart = "a follower acknowledged the part of an append that was durable",
        ConflictTruncate = "a follower replaced entries that conflict with its leader's",
        OldTermWithheld = "a quorum holds an entry of an earlier term, which is not enough",
        ProbeMovesBack = "a rejection moved a probe",
        ProposalInTransfer = "a leader refused proposals during a transfer",
        ProposalRepeated = "a forwarded proposal came again",
        ProposalUnanswered = "a restarted member did not answer a proposal it may have appended",
        QuorumLost = "a leader that no quorum answers stepped down",
        ReadBeforeFirstCommit = "a read waited for the first commit of its leader's term",
        ReadConfirmedByRequest = "a follower's request for a read index completed the quorum",
        RivalOutranked = "two members requested pre-votes, and the one with priority refused",
        ShorterLogRefused = "a candidate was refused for what its log lacks",
        SnapshotFailed = "a snapshot did not arrive",
        SnapshotHeldAlready = "a snapshot brought only what the log holds",
        SnapshotPostponed = "a follower that is away was sent no snapshot",
        SnapshotReplacesLog = "a snapshot replaced the log",
        SnapshotRested = "a follower to which snapshots fail was not sent the next one yet",
        StaleAnswerIgnored = "an answer to a question of an earlier term came",
        StaleRejection = "a rejection came late, or twice",
        StaleSnapshotIgnored = "a snapshot brought what is committed here",
        TimeoutNowIgnored = "an order to campaign had no effect on the member that got it",
        UnknownSenderIgnored = "a sender without standing claimed to lead, or requested a vote",
        UnknownSenderConfirmed = "a member confirmed a sender that was unknown here",
        TransferTimedOut = "a leadership transfer timed out",
        VoteRepeated = "a vote was given again to the candidate that has it",
        VoteSplit = "a campaign was lost by refusals",
        WindowFull = "a follower had all the appends on the way that it may",
        WriteOvertaken = "entries were cut while their write was under way",
        JointEntered = "a change of the voters began, by way of both majorities",
        JointInherited = "a new leader left a joint configuration that another had begun",
        LearnerChanged = "the membership changed without a change of the voters",
        RemovalToldLate = "a removed member learned of its removal from another",
        RemovedLeaderHandsOver = "a leader that had removed itself transferred leadership",
        RejoinRefused = "a data directory that is in use was said to be lost",
        SecondChangeRefused = "a change was refused while another was under way",

        // The store.
        CompactedRefused = "a read of compacted history was refused",
        FutureRefused = "a read of a revision to come was refused",
        TxnRefused = "a transaction was refused for what stood on the branch it took",
        CompactionHeld = "a reader kept physical compaction from its target",
        CompactionResumed = "physical compaction went on in the middle of a revision",
        TombstoneSwept = "physical compaction removed a deleted key altogether",
        ReadRestarted = "a snapshot replaced the store under a read, which started again",
        ExportAbandoned = "a snapshot replaced the store of which one was being made",
        ChangesLost = "a snapshot came without changes that its oldest revision overwrote",

        // The disk.
        TornTailCut = "recovery cut remains of writes that were never acknowledged",
        UnbegunSegment = "recovery met a segment that was named and never begun",
        LogRestarted = "replay took back entries that a later snapshot made needless",
        SegmentRolled = "a full segment was sealed and the next one begun",
        UrgentSegment = "a segment was made on the spot, for no spare was ready",
        WriteHeld = "a batch waited for room on the disk",
        ReserveUsed = "the log went on in its reserve, for the disk is full",
        SpareAllocated = "the zeros of a segment were allocated and not written",
        SpareRecycled = "a released segment was zeroed to be used again",
        GroupMasked = "a group was masked, or one of its sectors would have been blank",
        SnapshotReplaced = "a newer snapshot took the place of the one that the log named",
        LateSnapshotIgnored = "a snapshot was finished after a newer one had been adopted",
        SnapshotAbandoned = "a snapshot was given up before it was whole",

        // The node.
        DiskHungLeading = "a leader whose disk hangs began a leadership transfer",
        GroupOfBatches = "several batches became durable with one sync",
        OutcomeSkipped = "a snapshot skipped the outcome of this member's own proposals",
        Idle = "a member was told that its next ticks have no effect",
        ExpiryRefused = "the core took no proposal that a lease has expired",
        CheckpointUsed = "a new leader gave a lease what a checkpoint had left it",
        CheckpointTakenBack = "a keep-alive had to take a checkpoint back first",
        ProposalResubmitted = "a proposal that was lost with its leader was submitted again",
        ReadsAskedAgain = "a request for a read index without a reply was repeated",
        SnapshotAwaited = "a follower had to wait until a snapshot was written",
        LogKeptForLaggard = "log was kept beyond its room for a follower in touch",
        LaggardGivenUp = "a follower in touch lacked more than the log may keep",
        SnapshotOvertaken = "a received snapshot counted before the one before it was loaded",
        FormedAnew = "a first start had been cut short",
    }
}

instruments! {
    /// A deliberate bug.
    Mutant {
        // The core. The first half is about who leads, the second about what is final.
        VoteBlind = "a vote is granted to a log that lacks something (§5.4.1)",
        VoteTwice = "a second candidate of the term gets a vote",
        VoteUnsaved = "a vote is not written to disk",
        TermUnsaved = "a new term is not written to disk",
        RevealEarly = "messages leave before the term and the vote in them are durable",
        StaleVoteCounted = "a vote of an earlier term counts",
        PreVoteCounted = "a late pre-vote counts as a vote (etcd, openraft 511f33c7)",
        PreVoteRaisesTerm = "a pre-vote raises the term of the member that is asked (thesis §9.6)",
        LeaderLeaseIgnored = "a member with a live leader votes for a candidate (thesis §4.2.3)",
        FutureIgnored = "a leader does not follow a higher term",
        TransferVoteBlind = "a campaign that the leader ordered needs no complete log",
        TransferTooEarly = "the target of a transfer is told to campaign before it has everything",
        StaleTimeoutNow = "an order to campaign counts from any sender, at any time",
        UnknownSenderFollowed = "any sender that claims to lead is followed, member or not",
        TermUnbounded = "one message raises the term to the highest that there is",
        IndexUnbounded = "one snapshot advances the log to the highest index that there is",
        SuccessorUnnamed = "any candidate that claims a transfer of leadership gets its vote",
        JointVoteHalf = "an election in a joint configuration asks the incoming half only",
        CommitOldTerm = "a leader commits an entry of an earlier term by counting its copies",
        NoopForgotten = "a new leader appends no entry of its own (Redis-Raft's first)",
        CountUndurable = "a leader counts its own entries before they are durable (etcd#14370)",
        AckUndurable = "a follower confirms entries before they are durable",
        ApplyUndurable = "entries are applied before they are durable here",
        OvertakenWriteCounted = "a finished write counts for entries that replaced its own",
        StaleAckCounted = "a confirmation from an earlier term counts (openraft cecb5de8)",
        CutMatching = "an append cuts the log even where it matches",
        HeartbeatCommitsAll = "a heartbeat names a commit index that its receiver may not hold",
        QuorumUnsorted = "what a quorum holds is sought in an unsorted list (openraft#1802)",
        JointCommitHalf = "a joint configuration commits by its incoming half",
        LearnerCounted = "learners count in quorums",
        JointSkipped = "voters change without a joint configuration, several at a time",
        JointLeftEarly = "a joint configuration is left before it is committed",
        OutgoingUnreached = "a voter that goes loses its address when its removal is proposed",
        MovedCounted = "a member counts as in touch at an address where it was not reached",
        JointForgotten = "a new leader stays in the joint configuration of another (etcd#12136)",
        RejoinedVotesEarly = "a member that lost its disk votes before it holds its rejoin entry",
        RejoinTermForgotten = "a member that lost its disk begins in term 0",
        LaterDirectoryRefused = "a member that missed a change refuses the directory that it names",
        OldDirectoryCounted = "what a lost data directory said still counts",
        ChangesAtOnce = "a second change begins before the first is committed",
        ConfigByApply = "elections are counted by the configuration applied last (etcd#12133)",
        LearnerMute = "a learner gives no vote that it is asked for",
        LeftOutSilent = "a voter that an uncommitted change leaves out never campaigns",
        QuorumGivenUp = "a change leaves too few voters in touch for a quorum",
        RemovedCounted = "a leader that is no voter any more counts itself",
        RemovedReturns = "the id of a removed member is used again (etcd's zombie members)",
        ConfigOutlivesCut = "a configuration stays in force after its entry is cut",
        StaleSnapshot = "a snapshot of the past replaces the log",
        SnapshotCutsLog = "a snapshot that the log holds already cuts what follows it",
        SnapshotKeepsMembership = "a snapshot leaves the old membership in force (openraft#1808)",
        SnapshotUnsaved = "a snapshot is confirmed before it is durable",
        ReadBeforeCommit = "reads are answered before the first commit of the term (etcd#7331)",
        ReadUnconfirmed = "reads are answered without a round of heartbeats",
        ReadConfirmedByMinority = "a forwarded read needs no round, even where two are no quorum",
        ReadRoundReused = "a read round has the number of the one before (etcd#20418)",
        ReadJoinsRound = "a read joins the round under way, and gets its index (tikv#7971)",
        ProposalTwice = "a forwarded proposal that comes again is appended again",
        RefusesForgotten = "a restarted member refuses proposals that it may have taken",
        ProposeInTransfer = "proposals are taken while leadership is handed over",

        // Slow disks.
        TimerRunsInSync = "election timers run while term and vote are written",
        ElectionsNotBackedOff = "a candidate waits no longer after elections without an answer",
        SlowTakenForHung = "a leader gives way although all disks are as slow as its own",

        // Starts on empty, old and cloned directories.
        ConfiguredUnasked = "a member surveys only the addresses in its log",
        FirstRoundSkipped = "a member takes part before its first survey is answered",
        CallersUnheard = "an empty member forms a cluster before others can have called it",
        FormationIgnored = "empty members form a cluster whatever their policy says",
        FollowingCampaigns = "empty members elect one of themselves beside a member with data",
        ContestIgnored = "a member goes on although a peer knows it by another directory",
        StartedForgotten = "an emptied member counts as new where no peer has met it",
        OlderYields = "of two histories, the older one stops",
        SideNotTold = "members that joined a newer history go on when its founders stop",
        FenceForgotten = "a restart serves a fenced directory",
        ContradictionIgnored = "a member goes on although a leader contradicts its commits",
        ProbeIgnored = "committed entries with equal ids count as equal",
        RollbackUnnoticed = "a member goes on with less than it acknowledged",
        CloneUnnoticed = "a clone goes on although the original answers it",
        RivalIgnored = "a clone goes on although a peer reaches the original",
        CloneRebuilt = "an outdated clone counts as a rolled-back member",
        EmptyStoreServed = "a member that waits for its data answers reads",

        // The store.
        RevisionNotBumped = "a deletion leaves the revision of the store as it was",
        RevisionPerOperation = "each put of a transaction gets a revision of its own",
        TxnReadsItsEnd = "a read in a transaction sees what later operations of it do",
        TxnUnchecked = "a transaction is done without a check that all of it can be done",
        CompactNewest = "physical compaction removes what a read at the compacted revision sees",
        CompactedOffByOne = "the compacted revision itself is refused",
        FutureAnswered = "a read of a revision to come is answered as of now",
        TombstoneReadable = "a key deleted in the past is shown with an empty value",
        CreationForgotten = "a key that is put again after its deletion has no new creation",
        RangeEndIncluded = "a range includes the key at its end",
        ImportForgetsCompaction = "a store from a snapshot answers for compacted revisions",
        RevisionByKeys = "a store from a snapshot counts revisions by its keys (etcd#17780)",
        StaleExpiryTaken = "an expiry of an earlier leader ends a lease (etcd#12528)",

        // Watches.
        WatchRewound = "a watch starts again when a snapshot replaces the store (etcd#15271)",
        FullQueueSkips = "a slow client is not told what its queue cannot take (etcd#17529)",
        ProgressEarly = "progress is told before the events up to it (etcd#15220)",
        TombstoneCompacted = "a compaction takes the deletions of its own revision (etcd#19179)",
        CompactedWatchSilent = "a watch of compacted history is told what is left (etcd#18089)",
        FutureWatchTold = "a watch from a later revision is told earlier ones (etcd#20221)",

        // Users and roles.
        PermissionUnapplied = "a permission is checked before the proposal, and not when applied",
        AuthRevisionStale = "a request counts by permissions that its sender had before a change",
        WatchOutlivesPermission = "a watch continues without the permission that it began with",
        CompareUnguarded = "a transaction compares keys that its sender may not read",

        // The disk.
        WalSyncSkipped = "the log is said to be durable without a sync",
        SegmentNameUnsynced = "a segment is written to before its name is durable",
        SnapshotUnsynced = "a snapshot gets its name before its bytes are durable",
        SnapshotNameUnsynced = "a snapshot is relied on before its name is durable",
        DamageTakenForTear = "a group that rotted is cut like one that was torn",
        ChainUnchecked = "the link of a group to the one before is not checked",
        TailNotBlanked = "remains behind a torn group are left where new groups will be",
        FoundNotRewritten = "what recovery found in memory is not written again before its sync",
        SpareNotZeroed = "a released segment is used again with its old bytes",
        StaleSnapshotAdopted = "a snapshot finished late takes the place of a newer one",

        // The transport.
        RequestsByOwnDial = "a member reaches its leader only by connections that it dialled",
        ClusterUnchecked = "a frame of another cluster is accepted",
        TargetUnchecked = "a frame for another member is accepted",
        SenderUnchecked = "a stream carries frames of others than the member that opened it",
        DirectoryUnchecked = "a caller under a known member's id need not name its data directory",
        FirstClaimBelieved = "a caller is taken for a member that was not met yet",
        DirectoryIdRevealed = "every caller learns the directory id of the member that it calls",

        // The node.
        LateAnswerUnheard = "a repeated request for a read index ignores replies to the first",
        ReadUnapplied = "a read is answered before its index is applied here",
        KeepAliveUnconfirmed = "a leader keeps leases alive without a quorum (etcd#15247)",
        LeaseNotExtended = "a new leader lets leases run on as it saw them granted",
        CheckpointIgnored = "a new leader gives every lease its whole time again",
        ExpiryForgotten = "an expiry that the core does not take is not proposed again",
        SendBeforeSync = "what a batch reveals is sent before the batch is durable",
        SubmitStale = "a proposal is taken for one of the term before, and submitted again",
        ResubmitEarly = "a new leader is reason enough to submit a proposal again",
        DoubtDenied = "a proposal whose outcome is unknown is said to have failed for certain",
        OldRequestsClaimed = "a member without its disk takes old requests for its own",
        SkippedDenied = "a proposal whose outcome a snapshot skipped is said to have failed",
        AnyCallerRecorded = "the directory of any caller is recorded under the id that it names",
        PoisonProposed = "what a member passes on is appended unread",
        UnknownSkipped = "a committed command that is not understood is passed over",
        HaltedLeads = "a leader that applies nothing more leads on",
        HaltedTakesAll = "a member that applies nothing more takes entries without a limit",
        SnapshotUnread = "a received snapshot counts before its content is understood",
        ChecksumUnchecked = "a frame with a wrong checksum is accepted",
        SyncRetried = "a sync that failed is repeated, and counts (ATC'20)",
        HeldWriteCounted = "a batch that waits for room on the disk is reported as durable",
        AdoptEarly = "a received snapshot takes the old one's place before the log names it",
        ReleaseTooMuch = "a snapshot releases segments that hold entries after it",
        MarkerIgnored = "a group that marks more as durable than was found is ignored",
        RecoverBeyondCommit = "a start applies all that the log holds",
        VoteForgotten = "a restart forgets the vote",
        OpeningUncounted = "two starts with a directory have one number",
        SnapshotMislabelled = "a snapshot says that it holds one entry less than it does",
        RestoreSkipped = "a received snapshot moves the index, and not the state",
    }
}

/// Plants a [`Mutant`]: `mutate!(Name => bug)`, or `mutate!(Name if condition => bug)`.
///
/// The bug is a statement, or a `let` that shadows a variable with a wrong value. A reader may skip
/// every `mutate!`: the code around it is complete without it.
macro_rules! mutate {
    (@on $name:ident $($when:expr)?) => {
        $crate::testpoints::mutant($crate::testpoints::Mutant::$name) $(&& $when)?
    };
    ($name:ident $(if $when:expr)? => let $variable:ident = $wrong:expr) => {
        let $variable = if mutate!(@on $name $($when)?) { $wrong } else { $variable };
    };
    ($name:ident $(if $when:expr)? => $bug:expr) => {
        if mutate!(@on $name $($when)?) {
            $bug;
        }
    };
}
pub(crate) use mutate;

/// Records that this path was taken.
#[inline]
pub fn mark(mark: Mark) {
    #[cfg(feature = "sim")]
    if ENABLED {
        live::HITS.with_borrow_mut(|hits| *hits.entry(mark).or_default() += 1);
    }
    let _ = mark;
}

/// Whether this bug is enabled on this thread. Always false in production builds.
#[inline]
pub fn mutant(mutant: Mutant) -> bool {
    #[cfg(feature = "sim")]
    if ENABLED {
        return live::MUTANT.get() == Some(mutant);
    }
    let _ = mutant;
    false
}

#[cfg(feature = "sim")]
mod live {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;

    use super::{Mark, Mutant};

    thread_local! {
        pub static HITS: RefCell<BTreeMap<Mark, u64>> = const { RefCell::new(BTreeMap::new()) };
        pub static MUTANT: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Turns one bug on for this thread, or all off.
    pub fn set_mutant(mutant: Option<Mutant>) {
        MUTANT.set(mutant);
    }

    /// How often this thread took each marked path since the last call.
    pub fn take_hits() -> BTreeMap<Mark, u64> {
        HITS.take()
    }
}

#[cfg(feature = "sim")]
pub use live::{set_mutant, take_hits};
