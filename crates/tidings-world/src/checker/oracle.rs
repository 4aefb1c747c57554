//! What each owner wrote in each of its incarnations, and when it ran.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tidings_core::{
    Entry, Generation, Gossiper, Heartbeat, HeartbeatState, Key, Lifetime, Moment, NodeId, NodeName, Replica,
    Value, Version,
};

use super::generation_claims::GenerationClaims;
use super::requests::{ACK_KEY_PREFIX, RequestedChange};
use super::{Checker, NodeRecord, Promise, WriteBatch};
use crate::node::{NodeIndex, SimNode};

/// All that the checker knows of one name, whichever processes have it.
#[derive(Debug)]
pub(super) struct OwnerHistory {
    pub name: NodeName,
    pub cluster: String,
    pub incarnations: BTreeMap<Generation, IncarnationHistory>,
    /// All writes that were ever accepted, in any life, even if they were not saved. A disk may hold each of them.
    accepted_writes: BTreeSet<(Version, Key, Option<Value>)>,
    /// The changes that other nodes asked it for.
    pub requested_changes: BTreeMap<(Key, Option<Value>), RequestedChange>,
    /// The machines that run under this name, and the highest number that did so at once.
    pub running_processes: BTreeSet<NodeIndex>,
    pub max_concurrent_processes: u32,
    /// When it last began to run, and when it was last down, paused or slow.
    pub up_since: Moment,
    pub last_unavailable_at: Option<Moment>,
}

/// One life of an owner.
#[derive(Debug, Clone, Default)]
pub(super) struct IncarnationHistory {
    /// All writes, including those of earlier lives that it began with.
    pub writes: BTreeMap<(Version, Key), Option<Value>>,
    /// The newest write of each key.
    pub latest_writes: BTreeMap<Key, (Version, Option<Value>)>,
    pub max_version: Version,
    /// Up to which version the checker has looked for writes that it was not told of.
    scanned_version: Version,
    /// The highest heartbeat that it reached.
    pub max_heartbeat: Heartbeat,
    /// The values that end by themselves.
    expiring_values: BTreeMap<(Version, Key), ExpiringValue>,
    /// Whether it ended with a departure.
    has_departed: bool,
    /// Writes that were accepted and do not show yet, by their versions.
    pub(super) staged_writes: VecDeque<StagedWrite>,
    /// The versions of writes that show before they are saved, if they are saved at all.
    announced_versions: BTreeSet<Version>,
}

/// A write that was accepted.
#[derive(Debug, Clone)]
pub(super) struct StagedWrite {
    pub version: Version,
    /// When it was accepted.
    pub accepted_at: Moment,
    pub write: WriteBatch,
    /// Whether it need not wait for the disk.
    pub bypasses_disk: bool,
}

/// A value that ends by itself.
#[derive(Debug, Clone, Copy)]
struct ExpiringValue {
    /// When it expires for its owner. [`Moment::NEVER`] if it does not expire.
    expires_at: Moment,
    /// How much sooner it may expire for other nodes. Clocks differ by two hundredths at most, and each relay rounds.
    expiry_tolerance: Duration,
    is_ephemeral: bool,
}

impl ExpiringValue {
    fn new(now: Moment, lifetime: Lifetime) -> Self {
        let Lifetime { ttl, is_ephemeral } = lifetime;
        let expires = ttl.map_or(Moment::NEVER, |ttl| now + ttl);
        Self {
            expires_at: expires,
            expiry_tolerance: ttl.unwrap_or_default() / 32 + Duration::from_millis(10),
            is_ephemeral,
        }
    }
}

impl IncarnationHistory {
    /// A life that begins at `now` with the entries of `replica`. The owner's clock shows `shown`.
    fn from_replica(replica: &Replica, now: Moment, shown: Moment) -> Self {
        let max = replica.max_version();
        let mut life = Self { max_version: max, scanned_version: max, ..Self::default() };
        for (key, Entry { value, version, expires, is_ephemeral }) in replica.entries() {
            let ttl = (*expires != Moment::NEVER).then(|| expires.since(shown));
            life.record_write(*version, key.clone(), value.clone());
            life.record_lifetime(now, *version, key, Lifetime { ttl, is_ephemeral: *is_ephemeral });
        }
        life
    }

