//! Failure detection: which nodes run.
//!
//! It is a part of its own. [`DetectorState`](detector::DetectorState) is its state. [`DetectionRules`](rules::DetectionRules) is all that its rules read,
//! and [`FailureDetection`](detection::FailureDetection) all that it may change. The state machine tells it what happened, and sends the
//! probes that it wants.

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
