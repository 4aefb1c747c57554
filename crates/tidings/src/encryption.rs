//! Encryption of the traffic between nodes, behind the Cargo feature `encryption`.
//!
//! `encryptor` (with the feature) and `stubs_without_feature` export the same items, so that the rest of the
//! crate needs few `cfg` attributes.

#[cfg(feature = "encryption")]
mod encryptor;
pub(crate) mod key_file;
pub(crate) mod mode;
#[cfg(not(feature = "encryption"))]
mod stubs_without_feature;

#[cfg(feature = "encryption")]
pub(crate) use encryptor::*;
#[cfg(not(feature = "encryption"))]
pub(crate) use stubs_without_feature::*;
