//! Integration tests that use the `tidings` binary as its users do, through the command line, HTTP and DNS.
//!
//! Most tests start real agents on loopback with `harness`. Tests that need root or other programs are marked
//! `#[ignore]`.

mod access_control;
mod change_requests;
mod change_timeline;
mod cli_errors;
mod cli_health_and_error_hints;
mod cli_script_compatibility;
mod client_commands;
mod cluster_lifecycle;
mod cluster_wide_reads;
mod completions_and_man_pages;
mod config;
#[cfg(feature = "consul")]
mod consul_api;
mod crash_watch;
mod degraded_node;
mod demo;
mod dns_protocol;
mod doc_example_parser;
mod docs_examples;
mod doctor;
mod durability;
mod event_stream;
mod exec_handlers;
mod failure_detection;
mod gossip_topology;
mod habits;
mod harness;
mod http_api;
mod ignored_input;
mod input_limits;
mod instance_selection;
mod invalid_datagrams;
mod join_and_reload;
mod keyring;
mod large_state;
mod logs;
#[cfg(feature = "consul")]
mod lookup_states;
mod lookups_after_crash;
mod metrics;
mod multiple_hosts;
mod name_conflicts;
mod node_removal;
mod openapi;
mod ordinary_input;
mod planned_restarts;
mod pubsub_topics;
mod query_params;
mod raw_and_blocking_reads;
mod recipes;
mod reference_pages;
mod resilience;
mod sd_notify;
mod service_discovery;
mod service_drain;
mod service_zones;
mod shared_keys;
mod signals;
#[cfg(feature = "sim")]
mod sim_lab_command;
#[cfg(feature = "sim")]
mod sim_scenarios;
mod simulated_machines;
mod third_party_tools;
mod web_ui;
mod why_and_views_commands;
mod write_tracing;
