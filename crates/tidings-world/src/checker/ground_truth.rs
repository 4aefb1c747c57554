//! The checker's ground truth: every write of each owner in each incarnation, and the times at which the
//! owner was running.
//!
//! The simulator reports boots, crashes, pauses and writes here, and the other checks compare replicas with
//! this history. This module also checks each node's own state: every version identifies one write (promise
//! S3), the state holds only the node's own writes (S6), and generations and acknowledged writes survive a
//! restart (S9).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tidings_core::internal::{HeartbeatState, Replica, SimulatorHooks};
use tidings_core::{
    Entry, Generation, Gossiper, Heartbeat, Key, Lifetime, Moment, NodeId, NodeName, Value, Version,
};

use super::change_requests::{ACK_KEY_PREFIX, RequestedChangeCounts};
use super::own_counters::PeerClaimsAboutNode;
use super::{Checker, NodeObservations, Promise, WriteBatch};
use crate::sim_node::{NodeIndex, SimNode};

/// The true history of one node name, across all processes and incarnations that have used the name.
#[derive(Debug)]
pub(super) struct OwnerHistory {
    pub name: NodeName,
    pub cluster: String,
    pub incarnations: BTreeMap<Generation, IncarnationHistory>,
    /// Every write that the owner accepted in any incarnation, even if it was never saved. Any of them may be
    /// on its disk.
    accepted_writes: BTreeSet<(Version, Key, Option<Value>)>,
    /// The changes to this owner's keys that other nodes have requested.
    pub requested_changes: BTreeMap<(Key, Option<Value>), RequestedChangeCounts>,
    /// The simulated nodes that currently run under this name.
    pub running_processes: BTreeSet<NodeIndex>,
    /// The highest number of processes that have run under this name at the same time.
    pub max_concurrent_processes: u32,
    /// When a process with this name last booted.
    pub up_since: Moment,
    /// When a process with this name was last down, paused or slowed down.
    pub last_unavailable_at: Option<Moment>,
}

/// The true history of the writes and heartbeats of one incarnation of an owner.
#[derive(Debug, Clone, Default)]
pub(super) struct IncarnationHistory {
    /// All writes of this incarnation, including those inherited from earlier incarnations. `None` is a
    /// delete.
    pub writes: BTreeMap<(Version, Key), Option<Value>>,
    /// The newest write of each key.
    pub latest_writes: BTreeMap<Key, (Version, Option<Value>)>,
    pub max_version: Version,
    /// The version that this incarnation had reached before it first gossiped.
    pub initial_version: Version,
    /// The version up to which the checker has scanned the owner's state for writes that bypassed
    /// [`Checker::on_write`], such as those that other nodes requested.
    scanned_up_to_version: Version,
    /// The highest heartbeat that this incarnation reached.
    pub max_heartbeat: Heartbeat,
    pub last_heartbeat_at: Moment,
    /// The writes whose values are ephemeral or have a time to live.
    expiring_values: BTreeMap<(Version, Key), ExpiringValue>,
    /// Whether this incarnation ended by leaving the cluster.
    has_departed: bool,
    /// The writes that the owner has accepted but not made visible yet, in version order.
    pub(super) staged_writes: VecDeque<StagedWrite>,
    /// The versions of the writes that other nodes may see before the owner has saved them. Some of these
    /// writes are never saved.
    versions_visible_before_save: BTreeSet<Version>,
}

/// A write that the owner has accepted but not made visible yet.
#[derive(Debug, Clone)]
pub(super) struct StagedWrite {
    pub version: Version,
    /// When the owner accepted the write.
    pub accepted_at: Moment,
    pub write: WriteBatch,
    /// Whether the write may become visible before it is saved.
    pub bypasses_disk: bool,
}

/// The expiry of a value that is ephemeral or has a time to live.
#[derive(Debug, Clone, Copy)]
struct ExpiringValue {
    /// When the value expires at its owner, or [`Moment::NEVER`] if it has no time to live.
    expires_at: Moment,
    /// How much earlier the value may expire at other nodes, because clocks differ by up to 2% and each relay
    /// rounds the remaining time.
    expiry_tolerance: Duration,
    is_ephemeral: bool,
}

