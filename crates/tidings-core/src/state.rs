//! What a node holds: its own keys, its copies of other nodes, and what it has yet to send or report.

pub(crate) mod cluster;
pub(crate) mod event;
pub(crate) mod evidence;
pub(crate) mod outbox;
pub(crate) mod owner;
pub(crate) mod phi;
pub(crate) mod replica;
