//! Faults that tests plant in the protocol. A checker that finds nothing says something only if it finds these.
//!
//! The fault is chosen at run time, for one thread. Only builds with the feature `planted` contain any, and only this
//! workspace's dev-dependencies enable that.

#[cfg(feature = "planted")]
macro_rules! flaw {
    ($flaw:ident) => {
        $crate::flaw::is_planted($crate::flaw::Flaw::$flaw)
    };
}

#[cfg(not(feature = "planted"))]
macro_rules! flaw {
    ($flaw:ident) => {
        false
    };
}

#[cfg(feature = "planted")]
pub(crate) use planted::is_planted;
#[cfg(feature = "planted")]
pub use planted::{Flaw, plant};

#[cfg(feature = "planted")]
mod planted {
    use std::cell::Cell;

    thread_local! {
        static PLANTED: Cell<Option<Flaw>> = const { Cell::new(None) };
    }

    /// A fault in the protocol, named by what it breaks.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum Flaw {
        /// S12: a slot is used again although its message is young.
        SlotReused,
        /// S12: a reader is told of no gap.
        GapUntold,
        /// S12: the numbers of a new life begin at one.
        NumbersReused,
        /// B3: publications take the budget of other news.
        OneBudget,
        /// S1: a relay marks all that it passes on with the version up to which it tells.
        Relabelled,
        /// S1: a node that holds a key which a reset lacks makes a tombstone of it.
        Forged,
        /// S2: a delta is taken also if it ends below what is known.
        Backwards,
        /// S2: a reset also replaces a replica that has come too far to need it.
        LateReset,
        /// S3: an owner gives two of its writes the same version.
        VersionReused,
        /// S4: a tombstone is not passed on.
        DeleteUntold,
        /// S4: a node below an owner's `gc_version` is told of the owner, and takes that, like any other node.
        StaleTaken,
        /// S4: a delta does not say up to which version tombstones were dropped.
        GcUntold,
        /// S4: all tombstones are dropped once one may be.
        DroppedEarly,
        /// S4: a value is told without its deadline.
        Undying,
        /// S4: ephemeral values of a departed owner stay.
        Outlived,
        /// S5: a departed node is live again with any sign of life.
        Returned,
        /// S5: a forgotten node comes back with any introduction.
        Haunted,
        /// S5: a node that slept for long brings back nodes that all others have forgotten.
        Awakened,
        /// S5: a death certificate does not cover what was known of its node.
        Shortsighted,
        /// S6: an owner takes what others say of its own state.
        Overwritten,
        /// S6: the heartbeat rises twice in a round.
        HeartRaces,
        /// S6: the heartbeat falls now and then.
        HeartFalls,
        /// S6: a life begins for which there was no claim.
        Unclaimed,
        /// S6: an owner grants all that a node asks again whenever it looks at the node's requests.
        WatermarkForgotten,
        /// S6: an owner writes in one version that it makes a change, and makes it in the next.
        AnsweredApart,
        /// S7: a delta is taken even if it builds upon versions that are missing.
        GapSkipped,
        /// S7: a reset is cut like any delta.
        ResetCut,
        /// S7: a delta is made for a version of another life, and taken.
        LivesMixed,
        /// S7: a delta is cut inside a version.
        VersionSplit,
        /// S7: a node that hears of a value halves the time that the value has left to live.
        Curtailed,
        /// S8: a message of another cluster is read like any.
        AnyCluster,
        /// S9: a generation is told before it is on disk, and is the saved one.
        GenerationReused,
        /// S9: ephemeral values are saved like all others.
        EphemeralSaved,
        /// S10: an answer to no exchange is fatal.
        Fatal,
        /// S11: users are not told of a change that a reset brings.
        ChangeUntold,
        /// S11: users are not told that a node was declared unreachable.
        ConvictionUntold,
        /// S11: users are not told of another life of a node.
        RestartUntold,
        /// S11: users are told all that a reset brings, even if it is shown already.
        ToldAgain,
        /// S11: the answer to a request names the version before that of the change.
        Misreported,
        /// S13: what a node says of its present waits for the disk, like all that has to last.
        PresentWaits,
        /// S14: a process gives way to the one that it replaced, if that comes back soon.
        Ousted,
        /// L1: one owner in four is never passed on by others.
        Withheld,
        /// L1: a sketch is not kept up to date, and no windows come after it.
        Unsketched,
        /// L2: a node that knows another one never turns to a seed.
        SeedsForgotten,
        /// L3: a node that was declared unreachable stays so.
        Unforgiven,
        /// L4: an owner of which there is little to tell waits until no other one changes.
        SmallWaits,
        /// L5: evidence against a node is kept after it answered.
        Unforgotten,
        /// L6: a node whose peers answer late does as much besides its rounds as ever.
        Unrelenting,
        /// F1: one node in three is never declared unreachable.
        Unconvicted,
        /// F1: a verdict keeps waiting for reports from witnesses that have crashed.
        DeadWitnesses,
        /// F5: a newcomer ignores the verdicts that come with introductions.
        VerdictsIgnored,
        /// F2: one unanswered attempt is enough to declare a node unreachable.
        Hasty,
        /// F2: a live node is forgotten because others say so.
        Silenced,
        /// F3: a node that slept does not notice.
        SleepUnnoticed,
        /// F2: accusers count that hear no other node themselves.
        Credulous,
        /// F4: a node that just came back is declared unreachable as soon as any other.
        Undamped,
        /// F2: one accuser is enough, at once, even if others get an answer.
        LoneAccuser,
        /// F5: a node that was declared unreachable is back with any newer heartbeat, however old.
        Haunting,
        /// F5: a relayed heartbeat that is known already is a sign of life.
        OldHeadsCount,
        /// F6: a departure counts as confirmed as soon as it was told.
        Unconfirmed,
        /// L5: an answer is awaited for half an interval, however far a node is.
        Hurried,
        /// B1: each change of an owner is listed anew.
        RecentUnbounded,
        /// B1: nothing limits the bytes of an owner.
        BytesUncounted,
        /// B1: nothing limits the number of known nodes.
        NodesUncounted,
        /// B2: datagrams are filled beyond their size.
        Oversized,
        /// B3: a suspected node is tried for ever, as often at last as at first.
        Obstinate,
        /// B3: rumors are told without a budget.
        Spendthrift,
        /// B5: exchanges are never forgotten.
        ExchangesKept,
    }

    /// Plants `flaw` in all that this thread does from now on, in the place of an earlier one.
    pub fn plant(flaw: Option<Flaw>) {
        PLANTED.set(flaw);
    }

    /// Whether `flaw` is planted.
    #[must_use]
    pub(crate) fn is_planted(flaw: Flaw) -> bool {
        PLANTED.get() == Some(flaw)
    }
}
