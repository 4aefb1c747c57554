//! Encryption of the traffic between nodes, behind the Cargo feature `encryption`.
//!
//! `encryptor` (with the feature) and `stubs_without_feature` export the same items, so that the rest of the
//! crate needs few `cfg` attributes.
//!
//! `node_methods` and `keyring_manager` are the feature's parts of `Node` and of the driver. The other modules are
//! plumbing, and know of neither.

#[cfg(feature = "encryption")]
mod encryptor;
pub(crate) mod installation;
pub(crate) mod key_file;
pub(crate) mod keyring_manager;
pub(crate) mod mode;
pub(crate) mod node_methods;
#[cfg(not(feature = "encryption"))]
mod stubs_without_feature;

#[cfg(feature = "encryption")]
pub(crate) use encryptor::*;
#[cfg(not(feature = "encryption"))]
pub(crate) use stubs_without_feature::*;
