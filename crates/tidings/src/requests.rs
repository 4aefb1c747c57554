//! Requests to change a key that another node owns.
//!
//! Only its owner can write a key. Another node can gossip a [`Request`] with
//! [`Node::request`](crate::Node::request). The owner applies or refuses it, and gossips the
//! [`RequestOutcome`] back. A request that [expects](Request::expecting) a revision is a compare-and-set.

pub(crate) mod handler;
mod node_methods;
mod pending;

pub use tidings_core::{ABSENT_REVISION, IncomingRequest, Request, RequestError, RequestId, RequestOutcome};