impl ExpiringValue {
    fn new(now: Moment, lifetime: Lifetime) -> Self {
        let Lifetime { ttl, is_ephemeral } = lifetime;
        let expires_at = ttl.map_or(Moment::NEVER, |ttl| now + ttl);
        Self {
            expires_at,
            expiry_tolerance: ttl.unwrap_or_default() / 32 + Duration::from_millis(10),
            is_ephemeral,
        }
    }
}

impl IncarnationHistory {
    /// Creates the history of an incarnation that starts at `now` with the entries of `replica`. `local_now`
    /// is the same instant on the owner's clock.
    fn from_replica(replica: &Replica, now: Moment, local_now: Moment) -> Self {
        let max_version = replica.max_version();
        let mut incarnation = Self {
            max_version,
            initial_version: max_version,
            scanned_up_to_version: max_version,
            ..Self::default()
        };
        for (key, Entry { value, version, expires, is_ephemeral }) in replica.entries() {
            let ttl = (*expires != Moment::NEVER).then(|| expires.since(local_now));
            incarnation.record_write(*version, key.clone(), value.clone());
            incarnation.record_lifetime(now, *version, key, Lifetime { ttl, is_ephemeral: *is_ephemeral });
        }
        incarnation
    }

    fn record_write(&mut self, version: Version, key: Key, value: Option<Value>) {
        self.latest_writes.insert(key.clone(), (version, value.clone()));
        self.writes.insert((version, key), value);
    }

    /// Records that the value written to `key` at `version` has `lifetime`, starting at `now`.
    fn record_lifetime(&mut self, now: Moment, version: Version, key: &Key, lifetime: Lifetime) {
        if lifetime != Lifetime::default() {
            self.expiring_values.insert((version, key.clone()), ExpiringValue::new(now, lifetime));
        }
    }

    /// Returns whether the value written to `key` at `version` may be gone by now: either its TTL may have
    /// run out, or it was ephemeral and its owner has left.
    pub(super) fn may_have_expired(&self, now: Moment, version: Version, key: &Key) -> bool {
        self.expiring_values.get(&(version, key.clone())).is_some_and(|expiring| {
            now + expiring.expiry_tolerance >= expiring.expires_at
                || expiring.is_ephemeral && self.has_departed
        })
    }

    /// Returns how long ago the value written to `key` at `version` expired at its owner, or zero if it has
    /// not expired.
    pub(super) fn time_since_expiry(&self, now: Moment, version: Version, key: &Key) -> Duration {
        self.expiring_values
            .get(&(version, key.clone()))
            .map_or(Duration::ZERO, |expiring| now.since(expiring.expires_at))
    }

    pub(super) fn is_ephemeral(&self, version: Version, key: &Key) -> bool {
        self.expiring_values.get(&(version, key.clone())).is_some_and(|expiring| expiring.is_ephemeral)
    }

    /// Returns whether `entry` holds `written_value`, or is the tombstone that the value left when it
    /// expired.
    pub(super) fn entry_matches_write(
        &self,
        now: Moment,
        key: &Key,
        entry: &Entry,
        written_value: &Option<Value>,
    ) -> bool {
        *written_value == entry.value
            || entry.value.is_none() && self.may_have_expired(now, entry.version, key)
    }

    /// Returns whether an up-to-date replica may have no entry for `key`, because the key's tombstone may
    /// have been garbage collected. Tombstones were collected up to `gc_version`.
    pub(super) fn may_have_collected_tombstone(&self, now: Moment, key: &Key, gc_version: Version) -> bool {
        self.latest_writes.get(key).is_none_or(|(version, value)| {
            *version <= gc_version && (value.is_none() || self.may_have_expired(now, *version, key))
        })
    }

