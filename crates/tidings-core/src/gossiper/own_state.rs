//! Changes this node's own state: writes, new incarnations, expiry and tombstone collection.
//!
//! As in Scuttlebutt, only the owner writes its keys, and each write gets the next version. A write is first
//! *staged*, which assigns its version, and then *committed*, which makes it visible and starts a rumor.
//! Durable writes wait for the disk between the two steps.

use std::time::Duration;

use super::Gossiper;
use crate::programs::topic::state::TopicsState;
use crate::state::cluster::{Cluster, recent_changes};
use crate::state::event::EventKind;
use crate::state::owner::local_state::LocalState;
use crate::state::owner::{OwnStateUsage, StateChange, WriteBatch, WriteLimitHeadroom};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::key_value::{Key, WriteError};
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, Time};
use crate::types::version::{ABSENT_REVISION, Generation, Heartbeat, Revision, Version};
use crate::types::{counter_plausibility, state_size};

impl Gossiper {
    /// Returns a read-only view of this node's own state.
    pub(super) fn own_state(&self) -> OwnState<'_> {
        OwnState {
            config: &self.config,
            cluster: &self.cluster,
            local: &self.local,
            topics: &self.programs.topics,
        }
    }

    /// Checks limits and flow control, then stages `write` (assigns its version). The write may include
    /// reserved keys. A purely ephemeral write is never saved, so it does not wait for the disk.
    pub(super) fn write_keys(&mut self, now: Time, write: WriteBatch) -> Result<Version, WriteError> {
        if self.lifecycle.is_leaving() {
            return Err(WriteError::Leaving);
        }
        let is_ephemeral = self.own_state().is_ephemeral(&write) && !planted!(AnnouncementWaitsForDisk);
        let headroom = if is_ephemeral { WriteLimitHeadroom::Ephemeral } else { WriteLimitHeadroom::None };
        self.ensure_capacity(now, &write, headroom).map_err(|error| {
            let wait = self.own_state().wait_until_write_fits(now, &write, headroom, &error);
            wait.filter(|wait| !wait.is_zero()).map_or(error, |wait| WriteError::Busy { wait })
        })?;
        let bytes =
            write.iter().map(|(key, entry)| state_size::key_value_bytes(key, entry.value.as_ref())).sum();
        self.local.flow_control.admit_write(bytes, now.moment).map_err(|wait| WriteError::Busy { wait })?;
        let change =
            if is_ephemeral { StateChange::VolatileWrite(write) } else { StateChange::DurableWrite(write) };
        Ok(self.stage_write(now, change))
    }

    /// Stages a write that becomes visible without waiting for the disk and is saved afterwards. Flow control
    /// counts the write but never refuses it.
    pub(super) fn write_before_saving(
        &mut self,
        now: Time,
        write: WriteBatch,
    ) -> Result<Version, WriteError> {
        if self.lifecycle.is_leaving() {
            return Err(WriteError::Leaving);
        }
        self.ensure_capacity(now, &write, WriteLimitHeadroom::Volatile)?;
        let bytes =
            write.iter().map(|(key, entry)| state_size::key_value_bytes(key, entry.value.as_ref())).sum();
        self.local.flow_control.charge_write(bytes, now.moment);
        let change = if planted!(AnnouncementWaitsForDisk) {
            StateChange::DurableWrite(write)
        } else {
            StateChange::VolatileWrite(write)
        };
        let version = self.stage_write(now, change);
        self.local.owner.persistence.mark_dirty();
        Ok(version)
    }

    /// Checks `write` against the limits, and collects tombstones first if that makes it fit.
    pub(super) fn ensure_capacity(
        &mut self,
        now: Time,
        write: &WriteBatch,
        headroom: WriteLimitHeadroom,
    ) -> Result<(), WriteError> {
        let own_state = self.own_state();
        let Err(error) = own_state.check_write_limits(now, write, headroom, false) else { return Ok(()) };
        if own_state.wait_until_write_fits(now, write, headroom, &error) != Some(Duration::ZERO)
            || self.lifecycle.is_leaving()
        {
            return Err(error);
        }
        self.collect_tombstones(now);
        self.own_state().check_write_limits(now, write, headroom, false)
    }

    /// Assigns the next version to `change`, and returns that version. The change becomes visible now, unless
    /// it must wait for the disk.
    pub(super) fn stage_write(&mut self, now: Time, change: StateChange) -> Version {
        let (version, ready_change) =
            self.local.owner.persistence.stage_change(self.cluster.own_endpoint().replica(), change);
        if let Some(change) = ready_change {
            self.commit_write(now, version, &change);
        }
        version
    }

    /// Applies `change` to this node's replica as `version`, then queues a rumor and emits the events.
    pub(super) fn commit_write(&mut self, now: Time, version: Version, change: &StateChange) {
        let previous_digest_entry = self.cluster.digest_entry(self.cluster.local_id());
        let own_replica = self.cluster.own_endpoint().replica();
        let changes: Vec<_> = match change {
            StateChange::CollectTombstones => Vec::new(),
            // Deleting a value that has expired in the meantime produces no event.
            StateChange::DurableWrite(write) | StateChange::VolatileWrite(write) => {
                let effective_entries =
                    write.iter().filter(|(key, entry)| entry.value.is_some() || own_replica.has_value(key));
                effective_entries.map(|(key, entry)| (key.clone(), entry.value.clone(), version)).collect()
            }
        };
        if matches!(change, StateChange::CollectTombstones) {
            self.cluster.retain_tail(self.cluster.local_id());
        }
        self.cluster.update_own_replica(|replica| change.apply_to(replica, version));
        if !self.has_started() {
            self.local.seal_initial_state(&mut self.cluster);
        }
        self.rumor_handler().queue_rumor(now, &previous_digest_entry, previous_digest_entry.id);
        let local_id = self.cluster.local_id();
        self.health_notice_handler().update_health_view(local_id, changes.iter().map(|(key, ..)| key));
        self.dispatch_changes(now, local_id, changes);
        let has_tombstones = self.cluster.own_endpoint().replica().tombstone_count() > 0;
        self.local.tombstone_collector.on_write(has_tombstones, now.moment);
    }

    /// Starts a new incarnation of this node with the given `generation`, keeping all its keys.
    pub(super) fn begin_incarnation(&mut self, now: Time, generation: Generation) {
        let local_id = self.cluster.local_id();
        let previous_digest_entry = self.cluster.digest_entry(local_id);
        let own_replica = self.cluster.own_endpoint().replica();
        let previous_revision = (own_replica.generation(), own_replica.max_version());
        self.cluster.update_own_replica(|replica| replica.begin_incarnation(generation));
        self.local.owner.begin_incarnation(generation, previous_revision);
        self.local.track_tombstones(&self.cluster, now);
        self.programs.begin_incarnation(generation);
        self.health.forget_node(local_id);
        self.rumor_handler().queue_rumor(now, &previous_digest_entry, local_id);
        let own_endpoint = self.cluster.own_endpoint_mut();
        own_endpoint.heartbeat = Heartbeat(0);
        own_endpoint.heartbeat_authored_at = now.moment;
        self.emit_event(now, local_id, EventKind::Restarted);
    }

    /// Starts a new incarnation if peers report a newer state for this node's name than this node has, and
    /// the refutation is due. The new generation is above the reported one.
    ///
    /// The refutation is deferred while this node looks for another process with its name, because that
    /// process may be the source of the reports.
    pub(super) fn refute_generation_claims(&mut self, now: Time) {
        if self.lifecycle.name_check.should_defer_refutation(now.moment) {
            return;
        }
        let own_generation = self.cluster.own_endpoint().generation();
        let bumps_without_claim =
            planted!(BumpsGenerationWithoutClaim) && self.cluster.own_endpoint().heartbeat.0 == 20;
        let refuting_generation = self.local.owner.refute_conflicting_generation(
            own_generation,
            self.lifecycle.name_check.process_id().0,
            now,
        );
        let next_generation =
            if bumps_without_claim { Some(Generation(own_generation.0 + 1)) } else { refuting_generation };
        self.stage_generation(now, next_generation);
    }

    /// Starts the incarnation `generation` as soon as that number is saved. Does nothing if `generation` is
    /// `None`.
    pub(super) fn stage_generation(&mut self, now: Time, generation: Option<Generation>) {
        let Some(generation) = generation else { return };
        if let Some(generation) = self.local.owner.persistence.stage_generation(generation) {
            self.begin_incarnation(now, generation);
        }
    }
    /// Drops expired death certificates, and the expired values of all owners. Expiry depends only on this
    /// node's monotonic clock.
    pub(super) fn expire_values_and_certificates(&mut self, now: Time) {
        self.cluster.expire_death_certificates(now.moment);
        self.health.expire_values(now.moment);
        if self.own_state().next_expiry() > now.moment {
            return;
        }
        let expired_by_owner = self.cluster.expire_values(now.moment);
        let local_id = self.cluster.local_id();
        let own_expired =
            expired_by_owner.iter().filter(|(id, _)| *id == local_id).flat_map(|(_, expired)| expired);
        self.local.owner.persistence.expire(now.moment, own_expired.map(|(key, ..)| key));
        // Expiry is reported first, because later writes follow it.
        for (id, expired) in &expired_by_owner {
            self.dispatch_changes(now, *id, expired.clone());
        }
        self.local.track_tombstones(&self.cluster, now);
    }

    /// Drops the ephemeral values of node `id`, whose incarnation has ended.
    pub(super) fn drop_ephemeral_keys(&mut self, now: Time, id: NodeId) {
        let dropped_keys = self.cluster.drop_ephemeral_values(id);
        self.dispatch_changes(now, id, dropped_keys);
    }

    /// Collects this node's tombstones if their grace period is over.
    pub(super) fn collect_tombstones_if_due(&mut self, now: Time) {
        let propagation_rounds =
            u32::try_from(recent_changes::propagation_rounds(self.cluster.endpoints().len()))
                .unwrap_or(u32::MAX);
        let propagation_time = self.config.interval * propagation_rounds;
        let is_due =
            self.local.tombstone_collector.is_collection_due(now.moment, self.config.grace, propagation_time);
        let next_version = self.local.owner.persistence.next_version(self.cluster.own_endpoint().replica());
        // While the disk is failing, at most one collection waits for it, rather than one more for every
        // quarter of the grace period.
        let is_due = is_due && !self.local.owner.persistence.has_pending_tombstone_collection();
        if is_due
            && !self.lifecycle.is_leaving()
            && next_version <= counter_plausibility::max_plausible_version(now.wall)
        {
            self.collect_tombstones(now);
        }
    }

    pub(super) fn collect_tombstones(&mut self, now: Time) {
        self.local.tombstone_collector.on_collection(now.moment);
        self.stage_write(now, StateChange::CollectTombstones);
    }
}

