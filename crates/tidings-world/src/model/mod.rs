//! A bounded model checker for the replication of one owner's state. It explores every interleaving of
//! writes, deliveries, expiries and restarts within small [`Bounds`].
//!
//! The model does not reimplement the protocol: `tidings_core` itself builds, encodes, decodes and applies
//! each delta. The model adds the owner's actions, the loss, delay and duplication of deltas, and a history
//! of what was really written, against which every reachable state is checked. The search is breadth-first,
//! so a violated invariant is reported with a shortest counterexample.
//!
//! ```
//! use tidings_world::model::{Bounds, explore};
//!
//! let result = explore(Bounds { versions: 2, ..Bounds::default() });
//! assert!(result.broken.is_none());
//! assert!(result.states > 100);
//! ```

mod chunked_transfer;
mod invariants;
mod key_owner;
mod memoized_core;
mod search_stats;
mod state_space_search;
mod transition;

use std::fmt;

pub use search_stats::SearchStats;
pub use state_space_search::explore;

/// The limits on the state space that [`explore`] searches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The number of nodes besides the owner (the model's only writer), from 1 to 3.
    pub others: usize,
    /// The number of versions that the owner may use across all its incarnations, at most 15. Each write uses
    /// one version, and so does each garbage collection of tombstones.
    pub versions: u8,
    /// The number of incarnations that the owner may have, from 1 to 4.
    pub lives: u8,
    /// The number of deltas that may be delayed in the network at once, at most 2. A delayed delta can arrive
    /// at any node, in any order, and any number of times, including never. Every other delta either arrives
    /// immediately or is lost.
    pub delayed: usize,
    /// The versions to which the owner may raise its `gc_version` when it collects tombstones.
    pub raises: GcRaisePolicy,
    /// Whether the owner may write values that expire. Such a value can expire at each node independently, at
    /// any later time.
    pub expiry: bool,
    /// Whether the model checker tolerates an overwritten key that is temporarily missing from a replica.
    /// That can happen after a reset (a delta that replaces the whole replica), until the key's new value
    /// arrives.
    pub may_hide: bool,
    /// Whether one delta at a time may also be transferred in chunks. Any other transition can happen between two
    /// chunks, and each chunk can come from another node.
    pub chunks: bool,
}

/// The versions to which the modelled owner may raise its `gc_version` when it collects tombstones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcRaisePolicy {
    /// The owner always collects all tombstones: it raises `gc_version` only to its newest version.
    ToNewest,
    /// The owner may collect just the older tombstones: it raises `gc_version` to any version that it has
    /// used.
    ToAny,
}

impl Default for Bounds {
    /// Returns bounds with two other nodes, one incarnation, three versions and no delayed deltas.
    fn default() -> Self {
        Self {
            others: 2,
            versions: 3,
            lives: 1,
            delayed: 0,
            raises: GcRaisePolicy::ToNewest,
            expiry: false,
            may_hide: false,
            chunks: false,
        }
    }
}

/// The result of [`explore`]: the size of the searched state space, and any counterexample.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchResult {
    /// The number of distinct states reached. States that differ only in the order of the non-owner nodes
    /// count as one.
    pub states: usize,
    /// The number of transitions from the initial state to the most distant state.
    pub depth: usize,
    /// How often the search encountered each situation, such as a truncated delta or a restart.
    pub tally: SearchStats,
    /// A shortest counterexample for the first violated invariant, or `None` if all invariants hold.
    ///
    /// A violation normally ends the search. A failure to converge ([`Invariant::Settles`]) does not, and is
    /// reported only if no other invariant is violated.
    pub broken: Option<Counterexample>,
}

/// An invariant that the model checker verifies in every state or on every transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// Every entry of a replica, including tombstones, was written by the owner in that incarnation and under
    /// that version.
    NoInvention,
    /// A replica's (generation, `max_version`) never decreases, nor does the version of a key within an
    /// incarnation. A delta that is not applied changes nothing.
    Growth,
    /// No two nodes hold different entries for the same version of the same incarnation. The one exception is
    /// an expired value, which one node may already have turned into a tombstone.
    OneMeaning,
    /// If the newest write of a key is a delete and a replica has reached its version, the replica does not
    /// show the key.
    NoResurrection,
    /// A replica that has reached the version of a key's newest write shows exactly that write. If the value
    /// can expire, the replica may show nothing instead.
    Kept,
    /// A visible key disappears only if it is deleted or expires, or if its owner starts a new incarnation.
    OnlyDeleted,
    /// Keys that were written atomically become visible together, except those that have been overwritten
    /// since.
    Together,
    /// A replica reports every change to its visible keys: applying the reported changes to the old state
    /// gives the new state.
    Told,
    /// The cluster converges. Repeated full exchanges between all nodes eventually change nothing more. At
    /// that point, and once all expiring values have expired, every node holds the owner's state.
    Settles,
    /// The core never panics.
    NoPanic,
}

/// A violated invariant, together with the transitions that lead to the violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Counterexample {
    /// The invariant that is violated.
    pub promise: Invariant,
    /// A description of the violation in the final state.
    pub what: String,
    /// A shortest sequence of transitions from the initial state to the violation, with one description per
    /// transition.
    pub story: Vec<String>,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (step_index, line) in self.story.iter().enumerate() {
            writeln!(f, "{:>3}. {line}", step_index + 1)?;
        }
        write!(f, "violated: {}: {}", self.promise, self.what)
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoInvention => "S1 no invention",
            Self::Growth => "S2 versions never decrease",
            Self::OneMeaning => "S3 one write per version",
            Self::NoResurrection => "S4 no resurrected delete",
            Self::Kept => "S7 the newest known write is visible",
            Self::OnlyDeleted => "S7 only a delete removes a key",
            Self::Together => "S7 writes are atomic",
            Self::NoPanic => "S10 no panic",
            Self::Told => "S11 changes are reported",
            Self::Settles => "L1 replicas converge",
        })
    }
}
