//! An internal crate of the program `tidings`, with its HTTP client and the commands that query a running agent.
//!
//! Its interface may change in any release. To embed a node, use the crate `tidings`.

#![allow(missing_docs, reason = "doc comments on arguments become part of `--help`")]

pub mod client;
pub mod commands;
pub mod exec_handler;
pub mod output;
