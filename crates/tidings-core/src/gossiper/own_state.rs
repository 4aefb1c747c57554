//! This node's own state: how it is written, what expires of it, and its lives.

use super::Gossiper;
use crate::programs::topic::state::TopicsState;
use crate::state::cluster::{Cluster, recent_changes};
use crate::state::event::EventKind;
use crate::state::owner::tombstones::TombstoneCollector;
use crate::state::owner::{Headroom, OwnUsage, Owner, StateChange, WriteBatch};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Key, WriteError};
use crate::types::name::NodeId;
use crate::types::time::{Moment, Time};
use crate::types::version::{ABSENT_REVISION, Generation, Heartbeat, Revision, Version};
use crate::types::{plausibility, state_size};

impl Gossiper {
    /// Returns this node's own state.
    pub(super) fn own_state(&self) -> OwnState<'_> {
        OwnState {
            config: &self.config,
            cluster: &self.cluster,
            owner: &self.owner,
            tombstone_collector: &self.tombstone_collector,
            topics: &self.programs.topics,
        }
    }

    /// Writes what the protocol may write, which includes reserved keys. What ends with this life of the node need not
    /// be on disk, and does not wait for it.
    pub(super) fn write_keys(&mut self, now: Time, write: WriteBatch) -> Result<Version, WriteError> {
        if self.leave_state.is_some() {
            return Err(WriteError::Leaving);
        }
        let is_present = self.own_state().is_ephemeral(&write) && !planted!(AnnouncementWaitsForDisk);
        let reserve = if is_present { Headroom::Ephemeral } else { Headroom::None };
        self.ensure_capacity(now, &write, reserve)?;
        let bytes =
            write.iter().map(|(key, entry)| state_size::key_value_bytes(key, entry.value.as_ref())).sum();
        self.flow_control.admit_write(bytes, now.moment).map_err(|wait| WriteError::Busy { wait })?;
        Ok(self.stage_write(
            now,
            if is_present { StateChange::VolatileWrite(write) } else { StateChange::DurableWrite(write) },
        ))
    }

    /// Says something of this node's present. That shows at once, and is saved as soon as the disk takes it.
    pub(super) fn write_announcement(&mut self, now: Time, write: WriteBatch) -> Result<Version, WriteError> {
        if self.leave_state.is_some() {
            return Err(WriteError::Leaving);
        }
        self.ensure_capacity(now, &write, Headroom::Volatile)?;
        let bytes =
            write.iter().map(|(key, entry)| state_size::key_value_bytes(key, entry.value.as_ref())).sum();
        self.flow_control.charge_write(bytes, now.moment);
        let step = if planted!(AnnouncementWaitsForDisk) {
            StateChange::DurableWrite(write)
        } else {
            StateChange::VolatileWrite(write)
        };
        let version = self.stage_write(now, step);
        self.owner.persistence.mark_dirty();
        Ok(version)
    }

    /// Checks `write`, and collects tombstones first if that makes room for it.
    pub(super) fn ensure_capacity(
        &mut self,
        now: Time,
        write: &WriteBatch,
        reserve: Headroom,
    ) -> Result<(), WriteError> {
        let checked = self.own_state().check_write_limits(now, write, reserve, false);
        let is_full =
            checked.as_ref().err().is_some_and(|refused| self.own_state().should_collect_early(now, refused));
        if !is_full
            || self.leave_state.is_some()
            || self.own_state().check_write_limits(now, write, reserve, true).is_err()
        {
            return checked;
        }
        self.collect_tombstones(now);
        self.own_state().check_write_limits(now, write, reserve, false)
    }

    /// Makes `step` show once it is saved, or at once if it need not wait for that. Returns its version.
    pub(super) fn stage_write(&mut self, now: Time, step: StateChange) -> Version {
        let (version, safe) =
            self.owner.persistence.stage_change(self.cluster.own_endpoint().replica(), step);
        if let Some(step) = safe {
            self.commit_write(now, version, &step);
        }
        version
    }

    /// Makes `step` show as `version`.
    pub(super) fn commit_write(&mut self, now: Time, version: Version, step: &StateChange) {
        let before = self.cluster.digest_entry(self.cluster.local_id());
        let own = self.cluster.own_endpoint().replica();
        let changes = match step {
            StateChange::CollectTombstones => Vec::new(),
            // A value that expired meanwhile need not be deleted.
            StateChange::DurableWrite(write) | StateChange::VolatileWrite(write) => {
                let news = write.iter().filter(|(key, entry)| entry.value.is_some() || own.has_value(key));
                news.map(|(key, entry)| (key.clone(), entry.value.clone(), version)).collect()
            }
        };
        self.cluster.update_own_replica(|own| step.apply_to(own, version));
        self.rumor_handler().queue_rumor(now, &before, before.id);
        self.dispatch_changes(now, self.cluster.local_id(), changes);
        let has_tombstones = self.cluster.own_endpoint().replica().tombstone_count() > 0;
        self.tombstone_collector.on_write(has_tombstones, now.moment);
    }

    /// Begins another life of this node, with all its state.
    pub(super) fn begin_incarnation(&mut self, now: Time, generation: Generation) {
        let me = self.cluster.local_id();
        let before = self.cluster.digest_entry(me);
        let own = self.cluster.own_endpoint().replica();
        let last = (own.generation(), own.max_version());
        self.cluster.update_own_replica(|own| own.begin_incarnation(generation));
        self.owner.begin_incarnation(generation, last);
        self.track_tombstones(now);
        self.programs.begin_incarnation(generation);
        self.rumor_handler().queue_rumor(now, &before, me);
        let own = self.cluster.own_endpoint_mut();
        own.heartbeat = Heartbeat(0);
        own.heartbeat_authored_at = now.moment;
        self.emit_event(now, me, EventKind::Restarted);
    }

    /// Begins a life above the generation that others claim of this node, if there is such a claim and it is time.
    /// Claims can wait while this node looks for another process of its name, which may be making them.
    pub(super) fn refute_generation_claims(&mut self, now: Time) {
        if self.name_check.should_defer_claims(now.moment) {
            return;
        }
        let own = self.cluster.own_endpoint().generation();
        let unclaimed =
            planted!(BumpsGenerationWithoutClaim) && self.cluster.own_endpoint().heartbeat.0 == 20;
        let claimed = self.owner.refute_claim(own, now);
        let answer = if unclaimed { Some(Generation(own.0 + 1)) } else { claimed };
        self.stage_generation(now, answer);
    }

    /// Begins the life of `generation`, if one is given, once it is saved.
    pub(super) fn stage_generation(&mut self, now: Time, generation: Option<Generation>) {
        let safe = generation.and_then(|generation| self.owner.persistence.stage_generation(generation));
        if let Some(generation) = safe {
            self.begin_incarnation(now, generation);
        }
    }
}