    fn record_write(&mut self, version: Version, key: Key, value: Option<Value>) {
        self.latest_writes.insert(key.clone(), (version, value.clone()));
        self.writes.insert((version, key), value);
    }

    /// The value that was written as `version` has a lifetime, which begins at `now`.
    fn record_lifetime(&mut self, now: Moment, version: Version, key: &Key, lifetime: Lifetime) {
        if lifetime != Lifetime::default() {
            self.expiring_values.insert((version, key.clone()), ExpiringValue::new(now, lifetime));
        }
    }

    /// Whether the value that was written as `version` may have ended by itself.
    pub(super) fn may_have_expired(&self, now: Moment, version: Version, key: &Key) -> bool {
        self.expiring_values.get(&(version, key.clone())).is_some_and(|mortal| {
            now + mortal.expiry_tolerance >= mortal.expires_at || mortal.is_ephemeral && self.has_departed
        })
    }

    /// How long ago the value that was written as `version` expired for its owner.
    pub(super) fn time_since_expiry(&self, now: Moment, version: Version, key: &Key) -> Duration {
        self.expiring_values
            .get(&(version, key.clone()))
            .map_or(Duration::ZERO, |mortal| now.since(mortal.expires_at))
    }

    pub(super) fn is_ephemeral(&self, version: Version, key: &Key) -> bool {
        self.expiring_values.get(&(version, key.clone())).is_some_and(|mortal| mortal.is_ephemeral)
    }

    /// Whether `entry` is the write itself, or the tombstone that is left of a value that ended by itself.
    pub(super) fn entry_matches_write(
        &self,
        now: Moment,
        key: &Key,
        entry: &Entry,
        written: &Option<Value>,
    ) -> bool {
        *written == entry.value || entry.value.is_none() && self.may_have_expired(now, entry.version, key)
    }

    /// Whether a replica may lack `key` although it knows the newest write of it, because tombstones were collected up
    /// to `gc`.
    pub(super) fn may_be_collected(&self, now: Moment, key: &Key, gc: Version) -> bool {
        self.latest_writes.get(key).is_none_or(|(version, value)| {
            *version <= gc && (value.is_none() || self.may_have_expired(now, *version, key))
        })
    }

    /// Whether all versions after `from`, up to `to`, were publications.
    pub(super) fn has_only_publications_between(&self, from: Version, to: Version) -> bool {
        let first = Key::new(" ").expect("the least key");
        let after = self.writes.range((Version(from.0 + 1), first)..).take_while(|((at, _), _)| *at <= to);
        let mut versions = BTreeSet::new();
        let mut all = after.map(|((at, key), _)| {
            versions.insert(*at);
            ["tidings/msg/", "tidings/topic/", "tidings/ended"].iter().any(|of| key.as_str().starts_with(of))
        });
        all.all(|published| published) && versions.len() as u64 == to.0.saturating_sub(from.0)
    }

    /// Whether the checker was not told yet that `key` was written as `version`.
    pub(super) fn is_unreported_write(&self, version: Version, key: &Key) -> bool {
        version > self.scanned_version
            && !self.writes.contains_key(&(version, key.clone()))
            && self.staged_writes.iter().all(|staged| staged.version != version)
    }

    /// Whether something was written as `version`. An answer to a request does not count: it has the same version as
    /// the change that was granted, perhaps too often.
    fn is_version_used(&self, version: Version) -> bool {
        let is_it = |(v, key): &(Version, Key)| *v == version && !key.as_str().starts_with(ACK_KEY_PREFIX);
        version <= self.max_version && self.writes.keys().any(is_it)
    }

