//! The rules of gossip and failure detection. They work on the state, and know nothing of the state machine.

pub(crate) mod digest;
pub(crate) mod failure;
pub(crate) mod peers;
pub(crate) mod rumor;
pub(crate) mod transfer;