impl Gossiper {
    /// Drops the values of all owners that have expired by now, and death certificates. Only this node's monotonic
    /// clock decides.
    pub(super) fn drop_expired(&mut self, now: Time) {
        self.cluster.expire_certificates(now.moment);
        if self.own_state().next_expiry() > now.moment {
            return; // As mostly.
        }
        let gone = self.cluster.expire_values(now.moment);
        let me = self.cluster.local_id();
        let own = gone.iter().filter(|(id, _)| *id == me).flat_map(|(_, gone)| gone);
        self.owner.persistence.expire(now.moment, own.map(|(key, ..)| key));
        // This comes first, since later writes follow it.
        gone.iter().for_each(|(id, gone)| self.dispatch_changes(now, *id, gone.clone()));
        self.track_tombstones(now);
    }

    /// Drops the ephemeral values of `id`, whose life is over.
    pub(super) fn drop_ephemeral_keys(&mut self, now: Time, id: NodeId) {
        let gone = self.cluster.drop_ephemeral_values(id);
        self.dispatch_changes(now, id, gone);
    }

    /// Collects this node's tombstones, if it is time.
    pub(super) fn collect_tombstones_if_due(&mut self, now: Time) {
        let young = u32::try_from(recent_changes::propagation_rounds(self.cluster.endpoints().len()))
            .unwrap_or(u32::MAX);
        let spread = self.config.interval * young;
        let is_due = self.tombstone_collector.is_collection_due(now.moment, self.config.grace, spread);
        let next = self.owner.persistence.next_version(self.cluster.own_endpoint().replica());
        // While a disk fails, one collection waits for it, and not one more every quarter of the grace.
        let is_due = is_due && !self.owner.persistence.has_pending_collection();
        if is_due && self.leave_state.is_none() && next <= plausibility::max_plausible_version(now.wall) {
            self.collect_tombstones(now);
        }
    }

