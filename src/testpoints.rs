//! Test points: coverage marks on rare paths, and mutants, the deliberate bugs that the tests must
//! find.
//!
//! Marks show whether a run reached the paths for which it was written; a mutant that survives
//! shows a gap in the tests. Both are local to a thread, so that parallel runs do not interfere.
//! They exist only with the feature `sim` *and* the profile `dev`: in a production build [`mark`]
//! does nothing and every [`mutate!`] is dead code, since [`mutant`] is the constant `false`.

/// Whether this build has test points.
pub const ENABLED: bool = cfg!(testpoints);

/// The environment variable that makes a new cluster form immediately. It skips the wait that
/// protects a member whose directory was emptied. Only builds with test points read it.
pub const FORM_AT_ONCE: &str = "TEST_FORM_AT_ONCE";

/// Declares an enum of test points, each with a name and a description.
macro_rules! instruments {
    ($(#[$meta:meta])* $type:ident { $($name:ident = $what:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $type {
            $(#[doc = $what] $name,)*
        }

        #[cfg(feature = "sim")]
        impl $type {
            /// All variants, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The name of the variant.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// The description of the variant.
            pub fn what(self) -> &'static str {
                match self { $(Self::$name => $what,)* }
            }

            /// The test point with this name.
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|point| point.name() == name)
            }
        }
    };
}

instruments! {
    /// A rare code path that a test run should reach.
    Mark {
        // The Raft core.
        CandidateRefusedByLease = "a member with a live leader refused a candidate",
        CommittedSkipped = "an append overlapped committed entries",
        ConfirmedInPart = "a follower acknowledged the part of an append that was durable",
        ConflictTruncate = "a follower replaced entries that conflict with its leader's",
        OldTermWithheld = "an entry of an earlier term stayed uncommitted although a quorum has it",
        ProbeMovesBack = "a rejected append moved the probe index back",
        ProposalInTransfer = "a leader refused proposals during a transfer",
        ProposalRepeated = "a duplicate of a forwarded proposal arrived",
        ProposalUnanswered = "a restarted member did not answer a proposal it may have appended",
        QuorumLost = "a leader stepped down after losing contact with its quorum",
        ReadBeforeFirstCommit = "a read waited for the first commit of its leader's term",
        ReadConfirmedByRequest = "a follower's request for a read index completed the quorum",
        RivalOutranked = "two members requested pre-votes, and the one with priority refused",
        ShorterLogRefused = "a candidate was refused because its log is not up to date",
        SnapshotFailed = "a snapshot did not arrive",
        SnapshotHeldAlready = "a received snapshot covered only entries that the log has",
        SnapshotPostponed = "a snapshot for an unreachable follower was postponed",
        SnapshotReplacesLog = "a snapshot replaced the log",
        SnapshotRested = "the next snapshot for a follower was delayed by backoff after failures",
        StaleAnswerIgnored = "a response to a request of an earlier term arrived",
        StaleRejection = "a rejection came late, or twice",
        StaleSnapshotIgnored = "a received snapshot covered only entries already committed here",
        TimeoutNowIgnored = "a member ignored a TimeoutNow message",
        UnknownSenderIgnored = "an unknown sender claimed to lead, or requested a vote",
        UnknownSenderConfirmed = "a member confirmed a sender that was unknown here",
        TransferTimedOut = "a leadership transfer timed out",
        VoteRepeated = "a vote was granted again to the same candidate",
        VoteSplit = "a candidate lost an election through rejected vote requests",
        WindowFull = "a follower's window of in-flight appends was full",
        WriteOvertaken = "entries were truncated while their write was in progress",
        JointEntered = "a change of the voters entered a joint configuration",
        JointInherited = "a new leader left a joint configuration that another had begun",
        LearnerChanged = "the membership changed without a change of the voters",
        RemovalToldLate = "a removed member learned of its removal from another",
        RemovedLeaderHandsOver = "a leader that had removed itself transferred leadership",
        RejoinRefused = "a rejoin was refused because the supposedly lost data directory is in use",
        SecondChangeRefused = "a change was refused while another was under way",

        // The store.
        CompactedRefused = "a read of compacted history was refused",
        FutureRefused = "a read of a future revision was refused",
        TxnRefused = "a transaction was refused because of an operation in the chosen branch",
        CompactionHeld = "a reader kept physical compaction from its target",
        CompactionResumed = "physical compaction resumed in the middle of a revision",
        TombstoneSwept = "physical compaction removed a deleted key altogether",
        ReadRestarted = "a snapshot replaced the store under a read, which started again",
        ExportAbandoned = "a received snapshot replaced the store during a snapshot export",
        ChangesLost = "a snapshot came without changes that its oldest revision overwrote",

        // The disk.
        TornTailCut = "a start truncated a torn tail of unacknowledged writes",
        UnbegunSegment = "a start found a segment that was named but never started",
        LogRestarted = "replay discarded entries that a later snapshot superseded",
        SegmentRolled = "a full segment was sealed and the next one begun",
        UrgentSegment = "a segment was created on demand because no spare was ready",
        WriteHeld = "a batch waited for free disk space",
        ReserveUsed = "the log used its reserved space because the disk is full",
        SpareAllocated = "a segment was allocated without writing its zeros",
        SpareRecycled = "a released segment was zeroed to be used again",
        GroupMasked = "a group was masked, or one of its sectors would have been blank",
        SnapshotReplaced = "a newer snapshot took the place of the one that the log named",
        LateSnapshotIgnored = "a snapshot was finished after a newer one had been adopted",
        SnapshotAbandoned = "an incomplete snapshot was abandoned",

        // The node.
        DiskHungLeading = "a leader whose disk hangs began a leadership transfer",
        GroupOfBatches = "several batches became durable with one sync",
        OutcomeSkipped = "a snapshot skipped the outcome of this member's own proposals",
        Idle = "a member was told that its next ticks have no effect",
        ExpiryRefused = "the core refused a proposal to expire a lease",
        CheckpointUsed = "a new leader took a lease's remaining TTL from a checkpoint",
        CheckpointTakenBack = "a keep-alive had to clear a lease checkpoint first",
        ProposalResubmitted = "a proposal that was lost with its leader was submitted again",
        ReadsAskedAgain = "a request for a read index without a reply was repeated",
        SnapshotAwaited = "a follower had to wait for a snapshot",
        LogKeptForLaggard = "the log was kept beyond its size limit for a reachable follower",
        LaggardGivenUp = "a reachable follower lagged by more than the log may retain",
        SnapshotOvertaken = "a received snapshot was adopted before the previous one was loaded",
        FormedAnew = "a member's first start had been interrupted",
        StagedStateInstalled = "a snapshot was installed as it had been decoded on arrival",
        StateFreedBeforeLoad = "the old state was freed before a snapshot was loaded",
        KeepAliveConfirmedByRequest = "a follower's lease request completed the quorum",
    }
}

