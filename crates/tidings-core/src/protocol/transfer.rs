//! How a node obtains the state that it knows it lacks.
//!
//! Messages update the table of `needs`. If state is too large for datagrams, the `scheduler` decides from
//! which peers to fetch it, over TCP (`tcp_streams`) or, where that fails, in UDP pieces (`delta_pieces`).
//! `over_limit_deltas` merges the deltas of an owner that exceeded this node's limits. The chunks of a large
//! delta go from a source's `pinned_replicas` into the receiver's `shadows`, and `uploads` decides whom a
//! source serves first.

pub(crate) mod delta_pieces;
pub(crate) mod fetch_planner;
pub(crate) mod handler;
pub(crate) mod held_deltas;
mod lru_list;
pub(crate) mod missing_updates;
pub(crate) mod needs;
pub(crate) mod over_limit_deltas;
mod piece_pacing;
pub(crate) mod pinned_replicas;
pub(crate) mod rejection_tracker;
pub(crate) mod scheduler;
pub(crate) mod shadows;
pub(crate) mod tcp_streams;
pub(crate) mod uploads;
