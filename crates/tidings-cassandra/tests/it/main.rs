//! Integration tests for the Cassandra observer.
//!
//! They use bytes captured from real nodes (`captured`) and a simulated ring in virtual time (`ring`).

mod captured;
mod corrupted_input;
mod observer;
mod ring;