    /// The newest write that a user was told of and that has to last. Keys of the protocol do not count: a departure, for
    /// example, is never saved.
    fn last_acknowledged_version(&self) -> Option<Version> {
        let by_users = self.latest_writes.iter().filter(|(key, (version, _))| {
            let lasts = !self.is_ephemeral(*version, key) && !self.announced_versions.contains(version);
            lasts && !key.as_str().starts_with(Key::RESERVED_PREFIX)
        });
        by_users.map(|(_, (version, _))| *version).max()
    }

    /// Counts the version that a collection of tombstones takes, if the node made one on its way to `max`. It may have
    /// left after that, which takes another one.
    fn record_tombstone_gc(&mut self, max: Version, replica: &Replica) {
        if self.max_version > Version(0) && self.max_version < max && replica.gc_version() == self.max_version
        {
            let departs = replica.entry(DEPARTED_KEY).is_some_and(|entry| entry.version == max);
            // A disk in trouble leaves 1,024 versions free beneath a collection that waits for it. What need not wait takes
            // half of them at most.
            let is_far = max.0 - self.max_version.0 >= 512;
            self.max_version =
                Version(if is_far { max.0 - u64::from(departs) } else { self.max_version.0 + 1 });
        }
    }

    /// Goes on as another life, with what `replica` has of it. No node holds anything of the new life yet, so it needs
    /// no tombstones.
    fn reset_for_new_generation(&mut self, now: Moment, replica: &Replica) {
        self.max_heartbeat = Heartbeat(0);
        // The node may have collected its tombstones just before, which takes a version.
        let max = replica.max_version();
        let has_written = replica.entries().any(|(_, entry)| entry.version == max);
        if self.max_version > Version(0) && self.max_version.0 + 1 == max.0 && !has_written {
            self.max_version = max;
        }
        let mut newest = std::mem::take(&mut self.latest_writes);
        newest.retain(|key, (version, value)| {
            let may_be_gone = value.is_none() || self.may_have_expired(now, *version, key);
            !may_be_gone || replica.entry(key.as_str()).is_some()
        });
        self.latest_writes = newest;
    }

    /// Lets all writes up to `version` show.
    fn commit_staged_writes(&mut self, version: Version) {
        while self.staged_writes.front().is_some_and(|staged| staged.version <= version) {
            let Some(StagedWrite { version, accepted_at: at, write: (write, lifetime), .. }) =
                self.staged_writes.pop_front()
            else {
                return;
            };
            for (key, value) in write {
                self.record_lifetime(at, version, &key, lifetime);
                self.record_write(version, key, value);
            }
            self.max_version = version;
        }
    }
}

