//! Checks promise S13: announcements and ephemeral values become visible promptly, even if the node's disk
//! fails or hangs.
//!
//! An announcement is a write that describes a node's current condition, such as the health of a service.
//! Such writes must not wait until they are saved.

use std::time::Duration;

use tidings_core::{Key, Lifetime, Moment, Value};

use super::ground_truth::IncarnationHistory;
use super::{Checker, Promise, WriteBatch};
use crate::sim_node::NodeIndex;

/// The longest time that may pass before an announcement (a write that does not wait for a slow disk) becomes
/// visible. It is the time after which the disk counts as slow, plus a margin for clock drift.
const MAX_DISK_BYPASSING_WRITE_DELAY: Duration = Duration::from_millis(300);

impl IncarnationHistory {
    /// Returns whether a write may become visible before it is saved.
    ///
    /// That is allowed if the writer asked not to wait for the disk (`is_announced`), or if every key that
    /// the write changes is ephemeral both before and after the write. The write must still wait if an
    /// earlier write to one of its keys is waiting for the disk.
    pub(super) fn can_bypass_disk(&self, (changes, lifetime): &WriteBatch, is_announced: bool) -> bool {
        let has_write_waiting_for_disk = |key: &Key| {
            self.staged_writes.iter().any(|staged| {
                !staged.bypasses_disk && staged.write.0.iter().any(|(staged_key, _)| staged_key == key)
            })
        };
        changes.iter().all(|(key, value)| {
            !has_write_waiting_for_disk(key)
                && (is_announced || self.is_ephemeral_change(key, value.as_ref(), *lifetime))
        })
    }

    /// Returns whether a write deletes a key whose last known value may have expired. The write then removes
    /// a value that another node has requested since, and may have to wait until that request is saved.
    pub(super) fn deletes_expired_value(&self, now: Moment, (changes, _): &WriteBatch) -> bool {
        changes.iter().filter(|(_, value)| value.is_none()).any(|(key, _)| {
            self.latest_writes.get(key).is_some_and(|(version, _)| self.may_have_expired(now, *version, key))
        })
    }

    fn is_ephemeral_change(&self, key: &Key, value: Option<&Value>, lifetime: Lifetime) -> bool {
        let previous_write = self.latest_writes.get(key).filter(|(_, value)| value.is_some());
        let was_ephemeral = previous_write.map(|(version, _)| self.is_ephemeral(*version, key));
        if value.is_some() {
            lifetime.is_ephemeral && was_ephemeral.unwrap_or(true)
        } else {
            was_ephemeral.unwrap_or(false)
        }
    }
}

impl Checker {
    /// Checks S13: a write that does not have to wait for the disk becomes visible within
    /// [`MAX_DISK_BYPASSING_WRITE_DELAY`].
    pub(super) fn check_disk_bypassing_write_delay(&mut self, now: Moment, node_index: NodeIndex) {
        let record = self.node_observations_mut(node_index);
        let (Some(own_id), Some(own_heartbeat), last_stalled_at) =
            (record.node_id, record.last_checked_heartbeat, record.last_stalled_at)
        else {
            return;
        };
        let Some(incarnation) = self
            .owner_history(own_id)
            .and_then(|history| history.incarnations.get(&own_heartbeat.generation))
        else {
            return;
        };
        let is_late = |accepted_at: Moment| {
            now.since(accepted_at) > MAX_DISK_BYPASSING_WRITE_DELAY
                && last_stalled_at
                    .is_none_or(|stalled_at| now.since(stalled_at) > MAX_DISK_BYPASSING_WRITE_DELAY)
        };
        let overdue_write = incarnation
            .staged_writes
            .iter()
            .find(|staged| staged.bypasses_disk && is_late(staged.accepted_at));
        if let Some((version, accepted_at)) = overdue_write.map(|staged| (staged.version, staged.accepted_at))
        {
            let description = format_args!(
                "the node's write of version {}, which must not wait for the disk, is still not visible \
                 after {:?}",
                version.0,
                now.since(accepted_at)
            );
            self.record_violation(Promise::S13, now, node_index, description);
        }
    }
}
