//! Deliberate bugs, to prove that the simulation notices them. They exist where assertions do, in development
//! builds and the profile `sim`; in a release [`active`] is a constant.

use std::sync::atomic::{AtomicU32, Ordering};

/// Whether this build has them.
pub const EXIST: bool = cfg!(debug_assertions);

macro_rules! bugs {
    (
        of_simulation { $($(#[$met_doc:meta])* $met:ident,)* }
        of_tests { $($(#[$tested_doc:meta])* $tested:ident,)* }
    ) => {
        /// One way to break a promise.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$met_doc])* $met,)*
            $($(#[$tested_doc])* $tested,)*
        }

        impl Bug {
            /// Those that the simulation cannot meet. `HOLDFAST_BUG=NAME` gives one to a test and to its processes (`.ci/bugs`).
            const OF_TESTS: [Self; [$(Bug::$tested),*].len()] = [$(Self::$tested),*];
            /// All others.
            pub const ALL: [Self; [$(Bug::$met),*].len()] = [$(Self::$met),*];
        }
    };
}

bugs! {
    of_simulation {
        /// Appends and votes are acknowledged before they are stored.
        PromiseBeforePersisted,
        /// The vote is not part of what is stored.
        VoteNotStored,
        /// Every ReadIndex round of a term has the same context.
        ReadContextReused,
        /// A read is served because a lease was once held.
        LeaseNotChecked,
        /// A write whose predecessors in its lane are missing executes.
        GapIgnored,
        /// Checkpoints do not contain the lanes.
        LanesNotInCheckpoint,
        /// A write is answered when it is proposed.
        ReplyBeforeCommit,
        /// A replica forgets its leader and votes although the leader may hold a lease.
        NoVoteRefusal,
        /// A replica that lost synced entries runs on under its id.
        AmnesiacRejoins,
        /// After a pause all missed ticks run at once.
        TickBurst,
        /// A write whose seq was executed executes again.
        DuplicateExecutes,
        /// A read does not wait for its client's own unanswered write.
        ReadBeforeOwnWrite,
        /// Reads are answered without a round that confirms the leadership.
        ReadWithoutRound,
        /// A new leader serves before an entry of its own term is applied.
        ServeBeforeOwnEntry,
        /// Hand-over does not end the lease.
        LeaseKeptInHandOver,
        /// Raft hears of a snapshot before its checkpoint is on disk.
        SnapshotBeforeDisk,
        /// A write that is sent again after a failover gets a new seq.
        NewSeqOnResend,
        /// Answers go to clients as they come, not in the order of the requests.
        RepliesOutOfOrder,
        /// Expiry is decided by each replica's own clock.
        ExpiryByLocalClock,
        /// The time of entries is the primary's wall clock, even if that goes back.
        TimeGoesBack,
        /// A write that was sent is reported as surely not executed when its time is over.
        UnknownCalledFailed,
        /// A removed leader goes on leading.
        LeadAfterRemoval,
        /// A checkpoint counts as recorded before the log says so.
        CheckpointBeforeRecord,
        /// Each entry is some milliseconds later than the one before it, at least.
        TimeRunsAway,
        /// After one change of a shard's membership the sentinels order no other.
        RepairedOnce,
        /// A record that ended the process is applied again, and again.
        DeadlyRecordRetried,
        /// A sentinel that slept takes the proxies for silent that it could not hear.
        SleeperRetires,
        /// A sentinel with an empty data folder takes itself for a founder of the group.
        EmptySentinelVotes,
        /// A write that full disks refuse after it was sent does not take its place in its lane.
        RefusedWithoutPlace,
        /// The sentinels do not replace a replica that has lost its data.
        AmnesiaIgnored,
        /// A voter that is told that its leader is gone does not wait for the end of the lease.
        PromiseNotKept,
        /// A read on a lease goes before those that wait for the round which gave it.
        ReadOvertakesRound,
        /// A new copy is to vote before it has caught up.
        VoteBeforeCopy,
        /// Nodes are replaced however many are away.
        NoMassGuard,
        /// A slot moves without its lanes.
        LanesLeftBehind,
        /// A slot moves without the commands that wait in it.
        WaitersLeftBehind,
        /// What changes while a slot is copied is not sent again.
        TailNotSent,
        /// A frozen slot goes on serving.
        FrozenSlotServes,
        /// A move is committed before the target has everything.
        CommitBeforeSeal,
        /// The target installs the slots as soon as it has everything.
        ActivateBeforeCommit,
        /// The source takes frozen slots back when it has heard nothing for a while.
        TimerThaws,
        /// Checkpoints do not say which slots are owned, frozen or staged.
        MoveNotInCheckpoint,
        /// The steps of a move reach the disk when other writes do.
        MoveNotSynced,
        /// A client's next request does not wait for those that were under way when their slot moved.
        OrderLostInMove,
        /// A read over several shards is answered although its keys changed between the rounds.
        SnapshotNotValidated,
        /// A commit of a move that is proposed twice takes effect twice.
        CommitTwice,
        /// A replica that has executed what is put off goes on with that.
        BacklogKept,
        /// A replica whose folder was put back takes part like any other.
        OldFolderVotes,
        /// A shard believes the slot that a proxy has found by former co-location rules.
        RulesUnknown,
        /// A shard whose majority has lost power waits for ever.
        NoRecovery,
        /// The behaviour level rises when one node knows the next.
        LevelRisesEarly,
        /// A replica applies every entry as its own build would.
        LevelIgnored,
        /// The lanes of retired workers stay.
        RetiredLanesKept,
        /// Nothing is left of a copy that has lost the end of its log.
        DamagedCopyWorthless,
        /// What came in the same turn as a record that is broken off still sees the state.
        TornStateRead,
    }
    of_tests {
        /// A node goes by the clock of its machine.
        OwnClockBelieved,
        /// What is under way may add any amount.
        GrowthNotCounted,
        /// Lanes keep replies without a bound.
        KeptRepliesPileUp,
        /// The hash function multiplies by published constants.
        HashWithoutSecret,
        /// Clients may leave any amount unread.
        UnreadRepliesPileUp,
        /// A script that has changed nothing runs in the log with its whole budget.
        ScriptsNotTried,
        /// Scripts do not pay for what commands look at.
        CommandsCostNothing,
        /// Users and settings may have any length.
        MetadataUnbounded,
        /// Connections that say nothing keep their places.
        StrangersStay,
        /// Clients that wait for room have no deadline.
        HeldBackForEver,
        /// A transaction executes all its reads, however long that takes.
        SlowReadsAllRun,
        /// A large value travels again whenever it has changed while its slot is copied.
        BusyValueResent,
        /// A sentinel that has what its leader lacks goes on with that.
        AheadSentinelStays,
        /// A log whose files do not follow on each other ends every process that opens it.
        HoleNotNoted,
        /// A packed value that shrinks keeps its place.
        ShrunkValueStays,
        /// A co-location rule is on the disks before the deletions that made way for it.
        RulesOutliveDeletions,
        /// The writes of departed clients stay in a lane that is held up.
        DepartedStayInLane,
        /// Any number of writes for all shards may be under way.
        LoadsPileUp,
        /// A flipped bit in the header of the newest log file empties it.
        HeaderNotMended,
        /// The archive never gets past a damaged entry.
        ArchiveStopsAtDamage,
        /// A connection of Raft is kept although nothing gets through.
        SilentPeerKept,
        /// A node that no proxy reaches keeps its primaries.
        UnreachedLeads,
        /// What is proposed behind a change of the voters is committed by the former ones.
        FormerVotersCommit,
        /// A read that waits for a key to expire is overtaken by later ones.
        ReadOvertakesExpiry,
        /// A client that leaves while one of its requests waits for another is never missed.
        ParkedNeverLeave,
        /// Each entry that is applied lets one more slow read that waits go first.
        SlowReadPerEntry,
        /// All that a follower lacks is read at once, for one message.
        CatchUpInOneMessage,
        /// A probe is repeated at each answer to a heartbeat, however long it is.
        ProbesFillThePath,
        /// The log is cut behind a checkpoint that a follower still pulls.
        PullerLeftBehind,
        /// Entries that a restart has brought back into an emptied log stay there.
        DeadEntriesBack,
        /// Any number of waiters run their commands again in one entry.
        AllLookAgain,
        /// A shard is taken to be as large as a dead copy said last.
        SizeOfDeadCopy,
        /// A follower takes entries until its disk is full.
        FollowerFillsDisk,
        /// A follower is offered a checkpoint that it has no room for, though the data have shrunk.
        LongCheckpointOffered,
        /// Scripts do not pay for going through packed values.
        PackedValuesFree,
        /// The nodes of streams may have any length.
        StreamNodesUnbounded,
        /// No checkpoint is due when the data have halved.
        HalvedDataKept,
        /// A voter is given up although another one stays behind for want of room.
        CloggedVoterCounted,
        /// A spare checkpoint stays until its shard takes the next one.
        SpareStays,
        /// A read that ends primaries is sent to one after the other.
        DeadlyReadResent,
        /// Each write has a buffer of 4 KiB.
        SmallWritesHoldPages,
        /// A proxy registers as a new one whenever a session has expired.
        ProxyRegistersAnew,
        /// Any number of strangers may wait at the port for links.
        LinkPortOpenToAll,
        /// Unfinished files of a process that has died stay.
        LeftoversStay,
        /// Writes are taken until the disk is full, which ends the node.
        FullDiskEndsNode,
        /// The processes of a node are told apart by its clock.
        StartsByClock,
        /// A restart reads all of its log at once.
        LogReplayedAtOnce,
        /// A pipeline is sent on whole, however long its replies are.
        LongRepliesAllFetched,
        /// Scripts do not pay for matching patterns.
        MatchingIsFree,
        /// The number of the results of `unpack` overflows.
        UnpackOverflows,
        /// The Lua binding has room for 8,000 references.
        BindingStackShort,
        /// A script is stopped by what its interpreter holds.
        GarbageCounts,
        /// `PFMERGE` without a source names no key.
        LoneDestinationUnseen,
        /// What a rate limit has booked for a client that has left stays booked.
        DepartedKeepTurn,
        /// While the voters change, one without room is spared though the old ones need it.
        OldVotersForgotten,
        /// A primary waits for a standby that has no room to catch up.
        CloggedStandbyKept,
        /// Of too many copies a healthy one goes, and one without room stays.
        ShortCopyStays,
        /// A drained node hands over to one that has no room to give a copy.
        DrainedNeverLeads,
        /// Any piece of the archive may follow on an entry in the middle of another.
        LostEntriesFillGap,
        /// A shard of unknown size is restored on a node without regard to its room.
        RestoredAnywhere,
        /// A node that starts while no sentinel answers goes by the settings that it knew.
        FormerSettingsKept,
        /// A lost shard without slots goes on only where there is a store for backups.
        EmptyShardNeedsStore,
        /// Only a shard without slots is sent the libraries.
        RestoredLacksLibraries,
        /// The slow log is bounded in entries only.
        SlowLogUnbounded,
        /// A node that starts does not read the settings that other nodes had told it.
        HeardSettingsForgotten,
        /// `up` notices no death while it waits for the sentinels.
        RestartAwaitsSentinels,
        /// Sentinels that an operator has had go on from the nodes count versions that others have seen already.
        RecalledWithoutLeap,
        /// The plan of a resharding weighs keys only, though each shard gets all scripts and libraries.
        CodeNotPlanned,
        /// Sentinels that wait for an operator go on deciding by what they know to be outdated.
        ForgetfulSentinelsAct,
        /// A copy that is given up learns again from its own log, also if it had gone on alone.
        LoneLogContinued,
        /// Files of the log that are deleted while they are open stay without a name.
        DeletedLogLost,
        /// A checkpoint whose log is gone is not offered for a recovery.
        CheckpointAloneWorthless,
        /// A checkpoint that is deleted is not taken again.
        DeletedCheckpointUnnoticed,
        /// What a library registers does not count as growth.
        RegistrationsFree,
        /// Keys are evicted for code that is beyond its part of the memory.
        KeysPayForCode,
        /// Each of a million arguments goes through a packed value.
        PackedValuesStayPacked,
        /// Blank lines of clients count nothing towards the allowance of their worker.
        BlankLinesFree,
        /// A copy of a sentinel starts beside its original.
        CopySteersOriginal,
        /// Scripts pay nothing for registers, nodes of streams and groups that a command goes through.
        LookupsFreeForScripts,
        /// Followers do not wait for their primary to come through a record.
        AllTryAtOnce,
        /// The sentinels give worker ids that a shard has retired.
        RetiredIdsGiven,
        /// The next process goes on behind pages of the log whose sync has failed.
        FailedSyncForgotten,
        /// An entry that a loss of power has torn stays in the log, unless it is the last.
        TornTakenForDamage,
        /// Of many deadly records that are under way, each ends a primary.
        PrimaryForEachRecord,
        /// A transaction or script that takes too long ends its node, with all other shards.
        NothingBrokenOff,
        /// The replies of transactions that begin with a read like `SUNION` have no bound together.
        UncountedRepliesPileUp,
        /// Writes of clients that have left go to the next primary, however long they were stuck at the last.
        DepartedSentAgain,
        /// Primaries are spread again at once when one has given up its place.
        BalanceAmidTrouble,
        /// The watchdog does not look at a replica that closes.
        ClosingUnwatched,
        /// A node opens whatever log it finds in its folder.
        AnyLogTaken,
        /// Sentinels take a proxy of another founding for one of their own.
        ForeignProxyStays,
        /// A node serves the workers of another founding.
        ForeignProxyServed,
        /// A link counts as silent while a long frame is on its way.
        SlowFrameGivenUp,
        /// A sentinel opens whatever log it finds in its folder.
        AnySentinelLogTaken,
        /// A full disk keeps the last entry of a log, however long it is.
        LongEntryKept,
        /// Entries go to the log whether or not they fit on its disk.
        LongEntriesUnclaimed,
        /// A former primary gives a record that it has answered no more time than any that it replays.
        AnsweredRecordFeared,
        /// The time for the payload of a `RESTORE` goes to what is executed next.
        PayloadTimeInherited,
        /// A checkpoint takes the place of the log whether or not it loads.
        CheckpointNotTried,
        /// Any amount of messages waits on a slow link, ahead of all answers.
        MessagesBlockLink,
        /// A node is gone for good when a known one registers with its address.
        DisplacedNodeGone,
        /// A node opens a sentinel's log, and a sentinel a node's.
        OtherRolesLogTaken,
        /// A sentinel on a new folder takes the log that it finds there.
        NewFolderClearsLog,
        /// A sentinel that finds no log gives its snapshots up.
        SnapshotGoesWithoutLog,
        /// Long appends are queued for a peer however often they wait there already.
        RepetitionsFillQueue,
        /// A node keeps a link on which nothing comes any more.
        DeafLinkKept,
        /// Expiries and evictions go to the log whether or not their names fit on its disk.
        LongNamesFillDisk,
        /// A new node makes another one gone by an address at which it does not listen.
        CopiedHostTaken,
        /// A sentinel gives its log up if that goes on from a snapshot which is not there.
        MismatchTakenForDamage,
        /// An expiry or eviction writes a long name to the log again.
        LongNamesLoggedWhole,
        /// A copy that stays after all, has lost its vote and stands still is waited for.
        RemovedCopyAwaited,
        /// The trial of a checkpoint counts on sixteen bytes of memory for one of the file.
        TrialUnderrated,
        /// Backups and archived logs of two foundings are taken for one history.
        FoundingsShareBackups,
        /// A change of a user that is repeated after a time-out is made on top of itself.
        UserChangedTwice,
        /// A transaction is not measured again when the rules of its user have grown.
        GrownRulesNotCounted,
        /// Each change of a user has all subscriptions of all clients checked, however long that takes.
        AllSubscriptionsRechecked,
        /// A queued SORT keeps the right to read all keys after its user has lost it.
        SortKeepsItsRights,
        /// A sentinel does not notice that its snapshot was deleted.
        DeletedSnapshotStaysAway,
        /// An abbreviation is compared with all names in its chain of buckets.
        TagsIgnored,
        /// Each selector of a user has the whole time for matching a name.
        SelectorsUnbounded,
        /// A blocked command goes on waiting when its user may not run it any more.
        WaiterKeepsItsRights,
        /// An expiry that was set aside is made again at once.
        DeadlyExpiryRepeated,
        /// An eviction that was set aside is made again at once.
        DeadlyEvictionRepeated,
        /// A blocking command that is on its way when its user loses the right to it goes on waiting.
        WaitUnderWayKeepsItsRights,
        /// After a change of its user each command of a transaction is checked with a bound of its own.
        RecheckOfExecUnbounded,
        /// That an expiry or eviction was set aside is forgotten with the process.
        PausesForgotten,
        /// The matching of a command's keys against its user's patterns does not count as the worker's own work.
        AclMatchingIsFree,
        /// A shard tells the sentinels only of retired workers, not of those that have written to it.
        IdsOfWritersGiven,
        /// The sentinels' records get the time of their leader's own clock.
        RecordsByLeadersClock,
        /// The time that subscribers' patterns take for a record's messages counts as that record's.
        RecordBlamedForSubscribers,
        /// A worker matches any number of messages against its clients' patterns at a stretch.
        PatternsHoldWorker,
        /// Commands that have waited for something else do not wait for the worker's allowance.
        ResumedSkipAllowance,
        /// Only the date of a resharding says that a backup is to follow it.
        BackupOwedByDate,
        /// Worker ids that are ahead of time go on one by one while a shard cannot tell which it knows.
        IdsGoOnBlindly,
        /// A new proxy gets ids that are ahead of time before the shards have started.
        ShardsNotAwaited,
        /// Any number of scripts that carry long rules are under way for one client.
        LongRulesPileUp,
        /// A client that is cut off is looked up for every message until its task has run.
        CutOffStayReceivers,
        /// Patterns that are being left do not count when a worker sheds patterns.
        LeavingPatternsStay,
        /// A connection for Raft messages is taken by whichever peer its name has led to.
        AnyPeerAnswers,
        /// A client that subscribes again before its end is confirmed misses what is on its way.
        ResubscriberMisses,
        /// All messages that one read of a link brings are handed out at a stretch.
        FanOutHoldsWorker,
        /// Records of TLS that bring no request cost their senders nothing.
        TinyRecordsFree,
        /// A backup that ends the nodes which make it is begun again for ever.
        DeadlyBackupRepeated,
        /// An unsubscription waits behind messages only, not behind what else fills a link.
        OnlyMessagesAwaited,
        /// The kernel ends the link of a worker that is heard, and has had no room for two seconds.
        SlowReaderReset,
        /// A drill goes on when its node runs short of memory.
        DrillTakesAllMemory,
        /// A follower's executor is given 256 MiB of entries, however little memory its node has.
        ArrearsOfAnyMachine,
        /// A proxy that drops the connection of another one is taken for gone.
        DroppedSiblingIsGone,
        /// A stranger stays for as long as its input lasts, if that has to wait for turns.
        StrangersTakeTurnsForEver,
        /// A client is cut off at twice its worker's part of the budget, though the other workers hold nothing.
        WorkersDoNotLend,
        /// Invalidations go to another worker though their receiver there is known to be gone.
        BrokenRedirectGoesOn,
        /// A replica is not repacked, however many holes the heap has.
        HolesStay,
        /// An entry that another process may have answered gets no memory in a file.
        NothingSpills,
        /// The restore of a lost copy goes on until the system kills its node.
        RestoreUnbounded,
        /// A node takes a link that was meant for another one.
        AnyNodeGreeted,
        /// The copies of a lost node go to its neighbours before its successor is heard.
        NewcomerPassedOver,
        /// Copies stay on a node that would not bear them at `maxmemory`.
        CrowdedNodeStays,
        /// The last copy gets no vote for one that fails while it leaves.
        FailedLeaverWaitedFor,
        /// A copy is given up before the others have shown that they can store.
        NoRollCall,
        /// A replica that pulls a checkpoint forgets that a later leader has offered one.
        LaterOfferDropped,
        /// A large value that changes during a checkpoint is serialised into memory, however short that is.
        LargeValueHeldTwice,
        /// Messages for a slow worker gather up to 2 GiB, however little memory the node has.
        MessagesFillNode,
        /// A primary that stops may hand over to a replica whose state is not the majority's.
        OutvotedInherits,
        /// A replica that was outvoted is right again when one of those who outvoted it is gone.
        MajorityOfTheLiving,
        /// A long string is in memory twice while a checkpoint is loaded.
        LongStringLoadedTwice,
        /// Writes that take many times what they count are executed whatever memory is left.
        SwellingUnseen,
        /// A primary that loads its state goes on leading, though a follower could.
        LoadingPrimaryStays,
        /// What is let through a full shard ends only a half beyond the limit, which is more than its node has.
        OverrunBeyondNode,
        /// A backup may be made of a replica whose state is not the majority's.
        BackupOfOutvoted,
        /// A command waits for a checkpoint's disk however long that takes.
        OutletWaitsForEver,
        /// A disk that hangs while a replica loads its state is not noticed.
        HungLoadUnseen,
        /// Writes count only the texts that they bring, not the keys and tables that they make.
        OverheadNotCounted,
        /// A replica holds replies of any length, whatever its node has left.
        RepliesBeyondNode,
        /// Long writes are taken whatever memory is left for their copies.
        LongWritesBeyondNode,
        /// Long writes are taken whatever the data of followers leave of their memory.
        LongWritesBeyondFollower,
        /// A replica that has taken a wrong one's checkpoint votes like any other.
        CopyOfWrongVotes,
        /// After a restart a limit that was lowered counts as overrun.
        OverrunAfterRestart,
        /// `SORT` copies all that its patterns name, and a command of a script may have the longest reply.
        ResultsGathered,
        /// All shards of a small node replay their scripts at the same time.
        ReplaysAllAtOnce,
        /// An entry that took much memory for a moment is replayed at each start until the log is long.
        PeakStaysInLog,
        /// `RESTORE` makes its value before it looks whether there is room for it.
        PayloadBuiltFirst,
        /// `RESTORE … JOIN` keeps its pieces until the value is made.
        PiecesHeldTwice,
        /// A library may hold as much as a script while it is loaded.
        LibraryHoldsAnything,
        /// Each `XREADGROUP … CLAIM` goes through all pending entries that were deleted.
        DeletedEntriesPassedAgain,
        /// Clients may subscribe to more than nodes have memory for.
        NodesKeepAnyChannels,
        /// Passwords from before rotations in the same second have one name.
        FormerPasswordsNamedAlike,
        /// A sentinel that hears its leader and gets no entries keeps its watchers, and says nothing.
        LaggingSentinelWatched,
        /// Without `maxmemory` all shards replay at once what they have held one after the other.
        NoShareWithoutLimit,
        /// A checkpoint that was taken while the data were far beyond their share stays when they are not.
        ExcessStaysInCheckpoint,
        /// When the time of one waiter comes, all of its key are run again in that record.
        AllOfKeyLookAgain,
        /// Commands with long names may wait until the shard is far beyond its limit.
        LongWaitersFillShard,
        /// A sentinel that cannot reach a node which others reach stays their leader.
        CutOffSentinelLeads,
        /// What a worker remembers for client tracking has no regard for its memory, and stays.
        TrackingBeyondProxy,
        /// A proxy that reaches all sentinels but their leader is retired.
        ProxyHeardByLeaderOnly,
        /// If no sentinel reaches a node, each leads for less than a minute, and none gets to its slow work.
        LeadGoesRound,
        /// A sentinel that has no changes for a proxy keeps it from being retired.
        LaggingSentinelVouches,
        /// A node that a single sentinel does not hear gets no copies or slots, for as long as that lasts.
        OneSentinelVetoes,
        /// One of two copies goes on alone though it has missed the time of a third voter.
        AloneAfterThird,
        /// An order that comes late gives a vote to a learner that has been replaced.
        VoteForReplaced,
        /// The waiters that one record runs claim all that their groups have pending.
        WaitersClaimAll,
        /// A list that comes with one element in each node stays so, and takes three times what it counts.
        ShortNodesKept,
        /// `COPY` makes its copy before it looks whether there is room for it.
        CopiedBeforeCounted,
        /// A thread that has read a very long entry from the log keeps a copy of it.
        LongBlockKept,
        /// A shard of which only an unfinished copy is left cannot go on from its backups.
        LearnerHidesBackups,
        /// The move of a large slot is begun again and again, and kills a node each time.
        LargeSlotKills,
        /// Commands that store what they make of sets make all of it before they look whether there is room.
        BuiltBeforeCounted,
        /// What all shards write at once is one block of the log, which each of them reads whole.
        BlocksOfAllShards,
        /// A restart forgets which entries of the log are very long.
        LongEntryForgotten,
        /// Each follower takes entries up to its own bound, whatever the others on its node hold.
        ArrearsOfEachAlone,
        /// What a leader sends ahead does not go by the number of shards on a small node.
        WindowsOfAnyNode,
        /// Each interpreter keeps 16 MiB of what scripts have left, however many share a node.
        EachInterpreterKeepsMuch,
        /// Each leader reads entries for its followers, however many those of other shards have waiting.
        AllShardsReadAtOnce,
        /// Scripts that `EVAL` brings are added to the cache while memory is short, as at other times.
        EvaluatedBeyondLimit,
        /// A long append that a follower has left is sent again only when it cannot be under way any more.
        LeftEntriesComeLate,
        /// All executors of a node take what they need for a moment at once.
        SurgesAllAtOnce,
        /// A read that combines values copies them whatever memory is left.
        ReadsCombineAnything,
        /// A follower whose log does not reach back to the archive leaves a gap there, though others have that log.
        NewCopyLeavesGap,
        /// Interpreters that run nothing keep their code while busy ones have no room for theirs.
        IdleCodeStays,
        /// A replica without room for its code compiles it for each record of a backlog.
        FollowerCompilesEachRecord,
        /// A follower at a slow entry takes hundreds of long ones, however little memory its node has left.
        SlowFollowerTakesAll,
        /// For balance a shard is handed to a replica that is at a few slow entries.
        BalanceToLateReplica,
        /// Logs keep any number of short entries, each of which takes memory.
        LogIndexUnbounded,
        /// A short entry holds the buffer in which it was received.
        ShortEntryHoldsBuffer,
        /// A replica executes the reads of transactions that nobody waits for, however far behind it is.
        LateReadsAllExecuted,
        /// The replies of an entry stay whole while links get their copy.
        LongRepliesHeldTwice,
        /// The archiver keeps the name of each piece that it lists.
        ArchiveListedWhole,
        /// A request of any length is copied for each shard.
        LongRequestToAllShards,
        /// Backups after reshardings count among those that gaps may have in a day.
        AnyBackupDelaysGap,
        /// Each shard admits a long script, whatever is under way to the others.
        LongScriptsToEveryShard,
        /// A record serves all waiters that it wakes, whether or not their replies can be held.
        WaitersServedAtOnce,
        /// Each link with receivers gets a copy of a message.
        MessageCopiedForEachLink,
        /// The folder of an archive is looked at only before an order.
        StoreSwappedWithinOrder,
        /// A link that is not read from gets no signs of life.
        SilentWhilePaused,
        /// Values that were packed under higher limits become tables when they are loaded or moved.
        PackedLoadedAsTables,
        /// A shard is restored from a store that lacks its last backup.
        LeftoversRestored,
        /// The checksum of a manifest is not looked at.
        ManifestNotSummed,
        /// A manifest that cannot be read hides all backups.
        OldManifestBlocks,
        /// A request keeps whatever ends its lines, and its first one is taken to end at a line feed.
        CommandSmuggled,
        /// A checkpoint's description that cannot be read hides newer ones.
        OldDescriptionBlocks,
        /// Sets of numbers, groups and deadlines are loaded in a larger form than they had.
        LoadedValuesSwell,
        /// Waiters that are left over stay so for as long as their worker is away.
        AbsentStayLeftOver,
        /// The replies of waiters that have taken elements are kept no further than others.
        TakenElementsNotKept,
        /// A new primary takes a leap of its clock for time that has passed.
        LeapTakenForTime,
        /// A client keeps the buffer of a long request for the sake of what has come behind it.
        ProcessedInputKept,
        /// An open transaction counts with the bytes of its commands alone.
        QueueUncounted,
        /// Slots with many tiny replies are confirmed only some hundreds at a time.
        TinyRepliesWaitTheirTurn,
        /// A proxy goes on refusing writes for what a primary has said of its disks in an earlier term.
        FullDisksOfFormerTerm,
        /// A consumer keeps the memory of the pending entries that others have claimed.
        LeavesKeepTheirRoom,
        /// Keys get their first time to live however far beyond its limit the shard is.
        DeadlinesNotCounted,
        /// A packed value that a record has unpacked and renamed stays a table.
        RenamedValuesStayTables,
        /// All copies of a table that has shrunk are tables, and count as packed.
        SmallTablesCopiedAsTables,
        /// Without TLS, Raft messages are taken as TCP has delivered them.
        PeerFramesUnchecked,
        /// Most sentinels and a node that were cut off together tell all nodes their time.
        MinorityTellsTime,
        /// A value that a record or read has unpacked stays a table if the limits were lowered since it was made.
        RepackedByLoweredLimits,
        /// A worker makes text of arguments of any length, and quotes them.
        LongWordsQuoted,
        /// Any number of messages are matched with all patterns before a shard does anything else.
        MessagesKeepTheTurn,
        /// A node gives up its log at its next start for an entry that could once not be read, though none needs it.
        OldDamageCondemns,
        /// After a loss of power the last copy is waited for from when the first one is back.
        PatienceBeginsWithFirst,
        /// A broadcasting client gets an old value behind its invalidation, and no other one.
        BroadcastOvertakesReply,
        /// SCAN, SRANDMEMBER and HRANDFIELD copy as many elements as they are asked for.
        PicksCopyAll,
        /// A proxy that has stood still beyond the hold deadline gives its requests up before it looks for a primary.
        GivenUpOnWaking,
        /// A script may hold 128 MiB, however small the nodes are.
        ScriptsOutgrowNodes,
        /// An element that moves to and fro has all waiters of its lists run again each time.
        WaitersRunInCircles,
        /// A command's field of 1,024 bytes is not deleted when it is due.
        NameTakenForAbbreviation,
        /// Scripts pay nothing for going through fields that are due.
        DueFieldsFree,
        /// Few random picks are copied however long they are.
        LongPicksFree,
        /// A move is begun with a shard that has missed earlier ones.
        MoveHidesMissedOnes,
        /// A waiter of which a former primary tells late is never sent to the next one.
        FormerPrimaryKeepsWaiter,
        /// Any number of waiters that one record wakes go through a wide entry.
        WideEntriesFreeForWaiters,
        /// A long string that grows by a byte counts twice its length.
        LongStringsDouble,
        /// A learner that never catches up, on a node that lives, keeps the others from being taught.
        StuckLearnerBlocksOthers,
        /// One of several copies that comes back after its shard was restored from backups is deleted.
        RestoredShardCostsFormerCopy,
        /// Two proxies that were given one id retire each other's workers.
        ProxiesShareAnId,
        /// With `aof-always`, an entry that a loss of power has torn is taken for damage.
        OnlyAcknowledgedEntriesTear,
        /// A damaged entry that was truncated already ends each process that frees old files.
        DeadDamageStays,
        /// A bad sector in an old entry ends each process that frees old files.
        BadSectorNotNoted,
        /// A copy that its primary does not reach holds others up, and stays chosen.
        StuckCopyWaitedFor,
        /// Nested functions make code compile to eighty times its length.
        AnyDensity,
        /// A move that gets the id of a forgotten one puts in what that has staged.
        ForgottenMoveCommitted,
        /// A watch fails whenever a key with the same counter is written.
        OneWatchCounter,
        /// What the scripts of one record compile to is bounded only by their length.
        DenseScriptsPileUp,
        /// Locals with ever new names make the compiler hold thirty times the length of the code.
        CompilerHoldsAnything,
        /// A group keeps the room of the most consumers that it has ever had.
        DeletedConsumersKeepTheirRoom,
        /// A log that has grown beyond the floor of a recovery is not waited for.
        GrownLogPassedOver,
    }
}

static ACTIVE: AtomicU32 = AtomicU32::new(UNREAD);
/// The environment was not looked at yet.
const UNREAD: u32 = u32::MAX;
const NONE: u32 = u32::MAX - 1;

/// Whether the process has this bug: never in a release.
#[inline]
pub fn active(bug: Bug) -> bool {
    EXIST
        && match ACTIVE.load(Ordering::Relaxed) {
            UNREAD => of_environment() == Some(bug),
            active => active == bug as u32,
        }
}

#[cold]
fn of_environment() -> Option<Bug> {
    let name = std::env::var("HOLDFAST_BUG").unwrap_or_default();
    let bug = Bug::OF_TESTS.into_iter().find(|bug| format!("{bug:?}") == name);
    let number = bug.map_or(NONE, |bug| bug as u32);
    // Another thread may have chosen one meanwhile.
    let _ = ACTIVE.compare_exchange(UNREAD, number, Ordering::Relaxed, Ordering::Relaxed);
    bug
}

/// Gives the process one bug, or none. Only the simulation and tests do.
pub fn set(bug: Option<Bug>) {
    ACTIVE.store(bug.map_or(NONE, |bug| bug as u32), Ordering::Relaxed);
}
