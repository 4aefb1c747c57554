//! Details about the members of a cluster, and the failure detector's view of them.
//!
//! [`Node::members`](crate::Node::members) lists every known node as a [`Member`](crate::Member). To read the
//! live nodes and their keys from any thread, or to wait for a condition on them, use a [`LiveNodesWatcher`].
//! To follow one key prefix across the live nodes, use [`LiveKeys`].
//! [`UnresponsiveNodes`] lists the nodes that still count as live although they do not answer.

// Rustdoc lists the groups of methods in this order. The blank lines keep rustfmt from sorting them.
pub(crate) mod join;

pub(crate) mod administration;

pub(crate) mod join_probes;
pub(crate) mod join_status;
mod join_waiters;
mod last_member;
pub(crate) mod life_cycle;
pub(crate) mod life_cycle_state;
pub(crate) mod live_keys;
pub(crate) mod live_nodes;
pub(crate) mod missing_members;

pub use tidings_core::{
    CrashEvidence, ForgottenNode, Heartbeat, NodeId, PhiBreakdown, RemoveError, RemovedNode,
    UnreachableCause, UnresponsiveNodes,
};
pub use tidings_services::NodeDescription;

pub use crate::seeds::join_attempt::{JoinAttempt, JoinOutcome};
pub use live_keys::{LiveKey, LiveKeys, LiveKeysDiff};
pub use live_nodes::{LiveNode, LiveNodes, LiveNodesWatcher};