    /// Returns whether every version after `from`, up to and including `to`, was a publication to a topic.
    pub(super) fn has_only_publications_between(&self, from: Version, to: Version) -> bool {
        let smallest_key = Key::new(" ").expect("a single space is the smallest valid key");
        let later_writes = self.writes.range((Version(from.0 + 1), smallest_key)..);
        let mut versions = BTreeSet::new();
        for ((version, key), _) in later_writes.take_while(|((version, _), _)| *version <= to) {
            let prefixes = ["tidings/msg/", "tidings/topic/", "tidings/ended"];
            if !prefixes.iter().any(|prefix| key.as_str().starts_with(prefix)) {
                return false;
            }
            versions.insert(*version);
        }
        versions.len() as u64 == to.0.saturating_sub(from.0)
    }

    /// Returns whether the checker does not know yet about a write to `key` at `version`. Such a write is not
    /// in the history, is not waiting to become visible, and is newer than the last scan of the owner's
    /// state.
    pub(super) fn is_unrecorded_write(&self, version: Version, key: &Key) -> bool {
        version > self.scanned_up_to_version
            && !self.writes.contains_key(&(version, key.clone()))
            && self.staged_writes.iter().all(|staged| staged.version != version)
    }

    /// Returns whether any recorded write already has `version`.
    ///
    /// The entries that store the outcomes of change requests are ignored. The owner writes an outcome under
    /// the same version as the change that it grants, so a change that was applied more often than requested
    /// would otherwise look like a reused version.
    fn is_version_used(&self, version: Version) -> bool {
        let uses_version = |(written_version, key): &(Version, Key)| {
            *written_version == version && !key.as_str().starts_with(ACK_KEY_PREFIX)
        };
        version <= self.max_version && self.writes.keys().any(uses_version)
    }

    /// Returns the version of the newest durable write that was acknowledged to the application. Reserved
    /// keys are ignored, because some of them, such as the key that announces a graceful leave, are never
    /// saved.
    fn last_acknowledged_version(&self) -> Option<Version> {
        let durable_user_writes = self.latest_writes.iter().filter(|(key, (version, _))| {
            let is_durable =
                !self.is_ephemeral(*version, key) && !self.versions_visible_before_save.contains(version);
            is_durable && !key.as_str().starts_with(Key::RESERVED_PREFIX)
        });
        durable_user_writes.map(|(_, (version, _))| *version).max()
    }

    /// Accounts for the version number that garbage collection of tombstones uses up, if the owner collected
    /// tombstones before reaching `max_version`. The owner may have left the cluster afterwards, which uses
    /// up one more version.
    fn record_tombstone_gc(&mut self, max_version: Version, replica: &Replica) {
        let has_departed = replica.entry(DEPARTED_KEY).is_some_and(|entry| entry.version == max_version);
        if self.max_version > Version(0)
            && self.max_version.0 + u64::from(has_departed) < max_version.0
            && replica.gc_version() == self.max_version
        {
            // While the disk is slow or failing, the owner leaves 1,024 versions free below a collection that
            // waits for the disk. Writes that bypass the disk use at most half of them.
            let skipped_versions = max_version.0 - self.max_version.0 >= 512;
            self.max_version = Version(if skipped_versions {
                max_version.0 - u64::from(has_departed)
            } else {
                self.max_version.0 + 1
            });
        }
    }

    /// Turns this history into that of the owner's next generation, whose initial state is `replica`. Deleted
    /// and expired keys that `replica` lacks are dropped: no peer holds the new generation yet, so it needs
    /// no tombstones.
    fn reset_for_new_generation(&mut self, now: Moment, replica: &Replica) {
        self.max_heartbeat = Heartbeat(0);
        // The node may have collected its tombstones just before, which consumes a version.
        let max_version = replica.max_version();
        self.initial_version = max_version;
        let has_written = replica.entries().any(|(_, entry)| entry.version == max_version);
        if self.max_version > Version(0) && self.max_version.0 + 1 == max_version.0 && !has_written {
            self.max_version = max_version;
        }
        let mut latest_writes = std::mem::take(&mut self.latest_writes);
        latest_writes.retain(|key, (version, value)| {
            let may_be_gone = value.is_none() || self.may_have_expired(now, *version, key);
            !may_be_gone || replica.entry(key.as_str()).is_some()
        });
        self.latest_writes = latest_writes;
    }

