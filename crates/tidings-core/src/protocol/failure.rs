//! Failure detection, by which each node decides for itself which other nodes are unreachable.
//!
//! It combines a phi accrual detector on heartbeats with SWIM's direct and indirect probes. Unlike in SWIM, a
//! suspicion does not time out. Instead, the failed probes that several nodes report (the *evidence*) are
//! converted to a second phi value. The same threshold applies to both phi values. A *verdict* is the
//! decision to mark a node as unreachable. Lookups and introductions follow the same state, the peer's *outage*,
//! which only fresh proof ends.
//!
//! A process that dies on a running machine is detected much sooner, by [`watch_connections`] and
//! [`crash_check`].
//!
//! [`DetectorState`](detector_state::DetectorState) holds the state,
//! [`DetectionRules`](detection_rules::DetectionRules) is the read-only view, and
//! [`FailureDetection`](detection::FailureDetection) handles events. The state machine reports what happened,
//! and sends the requested probes.

mod convict;
pub(crate) mod crash_check;
pub(crate) mod detection;
pub(crate) mod detection_rules;
pub(crate) mod detector_state;
mod direct_probes;
mod evidence_broadcast;
pub(crate) mod indirect_probes;
pub(crate) mod local_health;
pub(crate) mod local_stalls;
mod outages;
mod probe_queue;
mod recent_contacts;
mod signs_of_life;
pub(crate) mod socket_backlog;
mod troubled_peers;
pub(crate) mod unresponsive_nodes;
pub(crate) mod verdict;
pub(crate) mod watch_connections;
