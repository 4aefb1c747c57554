//! Code that the daemon and the command-line client of Tidings share: the JSON bodies of the HTTP API,
//! addresses, tokens, errors and text formatting.
//!
//! This crate is internal to the program `tidings`, so its interface may change in any release. To embed a
//! node, use the crate `tidings`.

#![allow(missing_docs, reason = "doc comments on fields become part of `/openapi.json`")]

pub mod address;
pub mod body;
pub mod certificates;
pub mod check;
pub mod drain;
pub mod error;
pub mod etag;
pub mod event;
pub mod input;
pub mod instance;
pub mod text;
pub mod time;
pub mod timeline;
pub mod timeouts;
pub mod tokens;
pub mod topics;
pub mod trace;
pub mod views;
