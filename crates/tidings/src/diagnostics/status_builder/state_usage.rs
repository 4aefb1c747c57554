//! Reports when the node's own state has reached its limits, in the status and in the log.

use tidings_core::{Gossiper, Heartbeat, Moment, StateSize, Value};

use crate::runtime::clock::Clock;

/// Returns a warning if the node has no room for another key, or hardly any for more data.
pub(super) fn full_state_warning(core: &Gossiper, now: Moment) -> Option<String> {
    let max_keys = core.config().max_keys;
    let max_bytes = core.config().max_bytes;
    let nearly_max_bytes = max_bytes - Value::MAX_LEN.min(max_bytes / 10);
    let StateSize { keys, bytes } = core.own_state_usage(now);
    if keys >= max_keys {
        return Some(format!(
            "this node has reached its limit of {max_keys} keys, so it refuses new ones: raise `max_keys` on \
             all nodes, or delete keys; a deleted key still counts for the time set in `grace`"
        ));
    }
    (bytes >= nearly_max_bytes).then(|| {
        format!(
            "this node's keys and values use {bytes} of the {max_bytes} bytes allowed, so it refuses writes \
             that do not fit: delete keys, or raise `max_bytes` on all nodes"
        )
    })
}

/// Logs when the node's own state becomes full, and when it has room again.
#[derive(Debug, Default)]
pub(crate) struct FullStateLog {
    is_full: bool,
    checked_in_round: Option<Heartbeat>,
}

impl FullStateLog {
    /// Checks the state's size, at most once per gossip round.
    pub(crate) fn log_changes(&mut self, core: &Gossiper, clock: &mut Clock) {
        if self.checked_in_round.replace(core.heartbeat()) == Some(core.heartbeat()) {
            return;
        }
        let warning = full_state_warning(core, clock.now().moment);
        let was_full = std::mem::replace(&mut self.is_full, warning.is_some());
        match warning {
            Some(warning) if !was_full => tracing::warn!("{warning}"),
            None if was_full => tracing::info!("this node has room for more keys and values again"),
            Some(_) | None => {}
        }
    }
}