/// A read-only view of this node's own state, including the writes that still wait for the disk.
pub(super) struct OwnState<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    local: &'a LocalState,
    topics: &'a TopicsState,
}

impl<'a> OwnState<'a> {
    /// Returns whether `write` sets, replaces and deletes only ephemeral values, so that the saved state is
    /// unaffected.
    pub(super) fn is_ephemeral(&self, write: &WriteBatch) -> bool {
        let own_replica = self.staged_replica();
        write.iter().all(|(key, entry)| {
            let previous = own_replica.entry(key.as_str()).filter(|previous| previous.value.is_some());
            match &entry.value {
                Some(_) => entry.is_ephemeral && previous.is_none_or(|previous| previous.is_ephemeral),
                None => previous.is_some_and(|previous| previous.is_ephemeral),
            }
        })
    }

    /// Checks `write` against every limit except flow control. With `after_tombstone_gc`, the check assumes
    /// that tombstones have been collected first.
    pub(super) fn check_write_limits(
        &self,
        now: Time,
        write: &WriteBatch,
        headroom: WriteLimitHeadroom,
        after_tombstone_gc: bool,
    ) -> Result<(), WriteError> {
        let usage = OwnStateUsage {
            replica: self.cluster.own_endpoint().replica(),
            topic_usage: self.topics.state_usage(self.config, now.moment),
        };
        self.local.owner.validate_write(self.config, usage, write, headroom, after_tombstone_gc, now.wall)
    }

