//! The transfer of state that is too large for datagrams, over TCP (`tcp_streams`) or, where that fails, in
//! UDP pieces (`delta_pieces`).
//!
//! The other modules track replicas that are known to be incomplete: `rejected_owners` and
//! `over_limit_deltas` for owners that exceed this node's limits, and `stale_owners` for owners whose updates
//! this node may have missed.

pub(crate) mod delta_pieces;
pub(crate) mod over_limit_deltas;
pub(crate) mod rejected_owners;
pub(crate) mod stale_owners;
pub(crate) mod tcp_streams;