impl OwnerHistory {
    /// A process is no longer in the life that it was in at `last`. Returns that life. The process may have begun one more round
    /// in the same call, and told of it.
    fn end_incarnation(&mut self, last: HeartbeatState) -> IncarnationHistory {
        let Some(life) = self.incarnations.get_mut(&last.generation) else {
            return IncarnationHistory::default();
        };
        life.max_heartbeat = life.max_heartbeat.max(Heartbeat(last.heartbeat.0 + 1));
        life.clone()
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

    /// Adds writes to the life of `generation` that its `replica` shows, if the checker was not told of them and can
    /// explain them. The owner's clock shows `shown` at `now`.
    fn record_unreported_writes(
        &mut self,
        generation: Generation,
        replica: &Replica,
        now: Moment,
        shown: Moment,
    ) {
        let Some(mut life) = self.incarnations.remove(&generation) else { return };
        let is_new = |(_, entry): &(&Key, &Entry)| entry.version > life.scanned_version;
        // A departure also ends the life, so it is not added here. An earlier life may have ended by the same write.
        let is_untold = |(key, entry): &(&Key, &Entry)| {
            key.as_str() != DEPARTED_KEY && !life.writes.contains_key(&(entry.version, (*key).clone()))
        };
        let untold: Vec<_> = replica.entries().filter(is_new).filter(is_untold).collect();
        for (key, Entry { value, version, expires, is_ephemeral }) in untold {
            if self.accept_if_legitimate(replica, *version, key, value.as_ref()) {
                life.record_write(*version, key.clone(), value.clone());
                let ttl = (*expires != Moment::NEVER).then(|| expires.since(shown));
                life.record_lifetime(now, *version, key, Lifetime { ttl, is_ephemeral: *is_ephemeral });
                if ttl.is_some() {
                    self.accepted_writes.insert((*version, key.clone(), None));
                }
                life.max_version = life.max_version.max(*version);
            }
        }
        life.scanned_version = life.max_version;
        self.incarnations.insert(generation, life);
    }

    /// Whether it ever deleted `key`.
    pub(super) fn has_deleted(&self, key: &str) -> bool {
        let is_it = |((_, k), value): (&(Version, Key), &Option<Value>)| k.as_str() == key && value.is_none();
        self.incarnations.values().any(|life| life.writes.iter().any(is_it))
    }

    /// Whether its last life ended with a departure.
    pub(super) fn has_departed(&self) -> bool {
        self.incarnations.last_key_value().is_some_and(|(_, life)| life.has_departed)
    }

    /// `replica` holds a write that the checker was not told of. Returns whether it can be explained: it was written
    /// before, other nodes asked for it, or it is the protocol's own.
    fn accept_if_legitimate(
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
        let is_known = PROTOCOL_KEY_PREFIXES.iter().any(|prefix| key.as_str().starts_with(prefix));
        (is_known || self.attribute_write_to_request(replica, version, key, value))
            && self.accepted_writes.insert(write)
    }
}

/// The key under which an owner says that it departed.
const DEPARTED_KEY: &str = "tidings/departed";
/// The prefixes of keys that an owner writes by itself: its requests, its answers to requests, its queries, and what it
/// publishes. The last two are not saved at once.
const PROTOCOL_KEY_PREFIXES: [&str; 6] =
    ["tidings/req/", ACK_KEY_PREFIX, "tidings/query/", "tidings/msg/", "tidings/topic/", "tidings/ended"];

impl Checker {
    /// A node began to run.
    pub(crate) fn on_boot(&mut self, now: Moment, place: NodeIndex, node: &SimNode) {
        let Some(core) = &node.core else { return };
        let id = node.id;
        let generation = core.generation();
        self.ids_by_name.insert(node.name.clone(), id);
        let Some(replica) = core.replica(id) else { return };
        let old = std::mem::take(self.node_record_mut(place));
        let told = old.highest_sent_generation;
        let before = old.own_heartbeat;
        let is_kept = node.config.durable && node.disk.is_some() && !old.has_lost_disk && before.is_some();
        let claims = GenerationClaims::new(now);
        *self.node_record_mut(place) =
            NodeRecord { node_id: Some(id), interval: node.config.interval, claims, ..NodeRecord::default() };
        // What a disk has lost no longer binds the node.
        let told = if is_kept { told } else { Generation(0) };
        self.node_record_mut(place).highest_sent_generation = told;
        if is_kept && generation <= told {
            let what = format_args!("boots in generation {}, and told {} before", generation.0, told.0);
            self.record_violation(Promise::S9, now, place, what);
        }
        let has_run = self.owner_histories.contains_key(&id);
        let has_left = self.owner_history(id).is_some_and(OwnerHistory::has_departed);
        if has_run {
            self.on_publisher_restart(place, id, is_kept, has_left, node.disk.is_some() && old.has_lost_disk);
        }
        let new = || OwnerHistory::new(core.name().clone(), node.config.cluster.clone(), now);
        let ghost = self.owner_histories.entry(id).or_insert_with(new);
        if !is_kept {
            ghost.requested_changes.values_mut().for_each(RequestedChange::reset_applied_count);
        }
        let acknowledged =
            before.and_then(|head| ghost.incarnations.get(&head.generation)?.last_acknowledged_version());
        let unknown = replica.entries().find(|(key, entry)| {
            !ghost.accept_if_legitimate(replica, entry.version, key, entry.value.as_ref())
        });
        let unknown = unknown.map(|(key, _)| key.clone());
        ghost.up_since = now;
        ghost.last_unavailable_at = Some(now);
        ghost.running_processes.insert(place);
        ghost.max_concurrent_processes = ghost
            .max_concurrent_processes
            .max(u32::try_from(ghost.running_processes.len()).unwrap_or(u32::MAX));
        ghost
            .incarnations
            .insert(generation, IncarnationHistory::from_replica(replica, now, node.local_moment(now)));
        let max = replica.max_version();
        if let Some(key) = unknown {
            self.record_violation(
                Promise::S9,
                now,
                place,
                format_args!("boots with {key}, which it never wrote"),
            );
        }
        if let Some(least) = acknowledged.filter(|least| is_kept && max < *least) {
            let what = format_args!("boots with version {}, and {} was acknowledged", max.0, least.0);
            self.record_violation(Promise::S9, now, place, what);
        }
        self.node_record_mut(place).own_state_dirty = true;
        self.init_own_event_view(place, replica);
    }

