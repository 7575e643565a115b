//! Deliberate bugs, to prove that the simulation notices them. They exist where assertions do, in development
//! builds and the profile `sim`; in a release [`active`] is a constant.

use std::sync::atomic::{AtomicU32, Ordering};

/// Whether this build has them.
pub const EXIST: bool = cfg!(debug_assertions);

/// One way to break a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Bug {
    /// Appends and votes are acknowledged before they are stored.
    PromiseBeforePersisted = 1,
    /// The vote is not part of what is stored.
    VoteNotStored = 2,
    /// Every ReadIndex round of a term has the same context.
    ReadContextReused = 3,
    /// A read is served because a lease was once held.
    LeaseNotChecked = 4,
    /// A write whose predecessors in its lane are missing executes.
    GapIgnored = 5,
    /// Checkpoints do not contain the lanes.
    LanesNotInCheckpoint = 6,
    /// A write is answered when it is proposed.
    ReplyBeforeCommit = 7,
    /// A replica forgets its leader and votes although the leader may hold a lease.
    NoVoteRefusal = 8,
    /// A replica that lost synced entries runs on under its id.
    AmnesiacRejoins = 9,
    /// After a pause all missed ticks run at once.
    TickBurst = 10,
    /// A write whose seq was executed executes again.
    DuplicateExecutes = 11,
    /// A read does not wait for its client's own unanswered write.
    ReadBeforeOwnWrite = 12,
    /// Reads are answered without a round that confirms the leadership.
    ReadWithoutRound = 13,
    /// A new leader serves before an entry of its own term is applied.
    ServeBeforeOwnEntry = 14,
    /// Hand-over does not end the lease.
    LeaseKeptInHandOver = 15,
    /// Raft hears of a snapshot before its checkpoint is on disk.
    SnapshotBeforeDisk = 16,
    /// A write that is sent again after a failover gets a new seq.
    NewSeqOnResend = 17,
    /// Answers go to clients as they come, not in the order of the requests.
    RepliesOutOfOrder = 18,
    /// Expiry is decided by each replica's own clock.
    ExpiryByLocalClock = 19,
    /// The time of entries is the primary's wall clock, even if that goes back.
    TimeGoesBack = 20,
    /// A write that was sent is reported as surely not executed when its time is over.
    UnknownCalledFailed = 21,
    /// A removed leader goes on leading.
    LeadAfterRemoval = 22,
    /// A checkpoint counts as recorded before the log says so.
    CheckpointBeforeRecord = 23,
    /// Each entry is some milliseconds later than the one before it, at least.
    TimeRunsAway = 24,
    /// After one change of a shard's membership the sentinels order no other.
    RepairedOnce = 25,
    /// A record that ended the process is applied again, and again.
    DeadlyRecordRetried = 26,
    /// A sentinel that slept takes the proxies for silent that it could not hear.
    SleeperRetires = 27,
    /// A sentinel with an empty data folder takes itself for a founder of the group.
    EmptySentinelVotes = 28,
    /// A write that full disks refuse after it was sent does not take its place in its lane.
    RefusedWithoutPlace = 29,
    /// The sentinels do not replace a replica that has lost its data.
    AmnesiaIgnored = 30,
    /// A voter that is told that its leader is gone does not wait for the end of the lease.
    PromiseNotKept = 31,
    /// A read on a lease goes before those that wait for the round which gave it.
    ReadOvertakesRound = 32,
    /// A new copy is to vote before it has caught up.
    VoteBeforeCopy = 40,
    /// Nodes are replaced however many are away.
    NoMassGuard = 41,
    /// A slot moves without its lanes.
    LanesLeftBehind = 60,
    /// A slot moves without the commands that wait in it.
    WaitersLeftBehind = 61,
    /// What changes while a slot is copied is not sent again.
    TailNotSent = 62,
    /// A frozen slot goes on serving.
    FrozenSlotServes = 63,
    /// A move is committed before the target has everything.
    CommitBeforeSeal = 64,
    /// The target installs the slots as soon as it has everything.
    ActivateBeforeCommit = 65,
    /// The source takes frozen slots back when it has heard nothing for a while.
    TimerThaws = 66,
    /// Checkpoints do not say which slots are owned, frozen or staged.
    MoveNotInCheckpoint = 67,
    /// The steps of a move reach the disk when other writes do.
    MoveNotSynced = 68,
    /// A client's next request does not wait for those that were under way when their slot moved.
    OrderLostInMove = 69,
    /// A read over several shards is answered although its keys changed between the rounds.
    SnapshotNotValidated = 70,
    /// A commit of a move that is proposed twice takes effect twice.
    CommitTwice = 71,
    /// A replica that has executed what is put off goes on with that.
    BacklogKept = 72,
    /// A replica whose folder was put back takes part like any other.
    OldFolderVotes = 73,
    /// A shard believes the slot that a proxy has found by former co-location rules.
    RulesUnknown = 74,
    /// A shard whose majority has lost power waits for ever.
    NoRecovery = 75,
    /// The behaviour level rises when one node knows the next.
    LevelRisesEarly = 76,
    /// A replica applies every entry as its own build would.
    LevelIgnored = 77,
    /// The lanes of retired workers stay.
    RetiredLanesKept = 78,
    /// Nothing is left of a copy that has lost the end of its log.
    DamagedCopyWorthless = 79,
    /// A node goes by the clock of its machine.
    OwnClockBelieved = 100,
    /// What is under way may add any amount.
    GrowthNotCounted = 101,
    /// Lanes keep replies without a bound.
    KeptRepliesPileUp = 102,
    /// The hash function multiplies by published constants.
    HashWithoutSecret = 103,
    /// Clients may leave any amount unread.
    UnreadRepliesPileUp = 104,
    /// A script that has changed nothing runs in the log with its whole budget.
    ScriptsNotTried = 105,
    /// Scripts do not pay for what commands look at.
    CommandsCostNothing = 106,
    /// Users and settings may have any length.
    MetadataUnbounded = 107,
    /// Connections that say nothing keep their places.
    StrangersStay = 108,
    /// Clients that wait for room have no deadline.
    HeldBackForEver = 109,
    /// A transaction executes all its reads, however long that takes.
    SlowReadsAllRun = 110,
    /// A large value travels again whenever it has changed while its slot is copied.
    BusyValueResent = 111,
    /// A sentinel that has what its leader lacks goes on with that.
    AheadSentinelStays = 112,
    /// A log whose files do not follow on each other ends every process that opens it.
    HoleNotNoted = 113,
    /// A packed value that shrinks keeps its place.
    ShrunkValueStays = 114,
    /// A co-location rule is on the disks before the deletions that made way for it.
    RulesOutliveDeletions = 115,
    /// The writes of departed clients stay in a lane that is held up.
    DepartedStayInLane = 116,
    /// Any number of writes for all shards may be under way.
    LoadsPileUp = 117,
    /// A flipped bit in the header of the newest log file empties it.
    HeaderNotMended = 118,
    /// The archive never gets past a damaged entry.
    ArchiveStopsAtDamage = 119,
    /// A connection of Raft is kept although nothing gets through.
    SilentPeerKept = 120,
    /// A node that no proxy reaches keeps its primaries.
    UnreachedLeads = 121,
    /// What is proposed behind a change of the voters is committed by the former ones.
    FormerVotersCommit = 122,
    /// A read that waits for a key to expire is overtaken by later ones.
    ReadOvertakesExpiry = 123,
    /// A client that leaves while one of its requests waits for another is never missed.
    ParkedNeverLeave = 124,
    /// Each entry that is applied lets one more slow read that waits go first.
    SlowReadPerEntry = 125,
    /// All that a follower lacks is read at once, for one message.
    CatchUpInOneMessage = 126,
    /// A probe is repeated at each answer to a heartbeat, however long it is.
    ProbesFillThePath = 127,
    /// The log is cut behind a checkpoint that a follower still pulls.
    PullerLeftBehind = 128,
    /// Entries that a restart has brought back into an emptied log stay there.
    DeadEntriesBack = 129,
    /// Any number of waiters run their commands again in one entry.
    AllLookAgain = 130,
    /// A shard is taken to be as large as a dead copy said last.
    SizeOfDeadCopy = 131,
    /// A follower takes entries until its disk is full.
    FollowerFillsDisk = 132,
    /// A follower is offered a checkpoint that it has no room for, though the data have shrunk.
    LongCheckpointOffered = 133,
    /// Scripts do not pay for going through packed values.
    PackedValuesFree = 134,
    /// The nodes of streams may have any length.
    StreamNodesUnbounded = 135,
    /// No checkpoint is due when the data have halved.
    HalvedDataKept = 136,
    /// A voter is given up although another one stays behind for want of room.
    CloggedVoterCounted = 137,
    /// A spare checkpoint stays until its shard takes the next one.
    SpareStays = 138,
    /// A read that ends primaries is sent to one after the other.
    DeadlyReadResent = 139,
    /// Each write has a buffer of 4 KiB.
    SmallWritesHoldPages = 140,
    /// A proxy registers as a new one whenever a session has expired.
    ProxyRegistersAnew = 141,
    /// Any number of strangers may wait at the port for links.
    LinkPortOpenToAll = 142,
    /// Unfinished files of a process that has died stay.
    LeftoversStay = 143,
    /// Writes are taken until the disk is full, which ends the node.
    FullDiskEndsNode = 144,
    /// The processes of a node are told apart by its clock.
    StartsByClock = 145,
    /// A restart reads all of its log at once.
    LogReplayedAtOnce = 146,
    /// A pipeline is sent on whole, however long its replies are.
    LongRepliesAllFetched = 147,
    /// Scripts do not pay for matching patterns.
    MatchingIsFree = 148,
    /// The number of the results of `unpack` overflows.
    UnpackOverflows = 149,
    /// The Lua binding has room for 8,000 references.
    BindingStackShort = 150,
    /// A script is stopped by what its interpreter holds.
    GarbageCounts = 151,
    /// `PFMERGE` without a source names no key.
    LoneDestinationUnseen = 152,
    /// What a rate limit has booked for a client that has left stays booked.
    DepartedKeepTurn = 153,
    /// While the voters change, one without room is spared though the old ones need it.
    OldVotersForgotten = 154,
    /// A primary waits for a standby that has no room to catch up.
    CloggedStandbyKept = 155,
    /// Of too many copies a healthy one goes, and one without room stays.
    ShortCopyStays = 156,
    /// A drained node hands over to one that has no room to give a copy.
    DrainedNeverLeads = 157,
    /// Any piece of the archive may follow on an entry in the middle of another.
    LostEntriesFillGap = 158,
    /// A shard of unknown size is restored on a node without regard to its room.
    RestoredAnywhere = 159,
    /// A node that starts while no sentinel answers goes by the settings that it knew.
    FormerSettingsKept = 160,
    /// A lost shard without slots goes on only where there is a store for backups.
    EmptyShardNeedsStore = 161,
    /// Only a shard without slots is sent the libraries.
    RestoredLacksLibraries = 162,
    /// The slow log is bounded in entries only.
    SlowLogUnbounded = 163,
    /// A node that starts does not read the settings that other nodes had told it.
    HeardSettingsForgotten = 164,
    /// `up` notices no death while it waits for the sentinels.
    RestartAwaitsSentinels = 165,
    /// Sentinels that an operator has had go on from the nodes count versions that others have seen already.
    RecalledWithoutLeap = 166,
    /// The plan of a resharding weighs keys only, though each shard gets all scripts and libraries.
    CodeNotPlanned = 167,
    /// Sentinels that wait for an operator go on deciding by what they know to be outdated.
    ForgetfulSentinelsAct = 168,
    /// A copy that is given up learns again from its own log, also if it had gone on alone.
    LoneLogContinued = 169,
    /// Files of the log that are deleted while they are open stay without a name.
    DeletedLogLost = 170,
    /// A checkpoint whose log is gone is not offered for a recovery.
    CheckpointAloneWorthless = 171,
    /// A checkpoint that is deleted is not taken again.
    DeletedCheckpointUnnoticed = 172,
    /// What a library registers does not count as growth.
    RegistrationsFree = 173,
    /// Keys are evicted for code that is beyond its part of the memory.
    KeysPayForCode = 174,
    /// Each of a million arguments goes through a packed value.
    PackedValuesStayPacked = 175,
    /// Blank lines of clients count nothing towards the allowance of their worker.
    BlankLinesFree = 176,
    /// A copy of a sentinel starts beside its original.
    CopySteersOriginal = 177,
    /// Scripts pay nothing for registers, nodes of streams and groups that a command goes through.
    LookupsFreeForScripts = 178,
    /// Followers do not wait for their primary to come through a record.
    AllTryAtOnce = 179,
    /// The sentinels give worker ids that a shard has retired.
    RetiredIdsGiven = 180,
    /// The next process goes on behind pages of the log whose sync has failed.
    FailedSyncForgotten = 181,
    /// An entry that a loss of power has torn stays in the log, unless it is the last.
    TornTakenForDamage = 182,
    /// Of many deadly records that are under way, each ends a primary.
    PrimaryForEachRecord = 183,
    /// A transaction or script that takes too long ends its node, with all other shards.
    NothingBrokenOff = 184,
    /// What came in the same turn as a record that is broken off still sees the state.
    TornStateRead = 185,
    /// The replies of transactions that begin with a read like `SUNION` have no bound together.
    UncountedRepliesPileUp = 186,
    /// Writes of clients that have left go to the next primary, however long they were stuck at the last.
    DepartedSentAgain = 187,
    /// Primaries are spread again at once when one has given up its place.
    BalanceAmidTrouble = 188,
    /// The watchdog does not look at a replica that closes.
    ClosingUnwatched = 189,
    /// A node opens whatever log it finds in its folder.
    AnyLogTaken = 190,
    /// Sentinels take a proxy of another founding for one of their own.
    ForeignProxyStays = 191,
    /// A node serves the workers of another founding.
    ForeignProxyServed = 192,
    /// A link counts as silent while a long frame is on its way.
    SlowFrameGivenUp = 193,
    /// A sentinel opens whatever log it finds in its folder.
    AnySentinelLogTaken = 194,
    /// A full disk keeps the last entry of a log, however long it is.
    LongEntryKept = 195,
    /// Entries go to the log whether or not they fit on its disk.
    LongEntriesUnclaimed = 196,
    /// A former primary gives a record that it has answered no more time than any that it replays.
    AnsweredRecordFeared = 197,
    /// The time for the payload of a `RESTORE` goes to what is executed next.
    PayloadTimeInherited = 198,
    /// A checkpoint takes the place of the log whether or not it loads.
    CheckpointNotTried = 199,
    /// Any amount of messages waits on a slow link, ahead of all answers.
    MessagesBlockLink = 200,
    /// A node is gone for good when a known one registers with its address.
    DisplacedNodeGone = 201,
    /// A node opens a sentinel's log, and a sentinel a node's.
    OtherRolesLogTaken = 202,
    /// A sentinel on a new folder takes the log that it finds there.
    NewFolderClearsLog = 203,
    /// A sentinel that finds no log gives its snapshots up.
    SnapshotGoesWithoutLog = 204,
    /// Long appends are queued for a peer however often they wait there already.
    RepetitionsFillQueue = 205,
    /// A node keeps a link on which nothing comes any more.
    DeafLinkKept = 206,
    /// Expiries and evictions go to the log whether or not their names fit on its disk.
    LongNamesFillDisk = 207,
    /// A new node makes another one gone by an address at which it does not listen.
    CopiedHostTaken = 208,
    /// A sentinel gives its log up if that goes on from a snapshot which is not there.
    MismatchTakenForDamage = 209,
    /// An expiry or eviction writes a long name to the log again.
    LongNamesLoggedWhole = 210,
    /// A copy that stays after all, has lost its vote and stands still is waited for.
    RemovedCopyAwaited = 211,
    /// The trial of a checkpoint counts on sixteen bytes of memory for one of the file.
    TrialUnderrated = 212,
    /// Backups and archived logs of two foundings are taken for one history.
    FoundingsShareBackups = 213,
    /// A change of a user that is repeated after a time-out is made on top of itself.
    UserChangedTwice = 214,
    /// A transaction is not measured again when the rules of its user have grown.
    GrownRulesNotCounted = 215,
    /// Each change of a user has all subscriptions of all clients checked, however long that takes.
    AllSubscriptionsRechecked = 216,
    /// A queued SORT keeps the right to read all keys after its user has lost it.
    SortKeepsItsRights = 217,
    /// A sentinel does not notice that its snapshot was deleted.
    DeletedSnapshotStaysAway = 218,
    /// An abbreviation is compared with all names in its chain of buckets.
    TagsIgnored = 219,
    /// Each selector of a user has the whole time for matching a name.
    SelectorsUnbounded = 220,
    /// A blocked command goes on waiting when its user may not run it any more.
    WaiterKeepsItsRights = 221,
    /// An expiry that was set aside is made again at once.
    DeadlyExpiryRepeated = 222,
    /// An eviction that was set aside is made again at once.
    DeadlyEvictionRepeated = 223,
    /// A blocking command that is on its way when its user loses the right to it goes on waiting.
    WaitUnderWayKeepsItsRights = 224,
    /// After a change of its user each command of a transaction is checked with a bound of its own.
    RecheckOfExecUnbounded = 225,
    /// That an expiry or eviction was set aside is forgotten with the process.
    PausesForgotten = 226,
    /// The matching of a command's keys against its user's patterns does not count as the worker's own work.
    AclMatchingIsFree = 227,
    /// A shard tells the sentinels only of retired workers, not of those that have written to it.
    IdsOfWritersGiven = 228,
    /// The sentinels' records get the time of their leader's own clock.
    RecordsByLeadersClock = 229,
    /// The time that subscribers' patterns take for a record's messages counts as that record's.
    RecordBlamedForSubscribers = 230,
    /// A worker matches any number of messages against its clients' patterns at a stretch.
    PatternsHoldWorker = 231,
    /// Commands that have waited for something else do not wait for the worker's allowance.
    ResumedSkipAllowance = 232,
    /// Only the date of a resharding says that a backup is to follow it.
    BackupOwedByDate = 233,
    /// Worker ids that are ahead of time go on one by one while a shard cannot tell which it knows.
    IdsGoOnBlindly = 234,
    /// A new proxy gets ids that are ahead of time before the shards have started.
    ShardsNotAwaited = 235,
    /// Any number of scripts that carry long rules are under way for one client.
    LongRulesPileUp = 236,
    /// A client that is cut off is looked up for every message until its task has run.
    CutOffStayReceivers = 237,
    /// Patterns that are being left do not count when a worker sheds patterns.
    LeavingPatternsStay = 238,
    /// A connection for Raft messages is taken by whichever peer its name has led to.
    AnyPeerAnswers = 239,
    /// A client that subscribes again before its end is confirmed misses what is on its way.
    ResubscriberMisses = 240,
    /// All messages that one read of a link brings are handed out at a stretch.
    FanOutHoldsWorker = 241,
    /// Records of TLS that bring no request cost their senders nothing.
    TinyRecordsFree = 242,
    /// A backup that ends the nodes which make it is begun again for ever.
    DeadlyBackupRepeated = 243,
    /// An unsubscription waits behind messages only, not behind what else fills a link.
    OnlyMessagesAwaited = 244,
    /// The kernel ends the link of a worker that is heard, and has had no room for two seconds.
    SlowReaderReset = 245,
    /// A drill goes on when its node runs short of memory.
    DrillTakesAllMemory = 246,
    /// A follower's executor is given 256 MiB of entries, however little memory its node has.
    ArrearsOfAnyMachine = 247,
    /// A proxy that drops the connection of another one is taken for gone.
    DroppedSiblingIsGone = 248,
    /// A stranger stays for as long as its input lasts, if that has to wait for turns.
    StrangersTakeTurnsForEver = 249,
    /// A client is cut off at twice its worker's part of the budget, though the other workers hold nothing.
    WorkersDoNotLend = 250,
    /// Invalidations go to another worker though their receiver there is known to be gone.
    BrokenRedirectGoesOn = 251,
    /// A replica is not repacked, however many holes the heap has.
    HolesStay = 252,
    /// A large value that changes during a checkpoint is serialised into memory, however short that is.
    LargeValueHeldTwice = 253,
    /// Messages for a slow worker gather up to 2 GiB, however little memory the node has.
    MessagesFillNode = 254,
    /// A primary that stops may hand over to a replica whose state is not the majority's.
    OutvotedInherits = 255,
    /// A replica that was outvoted is right again when one of those who outvoted it is gone.
    MajorityOfTheLiving = 256,
    /// A long string is in memory twice while a checkpoint is loaded.
    LongStringLoadedTwice = 257,
    /// Writes that take many times what they count are executed whatever memory is left.
    SwellingUnseen = 258,
    /// A primary that loads its state goes on leading, though a follower could.
    LoadingPrimaryStays = 259,
    /// What is let through a full shard ends only a half beyond the limit, which is more than its node has.
    OverrunBeyondNode = 260,
    /// A backup may be made of a replica whose state is not the majority's.
    BackupOfOutvoted = 261,
    /// A command waits for a checkpoint's disk however long that takes.
    OutletWaitsForEver = 262,
    /// A disk that hangs while a replica loads its state is not noticed.
    HungLoadUnseen = 263,
    /// Writes count only the texts that they bring, not the keys and tables that they make.
    OverheadNotCounted = 264,
    /// A replica holds replies of any length, whatever its node has left.
    RepliesBeyondNode = 265,
    /// Long writes are taken whatever memory is left for their copies.
    LongWritesBeyondNode = 266,
    /// A replica that has taken a wrong one's checkpoint votes like any other.
    CopyOfWrongVotes = 267,
    /// After a restart a limit that was lowered counts as overrun.
    OverrunAfterRestart = 268,
    /// `SORT` copies all that its patterns name, and a command of a script may have the longest reply.
    ResultsGathered = 269,
    /// All shards of a small node replay their scripts at the same time.
    ReplaysAllAtOnce = 270,
    /// An entry that took much memory for a moment is replayed at each start until the log is long.
    PeakStaysInLog = 271,
    /// `RESTORE` makes its value before it looks whether there is room for it.
    PayloadBuiltFirst = 272,
    /// `RESTORE … JOIN` keeps its pieces until the value is made.
    PiecesHeldTwice = 273,
    /// A library may hold as much as a script while it is loaded.
    LibraryHoldsAnything = 274,
    /// Each `XREADGROUP … CLAIM` goes through all pending entries that were deleted.
    DeletedEntriesPassedAgain = 275,
    /// Clients may subscribe to more than nodes have memory for.
    NodesKeepAnyChannels = 276,
    /// Passwords from before rotations in the same second have one name.
    FormerPasswordsNamedAlike = 277,
    /// A sentinel that hears its leader and gets no entries keeps its watchers, and says nothing.
    LaggingSentinelWatched = 278,
    /// Without `maxmemory` all shards replay at once what they have held one after the other.
    NoShareWithoutLimit = 279,
    /// A checkpoint that was taken while the data were far beyond their share stays when they are not.
    ExcessStaysInCheckpoint = 280,
    /// When the time of one waiter comes, all of its key are run again in that record.
    AllOfKeyLookAgain = 281,
    /// Commands with long names may wait until the shard is far beyond its limit.
    LongWaitersFillShard = 282,
    /// A sentinel that cannot reach a node which others reach stays their leader.
    CutOffSentinelLeads = 283,
    /// What a worker remembers for client tracking has no regard for its memory, and stays.
    TrackingBeyondProxy = 284,
    /// A proxy that reaches all sentinels but their leader is retired.
    ProxyHeardByLeaderOnly = 285,
    /// If no sentinel reaches a node, each leads for less than a minute, and none gets to its slow work.
    LeadGoesRound = 286,
    /// A sentinel that has no changes for a proxy keeps it from being retired.
    LaggingSentinelVouches = 287,
    /// A node that a single sentinel does not hear gets no copies or slots, for as long as that lasts.
    OneSentinelVetoes = 288,
    /// One of two copies goes on alone though it has missed the time of a third voter.
    AloneAfterThird = 289,
    /// An order that comes late gives a vote to a learner that has been replaced.
    VoteForReplaced = 290,
    /// The waiters that one record runs claim all that their groups have pending.
    WaitersClaimAll = 291,
    /// A list that comes with one element in each node stays so, and takes three times what it counts.
    ShortNodesKept = 292,
    /// `COPY` makes its copy before it looks whether there is room for it.
    CopiedBeforeCounted = 293,
    /// A thread that has read a very long entry from the log keeps a copy of it.
    LongBlockKept = 294,
    /// A shard of which only an unfinished copy is left cannot go on from its backups.
    LearnerHidesBackups = 295,
    /// The move of a large slot is begun again and again, and kills a node each time.
    LargeSlotKills = 296,
    /// Commands that store what they make of sets make all of it before they look whether there is room.
    BuiltBeforeCounted = 297,
    /// What all shards write at once is one block of the log, which each of them reads whole.
    BlocksOfAllShards = 298,
    /// A restart forgets which entries of the log are very long.
    LongEntryForgotten = 299,
    /// Each follower takes entries up to its own bound, whatever the others on its node hold.
    ArrearsOfEachAlone = 300,
    /// What a leader sends ahead does not go by the number of shards on a small node.
    WindowsOfAnyNode = 301,
    /// Each interpreter keeps 16 MiB of what scripts have left, however many share a node.
    EachInterpreterKeepsMuch = 302,
    /// Each leader reads entries for its followers, however many those of other shards have waiting.
    AllShardsReadAtOnce = 303,
    /// Scripts that `EVAL` brings are added to the cache while memory is short, as at other times.
    EvaluatedBeyondLimit = 304,
    /// A long append that a follower has left is sent again only when it cannot be under way any more.
    LeftEntriesComeLate = 305,
    /// All executors of a node take what they need for a moment at once.
    SurgesAllAtOnce = 306,
    /// A read that combines values copies them whatever memory is left.
    ReadsCombineAnything = 307,
    /// A follower whose log does not reach back to the archive leaves a gap there, though others have that log.
    NewCopyLeavesGap = 308,
    /// Interpreters that run nothing keep their code while busy ones have no room for theirs.
    IdleCodeStays = 309,
    /// A replica without room for its code compiles it for each record of a backlog.
    FollowerCompilesEachRecord = 310,
    /// A follower at a slow entry takes hundreds of long ones, however little memory its node has left.
    SlowFollowerTakesAll = 311,
    /// For balance a shard is handed to a replica that is at a few slow entries.
    BalanceToLateReplica = 312,
    /// Logs keep any number of short entries, each of which takes memory.
    LogIndexUnbounded = 313,
    /// A short entry holds the buffer in which it was received.
    ShortEntryHoldsBuffer = 314,
    /// A replica executes the reads of transactions that nobody waits for, however far behind it is.
    LateReadsAllExecuted = 315,
    /// The replies of an entry stay whole while links get their copy.
    LongRepliesHeldTwice = 316,
    /// The archiver keeps the name of each piece that it lists.
    ArchiveListedWhole = 317,
    /// A request of any length is copied for each shard.
    LongRequestToAllShards = 318,
    /// Backups after reshardings count among those that gaps may have in a day.
    AnyBackupDelaysGap = 319,
    /// Each shard admits a long script, whatever is under way to the others.
    LongScriptsToEveryShard = 320,
}

