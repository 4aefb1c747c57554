//! Faults that tests plant in the protocol. A checker that finds nothing says something only if it finds these.
//!
//! The fault is chosen at run time, for one thread. Only builds with the feature `planted` contain any, and only this
//! workspace's dev-dependencies enable that.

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

    /// A fault in the protocol, named by what it breaks.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum PlantedFault {
        /// S12: a slot is used again although its message is young.
        ReusesTopicSlotEarly,
        /// S12: a reader is told of no gap.
        OmitsTopicGap,
        /// S12: the numbers of a new life begin at one.
        ReusesSequenceNumbers,
        /// B3: publications take the budget of other news.
        TopicsShareRumorBudget,
        /// S1: a relay marks all that it passes on with the version up to which it tells.
        RelayRewritesVersions,
        /// S1: a node that holds a key which a reset lacks makes a tombstone of it.
        ResetForgesTombstones,
        /// S2: a delta is taken also if it ends below what is known.
        AppliesStaleDelta,
        /// S2: a reset also replaces a replica that has come too far to need it.
        AppliesStaleReset,
        /// S3: an owner gives two of its writes the same version.
        ReusesVersion,
        /// S4: a tombstone is not passed on.
        OmitsTombstones,
        /// S4: a node below an owner's `gc_version` is told of the owner, and takes that, like any other node.
        SkipsResetBelowGcVersion,
        /// S4: a delta does not say up to which version tombstones were dropped.
        OmitsGcVersion,
        /// S4: all tombstones are dropped once one may be.
        CollectsTombstonesEarly,
        /// S4: a value is told without its deadline.
        OmitsTtl,
        /// S4: ephemeral values of a departed owner stay.
        KeepsEphemeralKeysAfterLeave,
        /// S5: a departed node is live again with any sign of life.
        RevivesDepartedNode,
        /// S5: a forgotten node comes back with any introduction.
        RevivesForgottenNode,
        /// S5: a node that slept for long brings back nodes that all others have forgotten.
        AcceptsExpiredIntroduction,
        /// S5: a death certificate does not cover what was known of its node.
        BackdatesDeathCertificate,
        /// S6: an owner takes what others say of its own state.
        AppliesDeltaToOwnState,
        /// S6: the heartbeat rises twice in a round.
        BumpsHeartbeatTwice,
        /// S6: the heartbeat falls now and then.
        DecreasesHeartbeat,
        /// S6: a life begins for which there was no claim.
        BumpsGenerationWithoutClaim,
        /// S6: an owner grants all that a node asks again whenever it looks at the node's requests.
        IgnoresRequestWatermark,
        /// S6: an owner writes in one version that it makes a change, and makes it in the next.
        WritesOutcomeBeforeChange,
        /// S7: a delta is taken even if it builds upon versions that are missing.
        AppliesDeltaAcrossGap,
        /// S7: a reset is cut like any delta.
        TruncatesReset,
        /// S7: a delta is made for a version of another life, and taken.
        MixesGenerations,
        /// S7: a delta is cut inside a version.
        SplitsVersionAcrossDeltas,
        /// S7: a node that hears of a value halves the time that the value has left to live.
        HalvesTtl,
        /// S8: a message of another cluster is read like any.
        AcceptsForeignCluster,
        /// S9: a generation is told before it is on disk, and is the saved one.
        ReusesGeneration,
        /// S9: ephemeral values are saved like all others.
        PersistsEphemeralKeys,
        /// S10: an answer to no exchange is fatal.
        PanicsOnUnsolicitedAck,
        /// S11: users are not told of a change that a reset brings.
        OmitsResetEvents,
        /// S11: users are not told that a node was declared unreachable.
        OmitsUnreachableEvent,
        /// S11: users are not told of another life of a node.
        OmitsRestartEvent,
        /// S11: users are told all that a reset brings, even if it is shown already.
        DuplicatesResetEvents,
        /// S11: the answer to a request names the version before that of the change.
        ReportsWrongOutcomeVersion,
        /// S13: what a node says of its present waits for the disk, like all that has to last.
        AnnouncementWaitsForDisk,
        /// S14: a process gives way to the one that it replaced, if that comes back soon.
        YieldsNameToReplacedProcess,
        /// L1: one owner in four is never passed on by others.
        NeverRelaysSomeOwners,
        /// L1: a sketch is not kept up to date, and no windows come after it.
        ReliesOnStaleSketch,
        /// L2: a node that knows another one never turns to a seed.
        StopsContactingSeeds,
        /// L3: a node that was declared unreachable stays so.
        NeverRevivesUnreachableNode,
        /// L4: an owner of which there is little to tell waits until no other one changes.
        StarvesSmallDeltas,
        /// L5: evidence against a node is kept after it answered.
        KeepsRefutedEvidence,
        /// L6: a node whose peers answer late does as much besides its rounds as ever.
        IgnoresLocalHealth,
        /// F1: one node in three is never declared unreachable.
        NeverConvictsSomeNodes,
        /// F1: a verdict keeps waiting for reports from witnesses that have crashed.
        WaitsForCrashedWitnesses,
        /// F5: a newcomer ignores the verdicts that come with introductions.
        IgnoresIntroducedVerdicts,
        /// F2: one unanswered attempt is enough to declare a node unreachable.
        ConvictsAfterOneFailedProbe,
        /// F2: a live node is forgotten because others say so.
        ForgetsLiveNode,
        /// F3: a node that slept does not notice.
        IgnoresLocalPause,
        /// F2: accusers count that hear no other node themselves.
        TrustsIsolatedReporters,
        /// F4: a node that just came back is declared unreachable as soon as any other.
        SkipsFlapDamping,
        /// F2: one accuser is enough, at once, even if others get an answer.
        ConvictsOnSingleReport,
        /// F5: a node that was declared unreachable is back with any newer heartbeat, however old.
        RevivesOnOldHeartbeat,
        /// F5: a relayed heartbeat that is known already is a sign of life.
        CountsKnownHeartbeatAsContact,
        /// F6: a departure counts as confirmed as soon as it was told.
        SkipsLeaveConfirmation,
        /// L5: an answer is awaited for half an interval, however far a node is.
        ProbeTimeoutIgnoresRtt,
        /// B1: each change of an owner is listed anew.
        DuplicatesRecentChanges,
        /// B1: nothing limits the bytes of an owner.
        IgnoresByteLimit,
        /// B1: nothing limits the number of known nodes.
        IgnoresNodeLimit,
        /// B2: datagrams are filled beyond their size.
        OverfillsDatagrams,
        /// B3: a suspected node is tried for ever, as often at last as at first.
        SkipsProbeBackoff,
        /// B3: rumors are told without a budget.
        IgnoresRumorBudget,
        /// B5: exchanges are never forgotten.
        LeaksExchanges,
    }

    /// Plants `flaw` in all that this thread does from now on, in the place of an earlier one.
    pub fn plant(flaw: Option<PlantedFault>) {
        ACTIVE_FAULT.set(flaw);
    }

    /// Whether `flaw` is planted.
    #[must_use]
    pub(crate) fn is_planted(flaw: PlantedFault) -> bool {
        ACTIVE_FAULT.get() == Some(flaw)
    }
}
