//! Integration tests of the protocol core.
//!
//! The tests drive `Gossiper` through its public API, with a virtual clock and without sockets. Those of the
//! delta rules and of the wire format are property tests.

mod connectivity_checks;
mod deltas;
mod embedder;
mod exchange_cost;
mod expiry;
mod golden;
mod incremental_saves;
mod queries;
mod replay;
mod request_outcomes;
mod requests;
mod topics;
mod volatile_writes;
mod wire;
mod write_tracing;
