//! The queue of the local node's changes that are waiting to be saved to disk.
//!
//! A *durable* write becomes visible only once it is saved. A *volatile* write, such as a health
//! announcement, should not wait for the disk, but versions must become visible in order. It can therefore
//! overtake pending writes only if there is an unused version below theirs. Normally there is none, so when
//! the disk fails or is slow, pending writes are renumbered to leave a gap.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::incremental_save::{SavePayload, SaveRequest, SavedChanges, should_persist};
use super::{PersistMark, SavedState, WriteBatch};
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::counter_plausibility;
use crate::types::key_value::{Entry, Key};
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Generation, Version};

/// A change to the local node's own state. Each change consumes one version.
#[derive(Debug, Clone)]
pub(crate) enum StateChange {
    /// A write that becomes visible only once it is saved.
    DurableWrite(WriteBatch),
    /// A write that does not need to be saved first, such as a health announcement or a publication.
    VolatileWrite(WriteBatch),
    /// A garbage collection of all tombstones.
    CollectTombstones,
}

/// The changes that are ready to take effect, each with its version, in version order.
pub(crate) type CommittedChanges = Vec<(Version, StateChange)>;

/// A change that is waiting for a save to complete.
#[derive(Debug)]
struct PendingChange {
    /// The sequence number of the save that this change is waiting for.
    save_id: PersistMark,
    /// The version assigned to the change.
    version: Version,
    change: StateChange,
    /// Whether the change was made before the first save was requested.
    is_initial: bool,
}

/// A [`SaveRequest`] that the driver has not confirmed yet.
#[derive(Debug)]
struct InFlightSave {
    save_id: PersistMark,
    /// The generation that begins once this save completes, if the save contains a new one.
    new_generation: Option<Generation>,
    is_overdue: bool,
    /// What the disk will contain once this save completes. `None` if the next save must write the whole
    /// state.
    resulting_disk_state: Option<DiskState>,
}

/// A description of what is on disk: every change of the incarnation `generation` up to the version
/// `max_saved_version`.
#[derive(Debug, Clone, Copy)]
struct DiskState {
    generation: Generation,
    max_saved_version: Version,
}

/// The queue of changes that are waiting for the disk, and the state of the save in flight.
#[derive(Debug)]
pub(crate) struct PersistQueue {
    /// Whether the node saves its state to disk. If not, every change takes effect immediately.
    has_disk: bool,
    /// The changes that are waiting for the disk, in version order.
    pending_changes: VecDeque<PendingChange>,
    /// The local replica with all pending changes applied. It is kept for later changes, because copying a
    /// large replica is slow.
    staged_replica: Option<Replica>,
    /// A new generation that has not been saved yet.
    pending_generation: Option<Generation>,
    /// Whether the state has changed since the last [`SaveRequest`] was issued.
    is_dirty: bool,
    /// What is known to be on disk. `None` if the next save must write the whole state.
    disk_state: Option<DiskState>,
    /// The keys whose values expired since the last [`SaveRequest`]. They are tracked separately, because
    /// expiry does not change a key's version.
    expired_keys: BTreeSet<Key>,
    in_flight: Option<InFlightSave>,
    next_save_id: u64,
    /// When to retry after a failed save. `None` if no retry is pending.
    retry_at: Option<Moment>,
    /// Whether the most recent save failed or was overdue.
    is_disk_slow: bool,
}

/// What happened to the pending changes when a save to disk took too long.
#[derive(Debug, Default)]
pub(crate) struct SlowDiskOutcome {
    /// The writes that need not be saved first (volatile writes) and now stop waiting for the disk, with
    /// their versions.
    pub released_volatile_writes: Vec<(Version, StateChange)>,
    /// A map from the old to the new version of each change that still waits for the disk. These changes get
    /// higher versions to leave room for writes that need not wait.
    pub renumbered_versions: BTreeMap<Version, Version>,
}

/// The number of versions left unused below the pending changes when the disk fails or is slow. Writes that
/// need not wait for the disk use these versions. A save becomes overdue only after at least a quarter of a
/// second, so these gaps cannot make versions grow faster than peers accept as plausible.
const RESERVED_VERSION_GAP: u64 = 1_024;