    /// Moves all staged writes up to `version` into the history, because they have become visible.
    fn commit_staged_writes(&mut self, version: Version) {
        while self.staged_writes.front().is_some_and(|staged| staged.version <= version) {
            let Some(StagedWrite { version, accepted_at, write: (changes, lifetime), .. }) =
                self.staged_writes.pop_front()
            else {
                return;
            };
            for (key, value) in changes {
                self.record_lifetime(accepted_at, version, &key, lifetime);
                self.record_write(version, key, value);
            }
            self.max_version = version;
        }
    }
}

impl OwnerHistory {
    /// Ends the incarnation that was last observed at `last_heartbeat`, and returns a copy of its history.
    /// The recorded highest heartbeat allows for one more increment, because the process may have started and
    /// sent another round in the same step.
    fn end_incarnation(&mut self, last_heartbeat: HeartbeatState) -> IncarnationHistory {
        let Some(incarnation) = self.incarnations.get_mut(&last_heartbeat.generation) else {
            return IncarnationHistory::default();
        };
        incarnation.max_heartbeat = incarnation.max_heartbeat.max(Heartbeat(last_heartbeat.heartbeat.0 + 1));
        incarnation.clone()
    }

    fn new(name: NodeName, cluster: String, now: Moment) -> Self {
        Self {
            name,
            cluster,
            incarnations: BTreeMap::new(),
            accepted_writes: BTreeSet::new(),
            requested_changes: BTreeMap::new(),
            running_processes: BTreeSet::new(),
            max_concurrent_processes: 1,
            up_since: now,
            last_unavailable_at: None,
        }
    }

    /// Adds to the history of `generation` the writes that the owner's `replica` holds but that the simulator
    /// never reported to the checker. Only writes with a known cause are added, such as those that other
    /// nodes requested. `local_now` is the instant `now` on the owner's clock.
    fn record_writes_from_replica(
        &mut self,
        generation: Generation,
        replica: &Replica,
        now: Moment,
        local_now: Moment,
    ) {
        let Some(mut incarnation) = self.incarnations.remove(&generation) else { return };
        let is_new = |(_, entry): &(&Key, &Entry)| entry.version > incarnation.scanned_up_to_version;
        // A departure also ends the incarnation, so `check_own_state` records it instead. An earlier
        // incarnation may have ended with an identical write.
        let is_unreported = |(key, entry): &(&Key, &Entry)| {
            key.as_str() != DEPARTED_KEY && !incarnation.writes.contains_key(&(entry.version, (*key).clone()))
        };
        let unreported_entries: Vec<_> = replica.entries().filter(is_new).filter(is_unreported).collect();
        for (key, Entry { value, version, expires, is_ephemeral }) in unreported_entries {
            if self.accept_write_if_legitimate(replica, *version, key, value.as_ref()) {
                incarnation.record_write(*version, key.clone(), value.clone());
                let ttl = (*expires != Moment::NEVER).then(|| expires.since(local_now));
                incarnation.record_lifetime(
                    now,
                    *version,
                    key,
                    Lifetime { ttl, is_ephemeral: *is_ephemeral },
                );
                if ttl.is_some() {
                    self.accepted_writes.insert((*version, key.clone(), None));
                }
                incarnation.max_version = incarnation.max_version.max(*version);
            }
        }
        incarnation.scanned_up_to_version = incarnation.max_version;
        self.incarnations.insert(generation, incarnation);
    }

    /// Returns whether the owner deleted `key` in any incarnation.
    pub(super) fn has_deleted(&self, key: &str) -> bool {
        let is_delete_of_key = |((_, written_key), value): (&(Version, Key), &Option<Value>)| {
            written_key.as_str() == key && value.is_none()
        };
        self.incarnations.values().any(|incarnation| incarnation.writes.iter().any(is_delete_of_key))
    }

    /// Returns whether the owner's latest incarnation ended by leaving the cluster.
    pub(super) fn has_departed(&self) -> bool {
        self.incarnations.last_key_value().is_some_and(|(_, incarnation)| incarnation.has_departed)
    }

