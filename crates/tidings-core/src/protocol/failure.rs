//! Failure detection, by which each node decides for itself which other nodes are unreachable.
//!
//! It combines a phi accrual detector on heartbeats with SWIM's direct and indirect probes. Unlike in SWIM, a
//! suspicion does not time out: failed probes of several nodes add up to a phi value, which is compared with
//! the same threshold as silence.
//!
//! [`DetectorState`](detector::DetectorState) holds the state, [`DetectionRules`](rules::DetectionRules) is
//! the read-only view, and [`FailureDetection`](detection::FailureDetection) handles events. The state
//! machine reports what happened, and sends the requested probes.

mod convict;
pub(crate) mod detection;
pub(crate) mod detector;
mod evidence_broadcast;
pub(crate) mod indirect_probes;
mod liveness;
pub(crate) mod local_health;
mod probes;
mod recent_contacts;
pub(crate) mod rules;
pub(crate) mod unresponsive;
pub(crate) mod verdict;