impl Bug {
    /// Those that the simulation cannot meet. `HOLDFAST_BUG=NAME` gives one to a test and to its processes (`.ci/bugs`).
    const OF_TESTS: [Self; 220] = [
        Self::OwnClockBelieved,
        Self::GrowthNotCounted,
        Self::KeptRepliesPileUp,
        Self::HashWithoutSecret,
        Self::UnreadRepliesPileUp,
        Self::ScriptsNotTried,
        Self::CommandsCostNothing,
        Self::MetadataUnbounded,
        Self::StrangersStay,
        Self::HeldBackForEver,
        Self::SlowReadsAllRun,
        Self::BusyValueResent,
        Self::AheadSentinelStays,
        Self::HoleNotNoted,
        Self::ShrunkValueStays,
        Self::RulesOutliveDeletions,
        Self::DepartedStayInLane,
        Self::LoadsPileUp,
        Self::HeaderNotMended,
        Self::ArchiveStopsAtDamage,
        Self::SilentPeerKept,
        Self::UnreachedLeads,
        Self::FormerVotersCommit,
        Self::ReadOvertakesExpiry,
        Self::ParkedNeverLeave,
        Self::SlowReadPerEntry,
        Self::CatchUpInOneMessage,
        Self::ProbesFillThePath,
        Self::PullerLeftBehind,
        Self::DeadEntriesBack,
        Self::AllLookAgain,
        Self::SizeOfDeadCopy,
        Self::FollowerFillsDisk,
        Self::LongCheckpointOffered,
        Self::PackedValuesFree,
        Self::StreamNodesUnbounded,
        Self::HalvedDataKept,
        Self::CloggedVoterCounted,
        Self::SpareStays,
        Self::DeadlyReadResent,
        Self::SmallWritesHoldPages,
        Self::ProxyRegistersAnew,
        Self::LinkPortOpenToAll,
        Self::LeftoversStay,
        Self::FullDiskEndsNode,
        Self::StartsByClock,
        Self::LogReplayedAtOnce,
        Self::LongRepliesAllFetched,
        Self::MatchingIsFree,
        Self::UnpackOverflows,
        Self::BindingStackShort,
        Self::GarbageCounts,
        Self::LoneDestinationUnseen,
        Self::DepartedKeepTurn,
        Self::OldVotersForgotten,
        Self::CloggedStandbyKept,
        Self::ShortCopyStays,
        Self::DrainedNeverLeads,
        Self::LostEntriesFillGap,
        Self::RestoredAnywhere,
        Self::FormerSettingsKept,
        Self::EmptyShardNeedsStore,
        Self::RestoredLacksLibraries,
        Self::SlowLogUnbounded,
        Self::HeardSettingsForgotten,
        Self::RestartAwaitsSentinels,
        Self::RecalledWithoutLeap,
        Self::CodeNotPlanned,
        Self::ForgetfulSentinelsAct,
        Self::LoneLogContinued,
        Self::DeletedLogLost,
        Self::CheckpointAloneWorthless,
        Self::DeletedCheckpointUnnoticed,
        Self::RegistrationsFree,
        Self::KeysPayForCode,
        Self::PackedValuesStayPacked,
        Self::BlankLinesFree,
        Self::CopySteersOriginal,
        Self::LookupsFreeForScripts,
        Self::AllTryAtOnce,
        Self::RetiredIdsGiven,
        Self::FailedSyncForgotten,
        Self::TornTakenForDamage,
        Self::PrimaryForEachRecord,
        Self::NothingBrokenOff,
        Self::UncountedRepliesPileUp,
        Self::DepartedSentAgain,
        Self::BalanceAmidTrouble,
        Self::ClosingUnwatched,
        Self::AnyLogTaken,
        Self::ForeignProxyStays,
        Self::ForeignProxyServed,
        Self::SlowFrameGivenUp,
        Self::AnySentinelLogTaken,
        Self::LongEntryKept,
        Self::LongEntriesUnclaimed,
        Self::AnsweredRecordFeared,
        Self::PayloadTimeInherited,
        Self::CheckpointNotTried,
        Self::MessagesBlockLink,
        Self::DisplacedNodeGone,
        Self::OtherRolesLogTaken,
        Self::NewFolderClearsLog,
        Self::SnapshotGoesWithoutLog,
        Self::RepetitionsFillQueue,
        Self::DeafLinkKept,
        Self::LongNamesFillDisk,
        Self::CopiedHostTaken,
        Self::MismatchTakenForDamage,
        Self::LongNamesLoggedWhole,
        Self::RemovedCopyAwaited,
        Self::TrialUnderrated,
        Self::FoundingsShareBackups,
        Self::UserChangedTwice,
        Self::GrownRulesNotCounted,
        Self::AllSubscriptionsRechecked,
        Self::SortKeepsItsRights,
        Self::DeletedSnapshotStaysAway,
        Self::TagsIgnored,
        Self::SelectorsUnbounded,
        Self::WaiterKeepsItsRights,
        Self::DeadlyExpiryRepeated,
        Self::DeadlyEvictionRepeated,
        Self::WaitUnderWayKeepsItsRights,
        Self::RecheckOfExecUnbounded,
        Self::PausesForgotten,
        Self::AclMatchingIsFree,
        Self::IdsOfWritersGiven,
        Self::RecordsByLeadersClock,
        Self::RecordBlamedForSubscribers,
        Self::PatternsHoldWorker,
        Self::ResumedSkipAllowance,
        Self::BackupOwedByDate,
        Self::IdsGoOnBlindly,
        Self::ShardsNotAwaited,
        Self::LongRulesPileUp,
        Self::CutOffStayReceivers,
        Self::LeavingPatternsStay,
        Self::AnyPeerAnswers,
        Self::ResubscriberMisses,
        Self::FanOutHoldsWorker,
        Self::TinyRecordsFree,
        Self::DeadlyBackupRepeated,
        Self::OnlyMessagesAwaited,
        Self::SlowReaderReset,
        Self::DrillTakesAllMemory,
        Self::ArrearsOfAnyMachine,
        Self::DroppedSiblingIsGone,
        Self::StrangersTakeTurnsForEver,
        Self::WorkersDoNotLend,
        Self::BrokenRedirectGoesOn,
        Self::HolesStay,
        Self::LargeValueHeldTwice,
        Self::MessagesFillNode,
        Self::OutvotedInherits,
        Self::MajorityOfTheLiving,
        Self::LongStringLoadedTwice,
        Self::SwellingUnseen,
        Self::LoadingPrimaryStays,
        Self::OverrunBeyondNode,
        Self::BackupOfOutvoted,
        Self::OutletWaitsForEver,
        Self::HungLoadUnseen,
        Self::OverheadNotCounted,
        Self::RepliesBeyondNode,
        Self::LongWritesBeyondNode,
        Self::CopyOfWrongVotes,
        Self::OverrunAfterRestart,
        Self::ResultsGathered,
        Self::ReplaysAllAtOnce,
        Self::PeakStaysInLog,
        Self::PayloadBuiltFirst,
        Self::PiecesHeldTwice,
        Self::LibraryHoldsAnything,
        Self::DeletedEntriesPassedAgain,
        Self::NodesKeepAnyChannels,
        Self::FormerPasswordsNamedAlike,
        Self::LaggingSentinelWatched,
        Self::NoShareWithoutLimit,
        Self::ExcessStaysInCheckpoint,
        Self::AllOfKeyLookAgain,
        Self::LongWaitersFillShard,
        Self::CutOffSentinelLeads,
        Self::TrackingBeyondProxy,
        Self::ProxyHeardByLeaderOnly,
        Self::LeadGoesRound,
        Self::LaggingSentinelVouches,
        Self::OneSentinelVetoes,
        Self::AloneAfterThird,
        Self::VoteForReplaced,
        Self::WaitersClaimAll,
        Self::ShortNodesKept,
        Self::CopiedBeforeCounted,
        Self::LongBlockKept,
        Self::LearnerHidesBackups,
        Self::LargeSlotKills,
        Self::BuiltBeforeCounted,
        Self::BlocksOfAllShards,
        Self::LongEntryForgotten,
        Self::ArrearsOfEachAlone,
        Self::WindowsOfAnyNode,
        Self::EachInterpreterKeepsMuch,
        Self::AllShardsReadAtOnce,
        Self::EvaluatedBeyondLimit,
        Self::LeftEntriesComeLate,
        Self::SurgesAllAtOnce,
        Self::ReadsCombineAnything,
        Self::NewCopyLeavesGap,
        Self::IdleCodeStays,
        Self::FollowerCompilesEachRecord,
        Self::SlowFollowerTakesAll,
        Self::BalanceToLateReplica,
        Self::LogIndexUnbounded,
        Self::ShortEntryHoldsBuffer,
        Self::LateReadsAllExecuted,
        Self::LongRepliesHeldTwice,
        Self::ArchiveListedWhole,
        Self::LongRequestToAllShards,
        Self::AnyBackupDelaysGap,
        Self::LongScriptsToEveryShard,
    ];