    pub(super) fn collect_tombstones(&mut self, now: Time) {
        self.tombstone_collector.on_collection(now.moment);
        self.stage_write(now, StateChange::CollectTombstones);
    }

    /// Checks whether there are tombstones. New ones age from now on.
    pub(super) fn track_tombstones(&mut self, now: Time) {
        let has_some = self.cluster.own_endpoint().replica().tombstone_count() > 0;
        self.tombstone_collector.track_tombstones(has_some, now.moment);
    }
}

/// Answers questions about this node's own state, including writes that still wait for the disk.
pub(super) struct OwnState<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    owner: &'a Owner,
    tombstone_collector: &'a TombstoneCollector,
    topics: &'a TopicsState,
}

impl<'a> OwnState<'a> {
    /// Whether all that `write` changes is ephemeral, before and after. So the disk has nothing of it.
    pub(super) fn is_ephemeral(&self, write: &WriteBatch) -> bool {
        let own = self.staged_replica();
        write.iter().all(|(key, entry)| {
            let before = own.entry(key.as_str()).filter(|before| before.value.is_some());
            match &entry.value {
                Some(_) => entry.is_ephemeral && before.is_none_or(|before| before.is_ephemeral),
                None => before.is_some_and(|before| before.is_ephemeral),
            }
        })
    }

    /// Checks `write` against all bounds but flow control. If `collects`, it comes after a collection of tombstones.
    pub(super) fn check_write_limits(
        &self,
        now: Time,
        write: &WriteBatch,
        reserve: Headroom,
        collects: bool,
    ) -> Result<(), WriteError> {
        let own = OwnUsage {
            replica: self.cluster.own_endpoint().replica(),
            topic_usage: self.topics.state_usage(self.config, now.moment),
        };
        self.owner.validate_write(self.config, own, write, reserve, collects, now.wall)
    }

    /// Refuses if `key` of this node does not show the `expected` write. With [`ABSENT_REVISION`], the key must show nothing.
    /// With `None`, it may show anything. A write of an earlier life counts if this one began with it: whoever holds a
    /// lease keeps it while its owner restarts.
    pub(super) fn check_revision(&self, key: &Key, expected: Option<Revision>) -> Result<(), WriteError> {
        let own = self.staged_replica();
        let shown = own.entry(key.as_str()).filter(|entry| entry.value.is_some());
        let current = shown.map(|entry| (own.generation(), entry.version));
        let is_shown = |expected: Revision| {
            let still = current.is_some_and(|(_, version)| version == expected.1);
            expected == current.unwrap_or(ABSENT_REVISION)
                || (still && self.owner.has_inherited_revision(expected))
        };
        if expected.is_none_or(is_shown) {
            return Ok(());
        }
        Err(WriteError::Conflict { key: key.clone(), current })
    }

    /// The revision of this node's next write.
    pub(super) fn next_revision(&self) -> Revision {
        let own = self.cluster.own_endpoint().replica();
        (own.generation(), self.owner.persistence.next_version(own))
    }

    /// This node's own state, as it will be once all that waits for the disk shows.
    pub(super) fn staged_replica(&self) -> &'a Replica {
        self.owner.persistence.staged_state(self.cluster.own_endpoint().replica())
    }

    /// Whether `refused` is for lack of room, and tombstones may be collected now to make some.
    pub(super) fn should_collect_early(&self, now: Time, refused: &WriteError) -> bool {
        let is_full = matches!(refused, WriteError::TooManyKeys { .. } | WriteError::TooManyBytes { .. });
        is_full && self.tombstone_collector.can_collect_early(now.moment, 10 * self.config.interval)
    }

    /// When the next value expires.
    pub(super) fn next_expiry(&self) -> Moment {
        self.cluster.next_expiry().min(self.owner.persistence.next_expiry())
    }
}
