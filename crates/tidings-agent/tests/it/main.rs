//! Integration tests that use the `tidings` binary as its users do, through the command line, HTTP and DNS.
//!
//! Most tests start real agents on loopback with `harness`. Tests that need root or other programs are marked
//! `#[ignore]`.

mod access_control;
mod change_requests;
mod cluster_lifecycle;
mod client_commands;
mod compatibility;
mod completions_and_man_pages;
mod config;
#[cfg(feature = "consul")]
mod consul_api;
mod lookups_after_crash;
mod degraded_node;
mod demo;
mod why_and_views_commands;
mod dns_protocol;
mod doc_example_parser;
mod docs_examples;
mod doctor;
mod service_drain;
mod durability;
mod cli_errors;
mod event_stream;
mod harness;
mod multiple_hosts;
mod http_api;
mod instance_selection;
mod invalid_datagrams;
mod raw_and_blocking_reads;
mod keyring;
mod large_state;
mod logs;
mod simulated_machines;
mod metrics;
mod name_conflicts;
mod openapi;
mod node_removal;
mod resilience;
mod service_discovery;
mod signals;
#[cfg(feature = "sim")]
mod sim_lab_command;
#[cfg(feature = "sim")]
mod sim_scenarios;
mod sd_notify;
mod failure_detection;
mod change_timeline;
mod third_party_tools;
mod pubsub_topics;
mod gossip_topology;
mod write_tracing;
mod web_ui;