impl StateChange {
    /// Applies this change to `replica` under `version`.
    pub(crate) fn apply_to(&self, replica: &mut Replica, version: Version) {
        match self {
            Self::DurableWrite(write) | Self::VolatileWrite(write) => {
                replica.write(version, write.iter().cloned());
            }
            Self::CollectTombstones => replica.collect_tombstones(version),
        }
    }

    fn written_entries(&self) -> &[(Key, Entry)] {
        match self {
            Self::DurableWrite(write) | Self::VolatileWrite(write) => write,
            Self::CollectTombstones => &[],
        }
    }
}

impl PersistQueue {
    pub(crate) fn new(is_durable: bool) -> Self {
        Self {
            has_disk: is_durable,
            pending_changes: VecDeque::new(),
            staged_replica: None,
            pending_generation: None,
            is_dirty: is_durable,
            disk_state: None,
            expired_keys: BTreeSet::new(),
            in_flight: None,
            next_save_id: 0,
            retry_at: None,
            is_disk_slow: false,
        }
    }

    /// Returns `replica` as it will be once all pending changes have taken effect.
    pub(crate) fn staged_state<'a>(&'a self, replica: &'a Replica) -> &'a Replica {
        match &self.staged_replica {
            Some(staged) if self.has_pending_changes() => staged,
            _ => replica,
        }
    }

    /// Returns the version that the next durable write would get.
    pub(crate) fn next_version(&self, replica: &Replica) -> Version {
        let next_version = self.staged_state(replica).next_version();
        if self.is_disk_slow && self.pending_changes.is_empty() {
            Version(next_version.0.saturating_add(RESERVED_VERSION_GAP))
        } else {
            next_version
        }
    }

    /// Assigns a version to `change`, and queues the change until it is saved. Returns the version. If the
    /// change need not wait, it is returned as well, and the caller must apply it immediately.
    pub(crate) fn stage_change(
        &mut self,
        replica: &Replica,
        change: StateChange,
    ) -> (Version, Option<StateChange>) {
        if !self.has_disk {
            return (replica.next_version(), Some(change));
        }
        if let StateChange::VolatileWrite(write) = &change
            && self.can_overtake_unsaved_changes(replica, write)
        {
            let version = replica.next_version();
            if let Some(staged) = &mut self.staged_replica {
                change.apply_to(staged, version);
            }
            return (version, Some(change));
        }
        if !self.has_pending_changes() {
            self.staged_replica.take_if(|staged| !staged.has_same_versions_and_size(replica));
        }
        let version = self.next_version(replica);
        let mark = match (&change, self.pending_changes.back()) {
            (StateChange::VolatileWrite(_), Some(last_pending)) => last_pending.save_id,
            _ => {
                self.is_dirty = true;
                PersistMark(self.next_save_id)
            }
        };
        change.apply_to(self.staged_replica.get_or_insert_with(|| replica.clone()), version);
        let is_initial = self.next_save_id == 0;
        self.pending_changes.push_back(PendingChange { save_id: mark, version, change, is_initial });
        (version, None)
    }

    /// Returns whether `write` can take effect before the changes that are waiting for the disk. There must
    /// be an unused version below the versions of those changes, and `write` must not touch any key that they
    /// write.
    fn can_overtake_unsaved_changes(&self, replica: &Replica, write: &WriteBatch) -> bool {
        let Some(first_pending) = self.pending_changes.front().map(|pending| pending.version) else {
            return true;
        };
        let has_pending_write = |key: &Key| {
            self.staged_state(replica).entry(key.as_str()).is_some_and(|entry| entry.version >= first_pending)
        };
        replica.next_version() < first_pending && !write.iter().any(|(key, _)| has_pending_write(key))
    }

    /// Returns the earliest expiry time in the replica as it will be after the pending changes. Returns
    /// [`Moment::NEVER`] if no changes are pending or nothing expires.
    pub(crate) fn next_expiry(&self) -> Moment {
        let staged = self.staged_replica.as_ref().filter(|_| self.has_pending_changes());
        staged.map_or(Moment::NEVER, Replica::next_expiry)
    }