    /// Fails with [`WriteError::Conflict`] unless this node's `key` is at the `expected` revision.
    ///
    /// [`ABSENT_REVISION`] requires the key to be absent, and `None` matches anything. A revision from an
    /// earlier incarnation still matches if that write survived the restart. This lets the holder of a lease
    /// keep the lease while the owner restarts.
    pub(super) fn check_revision(&self, key: &Key, expected: Option<Revision>) -> Result<(), WriteError> {
        let own_replica = self.staged_replica();
        let current_entry = own_replica.entry(key.as_str()).filter(|entry| entry.value.is_some());
        let current = current_entry.map(|entry| (own_replica.generation(), entry.version));
        let matches_current = |expected: Revision| {
            let has_same_version = current.is_some_and(|(_, version)| version == expected.1);
            expected == current.unwrap_or(ABSENT_REVISION)
                || (has_same_version && self.local.owner.has_inherited_revision(expected))
        };
        if expected.is_none_or(matches_current) {
            return Ok(());
        }
        Err(WriteError::Conflict { key: key.clone(), current })
    }

    /// Returns the revision that this node's next write will get.
    pub(super) fn next_revision(&self) -> Revision {
        let own_replica = self.cluster.own_endpoint().replica();
        (own_replica.generation(), self.local.owner.persistence.next_version(own_replica))
    }

