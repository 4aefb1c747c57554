//! What an owner writes, on its way to the disk.
//!
//! A write that has to last shows once it is on disk. What the node says of its present does not wait: it takes a version
//! below those of the writes that do. There is none while these follow the newest version directly. So once the disk
//! fails or is late, the writes that wait leave room beneath them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::changes::{SavePayload, SaveRequest, SavedChanges, should_persist};
use super::{PersistMark, SavedState, WriteBatch};
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::entry::{Entry, Key};
use crate::types::plausibility;
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Generation, Version};

/// A change of an owner's own state. Each takes a version.
#[derive(Debug, Clone)]
pub(crate) enum StateChange {
    /// The owner writes something that has to last.
    DurableWrite(WriteBatch),
    /// The owner says something of its present, or publishes. That does not wait for the disk.
    VolatileWrite(WriteBatch),
    /// The owner collects its tombstones.
    CollectTombstones,
}

/// Steps that take effect, in their order, each with the version that it has.
pub(crate) type CommittedChanges = Vec<(Version, StateChange)>;

/// A step that waits for the disk.
#[derive(Debug)]
struct PendingChange {
    /// The mark that says when it is there.
    mark: PersistMark,
    /// The version that it takes.
    version: Version,
    change: StateChange,
}

/// The [`SaveRequest`] under way.
#[derive(Debug)]
struct InFlightSave {
    mark: PersistMark,
    /// The new generation in it, if there is one.
    new_generation: Option<Generation>,
    is_late: bool,
    /// What the disk has once it is done. `None` if the whole state has to follow.
    resulting_disk_state: Option<DiskState>,
}

/// A life of which the disk has all that showed up to a version.
#[derive(Debug, Clone, Copy)]
struct DiskState {
    generation: Generation,
    saved_through: Version,
}

/// The steps that wait for the disk, and what the disk is asked to save.
#[derive(Debug)]
pub(crate) struct PersistQueue {
    /// Whether there is a disk.
    is_durable: bool,
    /// The steps that wait, by their versions.
    pending_changes: VecDeque<PendingChange>,
    /// The state that all these steps will lead to. It stays for the next step, since a copy of a large state takes long.
    staged_replica: Option<Replica>,
    /// A generation that is not on disk yet.
    pending_generation: Option<Generation>,
    /// Whether something changed since the last [`SaveRequest`].
    is_dirty: bool,
    /// What the disk has. `None` if it has to be told the whole state.
    disk_state: Option<DiskState>,
    /// The keys whose values expired since the last [`SaveRequest`]: their versions do not tell that they changed.
    expired_keys: BTreeSet<Key>,
    in_flight: Option<InFlightSave>,
    next_mark: u64,
    /// When to try the disk again after it failed.
    retry_at: Option<Moment>,
    /// Whether the disk failed the last time, or was late.
    is_disk_slow: bool,
}

/// What becomes of the steps that wait once the disk is late.
#[derive(Debug, Default)]
pub(crate) struct SlowDiskOutcome {
    /// Those that need not wait any longer, with their versions.
    pub released_changes: Vec<(Version, StateChange)>,
    /// The new versions of the others, by those that they had.
    pub renumbered_versions: BTreeMap<Version, Version>,
}

/// How many versions are left free beneath what waits for a disk that fails or is late. A disk that is late takes a
/// quarter of a second at least for each save, so that this stays below the bound on versions.
const RESERVED_VERSION_GAP: u64 = 1_024;