    /// Turns the values that have expired by `now` into tombstones in `staged_replica` (this node's keys,
    /// including unsaved changes), so that they are not saved. `expired_keys` are the keys that have just
    /// expired in the visible replica, which the next save must include.
    pub(crate) fn expire<'a>(&mut self, now: Moment, expired_keys: impl Iterator<Item = &'a Key>) {
        if self.has_disk {
            self.expired_keys.extend(expired_keys.cloned());
        }
        if let Some(staged) = &mut self.staged_replica {
            self.expired_keys.extend(staged.expire(now).into_iter().map(|(key, ..)| key));
        }
    }

    /// Requests that the current state be saved as soon as possible. Does nothing if the node has no disk.
    pub(crate) fn mark_dirty(&mut self) {
        self.is_dirty = self.has_disk;
    }

    /// Queues the new `generation` for saving, and returns `None`. If the node has no disk, returns the
    /// generation instead, because it can begin immediately.
    pub(crate) fn stage_generation(&mut self, generation: Generation) -> Option<Generation> {
        if self.has_disk {
            self.pending_generation = Some(generation);
            self.is_dirty = true;
            return None;
        }
        Some(generation)
    }

    /// Returns the new generation that is waiting to be saved, if any.
    pub(crate) fn pending_generation(&self) -> Option<Generation> {
        self.pending_generation
    }

    /// Moves `staged_replica` (this node's keys, including unsaved changes) into the incarnation
    /// `generation`, which has just begun. The unsaved changes will take effect in that incarnation.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        if let Some(staged) = &mut self.staged_replica {
            staged.begin_incarnation(generation);
        }
    }

    /// Returns the next save request, if something has changed, no save is in flight and no retry delay is
    /// running.
    ///
    /// The request carries only the changes if the disk has the previous state and they fit in
    /// `max_change_bytes`. Otherwise it carries the whole state. `accepted_generation` is the highest
    /// generation that a peer is known to have accepted.
    pub(crate) fn poll_save(
        &mut self,
        cluster: &Cluster,
        accepted_generation: Generation,
        now: Time,
        max_change_bytes: usize,
    ) -> Option<SaveRequest> {
        if !self.is_dirty
            || self.in_flight.is_some()
            || self.retry_at.is_some_and(|retry_at| now.moment < retry_at)
        {
            return None;
        }
        let replica = cluster.own_endpoint().replica();
        let staged = self.staged_state(replica);
        let generation = self.pending_generation.unwrap_or(replica.generation());
        let max = staged.max_version();
        let gc = staged.gc_version();
        let state = SavedState {
            generation,
            accepted: accepted_generation,
            max,
            gc,
            entries: Vec::new(),
            wall: now.wall,
        };
        let disk_state =
            self.disk_state.filter(|disk_state| disk_state.generation == generation && max_change_bytes > 0);
        let changes = disk_state.map(|disk_state| {
            self.changes_since(staged, disk_state.max_saved_version, state.clone(), now.moment)
        });
        let payload = match changes.filter(|changes| changes.max_encoded_len() <= max_change_bytes) {
            Some(changes) => SavePayload::Changes(changes),
            None => {
                let persistent_entries = staged.entries().filter(|(key, entry)| should_persist(key, entry));
                let entries = persistent_entries
                    .map(|(key, entry)| (key.clone(), entry.to_relative_time(now.moment)))
                    .collect();
                SavePayload::Whole(SavedState { entries, ..state })
            }
        };
        let mark = PersistMark(self.next_save_id);
        self.next_save_id += 1;
        // A new generation is saved before it begins, so the next save must be a whole one that records where
        // the previous incarnation ended.
        let resulting_disk_state = self
            .pending_generation
            .is_none()
            .then_some(DiskState { generation, max_saved_version: replica.max_version() });
        self.in_flight = Some(InFlightSave {
            save_id: mark,
            new_generation: self.pending_generation,
            is_overdue: false,
            resulting_disk_state,
        });
        self.is_dirty = false;
        self.retry_at = None;
        self.expired_keys.clear();
        Some(SaveRequest { mark, what: payload })
    }

    /// Returns the changes in `staged` that a disk with all versions up to `saved_through` lacks. `state`
    /// supplies the new generation, versions and time, and has no entries.
    fn changes_since(
        &self,
        staged: &Replica,
        saved_through: Version,
        state: SavedState,
        now: Moment,
    ) -> SavedChanges {
        let mut changes = SavedChanges { state, dropped: Vec::new() };
        let expired = self.expired_keys.iter().map(|key| (key, staged.entry(key.as_str())));
        // Entries above `saved_through` are included below anyway.
        let expired = expired.filter(|(_, entry)| entry.is_none_or(|entry| entry.version <= saved_through));
        for (key, entry) in
            staged.entries_after(saved_through).map(|(key, entry)| (key, Some(entry))).chain(expired)
        {
            match entry.filter(|entry| should_persist(key, entry)) {
                Some(entry) => changes.state.entries.push((key.clone(), entry.to_relative_time(now))),
                None => changes.dropped.push(key.clone()),
            }
        }
        changes
    }

    /// Handles the completion of the save identified by `mark`. Returns what now takes effect: the new
    /// generation, if any, and the saved changes in version order. Returns `None` if that save is not in
    /// flight.
    pub(crate) fn on_save_completed(
        &mut self,
        mark: PersistMark,
    ) -> Option<(Option<Generation>, CommittedChanges)> {
        let InFlightSave { new_generation: generation, is_overdue: is_late, resulting_disk_state, .. } =
            self.in_flight.take_if(|save| save.save_id == mark)?;
        self.is_disk_slow = is_late;
        self.disk_state = resulting_disk_state;
        let saved_count = self.pending_changes.iter().take_while(|pending| pending.save_id <= mark).count();
        let changes = self
            .pending_changes
            .drain(..saved_count)
            .map(|pending| (pending.version, pending.change))
            .collect();
        self.pending_generation.take_if(|pending_generation| Some(*pending_generation) == generation);
        Some((generation, changes))
    }

    /// Handles the failure of the save identified by `mark`. Discards the pending changes that need the disk,
    /// and schedules another save for `retry_at`. Returns the pending volatile writes, which need not be
    /// saved first and can take effect now.
    pub(crate) fn on_save_failed(&mut self, mark: PersistMark, retry_at: Moment) -> CommittedChanges {
        if self.in_flight.take_if(|save| save.save_id == mark).is_none() {
            return Vec::new();
        }
        self.staged_replica = None;
        self.disk_state = None;
        self.is_dirty = true;
        self.retry_at = Some(retry_at);
        self.is_disk_slow = true;
        let changes = self.pending_changes.drain(..).map(|pending| (pending.version, pending.change));
        changes.filter(|(_, change)| matches!(change, StateChange::VolatileWrite(_))).collect()
    }

    /// Handles the save identified by `mark` taking too long.
    ///
    /// Volatile writes, which need not be saved first, stop waiting and take effect. The remaining changes
    /// get higher versions, which leaves a gap for later volatile writes. This is skipped if no write stopped
    /// waiting and the existing gap is still large. Renumbered changes are saved again, so that the disk and
    /// the peers never have one write under different versions. `rewrite_versions` updates the versions that
    /// pending writes mention in their values.
    pub(crate) fn on_save_overdue(
        &mut self,
        replica: &Replica,
        mark: PersistMark,
        wall_clock: WallClock,
        rewrite_versions: impl Fn(&mut WriteBatch, Generation, &BTreeMap<Version, Version>),
    ) -> SlowDiskOutcome {
        let Some(save) = self.in_flight.as_mut().filter(|save| save.save_id == mark) else {
            return SlowDiskOutcome::default();
        };
        save.is_overdue = true;
        self.is_disk_slow = true;
        let Some(first_pending) = self.pending_changes.front().map(|pending| pending.version) else {
            return SlowDiskOutcome::default();
        };
        let last_pending_version = self.staged_state(replica).max_version();
        let highest_new_version = Version(
            last_pending_version.0.saturating_add(RESERVED_VERSION_GAP + self.pending_changes.len() as u64),
        );
        let has_version_gap =
            first_pending.0.saturating_sub(replica.next_version().0) >= RESERVED_VERSION_GAP / 2;
        let (releasable, mut waiting) = self.partition_releasable_changes();
        let is_renumbering_unnecessary = has_version_gap && releasable.is_empty();
        if is_renumbering_unnecessary
            || highest_new_version > counter_plausibility::max_plausible_version(wall_clock)
        {
            self.pending_changes = merge_by_version(releasable, waiting);
            return SlowDiskOutcome::default();
        }
        let renumbered_versions: BTreeMap<_, _> = waiting
            .iter()
            .zip(last_pending_version.0 + RESERVED_VERSION_GAP + 1..)
            .map(|(pending, new_version)| (pending.version, Version(new_version)))
            .collect();
        for pending in &mut waiting {
            pending.version = renumbered_versions[&pending.version];
            pending.save_id = PersistMark(self.next_save_id);
            if let StateChange::DurableWrite(write) = &mut pending.change {
                rewrite_versions(write, replica.generation(), &renumbered_versions);
            }
        }
        let released_changes: Vec<_> =
            releasable.into_iter().map(|pending| (pending.version, pending.change)).collect();
        self.staged_replica = if waiting.is_empty() {
            None
        } else {
            let mut staged = replica.clone();
            for (version, change) in &released_changes {
                change.apply_to(&mut staged, *version);
            }
            for pending in &waiting {
                pending.change.apply_to(&mut staged, pending.version);
            }
            Some(staged)
        };
        self.is_dirty |= !waiting.is_empty();
        self.pending_changes = waiting;
        SlowDiskOutcome { released_volatile_writes: released_changes, renumbered_versions }
    }

    /// Removes all pending changes, and splits them into those that can take effect now and those that must
    /// keep waiting for the disk. Only a volatile write (one that need not be saved first) can take effect
    /// now, and only if no earlier waiting change writes one of its keys.
    fn partition_releasable_changes(&mut self) -> (VecDeque<PendingChange>, VecDeque<PendingChange>) {
        let mut blocked_keys = BTreeSet::new();
        std::mem::take(&mut self.pending_changes).into_iter().partition(|pending| {
            let written_keys = pending.change.written_entries().iter().map(|(key, _)| key);
            let is_releasable = matches!(pending.change, StateChange::VolatileWrite(_))
                && !written_keys.clone().any(|key| blocked_keys.contains(key));
            if !is_releasable {
                blocked_keys.extend(written_keys.cloned());
            }
            is_releasable
        })
    }

    /// Returns whether any change is waiting for the disk.
    pub(crate) fn has_pending_changes(&self) -> bool {
        !self.pending_changes.is_empty()
    }

    /// Returns whether a change that preceded the first save is still waiting. That happens if the first save
    /// was so slow that its changes were renumbered.
    pub(crate) fn has_pending_initial_changes(&self) -> bool {
        self.pending_changes.iter().any(|pending| pending.is_initial)
    }

    /// Returns whether a tombstone collection is waiting for the disk.
    pub(crate) fn has_pending_tombstone_collection(&self) -> bool {
        self.pending_changes.iter().any(|pending| matches!(pending.change, StateChange::CollectTombstones))
    }

    /// Returns whether the most recent save failed or was overdue.
    pub(crate) fn is_disk_slow(&self) -> bool {
        self.is_disk_slow
    }

    /// Discards all pending changes. The disk may already have them, or get them from the save in flight, so
    /// the next save writes the whole state.
    pub(crate) fn discard_pending_changes(&mut self) {
        self.pending_changes.clear();
        self.staged_replica = None;
        self.require_whole_save();
    }

    /// Makes the next save write the whole state instead of the changes.
    pub(crate) fn require_whole_save(&mut self) {
        self.disk_state = None;
        if let Some(save) = &mut self.in_flight {
            save.resulting_disk_state = None;
        }
    }

    /// Returns the sequence number of the [`SaveRequest`] that will put the current state on disk, or `None`
    /// if the state is already on disk.
    pub(crate) fn outstanding_save_id(&self) -> Option<PersistMark> {
        if self.is_dirty {
            return Some(PersistMark(self.next_save_id));
        }
        self.in_flight.as_ref().map(|save| save.save_id)
    }

    /// Returns when to retry after a failed save, or `None` if no retry is pending.
    pub(crate) fn retry_at(&self) -> Option<Moment> {
        self.retry_at
    }
}

/// Merges two queues of pending changes into one, in version order.
fn merge_by_version(
    first: VecDeque<PendingChange>,
    second: VecDeque<PendingChange>,
) -> VecDeque<PendingChange> {
    let mut merged: Vec<_> = first.into_iter().chain(second).collect();
    merged.sort_by_key(|pending| pending.version);
    merged.into()
}