    pub(crate) fn on_crash(&mut self, now: Moment, place: NodeIndex) {
        self.stop_awaiting_receiver(place);
        let me = self.node_record_mut(place).node_id;
        if let Some(ghost) = me.and_then(|me| self.owner_histories.get_mut(&me)) {
            ghost.running_processes.remove(&place);
            ghost.last_unavailable_at = Some(now);
        }
    }

    /// A node's disk has lost something, or holds an older state than before.
    pub(crate) fn on_disk_loss(&mut self, place: NodeIndex) {
        self.node_record_mut(place).has_lost_disk = true;
    }

    pub(crate) fn on_pause(&mut self, now: Moment, place: NodeIndex) {
        self.node_record_mut(place).paused_at.get_or_insert(now);
        self.on_stall(now, place);
    }

    pub(crate) fn on_resume(&mut self, now: Moment, place: NodeIndex) {
        let view = self.node_record_mut(place);
        let slept = view.paused_at.take().map_or(Duration::ZERO, |at| now.since(at));
        self.longest_pause = self.longest_pause.max(slept);
        let view = self.node_record_mut(place);
        // A node need not notice a shorter sleep: of less than two intervals, or of up to 100 ms beyond the next round.
        if slept >= (2 * view.interval).max(view.interval + Duration::from_millis(100)) {
            // Its clock may be a hundredth too fast.
            view.no_convictions_until = Some(now + 2 * view.interval * 98 / 100);
        }
        self.on_stall(now, place);
    }

    /// A node is paused or slow, so its silence says nothing.
    pub(crate) fn on_stall(&mut self, now: Moment, place: NodeIndex) {
        let view = self.node_record_mut(place);
        view.last_stalled_at = Some(now);
        let me = view.node_id;
        if let Some(ghost) = me.and_then(|me| self.owner_histories.get_mut(&me)) {
            ghost.last_unavailable_at = Some(now);
        }
    }

