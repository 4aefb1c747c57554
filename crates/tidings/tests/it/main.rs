//! Integration tests of the library's public API. They run real nodes in one process, on loopback or on an
//! in-memory network.

mod allowed_requests;
mod cluster;
mod disk;
mod doctor;
mod drain;
#[cfg(feature = "encryption")]
mod encryption;
mod examples;
mod face;
mod fault_injection;
mod live_nodes;
mod queries;
mod rate_limit;
mod requests;
mod routing;
mod services;
mod silent_nodes;
mod topics;
mod transport;
mod watch;
