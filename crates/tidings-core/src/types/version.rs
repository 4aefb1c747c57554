//! The numbers that order things: generations, heartbeats and versions.

use std::fmt;

/// Which incarnation of a node this is. It grows with each start, and is mostly the wall clock in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Generation(pub u64);

/// How many rounds a node has had in its present incarnation. It is not a version: see [`Version`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Heartbeat(pub u64);

/// The counter of one owner's writes. Nothing but a write raises it. If heartbeats raised it, two peers would differ in
/// most owners at every exchange, and could never leave out a digest entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Version(pub u64);

/// The round and the incarnation of a node. Nodes relay it to each other, which shows that the node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct HeartbeatState {
    /// The incarnation.
    pub generation: Generation,
    /// The number of rounds in that incarnation.
    pub heartbeat: Heartbeat,
}

/// The write that a key shows. It takes the generation, too, to compare writes, since versions begin anew with some
/// incarnations.
pub type Revision = (Generation, Version);

/// What to set as [expected](crate::Request::expected) for a key that should show nothing.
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
