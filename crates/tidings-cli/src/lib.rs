//! The HTTP client of the Tidings agent, and the commands of `tidings` that query a running agent.
//!
//! This crate is internal to the program `tidings`, so its interface may change in any release. To embed a
//! node, use the crate `tidings`.

#![allow(missing_docs, reason = "doc comments on arguments become part of `--help`")]

pub mod client;
pub mod commands;
pub mod exec_handler;
pub mod output;
