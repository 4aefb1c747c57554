//! Integration tests for the Cassandra observer.
//!
//! They use bytes captured from real nodes (`captured_traffic`) and a simulated ring in virtual time
//! (`simulated_ring`).

mod captured_traffic;
mod corrupted_input;
mod observer;
mod simulated_ring;
