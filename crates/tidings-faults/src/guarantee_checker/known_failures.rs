//! The faults of the agent that are known and not yet fixed.
//!
//! Each entry relaxes the checker's model at its cause, where the code asks `ClusterModel::excuses`. When you
//! fix a fault, delete its variant, and the compiler points to the relaxation.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KnownFailure {
    FailingUntilFirstCheck,
}

impl KnownFailure {
    pub(crate) const ALL: [Self; 1] = [Self::FailingUntilFirstCheck];
}

impl fmt::Display for KnownFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::FailingUntilFirstCheck => {
                "After a crash or a leave, instances are failing until they are checked"
            }
        })
    }
}
