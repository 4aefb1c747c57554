//! Integration tests of the protocol core.
//!
//! The tests drive `Gossiper` through its public API, with a virtual clock and without sockets. Those of the
//! delta rules and of the wire format are property tests.

mod connectivity_checks;
mod delta_properties;
mod departed_publishers;
mod embedder;
mod exchange_byte_cost;
mod golden_messages;
mod incremental_saves;
mod network;
mod queries;
mod refused_sends;
mod replayed_messages;
mod topics;
mod value_expiry;
mod volatile_writes;
mod wire_format;
mod write_request_limits;
mod write_request_outcomes;
mod write_tracing;