    /// A node accepted a write, as `version`. No other node can have seen it yet. `is_announced` says that it need not wait
    /// for the disk, although it has to last.
    pub(crate) fn on_write(
        &mut self,
        now: Moment,
        place: NodeIndex,
        version: Version,
        write: WriteBatch,
        is_announced: bool,
    ) {
        let (Some(me), Some(own)) =
            (self.node_record_mut(place).node_id, self.node_record_mut(place).own_heartbeat)
        else {
            return;
        };
        self.node_record_mut(place).own_state_dirty = true;
        self.set_propagation_deadline(now, me, version);
        let Some(ghost) = self.owner_histories.get_mut(&me) else { return };
        let (writes, Lifetime { ttl, is_ephemeral }) = &write;
        // An ephemeral value is never on disk. A value that has ended by itself is there as a tombstone.
        let saved = |(key, value): &(Key, Option<Value>)| (version, key.clone(), value.clone());
        ghost.accepted_writes.extend(writes.iter().filter(|_| !is_ephemeral).map(saved));
        let ends = ttl.is_some() || *is_ephemeral;
        ghost
            .accepted_writes
            .extend(writes.iter().filter(|_| ends).map(|(key, _)| (version, key.clone(), None)));
        if let Some(life) = ghost.incarnations.get_mut(&own.generation) {
            let is_present = life.can_bypass_disk(&write, is_announced);
            life.announced_versions.extend((is_announced || is_present).then_some(version));
            let place = life.staged_writes.partition_point(|staged| staged.version < version);
            life.staged_writes
                .insert(place, StagedWrite { version, accepted_at: now, write, bypasses_disk: is_present });
        }
    }

    /// Writes that wait for a late disk have other versions now: these, by those that they had.
    pub(crate) fn on_writes_renumbered(&mut self, place: NodeIndex, moved: &BTreeMap<Version, Version>) {
        let view = self.node_record_mut(place);
        let (Some(me), Some(own)) = (view.node_id, view.own_heartbeat) else { return };
        let Some(ghost) = self.owner_histories.get_mut(&me) else { return };
        let Some(life) = ghost.incarnations.get_mut(&own.generation) else { return };
        for staged in &mut life.staged_writes {
            let Some(version) = moved.get(&staged.version) else { continue };
            staged.version = *version;
            let (writes, lifetime) = &staged.write;
            let saved = |(key, value): &(Key, Option<Value>)| (*version, key.clone(), value.clone());
            ghost.accepted_writes.extend(writes.iter().filter(|_| !lifetime.is_ephemeral).map(saved));
            ghost.accepted_writes.extend(writes.iter().map(|(key, _)| (*version, key.clone(), None)));
        }
        life.staged_writes.make_contiguous().sort_by_key(|staged| staged.version);
        if !moved.is_empty() {
            self.count_coverage("writes that made room");
        }
    }

    /// The disk failed. Writes that have to last and were not saved yet are given up.
    pub(crate) fn on_save_failed(&mut self, place: NodeIndex) {
        self.topics.on_disk_failure(place);
        let view = self.node_record_mut(place);
        let (Some(me), Some(own)) = (view.node_id, view.own_heartbeat) else { return };
        if let Some(life) =
            self.owner_histories.get_mut(&me).and_then(|ghost| ghost.incarnations.get_mut(&own.generation))
        {
            life.staged_writes.retain(|staged| staged.bypasses_disk);
        }
    }

    pub(crate) fn on_leave(&mut self, place: NodeIndex) {
        self.node_record_mut(place).is_leaving = true;
    }

    /// Whether another process of the name runs in the same life. Two processes that began in the same millisecond have
    /// the same generation. Other nodes take them for one until one of them gives way.
    fn is_generation_shared(&self, place: NodeIndex, id: NodeId, generation: Generation) -> bool {
        let own = |other: &NodeIndex| self.node_records.get(other.0).and_then(|view| view.own_heartbeat);
        let is_same =
            |other: &NodeIndex| *other != place && own(other).is_some_and(|own| own.generation == generation);
        self.owner_histories.get(&id).is_some_and(|ghost| ghost.running_processes.iter().any(is_same))
    }