    /// Returns whether a write that was found in `replica`, but never reported by the simulator, is
    /// legitimate, and records it if so. A write is legitimate if the owner accepted it earlier, another node
    /// requested it, or the protocol itself wrote it.
    fn accept_write_if_legitimate(
        &mut self,
        replica: &Replica,
        version: Version,
        key: &Key,
        value: Option<&Value>,
    ) -> bool {
        let write = (version, key.clone(), value.cloned());
        if self.accepted_writes.contains(&write) {
            return true;
        }
        let is_protocol_key = PROTOCOL_KEY_PREFIXES.iter().any(|prefix| key.as_str().starts_with(prefix));
        (is_protocol_key || self.attribute_write_to_request(replica, version, key, value))
            && self.accepted_writes.insert(write)
    }
}

/// The reserved key that an owner writes to announce its departure.
const DEPARTED_KEY: &str = "tidings/departed";
/// The prefixes of the reserved keys that the protocol writes on an owner's behalf: change requests, their
/// outcomes, cluster-wide queries and topic messages. Queries and topic messages are not saved immediately.
const PROTOCOL_KEY_PREFIXES: [&str; 8] = [
    "tidings/req/",
    ACK_KEY_PREFIX,
    "tidings/query/",
    "tidings/shared/",
    "tidings/map/",
    "tidings/msg/",
    "tidings/topic/",
    "tidings/ended",
];

impl Checker {
    /// Starts the history of a new incarnation when a node boots, and checks that its generation and
    /// acknowledged writes survived the restart (S9).
    pub(crate) fn on_boot(&mut self, now: Moment, node_index: NodeIndex, node: &SimNode) {
        let Some(core) = &node.core else { return };
        let id = node.id;
        let generation = core.generation();
        self.ids_by_name.insert(node.name.clone(), id);
        let Some(replica) = core.replica(id) else { return };
        let previous_record = std::mem::take(self.node_observations_mut(node_index));
        let highest_sent = previous_record.highest_sent_generation;
        let previous_heartbeat = previous_record.last_checked_heartbeat;
        let has_intact_disk = node.config.durable
            && node.state_on_disk.is_some()
            && !previous_record.has_lost_disk
            && previous_heartbeat.is_some();
        let claims = PeerClaimsAboutNode::new(now);
        *self.node_observations_mut(node_index) = NodeObservations {
            node_id: Some(id),
            gossip_interval: node.config.interval,
            generation_claims: claims,
            ..NodeObservations::default()
        };
        // A node whose disk lost data cannot know which generations it has sent.
        let highest_sent = if has_intact_disk { highest_sent } else { Generation(0) };
        self.node_observations_mut(node_index).highest_sent_generation = highest_sent;
        if has_intact_disk && generation <= highest_sent {
            let description = format_args!(
                "the node started in generation {} after announcing {}",
                generation.0, highest_sent.0
            );
            self.record_violation(Promise::S9, now, node_index, description);
        }
        let has_run = self.owner_histories.contains_key(&id);
        let has_left = self.owner_history(id).is_some_and(OwnerHistory::has_departed);
        if has_run {
            self.on_publisher_restart(
                node_index,
                id,
                has_intact_disk,
                has_left,
                node.state_on_disk.is_some() && previous_record.has_lost_disk,
            );
        }
        let new_history = || OwnerHistory::new(core.name().clone(), node.config.cluster.clone(), now);
        let history = self.owner_histories.entry(id).or_insert_with(new_history);
        if !has_intact_disk {
            for change in history.requested_changes.values_mut() {
                change.reset_applied_count();
            }
        }
        let acknowledged_version = previous_heartbeat.and_then(|heartbeat| {
            history.incarnations.get(&heartbeat.generation)?.last_acknowledged_version()
        });
        let unexplained_entry = replica.entries().find(|(key, entry)| {
            !history.accept_write_if_legitimate(replica, entry.version, key, entry.value.as_ref())
        });
        let unexplained_key = unexplained_entry.map(|(key, _)| key.clone());
        history.up_since = now;
        history.last_unavailable_at = Some(now);
        history.running_processes.insert(node_index);
        history.max_concurrent_processes = history
            .max_concurrent_processes
            .max(u32::try_from(history.running_processes.len()).unwrap_or(u32::MAX));
        history.incarnations.insert(
            generation,
            IncarnationHistory::from_replica(replica, now, node.local_monotonic_time(now)),
        );
        let max_version = replica.max_version();
        if let Some(key) = unexplained_key {
            let description = format_args!("the node started with the key {key}, which it never wrote");
            self.record_violation(Promise::S9, now, node_index, description);
        }
        if has_intact_disk
            && let Some(acknowledged) = acknowledged_version
            && max_version < acknowledged
        {
            let description = format_args!(
                "the node restarted at version {} after acknowledging {}",
                max_version.0, acknowledged.0
            );
            self.record_violation(Promise::S9, now, node_index, description);
        }
        self.node_observations_mut(node_index).needs_own_state_check = true;
        self.init_own_state_from_events(node_index, replica);
    }

