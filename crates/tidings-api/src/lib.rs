//! An internal crate of the program `tidings`, with the code that its daemon and its command-line client share:
//! the JSON bodies of the HTTP API, addresses, tokens, errors and text formatting.
//!
//! Its interface may change in any release. To embed a node, use the crate `tidings`.

#![allow(missing_docs, reason = "doc comments on fields become part of `/openapi.json`")]

pub mod bearer_tokens;
pub mod bodies;
pub mod certificates;
pub mod error;
pub mod etag;
pub mod instance_address;
pub mod likely_mistakes;
pub mod listen_address;
pub mod shared_import;
pub mod text_format;
pub mod timeouts;
pub mod timestamps;
pub mod user_input;
