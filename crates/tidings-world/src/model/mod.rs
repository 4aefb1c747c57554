//! An exhaustive search over the copies of one owner's state. It tries every order of everything that can happen to
//! them.
//!
//! The search does not repeat the rules of the protocol: `tidings_core` itself cuts, writes, reads and applies each
//! delta. The search adds what the owner does, what happens to deltas on their way, and a memory of what was really
//! written. It compares every state that can be reached with that memory. The [`Bounds`] are small, but everything
//! within them is tried. States come in the order of the number of steps, so a broken promise is reported with a
//! shortest way to it.
//!
//! ```
//! use tidings_world::model::{Bounds, explore};
//!
//! let found = explore(Bounds { versions: 2, ..Bounds::default() });
//! assert!(found.broken.is_none());
//! assert!(found.states > 100);
//! ```

mod invariants;
mod memoized_core;
mod owner;
mod search;
mod stats;
mod transition;

use std::fmt;

pub use search::explore;
pub use stats::SearchStats;

/// The limits of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// How many nodes there are beside the owner. At most 3.
    pub others: usize,
    /// How many versions the owner takes in all its incarnations together. At most 15. A write takes one, and so does a
    /// raised `gc_version`.
    pub versions: u8,
    /// How many incarnations the owner has. At most 4.
    pub lives: u8,
    /// How many deltas can be on their way while other things happen. At most 2. They arrive in any order, at any node,
    /// any number of times or never. All other deltas arrive at once, or never.
    pub delayed: usize,
    /// To which version the owner raises its `gc_version`.
    pub raises: GcRaisePolicy,
    /// Whether the owner can write values that expire. They expire at each node by itself, at any later time.
    pub expiry: bool,
    /// Whether a reset may hide a key that was written again, until the newer write is known.
    pub may_hide: bool,
}

/// To which version an owner raises its `gc_version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcRaisePolicy {
    /// To its newest version.
    ToNewest,
    /// To any version that it has taken.
    ToAny,
}

impl Default for Bounds {
    /// Two other nodes, and one life of three versions. All deltas arrive at once.
    fn default() -> Self {
        Self {
            others: 2,
            versions: 3,
            lives: 1,
            delayed: 0,
            raises: GcRaisePolicy::ToNewest,
            expiry: false,
            may_hide: false,
        }
    }
}

/// How far a search went, and what it found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchResult {
    /// The number of states that were reached. States that differ only in the names of the other nodes count as one.
    pub states: usize,
    /// The number of steps to the farthest state.
    pub depth: usize,
    /// How often things happened.
    pub tally: SearchStats,
    /// The first broken promise, on a shortest way to it. The search ends with it, unless it is [`Invariant::Settles`].
    /// Any other broken promise is worse, and is reported instead.
    pub broken: Option<Counterexample>,
}

/// A promise that a search checks in every state and at every step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// The owner wrote every entry of a replica in that incarnation and under that version. Tombstones count, too.
    NoInvention,
    /// (generation, `max_version`) of a replica never falls, nor does the version of a key within an incarnation. A
    /// delta that is not taken changes nothing.
    Growth,
    /// No two nodes hold different entries for the same version of the same incarnation, except for the tombstone of a
    /// value that expired.
    OneMeaning,
    /// A replica that is past the newest write of a key does not show the key if that write is a delete.
    NoResurrection,
    /// A replica that is past the newest write of a key shows exactly that write, or nothing if the value can expire.
    Kept,
    /// A key that was shown goes only by a delete, when its value expires, or with its incarnation.
    OnlyDeleted,
    /// Keys that were written together are seen together, except those that were written again.
    Together,
    /// The reported changes lead from what was shown before to what is shown now.
    Told,
    /// Once all nodes have exchanged everything, nothing changes any more. Once all values have expired that can, all
    /// nodes hold what the owner holds.
    Settles,
    /// Nothing panics.
    NoPanic,
}

/// A broken promise, and the steps that led to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Counterexample {
    /// Which promise.
    pub promise: Invariant,
    /// What is wrong in the end.
    pub what: String,
    /// A shortest way there, step by step.
    pub story: Vec<String>,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (step, line) in self.story.iter().enumerate() {
            writeln!(f, "{:>3}. {line}", step + 1)?;
        }
        write!(f, "broken: {}: {}", self.promise, self.what)
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoInvention => "S1 no invention",
            Self::Growth => "S2 growth",
            Self::OneMeaning => "S3 one meaning",
            Self::NoResurrection => "S4 no resurrected delete",
            Self::Kept => "S7 the replica's promise",
            Self::OnlyDeleted => "S7 a key goes only by a delete",
            Self::Together => "S7 together",
            Self::NoPanic => "S10 no panic",
            Self::Told => "S11 changes are told",
            Self::Settles => "L1 all settle",
        })
    }
}

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    Counterexample as Broken, GcRaisePolicy as Raises, Invariant as Promise, SearchResult as Explored,
    SearchStats as Tally,
};
