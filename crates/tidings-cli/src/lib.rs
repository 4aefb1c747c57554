//! The HTTP client of the Tidings agent, and the commands of `tidings` that query a running agent.
//!
//! This crate is internal to the program `tidings`, so its interface may change in any release. To embed a
//! node, use the crate `tidings`.

#![allow(missing_docs, reason = "doc comments on arguments become part of `--help`")]

pub mod client;
mod drain_command;
pub mod exec_handler;
pub mod join_command;
pub mod key_and_status_commands;
mod key_search;
pub mod keyring_command;
pub mod loopback_warning;
pub mod maintenance_command;
pub mod member_commands;
pub mod member_filter;
pub mod output;
pub mod pubsub_commands;
pub mod reload_command;
pub mod restart_command;
pub mod service_commands;
mod service_health;
pub mod shared_command;
mod suspicion_table;
pub mod timeline_command;
pub mod trace_write_command;
pub mod wait_command;
pub mod watch_command;
pub mod why_and_views_commands;
