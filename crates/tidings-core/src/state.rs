//! The data that a node holds: its own keys, its replicas of other nodes, and its pending output.
//!
//! `cluster` is the table of all known nodes, each with a `replica` of its keys. `owner` handles the local
//! node's writes. `phi` and `suspicion` hold the failure detector's heartbeat statistics and failed probes.
//! `outbox` queues messages and events for the driver.

pub(crate) mod cluster;
pub(crate) mod event;
pub(crate) mod outbox;
pub(crate) mod owner;
pub(crate) mod phi_accrual;
pub(crate) mod replica;
pub(crate) mod suspicion;
pub(crate) mod trouble;