    pub(crate) fn on_crash(&mut self, now: Moment, node_index: NodeIndex) {
        self.exempt_from_propagation_deadlines(node_index);
        let own_id = self.node_observations_mut(node_index).node_id;
        if let Some(history) = own_id.and_then(|own_id| self.owner_histories.get_mut(&own_id)) {
            history.running_processes.remove(&node_index);
            history.last_unavailable_at = Some(now);
        }
    }

    /// Records that a node's disk has lost data or was rolled back to an older state.
    pub(crate) fn on_disk_loss(&mut self, node_index: NodeIndex) {
        self.node_observations_mut(node_index).has_lost_disk = true;
    }

    /// Records that a node has accepted `write` as `version`. No peer can have seen the write yet.
    /// `is_announced` means that the write becomes visible without waiting for the disk, even if it is
    /// durable.
    pub(crate) fn on_write(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        version: Version,
        write: WriteBatch,
        is_announced: bool,
    ) {
        let (Some(own_id), Some(own_heartbeat)) = (
            self.node_observations_mut(node_index).node_id,
            self.node_observations_mut(node_index).last_checked_heartbeat,
        ) else {
            return;
        };
        self.node_observations_mut(node_index).needs_own_state_check = true;
        self.set_propagation_deadline(now, own_id, version);
        let Some(history) = self.owner_histories.get_mut(&own_id) else { return };
        let (changes, Lifetime { ttl, is_ephemeral }) = &write;
        // An ephemeral value is never on disk, and an expired value is saved as a tombstone.
        let to_accepted_write = |(key, value): &(Key, Option<Value>)| (version, key.clone(), value.clone());
        if !is_ephemeral {
            history.accepted_writes.extend(changes.iter().map(to_accepted_write));
        }
        if ttl.is_some() || *is_ephemeral {
            history.accepted_writes.extend(changes.iter().map(|(key, _)| (version, key.clone(), None)));
        }
        if let Some(incarnation) = history.incarnations.get_mut(&own_heartbeat.generation) {
            let may_bypass_disk = incarnation.can_bypass_disk(&write, is_announced);
            let bypasses_disk =
                may_bypass_disk && (is_announced || !incarnation.deletes_expired_value(now, &write));
            if is_announced || may_bypass_disk {
                incarnation.versions_visible_before_save.insert(version);
            }
            let position = incarnation.staged_writes.partition_point(|staged| staged.version < version);
            incarnation
                .staged_writes
                .insert(position, StagedWrite { version, accepted_at: now, write, bypasses_disk });
        }
    }

    /// Records that writes waiting for a slow disk were assigned new versions. `new_versions` maps each old
    /// version to its new one.
    pub(crate) fn on_write_versions_reassigned(
        &mut self,
        node_index: NodeIndex,
        new_versions: &BTreeMap<Version, Version>,
    ) {
        let record = self.node_observations_mut(node_index);
        let (Some(own_id), Some(own_heartbeat)) = (record.node_id, record.last_checked_heartbeat) else {
            return;
        };
        let Some(history) = self.owner_histories.get_mut(&own_id) else { return };
        let Some(incarnation) = history.incarnations.get_mut(&own_heartbeat.generation) else { return };
        for staged in &mut incarnation.staged_writes {
            let Some(version) = new_versions.get(&staged.version) else { continue };
            staged.version = *version;
            let (changes, lifetime) = &staged.write;
            let to_accepted_write =
                |(key, value): &(Key, Option<Value>)| (*version, key.clone(), value.clone());
            if !lifetime.is_ephemeral {
                history.accepted_writes.extend(changes.iter().map(to_accepted_write));
            }
            history.accepted_writes.extend(changes.iter().map(|(key, _)| (*version, key.clone(), None)));
        }
        incarnation.staged_writes.make_contiguous().sort_by_key(|staged| staged.version);
        if !new_versions.is_empty() {
            self.increment_coverage_counter("writes that made room");
        }
    }

