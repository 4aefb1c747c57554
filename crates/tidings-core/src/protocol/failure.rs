//! Failure detection: which nodes run.
//!
//! It is a part of its own. [`Detector`](detector::Detector) is its state. [`Rules`](rules::Rules) is all that its rules read,
//! and [`Detection`](detection::Detection) all that it may change. The state machine tells it what happened, and sends the
//! probes that it wants.

mod alarm;
mod company;
mod contact;
pub(crate) mod detection;
pub(crate) mod detector;
pub(crate) mod indirect;
mod judge;
mod probes;
pub(crate) mod rules;
pub(crate) mod silence;
pub(crate) mod strain;
pub(crate) mod verdict;
