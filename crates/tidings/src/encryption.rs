//! Encryption of the traffic between nodes, behind the Cargo feature `encryption`.
//!
//! `enabled` and `disabled` export the same items, so that the rest of the crate needs few `cfg` attributes.

#[cfg(not(feature = "encryption"))]
mod disabled;
#[cfg(feature = "encryption")]
mod enabled;

#[cfg(not(feature = "encryption"))]
pub(crate) use disabled::*;
#[cfg(feature = "encryption")]
pub(crate) use enabled::*;