    /// Records that a save failed, which discards the staged writes that were waiting for the disk.
    pub(crate) fn on_save_failed(&mut self, node_index: NodeIndex) {
        self.topic_oracle.on_disk_failure(node_index);
        let record = self.node_observations_mut(node_index);
        let (Some(own_id), Some(own_heartbeat)) = (record.node_id, record.last_checked_heartbeat) else {
            return;
        };
        if let Some(incarnation) = self
            .owner_histories
            .get_mut(&own_id)
            .and_then(|history| history.incarnations.get_mut(&own_heartbeat.generation))
        {
            incarnation.staged_writes.retain(|staged| staged.bypasses_disk);
        }
    }

    pub(crate) fn on_leave(&mut self, node_index: NodeIndex) {
        self.node_observations_mut(node_index).is_leaving = true;
    }

    /// Returns whether another process with the same name runs in `generation`. This happens if two processes
    /// start in the same millisecond, and peers cannot tell them apart until one yields the name.
    fn has_process_sharing_generation(
        &self,
        node_index: NodeIndex,
        id: NodeId,
        generation: Generation,
    ) -> bool {
        let process_heartbeat = |process: &NodeIndex| {
            self.node_observations.get(process.0).and_then(|record| record.last_checked_heartbeat)
        };
        let shares_generation = |process: &NodeIndex| {
            *process != node_index
                && process_heartbeat(process).is_some_and(|heartbeat| heartbeat.generation == generation)
        };
        self.owner_histories
            .get(&id)
            .is_some_and(|history| history.running_processes.iter().any(shares_generation))
    }

