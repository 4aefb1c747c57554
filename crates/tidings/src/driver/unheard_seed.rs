//! Decides when to tell the other nodes about a seed that has never answered, behind which shared keys may exist.

use tidings_core::{Gossiper, Heartbeat};

use crate::diagnostics::status_builder::DriverStateView;

/// The round in which a node that has not joined first checks its seeds. Those that run have answered by then.
const FIRST_CHECK_ROUND: Heartbeat = Heartbeat(3);

/// When a node next checks its seeds.
#[derive(Debug, Clone, Copy)]
pub(super) enum UnheardSeedSync {
    FirstCheck,
    CheckAfter(Heartbeat),
    /// All seeds have answered, or a shared key exists.
    Done,
}

impl UnheardSeedSync {
    pub(super) fn is_due(self, core: &Gossiper) -> bool {
        match self {
            Self::FirstCheck => core.has_joined() || core.heartbeat() >= FIRST_CHECK_ROUND,
            Self::CheckAfter(round) => core.heartbeat() > round,
            Self::Done => false,
        }
    }

    /// Returns the seed to publish, and schedules the next check.
    pub(super) fn next_seed(&mut self, view: &DriverStateView<'_>) -> Option<String> {
        let is_store_unwritten =
            view.core.shared_records("").next().is_none() && view.core.shared_status().is_some();
        let seed = if is_store_unwritten { view.unheard_seeds().into_iter().next() } else { None };
        *self = if seed.is_some() { Self::CheckAfter(view.core.heartbeat()) } else { Self::Done };
        seed
    }
}
