//! The rules of the protocol, one folder per subject.
//!
//! These modules operate on the data in `state`. The `Gossiper` state machine calls them, and they do not
//! depend on it.

pub(crate) mod digest;
pub(crate) mod exchange;
pub(crate) mod failure;
pub(crate) mod health;
pub(crate) mod lifecycle;
pub(crate) mod peers;
pub(crate) mod rumor;
pub(crate) mod transfer;
