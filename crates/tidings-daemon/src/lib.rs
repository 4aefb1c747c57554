//! The daemon behind `tidings agent`: configuration, health checks, the HTTP API and its web page, DNS, and
//! the Consul API. This crate is internal to the program `tidings`, so its Rust interface may change in any release.
//!
//! To embed a node, use the crate `tidings`.

#![allow(missing_docs, reason = "only the program uses this crate")]

pub mod agent;
#[cfg(feature = "cassandra")]
pub mod cassandra;
pub mod config;
#[cfg(feature = "consul")]
mod consul;
pub mod dns;
mod durable_fs;
pub mod http;
pub mod limits;
mod log;
pub mod loopback;
pub mod process;
pub mod runtime;
pub mod services;
mod timeline;