    /// Returns this node's replica as it will be once all writes that wait for the disk are visible.
    pub(super) fn staged_replica(&self) -> &'a Replica {
        self.local.owner.persistence.staged_state(self.cluster.own_endpoint().replica())
    }

    /// Returns how long it takes until tombstones may be collected early, if that makes room for a `write` that
    /// was refused with `error`.
    fn wait_until_write_fits(
        &self,
        now: Time,
        write: &WriteBatch,
        headroom: WriteLimitHeadroom,
        error: &WriteError,
    ) -> Option<Duration> {
        let is_full = matches!(error, WriteError::TooManyKeys { .. } | WriteError::TooManyBytes { .. });
        (is_full && self.check_write_limits(now, write, headroom, true).is_ok())
            .then(|| self.wait_for_early_collection(now))
    }

    pub(super) fn wait_for_early_collection(&self, now: Time) -> Duration {
        self.local.tombstone_collector.wait_for_early_collection(now.moment, 10 * self.config.interval)
    }

    /// Returns when the next value expires, whether it is visible or still waits for the disk.
    pub(super) fn next_expiry(&self) -> Moment {
        self.cluster.next_expiry().min(self.local.owner.persistence.next_expiry())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::message::WriteQuota;
    use crate::{Identity, NodeName, Value, WallClock};

    #[test]
    fn flow_control_never_refuses_a_description() {
        let now = Time { moment: Moment::default(), wall: WallClock(1_800_000_000_000) };
        let name = NodeName::new("ann").unwrap();
        let identity = Identity { name: name.clone(), address: ([10, 0, 0, 1], 7_000).into(), saved: None };
        let mut node = Gossiper::new(Config::new("test"), identity, 1, now).unwrap();
        node.local.flow_control.on_quota_reply(Some(WriteQuota { limit: 1, wants: 1 }), now.moment);
        let pairs = [(Key::new("key").unwrap(), Value::from(vec![0; 5_000]))];
        node.set(now, pairs.clone()).unwrap();
        assert!(matches!(node.set(now, pairs), Err(WriteError::Busy { .. })));

        node.describe(now, Value::from("new keys")).unwrap();
        assert_eq!(node.description_of(&name), Some(Value::from("new keys")));
    }
}
