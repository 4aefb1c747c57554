//! Runs the peer libraries for the workloads: chitchat as complete nodes on its in-memory transport, and foca
//! as a bare state machine.

pub(crate) mod chitchat_cluster;
pub(crate) mod chitchat_network;
pub(crate) mod chitchat_pair;
pub(crate) mod foca_cluster;
pub(crate) mod foca_node;
