//! What the status and errors tell an operator about shared keys.

use tidings_core::{Gossiper, Heartbeat, SharedError, SharedStatus, SharedStore};

use crate::DEFAULT_CLUSTER;
use crate::error::shared_keys::{suggest_fix, suggest_fix_for_agent};

/// The gossip rounds that a new node gets before its state causes a warning.
const GRACE_ROUNDS: u64 = 10;

/// Returns a warning for users of shared keys if `cluster` is the default name. It is meant for unencrypted clusters,
/// whose maps only the name tells apart.
#[must_use]
pub fn default_cluster_warning(cluster: &str) -> Option<&'static str> {
    (cluster == DEFAULT_CLUSTER).then_some(
        "shared keys are used under the default cluster name, so a machine from another such cluster would overwrite \
         them: set `cluster` to a name such as shop-production (see docs/shared-keys.md, \"Start a new store\")",
    )
}

/// Tracks how long the shared keys have been incomplete, so that ordinary restarts cause no warning.
#[derive(Debug, Default)]
pub(crate) struct SharedWarnings {
    pub(crate) is_for_agent: bool,
    sampled_in_round: Option<Heartbeat>,
    incomplete_rounds: u64,
}

impl SharedWarnings {
    pub(crate) fn sample(&mut self, core: &Gossiper) {
        if self.sampled_in_round.replace(core.heartbeat()) != Some(core.heartbeat()) {
            let is_incomplete = core
                .shared_status()
                .and_then(|status| incompleteness_warning(&status, self.is_for_agent))
                .is_some();
            self.incomplete_rounds = if is_incomplete { self.incomplete_rounds + 1 } else { 0 };
        }
    }

    pub(crate) fn current(&self, core: &Gossiper) -> Vec<String> {
        let Some(status) = core.shared_status() else { return Vec::new() };
        let warnings = [
            incompleteness_warning(&status, self.is_for_agent)
                .filter(|_| self.incomplete_rounds > GRACE_ROUNDS),
            size_warning(&status),
            names_warning(&status),
            status.is_disk_failing.then(|| disk_warning(core)),
        ];
        warnings.into_iter().flatten().collect()
    }
}

fn disk_warning(core: &Gossiper) -> String {
    format!(
        "cannot save the shared keys, so this node refuses to set them: check the disk, and if it is full, delete keys \
         or free {} MiB",
        (2 * core.shared_store().map_or(0, SharedStore::encoded_len)).div_ceil(1 << 20) + 1
    )
}

fn incompleteness_warning(status: &SharedStatus, is_for_agent: bool) -> Option<String> {
    let suggest_fix = if is_for_agent { suggest_fix_for_agent } else { suggest_fix };
    match &status.not_ready {
        // The status has its own warning about joining.
        Some(SharedError::NotJoined) => None,
        Some(error) => Some(format!("{error}: {}", suggest_fix(error)?)),
        None => (status.missing_copies > 0).then(|| {
            format!(
                "the shared keys have only {} of {} copies: check the status of the other nodes",
                status.keepers.len(),
                status.keepers.len() + status.missing_copies
            )
        }),
    }
}

fn size_warning(&SharedStatus { size, limit, is_overgrown, .. }: &SharedStatus) -> Option<String> {
    let is_nearly_full = |used: usize, limit: usize| used >= limit - limit / 10;
    let state = if is_overgrown { "too large for this node to hold" } else { "full or nearly full" };
    (is_overgrown || is_nearly_full(size.keys, limit.keys) || is_nearly_full(size.bytes, limit.bytes)).then(|| {
        format!(
            "the shared keys are {state}, with {} of {} keys and {} of {} bytes: delete keys that are no longer needed",
            size.keys, limit.keys, size.bytes, limit.bytes
        )
    })
}

fn names_warning(&SharedStatus { names, max_names, .. }: &SharedStatus) -> Option<String> {
    (names >= max_names / 2).then(|| {
        format!(
            "the shared keys have had {names} of the {max_names} names that a store takes in its life: reuse names, or \
             see docs/shared-keys.md, \"Start a new store\""
        )
    })
}
