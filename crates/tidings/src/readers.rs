//! The handles through which programs read a node's keys and events.

pub(crate) mod events;
pub(crate) mod key_record;
pub(crate) mod snapshot;
pub(crate) mod state_watch;
pub(crate) mod watch_queues;
