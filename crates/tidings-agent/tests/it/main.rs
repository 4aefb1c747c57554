//! Integration tests that use the `tidings` binary as its users do, through the command line, HTTP and DNS.
//!
//! Most tests start real agents on loopback with `harness`. Tests that need root or other programs are marked
//! `#[ignore]`.

mod cli;
mod cluster;
#[cfg(feature = "consul")]
mod consul_api;
mod harness;
mod http;
mod manual;
mod process;
mod services;
