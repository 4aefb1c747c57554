//! Encryption between nodes, behind the feature `encryption`.

#[cfg(not(feature = "encryption"))]
mod disabled;
#[cfg(feature = "encryption")]
mod enabled;

#[cfg(not(feature = "encryption"))]
pub(crate) use disabled::*;
#[cfg(feature = "encryption")]
pub(crate) use enabled::*;