instruments! {
    /// A deliberate bug. Add new variants at the end, because the discriminants are public.
    Mutant {
        // Bugs in the Raft core. Those in elections are listed before those in replication and
        // commitment.
        VoteBlind = "a vote is granted to a candidate whose log is not up to date (§5.4.1)",
        VoteTwice = "a second candidate of the term gets a vote",
        VoteUnsaved = "a vote is not written to disk",
        TermUnsaved = "a new term is not written to disk",
        RevealEarly = "messages are sent before the term and the vote in them are durable",
        StaleVoteCounted = "a vote of an earlier term counts",
        PreVoteCounted = "a late pre-vote counts as a vote (etcd, openraft 511f33c7)",
        PreVoteRaisesTerm = "a pre-vote raises the term of the member that is asked (thesis §9.6)",
        LeaderLeaseIgnored = "a member with a live leader votes for a candidate (thesis §4.2.3)",
        FutureIgnored = "a leader ignores a higher term",
        TransferVoteBlind = "votes in a leadership transfer skip the check for an up-to-date log",
        TransferTooEarly = "the target of a transfer gets TimeoutNow before it has caught up",
        StaleTimeoutNow = "TimeoutNow is accepted from any sender, at any time",
        UnknownSenderFollowed = "any sender that claims to lead is followed, member or not",
        TermUnbounded = "one message raises the term to its maximum value",
        IndexUnbounded = "one snapshot advances the log to the maximum index",
        SuccessorUnnamed = "any candidate that claims a transfer of leadership gets its vote",
        JointVoteHalf = "an election in a joint configuration asks the incoming half only",
        CommitOldTerm = "a leader commits an entry of an earlier term by counting its copies",
        NoopForgotten = "a new leader appends no no-op entry (Redis-Raft's first bug)",
        CountUndurable = "a leader counts its own entries before they are durable (etcd#14370)",
        AckUndurable = "a follower acknowledges entries before they are durable",
        ApplyUndurable = "entries are applied before they are durable here",
        OvertakenWriteCounted = "a finished write counts for entries that replaced its own",
        StaleAckCounted = "an acknowledgement from an earlier term counts (openraft cecb5de8)",
        CutMatching = "an append truncates the log even where it matches",
        HeartbeatCommitsAll = "a heartbeat names a commit index that its receiver may not hold",
        QuorumUnsorted = "the quorum's match index is taken from an unsorted list (openraft#1802)",
        JointCommitHalf = "a joint configuration commits by its incoming half",
        LearnerCounted = "learners count in quorums",
        JointSkipped = "voters change without a joint configuration, several at a time",
        JointLeftEarly = "a joint configuration is left before it is committed",
        OutgoingUnreached = "an outgoing voter loses its address when its removal is proposed",
        MovedCounted = "a member counts as reachable at an address where it was not reached",
        JointForgotten = "a new leader stays in the joint configuration of another (etcd#12136)",
        RejoinedVotesEarly = "a member that lost its disk votes before it holds its rejoin entry",
        RejoinTermForgotten = "a member that lost its disk begins in term 0",
        LaterDirectoryRefused = "a member that missed a change refuses the directory that it names",
        OldDirectoryCounted = "messages sent with a lost data directory still count",
        ChangesAtOnce = "a second change begins before the first is committed",
        ConfigByApply = "elections use the last applied configuration (etcd#12133)",
        LearnerMute = "a learner never grants a vote",
        LeftOutSilent = "a voter that an uncommitted change leaves out never campaigns",
        QuorumGivenUp = "a membership change leaves too few reachable voters for a quorum",
        RemovedCounted = "a leader that is no voter any more counts itself",
        RemovedReturns = "the id of a removed member is used again (etcd's zombie members)",
        ConfigOutlivesCut = "a configuration stays in force after its entry is truncated",
        StaleSnapshot = "a stale snapshot replaces the log",
        SnapshotCutsLog = "a snapshot that the log already covers truncates the entries after it",
        SnapshotKeepsMembership = "a snapshot leaves the old membership in force (openraft#1808)",
        SnapshotUnsaved = "a snapshot is acknowledged before it is durable",
        ReadBeforeCommit = "reads are answered before the first commit of the term (etcd#7331)",
        ReadUnconfirmed = "reads are answered without a round of heartbeats",
        ReadConfirmedByMinority = "a forwarded read skips heartbeats even if two are no quorum",
        ReadRoundReused = "a read round reuses the previous round's number (etcd#20418)",
        ReadJoinsRound = "a read joins the round under way, and gets its index (tikv#7971)",
        ProposalTwice = "a duplicate of a forwarded proposal is appended again",
        RefusesForgotten = "a restarted member refuses proposals that it may have appended",
        ProposeInTransfer = "proposals are accepted during a leadership transfer",

        // The store.
        RevisionNotBumped = "a deletion leaves the revision of the store as it was",
        RevisionPerOperation = "each put of a transaction gets a revision of its own",
        TxnReadsItsEnd = "a read in a transaction sees the effects of its later operations",
        TxnUnchecked = "a transaction is applied without validating all its operations first",
        CompactNewest = "physical compaction removes what a read at the compacted revision sees",
        CompactedOffByOne = "the compacted revision itself is refused",
        FutureAnswered = "a read of a future revision is served at the current revision",
        TombstoneReadable = "a key deleted in the past is shown with an empty value",
        CreationForgotten = "a key put again after its deletion gets no new create revision",
        RangeEndIncluded = "a range includes the key at its end",
        ImportForgetsCompaction = "a store restored from a snapshot serves compacted revisions",
        RevisionByKeys = "a restored store derives its revision from its keys (etcd#17780)",
        StaleExpiryTaken = "an expiry proposed by an earlier leader revokes a lease (etcd#12528)",

        // Watches.
        WatchRewound = "a watch starts again when a snapshot replaces the store (etcd#15271)",
        FullQueueSkips = "events are dropped when a slow client's queue is full (etcd#17529)",
        ProgressEarly = "a progress notification overtakes earlier events (etcd#15220)",
        TombstoneCompacted = "a compaction removes the tombstones at its own revision (etcd#19179)",
        CompactedWatchSilent = "a watch silently skips compacted history (etcd#18089)",
        FutureWatchTold = "a watch from a future revision gets earlier events (etcd#20221)",

        // Users and roles.
        PermissionUnapplied = "a permission is checked before the proposal, and not when applied",
        AuthRevisionStale = "a request is authorized by its sender's outdated permissions",
        WatchOutlivesPermission = "a watch continues without the permission that it began with",
        CompareUnguarded = "a transaction compares keys that its sender may not read",

        // The disk.
        WalSyncSkipped = "the log is reported as durable without a sync",
        SegmentNameUnsynced = "a segment is written to before its name is durable",
        SnapshotUnsynced = "a snapshot gets its name before its bytes are durable",
        SnapshotNameUnsynced = "a snapshot is relied on before its name is durable",
        DamageTakenForTear = "a corrupted group is truncated like a torn write",
        ChainUnchecked = "a group's link to the previous group is not checked",
        TailNotBlanked = "stale bytes after a torn group stay where new groups will be written",
        FoundNotRewritten = "a start syncs data found in the page cache without rewriting it",
        SpareNotZeroed = "a released segment is used again with its old bytes",
        StaleSnapshotAdopted = "a snapshot finished late takes the place of a newer one",

        // The transport.
        RequestsByOwnDial = "a member reaches its leader only by connections that it dialled",
        ClusterUnchecked = "a frame of another cluster is accepted",
        TargetUnchecked = "a frame for another member is accepted",
        SenderUnchecked = "a stream accepts frames from senders other than the one that opened it",
        DirectoryUnchecked = "a caller under a known member's id need not name its data directory",
        FirstClaimBelieved = "a caller's claim to be a member that was not met yet is trusted",

        // The node.
        LateAnswerUnheard = "a repeated request for a read index ignores replies to the first",
        ReadUnapplied = "a read is answered before its index is applied here",
        KeepAliveUnconfirmed = "a leader keeps leases alive without a quorum (etcd#15247)",
        LeaseNotExtended = "a new leader does not extend the deadlines of leases",
        CheckpointIgnored = "a new leader resets every lease to its full TTL",
        ExpiryForgotten = "a lease expiry that the core refuses is not proposed again",
        SendBeforeSync = "messages that depend on a batch are sent before the batch is durable",
        SubmitStale = "a proposal is attributed to the previous term, and submitted again",
        ResubmitEarly = "a proposal is submitted again merely because the leader changed",
        DoubtDenied = "a proposal whose outcome is unknown is reported as definitely failed",
        OldRequestsClaimed = "a member that lost its disk mistakes old requests for its own",
        SkippedDenied = "a proposal whose outcome a snapshot skipped is reported as failed",
        AnyCallerRecorded = "the directory of any caller is recorded under the id that it names",
        PoisonProposed = "a forwarded proposal is appended without validation",
        UnknownSkipped = "an unknown committed command is skipped",
        HaltedLeads = "a leader whose apply has halted stays leader",
        HaltedTakesAll = "a member whose apply has halted accepts entries without a limit",
        SnapshotUnread = "a received snapshot is accepted before its content is validated",
        ChecksumUnchecked = "a frame with a wrong checksum is accepted",
        SyncRetried = "a failed sync is retried, and the retry is trusted (ATC'20)",
        HeldWriteCounted = "a batch that waits for free disk space is reported as durable",
        AdoptEarly = "a received snapshot takes the old one's place before the log names it",
        ReleaseTooMuch = "a snapshot releases segments that hold entries after it",
        MarkerIgnored = "a group that marks more as durable than was found is ignored",
        RecoverBeyondCommit = "a restart applies the whole log, beyond the commit index",
        VoteForgotten = "a restart forgets the vote",
        OpeningUncounted = "two starts with the same data directory get the same number",
        SnapshotMislabelled = "a snapshot says that it holds one entry less than it does",
        RestoreSkipped = "a received snapshot advances the index but does not restore the state",

        // The archive.
        FailedSegmentSkipped = "a segment whose upload failed counts as archived",
        MissingSegmentListed = "the revisions after a lost segment are offered for a restore",
        LateTimeTrusted = "the time at which a member catches up counts as that of the commit",
        RollbackArchivedOver = "a rolled-back cluster continues the history that it has left",

        // Slow disks.
        TimerRunsInSync = "election timers run while term and vote are written",
        ElectionsNotBackedOff = "a candidate does not back off after unanswered elections",
        SlowTakenForHung = "a leader gives up leadership although all disks are as slow as its own",

        // Bugs that show when a member starts on an empty, outdated or cloned data directory.
        ConfiguredUnasked = "a member surveys only the addresses in its log",
        DisconnectionUnsurveyed = "the survey stays slow after a connection has ended",
        PeerNewsIgnored = "the survey stays slow after the report of a caller has changed",
        FirstRoundSkipped = "a member takes part before its first survey is answered",
        CallersUnheard = "an empty member forms a cluster before others can have called it",
        FormationIgnored = "empty members form a cluster whatever their policy says",
        LaterPodsUnheard = "a pod forms a cluster without asking the pods that were added later",
        UnknownPodJoins = "a pod joins although empty pods would form a cluster without it",
        UnlistedPodLeaves = "a pod sets its data aside because a cluster does not list it",
        RemovedPodReturns = "a pod joins again between its member's removal and its own deletion",
        RunningPodRemoved = "a declared size removes a member whose pod is not deleted",
        StaleSizeCounts = "a declared size removes a member that may be newer than it",
        FollowingCampaigns = "empty members elect an empty leader although a member has data",
        ContestIgnored = "a member keeps running although a peer knows it by another directory",
        StartedForgotten = "an emptied member counts as new where no peer has met it",
        OlderYields = "of two histories, the older one stops",
        SideNotTold = "members that joined a newer history outlive its stopped initial members",
        FenceForgotten = "a restart serves a fenced directory",
        ContradictionIgnored = "a member keeps running although a leader contradicts its commits",
        ProbeIgnored = "committed entries with equal ids count as equal",
        RollbackUnnoticed = "a member keeps running without entries that it acknowledged",
        CloneUnnoticed = "a clone keeps running although the original answers it",
        RivalIgnored = "a clone keeps running although a peer reaches the original",
        CloneRebuilt = "an outdated clone counts as a rolled-back member",
        UnlistedCompared = "members are compared although neither lists the other",
        JoinerClaimed = "a member that joined yields to a cluster that lists its address",
        ConflictIgnored = "clusters whose members have other addresses count as one",
        EmptyInitialMemberClaimed = "an empty initial member joins a cluster listing its address",
        FamilyIgnored = "a restored cluster replaces one with another token",
        FamilyNotLearned = "members that joined do not know their cluster's plain id",
        DataBeforeLineage = "an empty member receives data before it stores the founding time",
        RestoreYields = "a restored cluster yields to an old directory",
        AccidentStands = "emptied members of a restored cluster go on as a cluster of their own",
        MinorityDisplaces = "a restored member without a quorum stops the old cluster",
        DisplacedServes = "an old directory answers reads beside the cluster that took its place",
        ForcedCopyObeyed = "a forced copy stops the cluster of its original",
        ForcedCopyGoesOn = "a forced copy keeps running although its original takes part",
        RemovedCopyObeyed = "a forced copy of a removed member stops the cluster",
        CallerHeeded = "the report of a mere caller stops a member that has data",
        DrillJoins = "a restore drill joins a cluster that began without the backup",
        EmptyReporterCounts = "an empty member fences another empty one",
        RecreatedRefused = "an empty member insists on the first directory of an empty peer",
        NewestLogIgnored = "members that start together elect a log that is not the newest",
        AssemblySkipped = "members that start together do not wait for each other",
        LearnerLogIgnored = "members that start together ignore the newer log of a learner",
        LearnerKeepsLeading = "a learner that was elected for its log keeps the leadership",
        SoleVoterBelowFloor = "a sole voter elects itself although a learner has a newer log",
        NewcomerIgnored = "members that start together ignore one that joined after their logs end",
        NewcomerUnheard = "members that start together elect before others can have called them",
        RebuiltWithoutQuorum = "a rolled-back member stops although the quorum needs it",
        RebuiltTogether = "rolled-back members stop at the same time",
        RolledBackVotes = "a rolled-back member votes for a log without what it acknowledged",
        ReplicatingServes = "a rolled-back member serves clients before it is rebuilt",
        StrandedWaits = "an accepted member waits for peers that were all replaced",
        EmptyStoreServed = "a member that waits for its data answers reads",

        // The store, and lagging followers.
        WatchHeaderAhead = "a watch that reads history gets the store's revision in its headers",
        EndedWatchAhead = "the end of a watch names a revision whose events it did not get",
        WritersUnpaced = "writes push the entries that a follower needs out of the log",
        LaggardLogDropped = "a follower that is briefly silent after a snapshot loses its log",
        StuckLaggardAwaited = "writers are paced for a follower that makes no progress",

        // Replicas.
        ReplicaConfirmsRead = "a replica's request for a read index counts as a confirmation",
        WriterWaitsForReplica = "writers are paced for a replica that catches up",
        LogKeptForReplica = "the leader keeps its log for a replica that is slow or away",
        ReplicasCatchUpTogether = "several replicas get snapshots at the same time",
        ReplicaAwaitedAtStart = "voters that start together wait for a replica that is away",
        EqualPriorityAsks = "a voter takes leadership from one of the same priority",

        // Joins.
        JoinTokenIgnored = "an empty member joins a cluster with another token",
        OwnClusterNotPreferred = "an empty member joins another cluster although its own lists it",

        // Quota accounting.
        KeptValueUncharged = "a put with `ignore_value` is charged only for what it carries",
        KeptValueCannotGrow = "a kept value is charged as if no other command could enlarge it",
        InFlightUncounted = "commands in flight do not count against the quota",
        WindowUnbounded = "each member puts all of the free quota in flight",
        CancelledWriteUncharged = "a command stops counting when its caller leaves",
        TimedOutWriteUncharged = "a command stops counting when its outcome is unknown",
        TombstonesCounted = "the tombstones of the compacted revision count against the quota",
        HeldHistoryCounted = "compacted history that a reader keeps counts against the quota",
        HeldHistoryUnbounded = "a reader keeps any amount of compacted history",
        SmallMemberSilent = "a member beyond its quota raises no alarm before it refuses a write",
        AlarmClearedByLargerMember = "a leader clears another member's alarm by its own quota",

        // Bugs in the recovery steps that a member's messages advise the operator to take.
        RevertedCopyDisplaces = "a reverted member stops the cluster that it has left",
        SuccessorUnheard = "empty members form their old cluster although its successor calls them",
        RevisionsReused = "a forced cluster continues with the survivor's revision",
        EmptyEtcdAllowed = "etcd may start empty beside the data of a cluster that began empty",
        ForeignVolumeServed = "a pod starts on a volume from another namespace",

        // Bugs in forced starts, restores and replacements, each of which must take effect exactly
        // once.
        ForceNotReplicated = "only the forced member knows which cluster it has left",
        SuccessorUnasked = "a member is forced although it reaches a successor of its cluster",
        ForceCodeReusable = "the code of a force also works on an older copy of the directory",
        SiblingsBothServe = "two clusters that were forced from one cluster both go on",
        AutoBumpConstant = "the bump `auto` adds a constant to the backup's revision",
        RestoreAdvisesRestore = "a member that cannot finish a restore advises a restore",
        IgnoredRestoreServed = "an empty cluster serves although `RAFT_RESTORE` is set",
        RestoredMinorityStops = "a restore of a minority stops the serving majority",
        RivalUnreported = "two clusters that serve beside each other report nothing",
        LiveMemberReplaced = "`RAFT_REPLACES` removes a member that answers",

        // Bugs that show when settings are copied or left set.
        DamagedLogCleared = "a restore clears a log whose beginning is damaged",
        FastClockFollowed = "the bump `auto` follows a clock that is hours ahead",
        SecondRestoreUnreported = "an ignored second restore is not reported",
        HangingCallsUnheard = "a sole initial member forms a cluster while its peers' calls hang",
        ClaimedAddressTrusted = "an applicant is rebuilt although it runs at another address",
        OldVotersCounted = "a rolled-back member judges the quorum by its old log alone",
        FounderGrows = "a cluster grows from a member that could form a new cluster alone",
        DeliveryIgnored = "a leader resigns while a large entry or a snapshot crosses a thin link",
        CopyHeard = "a copy is heard as a member while the original answers at its address",
        OldAddressHeard = "the old machine of a move is heard while the new machine is down",
        OutdatedPeerHeeded = "a moved member stops for a peer that finds its old machine",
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
pub(crate) fn mark(mark: Mark) {
    #[cfg(feature = "sim")]
    if ENABLED {
        live::HITS.with_borrow_mut(|hits| *hits.entry(mark).or_default() += 1);
    }
    let _ = mark;
}

/// Whether this bug is enabled on this thread. Always false in production builds.
#[inline]
pub(crate) fn mutant(mutant: Mutant) -> bool {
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
