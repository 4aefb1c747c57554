//! What a node keeps from one gossip exchange to the next. `digest` builds the messages themselves.

pub(crate) mod heartbeat_relay;
pub(crate) mod pending;