    /// S6: what a node holds of itself is what it wrote. S3: each write has a version of its own.
    pub(super) fn check_own_state(&mut self, now: Moment, shown: Moment, place: NodeIndex, core: &Gossiper) {
        let head = HeartbeatState { generation: core.generation(), heartbeat: core.heartbeat() };
        let max = core.own_version();
        let view = self.node_record_mut(place);
        // Most of what a node is told changes nothing in its own state.
        let is_same =
            view.own_heartbeat == Some(head) && view.own_max_version == max && !view.own_state_dirty;
        let Some(id) = view.node_id.filter(|_| !is_same) else { return };
        let before = view.own_heartbeat.replace(head);
        let touched = view.own_state_dirty;
        let leaving = view.is_leaving;
        view.own_state_dirty = false;
        view.own_max_version = max;
        let before = before.unwrap_or(head);
        self.check_heartbeat_and_generation(now, place, before, head);
        let Some(ghost) = self.owner_histories.get_mut(&id) else { return };
        let is_new_life = before.generation != head.generation;
        if is_new_life {
            let mut life = ghost.end_incarnation(before);
            life.commit_staged_writes(max);
            if let Some(replica) = core.replica(id) {
                life.reset_for_new_generation(now, replica);
            }
            // A node that kept nothing may take a generation that it had before, in a life that not all nodes had heard
            // of.
            let taken =
                ghost.incarnations.get(&head.generation).map_or(Heartbeat(0), |life| life.max_heartbeat);
            life.max_heartbeat = life.max_heartbeat.max(taken);
            ghost.incarnations.insert(head.generation, life);
            self.on_generation_change(id);
            if head.generation < before.generation {
                // It fell back, since no node believed the other generation (G3).
                self.node_record_mut(place).highest_sent_generation = head.generation;
                self.count_coverage("generations given up");
            } else {
                self.count_coverage("refutations");
            }
            self.node_record_mut(place).own_state_dirty = true;
            return self.check_own_state(now, shown, place, core);
        }
        if self.is_generation_shared(place, id, head.generation) {
            return;
        }
        let Some(ghost) = self.owner_histories.get_mut(&id) else { return };
        let Some(life) = ghost.incarnations.get_mut(&head.generation) else { return };
        life.max_heartbeat = life.max_heartbeat.max(head.heartbeat);
        if max == life.max_version && !touched {
            return;
        }
        let Some(replica) = core.replica(id) else { return };
        life.commit_staged_writes(max);
        ghost.record_unreported_writes(head.generation, replica, now, shown);
        let Some(life) = ghost.incarnations.get_mut(&head.generation) else { return };
        life.record_tombstone_gc(max, replica);
        if leaving && life.max_version.0 + 1 == max.0 {
            let key = Key::new(DEPARTED_KEY).expect("the protocol's own key is one");
            ghost.accepted_writes.insert((max, key.clone(), Some(Value::from(b""))));
            life.record_write(max, key, Some(Value::from(b"")));
            life.max_version = max;
            life.has_departed = true;
        }
        let wrong = replica.entries().find(|(key, entry)| {
            let is_left = |written| life.entry_matches_write(now, key, entry, written);
            !life.latest_writes.get(*key).is_some_and(|(v, written)| *v == entry.version && is_left(written))
        });
        let wrong = wrong.map(|(key, entry)| (key.clone(), entry.version));
        let gc = replica.gc_version();
        let is_there = |key: &Key| replica.entry(key.as_str()).is_some();
        let missing =
            life.latest_writes.keys().any(|key| !is_there(key) && !life.may_be_collected(now, key, gc));
        let is_reused = wrong.as_ref().is_some_and(|(_, version)| life.is_version_used(*version));
        let expected = life.max_version;
        if is_reused && let Some((key, version)) = wrong {
            let what = format_args!("shows {key} as version {}, which is another write", version.0);
            self.record_violation(Promise::S3, now, place, what);
        } else if let Some((key, version)) = wrong {
            let what = format_args!("holds {key} of its own as version {}, which it never wrote", version.0);
            self.record_violation(Promise::S6, now, place, what);
        } else if missing || max != expected {
            let what = format_args!("is at version {} of its own, and wrote up to {}", max.0, expected.0);
            self.record_violation(Promise::S6, now, place, what);
        }
    }

    pub(super) fn owner_history(&self, id: NodeId) -> Option<&OwnerHistory> {
        self.owner_histories.get(&id)
    }
}