    /// Checks that a node's own state contains exactly what the node wrote (S6), and that each write has its
    /// own version (S3).
    pub(super) fn check_own_state(
        &mut self,
        now: Moment,
        local_now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
    ) {
        let heartbeat = HeartbeatState { generation: core.generation(), heartbeat: core.heartbeat() };
        let max_version = core.own_version();
        let record = self.node_observations_mut(node_index);
        // Most steps do not change the node's own state.
        let is_unchanged = record.last_checked_heartbeat == Some(heartbeat)
            && record.own_max_version == max_version
            && !record.needs_own_state_check;
        if is_unchanged {
            return;
        }
        let Some(id) = record.node_id else { return };
        let previous_heartbeat = record.last_checked_heartbeat.replace(heartbeat);
        let was_dirty = record.needs_own_state_check;
        let is_leaving = record.is_leaving;
        record.needs_own_state_check = false;
        record.own_max_version = max_version;
        let previous_heartbeat = previous_heartbeat.unwrap_or(heartbeat);
        self.check_heartbeat_and_generation(now, node_index, previous_heartbeat, heartbeat);
        let Some(history) = self.owner_histories.get_mut(&id) else { return };
        let is_new_incarnation = previous_heartbeat.generation != heartbeat.generation;
        if is_new_incarnation {
            let mut incarnation = history.end_incarnation(previous_heartbeat);
            incarnation.commit_staged_writes(max_version);
            if let Some(replica) = core.replica(id) {
                incarnation.reset_for_new_generation(now, replica);
            }
            // A node without saved state may reuse the generation of an earlier incarnation that not all
            // peers knew of.
            let earlier_max_heartbeat = history
                .incarnations
                .get(&heartbeat.generation)
                .map_or(Heartbeat(0), |incarnation| incarnation.max_heartbeat);
            incarnation.max_heartbeat = incarnation.max_heartbeat.max(earlier_max_heartbeat);
            history.incarnations.insert(heartbeat.generation, incarnation);
            self.on_generation_change(id);
            if heartbeat.generation < previous_heartbeat.generation {
                // The node fell back to a lower generation, because its peers refused the higher one as
                // implausible (G3).
                self.node_observations_mut(node_index).highest_sent_generation = heartbeat.generation;
                self.increment_coverage_counter("generations given up");
            } else {
                self.increment_coverage_counter("refutations");
            }
            self.node_observations_mut(node_index).needs_own_state_check = true;
            self.check_own_state(now, local_now, node_index, core);
            return;
        }
        if self.has_process_sharing_generation(node_index, id, heartbeat.generation) {
            return;
        }
        let Some(history) = self.owner_histories.get_mut(&id) else { return };
        let Some(incarnation) = history.incarnations.get_mut(&heartbeat.generation) else { return };
        if heartbeat.heartbeat > incarnation.max_heartbeat {
            incarnation.max_heartbeat = heartbeat.heartbeat;
            incarnation.last_heartbeat_at = now;
        }
        if !core.has_started() && core.name_conflict().is_none() {
            incarnation.initial_version = max_version;
        }
        if max_version == incarnation.max_version && !was_dirty {
            return;
        }
        let Some(replica) = core.replica(id) else { return };
        incarnation.commit_staged_writes(max_version);
        history.record_writes_from_replica(heartbeat.generation, replica, now, local_now);
        let Some(incarnation) = history.incarnations.get_mut(&heartbeat.generation) else { return };
        incarnation.record_tombstone_gc(max_version, replica);
        if is_leaving && incarnation.max_version.0 + 1 == max_version.0 {
            let key = Key::new(DEPARTED_KEY).expect("the departure key is valid");
            history.accepted_writes.insert((max_version, key.clone(), Some(Value::from(b""))));
            incarnation.record_write(max_version, key, Some(Value::from(b"")));
            incarnation.max_version = max_version;
            incarnation.has_departed = true;
        }
        if let Some((promise, description)) = find_own_state_violation(incarnation, now, replica, max_version)
        {
            self.record_violation(promise, now, node_index, format_args!("{description}"));
        }
    }

    pub(super) fn owner_history(&self, id: NodeId) -> Option<&OwnerHistory> {
        self.owner_histories.get(&id)
    }
}

/// Compares a node's own `replica`, which is at `max_version`, with the history of its `incarnation`. Returns
/// the violated promise with a description, or `None` if they agree.
fn find_own_state_violation(
    incarnation: &IncarnationHistory,
    now: Moment,
    replica: &Replica,
    max_version: Version,
) -> Option<(Promise, String)> {
    let mismatch = replica.entries().find(|(key, entry)| {
        let matches_write = |written_value| incarnation.entry_matches_write(now, key, entry, written_value);
        !incarnation.latest_writes.get(*key).is_some_and(|(written_version, written_value)| {
            *written_version == entry.version && matches_write(written_value)
        })
    });
    let mismatch = mismatch.map(|(key, entry)| (key.clone(), entry.version));
    let gc_version = replica.gc_version();
    let is_held = |key: &Key| replica.entry(key.as_str()).is_some();
    let is_key_missing = incarnation
        .latest_writes
        .keys()
        .any(|key| !is_held(key) && !incarnation.may_have_collected_tombstone(now, key, gc_version));
    let is_reused = mismatch.as_ref().is_some_and(|(_, version)| incarnation.is_version_used(*version));
    let expected_version = incarnation.max_version;
    if is_reused && let Some((key, version)) = mismatch {
        Some((
            Promise::S3,
            format!(
                "the node shows its own key {key} at version {}, but that version belongs to a different write",
                version.0
            ),
        ))
    } else if let Some((key, version)) = mismatch {
        let description =
            format!("the node stores its own key {key} at version {}, which it never wrote", version.0);
        Some((Promise::S6, description))
    } else if is_key_missing || max_version != expected_version {
        let description = format!(
            "the node's own state is at version {}, but it has only written up to version {}",
            max_version.0, expected_version.0
        );
        Some((Promise::S6, description))
    } else {
        None
    }
}