    /// All others.
    pub const ALL: [Self; 55] = [
        Self::PromiseBeforePersisted,
        Self::VoteNotStored,
        Self::ReadContextReused,
        Self::LeaseNotChecked,
        Self::GapIgnored,
        Self::LanesNotInCheckpoint,
        Self::ReplyBeforeCommit,
        Self::NoVoteRefusal,
        Self::AmnesiacRejoins,
        Self::TickBurst,
        Self::DuplicateExecutes,
        Self::ReadBeforeOwnWrite,
        Self::ReadWithoutRound,
        Self::ServeBeforeOwnEntry,
        Self::LeaseKeptInHandOver,
        Self::SnapshotBeforeDisk,
        Self::NewSeqOnResend,
        Self::RepliesOutOfOrder,
        Self::ExpiryByLocalClock,
        Self::TimeGoesBack,
        Self::UnknownCalledFailed,
        Self::LeadAfterRemoval,
        Self::CheckpointBeforeRecord,
        Self::TimeRunsAway,
        Self::RepairedOnce,
        Self::DeadlyRecordRetried,
        Self::SleeperRetires,
        Self::EmptySentinelVotes,
        Self::RefusedWithoutPlace,
        Self::AmnesiaIgnored,
        Self::PromiseNotKept,
        Self::ReadOvertakesRound,
        Self::VoteBeforeCopy,
        Self::NoMassGuard,
        Self::LanesLeftBehind,
        Self::WaitersLeftBehind,
        Self::TailNotSent,
        Self::FrozenSlotServes,
        Self::CommitBeforeSeal,
        Self::ActivateBeforeCommit,
        Self::TimerThaws,
        Self::MoveNotInCheckpoint,
        Self::MoveNotSynced,
        Self::OrderLostInMove,
        Self::SnapshotNotValidated,
        Self::CommitTwice,
        Self::BacklogKept,
        Self::OldFolderVotes,
        Self::RulesUnknown,
        Self::NoRecovery,
        Self::LevelRisesEarly,
        Self::LevelIgnored,
        Self::RetiredLanesKept,
        Self::DamagedCopyWorthless,
        Self::TornStateRead,
    ];
}

static ACTIVE: AtomicU32 = AtomicU32::new(UNREAD);
/// The environment was not looked at yet.
const UNREAD: u32 = u32::MAX;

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
    let number = bug.map_or(0, |bug| bug as u32);
    // Another thread may have chosen one meanwhile.
    let _ = ACTIVE.compare_exchange(UNREAD, number, Ordering::Relaxed, Ordering::Relaxed);
    bug
}

/// Gives the process one bug, or none. Only the simulation and tests do.
pub fn set(bug: Option<Bug>) {
    ACTIVE.store(bug.map_or(0, |bug| bug as u32), Ordering::Relaxed);
}