impl StateChange {
    /// Makes this change to `own`, as `version`.
    pub(crate) fn apply_to(&self, own: &mut Replica, version: Version) {
        match self {
            Self::DurableWrite(write) | Self::VolatileWrite(write) => {
                own.write(version, write.iter().cloned());
            }
            Self::CollectTombstones => own.collect_tombstones(version),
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
    pub(crate) fn new(durable: bool) -> Self {
        Self {
            is_durable: durable,
            pending_changes: VecDeque::new(),
            staged_replica: None,
            pending_generation: None,
            is_dirty: durable,
            disk_state: None,
            expired_keys: BTreeSet::new(),
            in_flight: None,
            next_mark: 0,
            retry_at: None,
            is_disk_slow: false,
        }
    }

    /// `own` as it will be once all that waits for the disk shows.
    pub(crate) fn staged_state<'a>(&'a self, own: &'a Replica) -> &'a Replica {
        self.staged_replica.as_ref().filter(|_| self.has_pending_changes()).unwrap_or(own)
    }

    /// The version of the next write that has to last.
    pub(crate) fn next_version(&self, own: &Replica) -> Version {
        let next = self.staged_state(own).next_version();
        if self.is_disk_slow && self.pending_changes.is_empty() {
            Version(next.0.saturating_add(RESERVED_VERSION_GAP))
        } else {
            next
        }
    }

    /// Keeps `step` until it is on disk, and returns its version. A step that need not wait is returned as well: it shows
    /// at once.
    pub(crate) fn stage_change(
        &mut self,
        own: &Replica,
        step: StateChange,
    ) -> (Version, Option<StateChange>) {
        if !self.is_durable {
            return (own.next_version(), Some(step));
        }
        if let StateChange::VolatileWrite(write) = &step
            && self.can_overtake_pending(own, write)
        {
            let version = own.next_version();
            self.staged_replica.iter_mut().for_each(|draft| step.apply_to(draft, version));
            return (version, Some(step));
        }
        if !self.has_pending_changes() {
            self.staged_replica.take_if(|draft| !draft.has_same_counters(own));
        }
        let version = self.next_version(own);
        let mark = match (&step, self.pending_changes.back()) {
            (StateChange::VolatileWrite(_), Some(last)) => last.mark,
            _ => {
                self.is_dirty = true;
                PersistMark(self.next_mark)
            }
        };
        step.apply_to(self.staged_replica.get_or_insert_with(|| own.clone()), version);
        self.pending_changes.push_back(PendingChange { mark, version, change: step });
        (version, None)
    }

    /// Whether `write` can show before what waits: there is a version for it, and it changes none of the keys that are
    /// about to change.
    fn can_overtake_pending(&self, own: &Replica, write: &WriteBatch) -> bool {
        let Some(first) = self.pending_changes.front().map(|first| first.version) else { return true };
        let waits = |key: &Key| {
            self.staged_state(own).entry(key.as_str()).is_some_and(|entry| entry.version >= first)
        };
        own.next_version() < first && !write.iter().any(|(key, _)| waits(key))
    }

    /// When the next value expires that is on its way to the disk.
    pub(crate) fn next_expiry(&self) -> Moment {
        let draft = self.staged_replica.as_ref().filter(|_| self.has_pending_changes());
        draft.map_or(Moment::NEVER, Replica::next_expiry)
    }

    /// Turns values that have expired by `now` into tombstones, so that they are not saved. The owner's state lost those
    /// of the keys `gone`.
    pub(crate) fn expire<'a>(&mut self, now: Moment, gone: impl Iterator<Item = &'a Key>) {
        if self.is_durable {
            self.expired_keys.extend(gone.cloned());
        }
        if let Some(draft) = &mut self.staged_replica {
            self.expired_keys.extend(draft.expire(now).into_iter().map(|(key, ..)| key));
        }
    }

    /// Has the present state saved as soon as the disk takes it.
    pub(crate) fn mark_dirty(&mut self) {
        self.is_dirty = self.is_durable;
    }

    /// Saves `generation`. Without a disk it is returned, since it can begin at once.
    pub(crate) fn stage_generation(&mut self, generation: Generation) -> Option<Generation> {
        if self.is_durable {
            self.pending_generation = Some(generation);
            self.is_dirty = true;
            return None;
        }
        Some(generation)
    }

    /// A generation that is on its way to the disk.
    pub(crate) fn pending_generation(&self) -> Option<Generation> {
        self.pending_generation
    }

    /// The life of `generation` has just begun. What waits for the disk will show in it.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        if let Some(draft) = &mut self.staged_replica {
            draft.begin_incarnation(generation);
        }
    }

    /// What to save, if something changed and nothing is being saved: changes, if the disk has the state before and they
    /// take at most `room` bytes, or the whole state. `accepted` is the highest generation that a peer is known to have
    /// accepted.
    pub(crate) fn poll_save(
        &mut self,
        cluster: &Cluster,
        accepted: Generation,
        now: Time,
        room: usize,
    ) -> Option<SaveRequest> {
        if !self.is_dirty || self.in_flight.is_some() || self.retry_at.is_some_and(|at| now.moment < at) {
            return None;
        }
        let own = cluster.own_endpoint().replica();
        let drafted = self.staged_state(own);
        let generation = self.pending_generation.unwrap_or(own.generation());
        let max = drafted.max_version();
        let gc = drafted.gc_version();
        let state = SavedState { generation, accepted, max, gc, entries: Vec::new(), wall: now.wall };
        let known = self.disk_state.filter(|known| known.generation == generation && room > 0);
        let changes =
            known.map(|known| self.changes_since(drafted, known.saved_through, state.clone(), now.moment));
        let what = match changes.filter(|changes| changes.max_encoded_len() <= room) {
            Some(changes) => SavePayload::Changes(changes),
            None => {
                let lasting = drafted.entries().filter(|(key, entry)| should_persist(key, entry));
                let entries =
                    lasting.map(|(key, entry)| (key.clone(), entry.to_relative_time(now.moment))).collect();
                SavePayload::Whole(SavedState { entries, ..state })
            }
        };
        let mark = PersistMark(self.next_mark);
        self.next_mark += 1;
        // A new life is saved before it begins. How the one before it ended is saved with the next state.
        let then = self
            .pending_generation
            .is_none()
            .then_some(DiskState { generation, saved_through: own.max_version() });
        self.in_flight = Some(InFlightSave {
            mark,
            new_generation: self.pending_generation,
            is_late: false,
            resulting_disk_state: then,
        });
        self.is_dirty = false;
        self.retry_at = None;
        self.expired_keys.clear();
        Some(SaveRequest { mark, what })
    }

    /// What changed since the disk had all up to the version `shown`. The new state is `state`, without its entries.
    fn changes_since(
        &self,
        drafted: &Replica,
        shown: Version,
        state: SavedState,
        now: Moment,
    ) -> SavedChanges {
        let mut changes = SavedChanges { state, dropped: Vec::new() };
        let expired = self.expired_keys.iter().map(|key| (key, drafted.entry(key.as_str())));
        // What is above that version comes anyway.
        let expired = expired.filter(|(_, entry)| entry.is_none_or(|entry| entry.version <= shown));
        for (key, entry) in drafted.entries_after(shown).map(|(key, entry)| (key, Some(entry))).chain(expired)
        {
            match entry.filter(|entry| should_persist(key, entry)) {
                Some(entry) => changes.state.entries.push((key.clone(), entry.to_relative_time(now))),
                None => changes.dropped.push(key.clone()),
            }
        }
        changes
    }

    /// The [`SaveRequest`] named `mark` is on disk. Returns what takes effect: a generation, and steps in their order. `None`
    /// if it is not under way.
    pub(crate) fn on_save_completed(
        &mut self,
        mark: PersistMark,
    ) -> Option<(Option<Generation>, CommittedChanges)> {
        let InFlightSave { new_generation: generation, is_late, resulting_disk_state: then, .. } =
            self.in_flight.take_if(|one| one.mark == mark)?;
        self.is_disk_slow = is_late;
        self.disk_state = then;
        let safe = self.pending_changes.iter().take_while(|one| one.mark <= mark).count();
        let steps = self.pending_changes.drain(..safe).map(|one| (one.version, one.change)).collect();
        self.pending_generation.take_if(|coming| Some(*coming) == generation);
        Some((generation, steps))
    }

    /// The disk failed. All that has to last and waits is dropped, and the rest is saved again at `again`. Returns the
    /// steps that need no disk.
    pub(crate) fn on_save_failed(&mut self, mark: PersistMark, again: Moment) -> CommittedChanges {
        if self.in_flight.take_if(|one| one.mark == mark).is_none() {
            return Vec::new();
        }
        self.staged_replica = None;
        self.disk_state = None;
        self.is_dirty = true;
        self.retry_at = Some(again);
        self.is_disk_slow = true;
        let steps = self.pending_changes.drain(..).map(|one| (one.version, one.change));
        steps.filter(|(_, step)| matches!(step, StateChange::VolatileWrite(_))).collect()
    }

    /// The disk is late with the [`SaveRequest`] named `mark`. What need not last waits no longer, and the rest gets later
    /// versions if there is little room beneath it. It is saved again under these, so that the disk never has a write
    /// under another version than other nodes. `correct` puts them into what the steps tell of each other.
    pub(crate) fn on_save_overdue(
        &mut self,
        own: &Replica,
        mark: PersistMark,
        wall: WallClock,
        correct: impl Fn(&mut WriteBatch, Generation, &BTreeMap<Version, Version>),
    ) -> SlowDiskOutcome {
        let Some(under_way) = self.in_flight.as_mut().filter(|one| one.mark == mark) else {
            return SlowDiskOutcome::default();
        };
        under_way.is_late = true;
        self.is_disk_slow = true;
        let Some(first) = self.pending_changes.front().map(|first| first.version) else {
            return SlowDiskOutcome::default();
        };
        let last = self.staged_state(own).max_version();
        let highest =
            Version(last.0.saturating_add(RESERVED_VERSION_GAP + self.pending_changes.len() as u64));
        let has_room = first.0.saturating_sub(own.next_version().0) >= RESERVED_VERSION_GAP / 2;
        let (free, mut kept) = self.partition_releasable_changes();
        if has_room && free.is_empty() || highest > plausibility::max_plausible_version(wall) {
            self.pending_changes = merge_by_version(free, kept);
            return SlowDiskOutcome::default();
        }
        let moved: BTreeMap<_, _> = kept
            .iter()
            .zip(last.0 + RESERVED_VERSION_GAP + 1..)
            .map(|(one, to)| (one.version, Version(to)))
            .collect();
        for one in &mut kept {
            one.version = moved[&one.version];
            one.mark = PersistMark(self.next_mark);
            if let StateChange::DurableWrite(write) = &mut one.change {
                correct(write, own.generation(), &moved);
            }
        }
        let shown: Vec<_> = free.into_iter().map(|one| (one.version, one.change)).collect();
        self.staged_replica = (!kept.is_empty()).then(|| {
            let mut draft = own.clone();
            shown.iter().for_each(|(version, step)| step.apply_to(&mut draft, *version));
            kept.iter().for_each(|one| one.change.apply_to(&mut draft, one.version));
            draft
        });
        self.is_dirty |= !kept.is_empty();
        self.pending_changes = kept;
        SlowDiskOutcome { released_changes: shown, renumbered_versions: moved }
    }

    /// Takes all steps that wait. Returns those that can show before the others, and the others.
    fn partition_releasable_changes(&mut self) -> (VecDeque<PendingChange>, VecDeque<PendingChange>) {
        let mut keys = BTreeSet::new();
        std::mem::take(&mut self.pending_changes).into_iter().partition(|one| {
            let written = one.change.written_entries().iter().map(|(key, _)| key);
            let is_free = matches!(one.change, StateChange::VolatileWrite(_))
                && !written.clone().any(|key| keys.contains(key));
            if !is_free {
                keys.extend(written.cloned());
            }
            is_free
        })
    }

    /// Whether steps wait for the disk.
    pub(crate) fn has_pending_changes(&self) -> bool {
        !self.pending_changes.is_empty()
    }

    /// Whether a collection of tombstones waits for the disk.
    pub(crate) fn has_pending_collection(&self) -> bool {
        self.pending_changes.iter().any(|one| matches!(one.change, StateChange::CollectTombstones))
    }

    /// Whether the disk failed the last time, or was late.
    pub(crate) fn is_disk_slow(&self) -> bool {
        self.is_disk_slow
    }

    /// Drops all steps that wait for the disk. It may have them already, or get them with what is being saved.
    pub(crate) fn discard_pending_changes(&mut self) {
        self.pending_changes.clear();
        self.staged_replica = None;
        self.disk_state = None;
        if let Some(under_way) = &mut self.in_flight {
            under_way.resulting_disk_state = None;
        }
    }

    /// The mark of the [`SaveRequest`] with which all is saved that shows now. `None` if it is saved.
    pub(crate) fn unsaved_mark(&self) -> Option<PersistMark> {
        let next = self.is_dirty.then_some(PersistMark(self.next_mark));
        next.or(self.in_flight.as_ref().map(|one| one.mark))
    }

    /// When the disk is to be tried again.
    pub(crate) fn retry_at(&self) -> Option<Moment> {
        self.retry_at
    }
}

/// Steps in the order of their versions.
fn merge_by_version(
    some: VecDeque<PendingChange>,
    others: VecDeque<PendingChange>,
) -> VecDeque<PendingChange> {
    let mut all: Vec<_> = some.into_iter().chain(others).collect();
    all.sort_by_key(|one| one.version);
    all.into()
}
