//! Whether nodes say of their present what is to be said, whatever their disks do: S13.

use std::time::Duration;

use tidings_core::{Key, Lifetime, Moment, Value};

use super::oracle::IncarnationHistory;
use super::{Checker, Promise, WriteBatch};
use crate::node::NodeIndex;

/// How long it may take until something of the present shows: as long as a disk may take before it counts as late, and
/// the time that clocks differ by.
const MAX_ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(300);

impl IncarnationHistory {
    /// Whether `write` is of the present: it was announced, or all that it changes is ephemeral, before and after. It has
    /// to wait for an earlier write of the same key that waits for the disk.
    pub(super) fn can_bypass_disk(&self, (pairs, lifetime): &WriteBatch, is_announced: bool) -> bool {
        let waits = |key: &Key| {
            self.staged_writes
                .iter()
                .any(|one| !one.bypasses_disk && one.write.0.iter().any(|(other, _)| other == key))
        };
        pairs.iter().all(|(key, value)| {
            !waits(key) && (is_announced || self.is_ephemeral_change(key, value.as_ref(), *lifetime))
        })
    }

    fn is_ephemeral_change(&self, key: &Key, value: Option<&Value>, lifetime: Lifetime) -> bool {
        let before = self.latest_writes.get(key).filter(|(_, value)| value.is_some());
        let was_ephemeral = before.map(|(version, _)| self.is_ephemeral(*version, key));
        if value.is_some() {
            lifetime.is_ephemeral && was_ephemeral.unwrap_or(true)
        } else {
            was_ephemeral.unwrap_or(false)
        }
    }
}

impl Checker {
    /// S13: what a node says of its present shows soon, whether its disk works or not.
    pub(super) fn check_announcement_delay(&mut self, now: Moment, place: NodeIndex) {
        let view = self.node_record_mut(place);
        let (Some(me), Some(own), slept_at) = (view.node_id, view.own_heartbeat, view.last_stalled_at) else {
            return;
        };
        let Some(life) = self.owner_history(me).and_then(|ghost| ghost.incarnations.get(&own.generation))
        else {
            return;
        };
        let is_late = |at: Moment| {
            now.since(at) > MAX_ANNOUNCEMENT_DELAY
                && slept_at.is_none_or(|slept| now.since(slept) > MAX_ANNOUNCEMENT_DELAY)
        };
        let late = life.staged_writes.iter().find(|one| one.bypasses_disk && is_late(one.accepted_at));
        if let Some((version, at)) = late.map(|one| (one.version, one.accepted_at)) {
            let what =
                format_args!("does not show version {} of its present after {:?}", version.0, now.since(at));
            self.record_violation(Promise::S13, now, place, what);
        }
    }
}
