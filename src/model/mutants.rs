//! Mutants: deliberate bugs that test whether the simulators' checks find them. Compiled out without the feature
//! `mutants`.
//!
//! Numbers up to 100 belong to `replica`, those from 101 on to `cluster::grants`, and those from 201 on to the
//! multi-copy rules in both.

/// A deliberate bug. Its number is the value of the environment variable `MUTANT` that enables it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A write has no activity log record.
    WriteWithoutActivityRecord = 1,
    /// An activity log record is not flushed.
    ActivityRecordNotFlushed = 2,
    /// An extent is evicted before its bitmap page is durable.
    EvictBeforeBitmapDurable = 3,
    /// A bit is cleared before the peer's acknowledgement.
    ClearBitBeforeAck = 4,
    /// Protocol C acknowledges on receipt.
    AckProtocolCOnReceipt = 5,
    /// No new generation when the peer is lost.
    NoGenerationAfterPeerLoss = 6,
    /// Writes are acknowledged before the new generation is durable.
    ReplyBeforeGenerationDurable = 7,
    /// A disconnect marks only unacknowledged writes.
    MarkOnlyUnackedWrites = 8,
    /// Bitmaps are not merged in the handshake.
    BitmapsNotMerged = 9,
    /// The crashed-primary flag is ignored.
    IgnoreCrashedPrimary = 10,
    /// The activity log is not applied on attach.
    SkipActivityLogReplay = 11,
    /// The target is not marked Inconsistent first.
    TargetNotInconsistentFirst = 12,
    /// The target keeps its generation after the resync.
    TargetKeepsGeneration = 13,
    /// A resync is not locked against writes.
    ResyncWithoutRangeLock = 14,
    /// Two peer writes to one block run concurrently.
    ConcurrentPeerWritesToOneBlock = 15,
    /// Bits are cleared before resync data is flushed.
    ClearBitsBeforeResyncFlush = 16,
    /// A barrier is acknowledged without a flush.
    BarrierAckWithoutFlush = 17,
    /// A flush skips the local disk.
    FlushSkipsLocalDisk = 18,
    /// Bytes from an old connection are accepted.
    AcceptOldConnectionBytes = 19,
    /// An unknown generation is resynced instead of reported as a split brain.
    SyncUnknownGeneration = 20,
    /// A Primary continues alone without permission.
    ContinueAloneWithoutGrant = 21,
    /// A promotion precedes the end of the old lease.
    PromoteBeforeLeaseEnds = 22,
    /// A torn activity log record is accepted.
    AcceptTornActivityRecord = 23,
    /// Metadata overtakes earlier writes.
    MetadataWithoutPreflush = 24,
    /// A barrier confirmed before the local write leaks an extent.
    LeakExtentOnEarlyBarrierAck = 25,
    /// A promotion does not wait for queued peer writes.
    PromoteWithQueuedPeerWrites = 26,
    /// The source keeps a generation that its lost target may have.
    KeepGenerationAfterTargetLoss = 27,
    /// A flush does not wait for the peer.
    FlushSkipsPeer = 28,
    /// An interrupted resync leaves no identifier on the target.
    TargetOmitsResyncUuid = 29,
    /// The history is too short.
    ShortGenerationHistory = 30,
    /// The discard granularity is not rounded to blocks.
    DiscardGranularityNotRounded = 31,
    /// No new generation on a new disk.
    NoGenerationOnFreshDisk = 32,
    /// The source misses the end of a resync.
    SourceMissesResyncEnd = 33,
    /// The loser of a split brain is overwritten without an undo copy.
    OverwriteWithoutSnapshot = 34,
    /// A block is overwritten before its undo copy is durable.
    OverwriteBeforeSnapshotDurable = 35,
    /// A checkpoint is fetched without the writes in flight.
    CheckpointOmitsWritesInFlight = 36,
    /// Checkpoints survive a failed flush.
    CheckpointsSurviveFailedFlush = 37,
    /// A disk is trusted without asking about the detached one.
    IgnoreDetachedDisk = 38,
    /// A diskless Primary refuses the generation that its peer started for it.
    DisklessPrimaryRefusesGeneration = 39,
    /// An invalidated copy is Inconsistent while it is in the in-sync set.
    InvalidateInSyncCopy = 40,
    /// Acknowledged writes are retransmitted to a kernel peer, which may have been Primary meanwhile.
    RetransmitToKernelPeer = 41,
    /// A read from another machine is answered before the in-sync copies have confirmed the grant.
    ReadWithoutConfirmation = 42,
    /// The checksum of the bitmap's idle regions is not checked after a crash.
    IgnoreIdleBitmapChecksum = 43,
    /// A pair's disk is accepted although its write counter is below the one in the record.
    IgnoreRecordedDiskVersion = 44,
    /// An activity log record that only retires extents has no preflush.
    RetireExtentsWithoutFlush = 55,
    /// An idle extent is retired before its bitmap page is written.
    RetireExtentsBeforeBitmap = 56,
    /// A flush confirms the epochs that were completed while it ran.
    FlushConfirmsLaterEpochs = 60,
    /// Writes are sent as unordered in protocols A and B too.
    UnorderedWritesInEveryProtocol = 61,
    /// A client's flush does not wait for an epoch that is closed already.
    FlushSkipsClosedEpochs = 62,
    /// A promotion continues after a restart although the peer is unreachable.
    ResumeWithoutPeer = 71,
    /// A promotion continues after a restart although the peer was Primary meanwhile.
    ResumeAfterPeerWasPrimary = 72,
    /// A promotion continues after a restart although the peer's data has replaced the local data.
    ResumeAsResyncTarget = 73,
    /// A device is taken over before the node is Primary.
    ResumeBeforePromotion = 74,
    /// A promotion continues after a restart although the local disk lacks acknowledged writes.
    ResumeWithoutEveryWrite = 75,
    /// The peer of a growing pair neither zeroes nor marks the added space.
    PeerGrowsWithoutZeroing = 83,
    /// Replies are sent without a change of the record.
    ReplyWithoutRecordUpdate = 101,
    /// Replies are sent before the record changes.
    ReplyBeforeRecordUpdate = 102,
    /// A new generation starts before the record changes.
    GenerationBeforeRecordUpdate = 103,
    /// Entries are applied regardless of version.
    AcceptAnyRecordVersion = 104,
    /// A replica that may be in the in-sync set is not waited for.
    IgnoreJoiningReplica = 105,
    /// A replica outside the set is granted.
    GrantToAnyReplica = 106,
    /// A successor does not shut out older epochs.
    SuccessorSkipsSeal = 107,
    /// The lowest accepted epoch is forgotten.
    ForgetSeal = 108,
    /// An old holder's data is accepted.
    AcceptOldHolderData = 109,
    /// A restarted daemon keeps its grant.
    RestartKeepsGrant = 110,
    /// The clock is read before the completions.
    ReadClockBeforeCompletions = 111,
    /// The lease is measured from the reply.
    LeaseStartsAtReply = 112,
    /// Renewals are answered without a majority.
    RenewWithoutMajority = 113,
    /// A new leader does not wait for old leases.
    NewLeaderSkipsLeaseWait = 114,
    /// A leader trusts another leader's view of a lease.
    TrustOtherLeadersClock = 115,
    /// A single replica writes without a lease.
    LoneReplicaIgnoresLease = 116,
    /// The holder's failed disk stays in the set.
    FailedLocalDiskStaysInSync = 117,
    /// A pair's copy can take over as soon as its failed disk is attached again.
    ReattachedDiskTakesOver = 521,
    /// A diskless Primary refuses the interim generation of its in-sync peer.
    DisklessPrimaryRefusesInterim = 522,
    /// A diskless Primary never reconnects to the last member of the in-sync set.
    LastCopyCannotReturn = 524,
    /// Sessions continue in another tenure.
    SessionsSurviveTenure = 118,
    /// The voter set is rewritten while the pair is not armed.
    RewriteVotersUnarmed = 119,
    /// A fencing confirmation outlives its request.
    ConfirmationOutlivesRequest = 120,
    /// A Raft learner is armed.
    ArmLearner = 121,
    /// The voter-set epoch is not checked.
    IgnoreMembershipEpoch = 122,
    /// Fencing shortens the lease.
    FencingShortensLease = 123,
    /// The virtual IP starts before the volume serves.
    AddressBeforeServing = 124,
    /// The disk lock does not wait for I/O in the kernel.
    DiskLockIgnoresPendingIo = 125,
    /// The peer's claim on the quorum disk is ignored.
    IgnorePeerDiskClaim = 126,
    /// A fence device is trusted without a status check.
    TrustFenceWithoutStatus = 127,
    /// A write that an in-sync replica failed is acknowledged.
    ReplyAfterInSyncCopyRefused = 128,
    /// A peer that returns in time gets no retransmission.
    NoRetransmitAfterReconnect = 129,
    /// Sessions end one lease period after the lease, although they should wait for the end of the outage.
    OutageEndsSessions = 145,
    /// Sessions and services wait for a lease beyond the self-stop timeout.
    OutageWaitNeverEnds = 146,
    /// A Primary without a lease keeps the clients that could reach its successor.
    OutageKeepsRemoteClients = 147,
    /// The node that reconnects last after an outage is declared lost.
    OutageLosesLateNode = 148,
    /// An overwritten write is retransmitted with its own, older data.
    RetransmitOverwrittenData = 160,
    /// A restarted daemon continues a tenure although another node has held the grant meanwhile.
    ContinueTenureAfterOtherHolder = 161,
    /// A Primary keeps a disk that is hung or slow while the other copies are fast.
    KeepFaultyPrimaryDisk = 170,
    /// A stalled disk is detached although no other copy could serve.
    DetachNeededDisk = 171,
    /// A hung disk is unlocked while it can still perform old writes.
    UnlockDiskWithAbandonedWrites = 172,
    /// A managed volume stays Failed until its hung disk has completed all requests.
    WaitForHungDisk = 173,
    /// The leader waits for shorter timeouts at once, although a node may still hold a longer lease.
    ShortenWaitAtOnce = 185,
    /// A node reports that it is settled while its last long lease is still valid.
    SettleBeforeLongLeaseEnds = 186,
    /// A mirrored write pins no extent on the copy.
    CopySkipsActivityLog = 201,
    /// A copy does not mark a retired write for the copies that lack it.
    RetireMarksNothing = 202,
    /// `Retire` names only required copies as lacking a write.
    RetireIgnoresUncountedCopy = 203,
    /// A resync target marks the blocks only in its slot for the source copy.
    TargetMarksOneSlot = 204,
    /// The Primary does not ask for the bitmap of a copy that it has not compared.
    IgnoreUncomparedBitmap = 205,
    /// The reply gate opens while a required copy is still resyncing.
    ReplyBeforeCatchUp = 206,
    /// Bits for an uncompared copy are cleared without a slot merge.
    ClearUncomparedWithoutMerge = 207,
    /// A copy with a generation from before the last slot merge does not merge its slots.
    SkipSlotMerge = 208,
    /// A copy does not mark its pending writes when its session ends.
    ForgetPendingWrites = 209,
    /// A copy accepts or keeps a session of an earlier epoch.
    AcceptOldSession = 210,
    /// `ClearBits` is sent before the writes from before the session are retired.
    ClearBeforeRetire = 211,
    /// A copy stays compared although writes of its last session are not retired.
    TrustCopyBeforeRetire = 212,
    /// A write that a lost copy acknowledged but did not confirm is not marked.
    MarkOnlyUnwrittenWrites = 213,
    /// A multi-copy superblock write does not flush the data first.
    SessionWithoutFlush = 214,
    /// A required copy becomes Inconsistent for its catch-up.
    CountedTargetInconsistent = 215,
    /// A copy is added to the in-sync set without first becoming required.
    JoiningCopyNotRequired = 216,
    /// An unsynchronized session continues after the source copy has changed.
    ResyncOutlivesSource = 217,
    /// A blank disk is taken for the compared one, and gets no full resync.
    BlankDiskTakenAsCompared = 218,
    /// A multi-copy resync target confirms blocks before it has flushed them.
    ConfirmResyncBeforeFlush = 219,
    /// The reply gate ignores a required copy that has no session.
    ReplyWithoutDrop = 220,
    /// A shared bitmap slot is written with the bits of only one peer.
    SharedSlotHoldsOnePeer = 221,
    /// A joining copy is reported as confirmed before the earlier writes are retired.
    CountBeforeConfirmation = 222,
    /// A copy unpins an extent when the write completes, before it is retired.
    CopyUnpinsBeforeRetire = 223,
    /// A mirrored write clears the bits of the blocks that it touches.
    MirroredWriteClearsBit = 224,
    /// A generation becomes durable before the bitmap pages that it depends on.
    GenerationBeforeBits = 225,
    /// A failed copy is dropped although the in-sync set falls below the minimum.
    DropBelowMinimum = 226,
    /// A replaced copy leaves before its replacement is ready.
    RemoveBeforeReplacement = 227,
    /// A two-copy resource sends a multi-copy message.
    CopyMessageInPair = 228,
    /// A copy that grows to the size of a forced disk does not mark the added space.
    RegainedSpaceNotMarked = 229,
    /// Added space is not marked for an absent copy that has missed a forced grant.
    AddedSpaceNotMarkedForAbsentCopy = 265,
    /// A copy that has missed a rollback keeps its disk.
    AbsentCopyKeepsOldData = 266,
    /// A copy joins the in-sync set before its node has prepared the disk.
    CountUnpreparedCopy = 267,
    /// The grant record starts again although an absent node holds the grant.
    IgnoreAbsentHolder = 268,
    /// A grow is committed while an absent copy is in the in-sync set.
    GrowWithAbsentCopyInSync = 269,
    /// The digest of a resync range covers only its first sector.
    DigestOfFirstSector = 251,
    /// A resync source looks for a hole without locking the range against writes.
    HoleQueryWithoutRangeLock = 252,
    /// An automatic activity log retires no idle extents.
    IdleExtentsStayLogged = 255,
    /// An automatic activity log does not log ahead of a sequential writer.
    NoLoggingAhead = 256,
    /// A copy logs a cold extent only after the Primary has.
    CopiesLogInTurn = 257,
    /// A record of an automatic activity log has a preflush although it removes no extent.
    PreflushBeforeEveryRecord = 258,
    /// An automatic activity log has only `al-extents` slots.
    ActivityLogDoesNotGrow = 259,
    /// An automatic activity log retires even its latest extents after a minute, or when the volume is quiet.
    NoExtentIsRetained = 440,
    /// An automatic activity log retains any number of unused extents.
    RetentionHasNoLimit = 441,
    /// A write near the end of an extent does not have the next one logged.
    ExtentTailLogsNothing = 442,
    /// A link that carries pings but no data is kept.
    StalledLinkIsKept = 235,
    /// A hung or slow disk is left behind although the other copies are no better.
    JudgeWithoutComparison = 236,
    /// A copy that was left behind returns without a probe.
    ReadmitWithoutProbe = 237,
    /// A Primary that is cut off from its copies keeps the role.
    CutOffPrimaryKeepsRole = 238,
    /// A node offers to take over from a cut-off Primary without reaching any copy.
    HandOverWithoutReach = 239,
    /// A multi-copy repair overwrites blocks before the other copies have saved them.
    RepairBeforeBlocksSaved = 270,
    /// A Primary does not send its findings to the copies.
    FindingsStayOnPrimary = 271,
    /// A copy that a forced grant has discarded is resynced without an undo snapshot.
    DiscardWithoutUndo = 272,
    /// An asynchronous copy keeps no image during its resync.
    ResyncWithoutImage = 273,
    /// A diskless Primary does not mark its writes in the checkpoints that it passes on.
    DisklessCheckpointsMissWrites = 274,
    /// A Primary does not pass a new checkpoint on to the copies.
    CheckpointsStayOnOneCopy = 275,
    /// The generation of a multi-copy volume does not advance while it is written.
    GenerationDoesNotAdvance = 276,
    /// A Primary that has lost its disk replies while its copy is still in the in-sync set.
    ReplyWithOwnCopyCounted = 280,
    /// The copies do not mark a write for the Primary's own copy, which lacks it.
    RetireIgnoresOwnCopy = 281,
    /// The resync of the Primary's own copy leaves out the blocks that its disk has marked.
    OwnResyncIgnoresDiskMarks = 282,
    /// The resync of the Primary's own copy does not mark its blocks for the other copies.
    OwnResyncMarksNothing = 283,
    /// A holder whose copy has fallen behind is promoted with it again under the same grant.
    PromoteCopyThatFellBehind = 284,
    /// A disk that was detached with unflushed writes counts as complete when it is attached again.
    ReattachedDiskIsComplete = 520,
    /// A diskless Primary continues its promotion from a copy that has restarted.
    ResumeFromRestartedCopy = 285,
    /// A restarted Primary whose copy is behind reads that copy.
    ResumeFromCopyThatIsBehind = 390,
    /// A restarted Primary resyncs its own copy without the blocks that its source has marked for it.
    OwnResyncIgnoresSourceMarks = 391,
    /// A monitor reports a replica as stopped while it restarts for a change of its rules.
    MonitorSeesRestart = 286,
    /// A change of the rules frees the grant while its holder has a lease.
    ChangeOfRulesFreesGrant = 287,
    /// The record that opens a checksum region is not flushed.
    OpenNotDurable = 300,
    /// Data is written before its checksum region is open.
    WriteBeforeOpen = 301,
    /// A checksum region closes without a flush.
    CloseBeforeDataFlush = 302,
    /// A checksum region closes before its pages are written.
    CloseBeforeTableFlush = 303,
    /// A checksum region closes while a write is in flight.
    CloseDuringWrite = 304,
    /// Recovery keeps the checksums of an open region sure.
    SureAfterCrash = 305,
    /// After a crash, any data in an open region counts as good.
    RecomputeAfterCrash = 306,
    /// A hint that matches its block stays a hint.
    HintsNeverUpgraded = 307,
    /// A mismatch counts as damage without a second read under a lock.
    NoSecondRead = 308,
    /// A mismatch counts as damage without a check of the region's digest.
    NoRegionDigest = 309,
    /// A hint that differs is reported without a check of the region's digest.
    NoDigestForHints = 310,
    /// Damage is reported before its entry is durable.
    BadNotDurable = 311,
    /// A write over a bad block completes before its entry is durable.
    LeaveBadLazily = 312,
    /// A bad entry is replaced before the new data is durable.
    LeaveBadBeforeData = 313,
    /// A healing write is not made durable.
    HealingWriteWithoutFua = 314,
    /// A partial write does not check the rest of its block.
    PartialWriteUnchecked = 315,
    /// A bad block keeps its expected checksum through a partial write.
    PartialWriteKeepsCrc = 316,
    /// A trim keeps the old checksums.
    TrimKeepsEntries = 317,
    /// Zeroes extend a blank region before they are durable.
    UnflushedZeroesAreSure = 318,
    /// A hole is reported although the table expects data.
    HoleIsTrusted = 319,
    /// The checksum regions stay open for a snapshot.
    SnapshotStaysOpen = 320,
    /// A page that changes while the table moves is written only to the old place.
    GrowDropsChange = 321,
    /// A `checksum-disk` is trusted without its seal.
    RestoredTableIsTrusted = 322,
    /// Checksums stay sure after a failed write.
    SureAfterFailedWrite = 323,
    /// Checksums stay sure after a failed flush.
    SureAfterFailedFlush = 324,
    /// Scattered writes open their checksum regions one by one.
    RegionsOpenAlone = 443,
    /// Only a strictly sequential writer has its next checksum region opened.
    RegionTailOpensNothing = 444,
    /// A block that was written after a comparison has read it gets the checksum of the compared data.
    ComparisonSurvivesWrite = 445,
    /// A block gets the checksum of compared data that a failed flush may have lost.
    ComparisonSurvivesFailedFlush = 446,
    /// An equal comparison makes an adopted block sure, so that it is never compared with a returning copy.
    ComparisonConfirmsAdopted = 447,
    /// A stale copy that matches a hint overwrites the block.
    HintHealsFromAnyCopy = 340,
    /// A damaged block is healed from a copy for which it is marked.
    HealFromMarkedCopy = 341,
    /// After a crash, the target of the resync cannot restore a hint.
    NoCrashWitness = 342,
    /// Data with the expected checksum does not heal a damaged block.
    NoHealByChecksum = 343,
    /// An unverified block keeps its hint after a client has read it.
    ServedHintStays = 344,
    /// An unverified block becomes sure when a client reads it.
    ServedBlockBecomesSure = 345,
    /// A resync source ignores the checksums.
    ResyncUnchecked = 346,
    /// A resync source does not report its bad blocks.
    ResyncSkipsBadBlock = 347,
    /// Healing is not locked against writes.
    HealWithoutLock = 348,
    /// The target of a resync can restore a hint after a client's flush.
    HintHealsAfterFlush = 349,
    /// An unreadable sector fails the whole read, and so the disk.
    UnreadableBlockFailsDisk = 350,
    /// A Primary sends and acknowledges a partial write to a damaged block.
    PartialWriteBeforeHealing = 351,
    /// Only the Primary's memory shows that a resync has sent a block unverified.
    AdoptionIsNotStored = 523,
    /// The superblock's fields are used although their checksummed copy differs.
    IgnoreSuperblockCopy = 370,
    /// An attach trusts a bitmap that does not match its checksum.
    IgnoreBitmapChecksum = 371,
    /// A release without checksums keeps the anchor, so that the next one trusts a stale table.
    OlderSoftwareKeepsAnchor = 372,
    /// The replies of learners count when a leader confirms that it may renew leases.
    LearnersConfirmLeader = 400,
    /// A voter that is lost keeps its vote although a learner could take it.
    LostVoterKeepsVote = 401,
    /// The choice of the voters ignores the zones.
    VotersIgnoreZones = 402,
    /// A FUA write makes its whole blocks durable, but not its partial ones.
    DurableWriteOmitsPatches = 420,
    /// A flush after a durable write skips the sync of earlier writes.
    DurableWriteCountsAsSync = 421,
    /// A write does not wait for the zeroes that are written ahead of a log.
    WriteOvertakesZeroAhead = 422,
    /// Zeroes are written ahead of a log although a write to their range is in flight.
    ZeroAheadOvertakesWrite = 423,
    /// A plan can demote the node that has a volume attached.
    AttachmentPinsNothing = 260,
    /// An attachment stays when another node gets the grant.
    AttachmentOutlivesGrant = 261,
    /// A transaction from before another node's grant still applies, with its attachment.
    LateEntryRestoresAttachment = 262,
    /// A node obeys a demotion that was planned before it got an attachment.
    LateDemotionOfAttachedVolume = 263,
    /// The role does not move to the node of a new attachment.
    AttachmentAttractsNoRole = 264,
    /// The Primary admits a connection of an attachment that the log has replaced.
    GateAdmitsReplacedAttachment = 460,
    /// A new writer does not wait for the requests of a revoked connection.
    GateSkipsDrain = 461,
    /// The earlier connection of an attachment stays open beside its new one.
    GateKeepsAbandonedConnection = 462,
    /// A new grant record repeats the epochs and versions of a removed one.
    NewRecordRepeatsEpochs = 380,
    /// A node keeps a grant whose record was removed.
    GrantOutlivesRecord = 381,
    /// A flush counts for the writes that complete while it runs.
    FlushCoversLaterWrites = 410,
    /// A FUA write counts as a flush of the writes before it, on the local disk.
    FuaWriteFlushesDisk = 411,
    /// The same on the peer's disk, so that the next flush sends no barrier.
    FuaWriteFlushesPeer = 412,
    /// The writes of a committing client do not get FUA.
    CommitsAreNotPredicted = 413,
    /// The review counts the copy of a member that has left or was replaced.
    FormerMemberKeepsData = 480,
    /// A change can remove a mount on which a service depends.
    MountRemovedUnderService = 481,
    /// A change can stop a virtual IP by which a client reaches another volume.
    SharedAddressStops = 482,
    /// The leader removes a replaced copy that is the only source of an attached snapshot.
    LastSnapshotSourceRemoved = 483,
    /// An arbiter with a former node's name counts as that node.
    ArbiterCountsAsNode = 484,
    /// A layer gets its final name before it is durable.
    LayerIsNotFlushed = 700,
    /// The same for the union of two layers.
    UnionIsNotFlushed = 701,
    /// A layer is dropped before the image that has got its blocks is durable.
    FoldIsNotFlushed = 702,
    /// A fold stores the new digests before its data and its entries are durable.
    FoldClosesRegionsBeforeFlush = 703,
    /// A fold rewrites an image's table while the map has the old digests.
    FoldOpensNoRegion = 704,
    /// A fold changes an image that another layer reads.
    FoldIgnoresSiblings = 705,
    /// An image that has some blocks of its child is served as its own snapshot.
    FoldingImageIsServed = 706,
    /// A reader does not notice a merge.
    ReaderKeepsOldFiles = 707,
    /// A layer leaves a block to its parent because their checksums are equal.
    EqualCrcMeansEqualBlock = 708,
    /// A layer does not list the blocks that have become zeroes.
    LayerOmitsZeroes = 709,
    /// A union shows the blocks of its new parent that a smaller snapshot had cut off.
    UnionForgetsShrink = 710,
    /// A layer has the changes since another snapshot than its parent.
    ChangesOfAnotherSnapshot = 711,
    /// The changes since a snapshot are trusted after the disk was detached.
    ChangesSurviveDetach = 712,
    /// The second copy of a layer's index is never read.
    SecondIndexIsIgnored = 713,
    /// A snapshot is removed while a layer that may be its child cannot be read.
    UnreadableLayerHasNoParent = 714,
    /// Healing overwrites a block of an ancestor whose checksum is unknown.
    HealingChangesAncestor = 715,
    /// A merge stores lost entries as if the blocks had never had any.
    MergeHidesLostChecksums = 716,
}

impl Mutant {
    /// True if this bug is enabled. Always false without the feature `mutants`.
    #[must_use]
    #[inline(always)]
    pub fn active(self) -> bool {
        mutant(self as u32)
    }
}

/// Whether mutant `n` is enabled by the environment variable `MUTANT`, which is read once.
#[cfg(feature = "mutants")]
#[must_use]
pub fn mutant(n: u32) -> bool {
    static PLANTED: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    *PLANTED.get_or_init(|| std::env::var("MUTANT").ok().and_then(|text| text.parse().ok()).unwrap_or(0)) == n
}

/// Always false: the feature `mutants` is off.
#[cfg(not(feature = "mutants"))]
#[must_use]
#[inline(always)]
pub const fn mutant(_n: u32) -> bool {
    false
}
