//! Integration tests that use the `tidings` binary as its users do, through the command line, HTTP and DNS.
//!
//! Most tests start real agents on loopback with `harness`. Tests that need root or other programs are marked
//! `#[ignore]`.

mod access_control;
mod change_requests;
mod cluster;
mod commands;
mod compatibility;
mod completions;
mod config;
#[cfg(feature = "consul")]
mod consul;
mod crashed_nodes;
mod degraded_node;
mod demo;
mod diagnostics;
mod dns;
mod doc_examples;
mod docs;
mod doctor;
mod drain;
mod durability;
mod errors;
mod events;
mod harness;
mod hosts;
mod http;
mod instance_selection;
mod invalid_datagrams;
mod key_reads;
mod keyring;
mod large_state;
mod logs;
mod machines;
mod metrics;
mod node_names;
mod openapi;
mod removal;
mod resilience;
mod services;
mod signals;
#[cfg(feature = "sim")]
mod sim;
#[cfg(feature = "sim")]
mod sim_scenarios;
mod supervisor;
mod suspicion;
mod timeline;
mod tools;
mod topics;
mod topology;
mod trace_command;
mod ui;
