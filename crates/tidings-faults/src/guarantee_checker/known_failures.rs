//! The faults of the agent that are known and not yet fixed.
//!
//! Each entry relaxes the checker's model at its cause, where the code asks `ClusterModel::excuses`. When you
//! fix a fault, delete its variant, and the compiler points to the relaxation.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KnownFailure {
    PartialStateAfterRestart,
    FailingUntilFirstCheck,
    KeyReadsBeforeJoining,
    SeedlessAgentReadyAtOnce,
}

impl KnownFailure {
    pub(crate) const ALL: [Self; 4] = [
        Self::PartialStateAfterRestart,
        Self::FailingUntilFirstCheck,
        Self::KeyReadsBeforeJoining,
        Self::SeedlessAgentReadyAtOnce,
    ];
}

impl fmt::Display for KnownFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::PartialStateAfterRestart => {
                "Peers drop a restarted node's keys until its new state arrives"
            }
            Self::FailingUntilFirstCheck => {
                "A restarted agent calls its instances failing until they are checked"
            }
            Self::KeyReadsBeforeJoining => "An agent that has not joined denies that other nodes' keys exist",
            Self::SeedlessAgentReadyAtOnce => {
                "A restarted agent without seeds answers before it has the state"
            }
        })
    }
}
