//! Deliberate protocol bugs for mutation testing of the simulator's invariant checker. A run without
//! violations is only meaningful if the checker is known to catch these faults.
//!
//! A test selects one fault at run time, for the current thread. The faults are compiled in only with the
//! feature `planted`, which only this workspace's dev-dependencies enable.

#[cfg(feature = "planted")]
macro_rules! planted {
    ($fault:ident) => {
        $crate::planted::is_planted($crate::planted::PlantedFault::$fault)
    };
}

#[cfg(not(feature = "planted"))]
macro_rules! planted {
    ($fault:ident) => {
        false
    };
}

#[cfg(feature = "planted")]
pub(crate) use enabled::is_planted;
#[cfg(feature = "planted")]
pub use enabled::{PlantedFault, plant};

#[cfg(feature = "planted")]
mod enabled {
    use std::cell::Cell;

    thread_local! {
        static ACTIVE_FAULT: Cell<Option<PlantedFault>> = const { Cell::new(None) };
    }

    /// A deliberate bug that a test can enable in the protocol. Each variant's comment names the promise in
    /// PROTOCOL.md that the bug violates.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum PlantedFault {
        /// Overwrites a published message before its retention time has passed. Violates S12 (subscribers get
        /// every message or a gap).
        ReusesTopicSlotEarly,
        /// Makes room for a message by dropping the oldest one of any topic. Violates S12 (a topic within its
        /// share keeps its messages).
        DropsFromQuietTopic,
        /// Does not tell a subscriber that it has missed published messages. Violates S12 (subscribers get
        /// every message or a gap).
        OmitsTopicGap,
        /// Restarts the sequence numbers of published messages at one in a new incarnation. Violates S12
        /// (subscribers get every message or a gap).
        ReusesSequenceNumbers,
        /// Counts rumors about topic messages against the rate limit for ordinary rumors, instead of their
        /// own limit. Violates B3 (bounded send rate).
        TopicsShareRumorBudget,
        /// Lets the state with which an incarnation begins travel in truncated deltas. Violates S7 (a key
        /// disappears only when it is deleted).
        BeginsWithoutReset,
        /// Relays every entry with the replica's highest version instead of the entry's own. Violates S1 (no
        /// invented writes).
        RelayRewritesVersions,
        /// Creates a tombstone for each local key that is missing from a reset delta (one that replaces the
        /// whole replica). Violates S1 (no invented writes).
        ResetForgesTombstones,
        /// Applies a delta that ends below the replica's current version. Violates S2 (versions never
        /// decrease).
        AppliesStaleDelta,
        /// Applies a reset delta (one that replaces the whole replica) although the replica has missed no
        /// collected tombstone and so needs no reset. Violates S2 (versions never decrease).
        AppliesStaleReset,
        /// Gives two writes of an owner the same version. Violates S3 (one write per version).
        ReusesVersion,
        /// Omits tombstones from deltas. Violates S4 (deleted keys never return).
        OmitsTombstones,
        /// Sends and accepts an incremental delta for a replica that may have missed collected tombstones
        /// (one below the owner's `gc_version`), instead of replacing the whole replica. Violates S4 (deleted
        /// keys never return).
        SkipsResetBelowGcVersion,
        /// Omits from deltas the version up to which tombstones were collected. Violates S4 (deleted keys
        /// never return).
        OmitsGcVersion,
        /// Collects all tombstones as soon as one of them may be collected. Violates S4 (deleted keys never
        /// return).
        CollectsTombstonesEarly,
        /// Sends values without their TTL. Violates S4 (expired keys disappear).
        OmitsTtl,
        /// Keeps the ephemeral values of an owner that has left. Violates S4 (expired keys disappear).
        KeepsEphemeralKeysAfterLeave,
        /// Marks a departed node as live on any contact. Violates S5 (removed nodes never return).
        RevivesDepartedNode,
        /// Adds a forgotten node again whenever a peer gossips about it, despite its death certificate.
        /// Violates S5 (removed nodes never return).
        RevivesForgottenNode,
        /// Adds unknown nodes with very old heartbeats, so a long-paused node brings back forgotten nodes.
        /// Violates S5 (removed nodes never return).
        AcceptsExpiredIntroduction,
        /// Issues death certificates that are older than the node's last known heartbeat. Violates S5
        /// (removed nodes never return).
        BackdatesDeathCertificate,
        /// Applies deltas from other nodes to this node's own state. Violates S6 (only the owner changes its
        /// state).
        AppliesDeltaToOwnState,
        /// Increments the heartbeat twice per round. Violates S6 (the heartbeat rises once per round).
        BumpsHeartbeatTwice,
        /// Occasionally decreases the heartbeat. Violates S6 (the heartbeat rises once per round).
        DecreasesHeartbeat,
        /// Starts a new incarnation although no peer reported a newer state of this node. Violates S6 (a
        /// running node changes its generation only in response to peers).
        BumpsGenerationWithoutClaim,
        /// Grants another node's requests to change this node's keys again each time they are examined, even
        /// if they were already answered. Violates S6 (a request is granted at most once).
        IgnoresRequestWatermark,
        /// Publishes the outcome of a write request one version before the change itself. Violates S6 (a
        /// requested change and its outcome are written together).
        WritesOutcomeBeforeChange,
        /// Applies a delta although the versions that it builds on are missing. Violates S7 (replicas are
        /// complete up to their version).
        AppliesDeltaAcrossGap,
        /// Truncates a reset delta (one that replaces the whole replica) like an incremental delta. Violates
        /// S7 (replicas are complete up to their version).
        TruncatesReset,
        /// Applies a shadow replica before its last chunk has arrived. Violates S7 (replicas are complete up
        /// to their version).
        SwapsInIncompleteShadow,
        /// Keeps all keys of a shadow replica although tombstones were collected since its last chunk. Violates S4
        /// (deleted keys stay deleted).
        ContinuesShadowAcrossCollection,
        /// Builds and applies a delta on top of a version from another incarnation. Violates S7 (replicas are
        /// complete up to their version).
        MixesGenerations,
        /// Truncates a delta between two entries of the same version. Violates S7 (replicas are complete up
        /// to their version).
        SplitsVersionAcrossDeltas,
        /// Halves the remaining TTL of every received value. Violates S7 (values never disappear early).
        HalvesTtl,
        /// Accepts messages from other clusters. Violates S8 (clusters are isolated).
        AcceptsForeignCluster,
        /// Reuses the saved generation after a restart, and sends a generation before it is on disk. Violates
        /// S9 (generations are durable).
        ReusesGeneration,
        /// Saves ephemeral values to disk like ordinary ones. Violates S9 (correct durable state).
        PersistsEphemeralKeys,
        /// Panics on an ACK that matches no pending exchange. Violates S10 (no panics).
        PanicsOnUnsolicitedAck,
        /// Emits no events for the changes caused by a reset delta (one that replaces the whole replica).
        /// Violates S11 (events match the state).
        OmitsResetEvents,
        /// Emits no event when a node is marked as unreachable. Violates S11 (events match the state).
        OmitsUnreachableEvent,
        /// Emits no event when a node restarts in a new incarnation. Violates S11 (events match the state).
        OmitsRestartEvent,
        /// Emits an event for every key in a reset delta (one that replaces the whole replica), even for
        /// unchanged keys. Violates S11 (events match the state).
        DuplicatesResetEvents,
        /// Reports the version before the change as the outcome of a write request. Violates S11 (events
        /// match the state).
        ReportsWrongOutcomeVersion,
        /// Delays announcements, such as service health, until they are saved to disk. Violates S13
        /// (announcements are visible within 300 ms).
        AnnouncementWaitsForDisk,
        /// Makes a process that has just taken over the name of an unreachable or forgotten node give that
        /// name up if the old process comes back. Violates S14 (replacement processes keep the name).
        YieldsNameToReplacedProcess,
        /// Never relays the updates of owners whose node id is a multiple of four. Violates L1 (convergence).
        NeverRelaysSomeOwners,
        /// Stops updating the sketch (the invertible Bloom lookup table of the digest), and never falls back
        /// to sending the digest itself. Violates L1 (convergence).
        ReliesOnStaleSketch,
        /// Keeps fetching from the first source, however slow it is. Violates L1 (deadlines for transfers).
        NeverChallengesSlowFetch,
        /// Never asks for the health keys of an owner that it lags behind. Violates L1 (deadline for lookups).
        HealthWaitsBehindBacklog,
        /// Never contacts a seed once any other node is known. Violates L2 (partitions merge).
        StopsContactingSeeds,
        /// Never marks an unreachable node as live again. Violates L3 (running nodes become live).
        NeverRevivesUnreachableNode,
        /// Delays small deltas until no other owner has updates. Violates L4 (no starvation).
        StarvesSmallDeltas,
        /// Keeps the reports of failed probes against a node after the node has responded. Violates L5 (no
        /// leftover state).
        KeepsRefutedEvidence,
        /// Does not reduce probes and rumors when the local node is overloaded. Violates L6 (overload ends).
        IgnoresLocalHealth,
        /// Sends fewer probes whenever a round starts late, as it does under a CPU quota. Violates F1 (every crash
        /// is detected).
        ThrottlesOnLateTimers,
        /// Suspends verdicts for two intervals after a short stall too. Violates F1 (every crash is detected).
        SuspendsVerdictsAfterEveryStall,
        /// Never marks a node as unreachable if its id is a multiple of three. Violates F1 (every crash is
        /// detected).
        NeverConvictsSomeNodes,
        /// Keeps waiting for crashed nodes to confirm a suspicion. Violates F1 (every crash is detected).
        WaitsForCrashedWitnesses,
        /// Treats a newly discovered node as live, although the peer that gossiped it marks it as
        /// unreachable. Violates F5 (a node is live only on proof that it runs).
        IgnoresIntroducedVerdicts,
        /// Marks a node as unreachable after a single failed probe. Violates F2 (no false positives).
        ConvictsAfterOneFailedProbe,
        /// Assumes that a node's ports are closed as soon as a watch connection to it closes. Violates F2 (no
        /// false positives).
        SkipsPortCheck,
        /// Forgets a live node on receiving a death certificate for it. Violates F2 (no false positives).
        ForgetsLiveNode,
        /// Does not notice that the local process was paused. Violates F3 (no node is marked as unreachable
        /// right after a local pause).
        IgnoresLocalPause,
        /// Counts failed probes that are reported by a node that has no contact with any other node. Violates
        /// F2 (no false positives).
        TrustsIsolatedReporters,
        /// Marks a node that just came back as unreachable without the usual delay. Violates F4 (no
        /// flapping).
        SkipsFlapDamping,
        /// Marks a node as unreachable on the report of one node, even if others get responses. Violates F2
        /// (no false positives).
        ConvictsOnSingleReport,
        /// Marks an unreachable node as live on any higher heartbeat, however old. Violates F5 (a node is
        /// live only on proof that it runs).
        RevivesOnOldHeartbeat,
        /// Counts an already known relayed heartbeat as new contact. Violates F5 (a node is live only on
        /// proof that it runs).
        CountsKnownHeartbeatAsContact,
        /// Treats this node's departure as confirmed as soon as it is sent. Violates F6 (departures are
        /// confirmed).
        SkipsLeaveConfirmation,
        /// Does not extend the probe timeout for a peer with a long measured round-trip time. Violates L5 (no
        /// leftover state).
        ProbeTimeoutIgnoresRtt,
        /// Adds another entry to the list of recent changes for each change of an owner. Violates B1 (bounded
        /// memory).
        DuplicatesRecentChanges,
        /// Does not limit the size of an owner's state. Violates B1 (bounded memory).
        IgnoresByteLimit,
        /// Does not limit the number of known nodes. Violates B1 (bounded memory).
        IgnoresNodeLimit,
        /// Fills datagrams beyond the configured size. Violates B2 (bounded message size).
        OverfillsDatagrams,
        /// Retries probes of a suspected node forever, without backoff. Violates B3 (bounded send rate).
        SkipsProbeBackoff,
        /// Sends rumors regardless of their rate budget. Violates B3 (bounded send rate).
        IgnoresRumorBudget,
        /// Never removes pending exchanges. Violates B5 (bounded queues).
        LeaksExchanges,
        /// Leaves tombstones out of the digests of the shared keys. Violates S7 (a ready node has the whole store).
        DigestOmitsTombstones,
        /// Forgets the stamp of a shared key's tombstone when compacting it. Violates S2 (records only grow).
        CompactionLosesStamp,
        /// Never compares the shared keys with a random peer. Violates L1 (convergence).
        OmitsPeriodicDigest,
        /// Takes the first page of a pull for the last. Violates S7 (a ready node has the whole store).
        PullEndsEarly,
        /// Becomes ready by pulling from a node that is not. Violates S7 (a ready node has the whole store).
        ReadyFromAnySource,
        /// Becomes ready with a saved store that lacks what other holders have. Violates S7 (a ready node has the
        /// whole store).
        ReadyWithoutWaiting,
        /// Takes the cluster for new while its holders are down. Violates S7 (a ready node has the whole store).
        IgnoresAbsentHolders,
        /// Confirms a shared write before saving it. Violates S9 (a confirmed write is on two disks).
        ReceiptBeforeSave,
        /// Confirms a writer's whole store without pulling it. Violates S9 (a confirmed write is on two disks).
        ReceiptWithoutPull,
        /// Resumes a pull from a draft, whatever its source has. Violates S15 (whole imports).
        ResumesAnyDraft,
        /// Delivers a message although the store lacks its publisher's writes. Violates S16 (writes before messages).
        IgnoresWatermarks,
        /// Delivers a message while its publisher's offers wait for a merge. Violates S16 (writes before messages).
        IgnoresUnmergedOffers,
        /// Delivers a message although its publisher's offers expired unseen. Violates S16 (writes before messages).
        IgnoresMissedOffers,
        /// Reports no gap when an overtaken write arrives. Violates S16 (writes before messages).
        OmitsGapForLateWrite,
        /// Keeps pulling from a slow source while another one waits. Violates SK12 (turns).
        NeverGivesWay,
        /// Pulls from another machine while a node of its own does so. Violates SK12 (claims).
        IgnoresClaims,
        /// Serves large pulls without a place. Violates SK12 (a slow uplink carries few copies).
        ServesAllPullsAtOnce,
        /// Leaves an import's unchanged keys alone during a partition. Violates SK3 (an import beats earlier writes).
        NeverRestampsImports,
        /// Refuses deletions after a failed save. Violates SK7 (a store can always shrink).
        RefusesDeletionOnFullDisk,
        /// Forgets members while the node is cut off. Violates rule 1 of the life cycle.
        ForgetsWhileCutOff,
        /// Serves a part of the store once its source is removed. Violates rule 2 of the life cycle.
        ServesPartialStore,
        /// Keeps a saved store unavailable until the node has joined. Violates rule 3 of the life cycle.
        SavedStoreWaitsForJoin,
        /// Lets a node of the same machine confirm a write. Violates rule 4 of the life cycle.
        OwnMachineConfirms,
        /// Counts before the peers have returned the counts. Violates rule 5 of the life cycle.
        SkipsTakeoverWait,
    }

    /// Enables `fault` for the current thread, replacing any earlier fault. `None` restores correct
    /// behaviour.
    pub fn plant(fault: Option<PlantedFault>) {
        ACTIVE_FAULT.set(fault);
    }

    /// Returns whether `fault` is enabled for the current thread.
    #[must_use]
    pub(crate) fn is_planted(fault: PlantedFault) -> bool {
        ACTIVE_FAULT.get() == Some(fault)
    }
}
