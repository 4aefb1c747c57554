//! The counters that order a node's history: generations, heartbeats and versions.
//!
//! Generations work as in Cassandra. Unlike there, heartbeats and versions are separate counters, so an idle
//! node's version does not change.

use std::fmt;

/// The number of an incarnation (one run of a node). It increases with every start, and is usually the start
/// time in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Generation(pub u64);

/// The number of gossip rounds that a node has run in its current incarnation. Heartbeats are counted
/// separately from [`Version`]s.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Heartbeat(pub u64);

/// The sequence number of a write to one owner's keys.
///
/// Only writes increase the version. If heartbeats did too, almost every digest entry would differ between
/// two peers at every exchange, so the whole digest would always have to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Version(pub u64);

/// A node's generation and heartbeat. Nodes relay this pair to each other as evidence that the node is
/// running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct HeartbeatState {
    /// The generation of the node's incarnation.
    pub generation: Generation,
    /// The number of gossip rounds that the node has run in that incarnation.
    pub heartbeat: Heartbeat,
}

/// The generation and version that identify one write. The generation is needed to compare writes, because
/// versions can restart from zero in a new incarnation.
pub type Revision = (Generation, Version);

/// The value for a change request's [expected](crate::Request::expected) revision that means that the key
/// must not exist.
pub const ABSENT_REVISION: Revision = (Generation(0), Version(0));

macro_rules! impl_display_as_number {
    ($($number:ident),*) => {$(
        impl fmt::Display for $number {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    )*};
}
impl_display_as_number!(Generation, Heartbeat, Version);
