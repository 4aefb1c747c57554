//! The transfer of state that is too large for datagrams, over TCP `streams` or, where those fail, in UDP
//! `pieces`.
//!
//! The other modules track replicas that are known to be incomplete: `rejections` and `backlog` for owners
//! that exceed this node's limits, and `staleness` for owners whose updates this node may have missed.

pub(crate) mod delta_backlog;
pub(crate) mod delta_pieces;
pub(crate) mod rejected_owners;
pub(crate) mod stale_owners;
pub(crate) mod tcp_streams;
