//! A replica is a copy of one owner's state. Here are the rules by which copies grow.
//!
//! A replica is (generation, `max_version`, `gc_version`, entries). An overwritten version leaves no entry. So a
//! replica that was cut is no past state of its owner. What holds is the **replica's promise**: if the newest write of
//! a key is at or below the replica's `max_version`, the replica shows exactly that write. The rules of
//! [`Replica::build_delta`] and [`Replica::apply`] keep it, for any order, loss and repetition of deltas (PROTOCOL.md,
//! "Deltas").

mod entries;
mod expiry;

use crate::state::replica::entries::EntryStore;
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::entry::{Entry, Key, Value};
use crate::types::name::NodeId;
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};
use crate::wire::size;

/// One owner's state as one node knows it.
///
/// Invariants: no entry is above `max`; no tombstone is at or below `gc`; `bytes` is the length of all keys and values.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replica {
    generation: Generation,
    max_version: Version,
    gc_version: Version,
    entries: EntryStore,
    bytes: usize,
}

/// A key whose value changed, and the version. `None` means that the value is gone.
pub(crate) type KeyChange = (Key, Option<Value>, Version);

/// What became of a delta.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// It was older than what is known. Nothing has changed.
    Ignored,
    /// It builds upon versions that are missing here. Nothing has changed. The node has to ask for the rest.
    Gap,
    /// It would make the owner larger than is allowed. Nothing has changed.
    TooLarge,
    /// It was taken. These keys changed, in the order of their versions.
    Taken(Vec<(Key, Option<Value>, Version)>),
}

/// What a delta can do to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeltaFit {
    /// It has nothing that is not known.
    Stale,
    /// It builds upon versions that are missing here.
    VersionGap,
    /// It replaces all that is known.
    Replaces,
    /// It goes on where the replica ends.
    Extends,
}

impl Replica {
    /// An empty replica, of an incarnation of which nothing is known yet.
    #[must_use]
    pub fn new(generation: Generation) -> Self {
        Self { generation, ..Self::default() }
    }

    /// A replica with what its owner saved in an earlier incarnation: `entries` in versions up to `max`. Their
    /// deadlines are on the owner's clock.
    #[must_use]
    pub fn restored(
        generation: Generation,
        max: Version,
        gc: Version,
        entries: impl IntoIterator<Item = (Key, Entry)>,
    ) -> Self {
        let mut replica = Self { generation, max_version: max, gc_version: gc, ..Self::default() };
        for (key, entry) in entries {
            replica.max_version = replica.max_version.max(entry.version);
            replica.insert_entry(key, entry);
        }
        replica.drop_collected_tombstones();
        replica
    }

    /// The incarnation that this is a replica of.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The version up to which this owner is known.
    #[must_use]
    pub fn max_version(&self) -> Version {
        self.max_version
    }

    /// The version up to which tombstones have been dropped.
    #[must_use]
    pub fn gc_version(&self) -> Version {
        self.gc_version
    }

    /// All entries, tombstones included.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = (&Key, &Entry)> {
        self.entries.iter()
    }

    /// All entries whose keys begin with `prefix`, tombstones included.
    pub(crate) fn entries_with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
        self.entries.with_prefix(prefix)
    }

    /// The entries above `version`, by version.
    pub(crate) fn entries_after(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.after_version(version)
    }

    /// The entries above `version`, in any order.
    pub(crate) fn unordered_entries_after(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.unordered_after_version(version)
    }

    /// What is known of `key`.
    #[must_use]
    pub fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// How many keys of users have a value. It does not look through all of many entries.
    pub(crate) fn user_key_count(&self) -> usize {
        let reserved =
            self.entries_with_prefix(Key::RESERVED_PREFIX).filter(|(_, entry)| entry.value.is_some());
        self.entries.len() - self.entries.tombstone_count() - reserved.count()
    }

    /// The length of all keys and values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether this is the same state as `other`, which went through the same changes. That shows in its numbers.
    pub(crate) fn has_same_counters(&self, other: &Self) -> bool {
        let numbers = |of: &Self| (of.generation, of.max_version, of.gc_version, of.entries.len(), of.bytes);
        let is_like = numbers(self) == numbers(other);
        debug_assert!(!is_like || self == other, "{self:?} is not {other:?}");
        is_like
    }

    /// Moves the replica into another life of its owner, with all that it shows. Only the owner itself does this. No
    /// other node has anything of that life yet. So there is nothing for the tombstones to delete, and they go.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.generation = generation;
        self.gc_version = self.max_version;
        self.drop_collected_tombstones();
        self.gc_version = Version(0);
    }

    /// The version after the newest one.
    pub(crate) fn next_version(&self) -> Version {
        Version(self.max_version.0.checked_add(1).expect("the bound on versions is below their maximum"))
    }

    /// Writes all of `writes` as `version`, whatever versions they have. Only the owner itself does this. Where this is
    /// the state that writes on their way to the disk will lead to, `version` may be below some of them.
    pub(crate) fn write(&mut self, version: Version, writes: impl IntoIterator<Item = (Key, Entry)>) {
        let is_reused =
            planted!(ReusesVersion) && self.max_version.0 % 4 == 3 && version == self.next_version();
        let version = if is_reused { self.max_version } else { version };
        for (key, entry) in writes {
            self.insert_entry(key, Entry { version, ..entry });
        }
        self.max_version = self.max_version.max(version);
    }

    /// The delta for a node that is at `theirs`: (generation, `max_version`), or `None` if it does not know `owner`.
    /// The delta takes at most `room` bytes on the wire. There is none if the node lacks nothing, or if not even one
    /// version fits. A reset is never cut. The time that values have left to live counts from `now`.
    #[must_use]
    pub fn build_delta(
        &self,
        owner: NodeId,
        introduction: &Introduction,
        theirs: Option<(Generation, Version)>,
        now: Moment,
        room: usize,
    ) -> Option<Delta> {
        let (span, known) = self.delta_span_for(theirs)?;
        let after = span.base_version();
        let is_reset = span == DeltaSpan::Reset;
        let introduction = (after == Version(0)).then(|| introduction.clone());
        let mut delta = Delta {
            owner,
            generation: self.generation,
            introduction,
            span,
            through: self.max_version,
            gc: if planted!(OmitsGcVersion) { Version(0) } else { self.gc_version },
            max: self.max_version,
            entries: Vec::new(),
        };
        let room = room.checked_sub(size::delta_header_len(&delta))?;
        self.fill_delta(&mut delta, after, now, room);
        let progress = delta.through > after || !known;
        let whole = delta.through == self.max_version;
        (progress && (whole || !is_reset || planted!(TruncatesReset))).then_some(delta)
    }

    /// From which version on to tell a node that is at `theirs`, and whether it knows this life. `None` if it knows as
    /// much as this one.
    fn delta_span_for(&self, theirs: Option<(Generation, Version)>) -> Option<(DeltaSpan, bool)> {
        if let Some((generation, max)) = theirs
            && (planted!(MixesGenerations) && generation < self.generation && max < self.max_version)
        {
            return Some((DeltaSpan::After(max), true));
        }
        let known = theirs.filter(|&(generation, _)| generation >= self.generation);
        match known {
            None if self.gc_version == Version(0) => Some((DeltaSpan::After(Version(0)), false)),
            None => Some((DeltaSpan::Reset, false)),
            Some((generation, max)) if generation > self.generation || max >= self.max_version => None,
            Some((_, max)) if max < self.gc_version && !planted!(SkipsResetBelowGcVersion) => {
                Some((DeltaSpan::Reset, true))
            }
            Some((_, max)) => Some((DeltaSpan::After(max), true)),
        }
    }

    /// The bytes of the next version's entries for a node at `theirs`. If it needs a reset, the bytes of all entries.
    pub(crate) fn next_version_len(&self, theirs: Option<(Generation, Version)>) -> usize {
        let Some((span, _)) = self.delta_span_for(theirs) else { return 0 };
        if span == DeltaSpan::Reset {
            return encoded_entries_len(self.entries.iter());
        }
        let mut later = self.entries.after_version(span.base_version()).peekable();
        let next = later.peek().map(|(_, entry)| entry.version);
        encoded_entries_len(later.take_while(|(_, entry)| Some(entry.version) == next))
    }

    /// About how many bytes are left to tell a node at `theirs`. The count ends a little above `enough`.
    pub(crate) fn estimate_missing_bytes(
        &self,
        theirs: Option<(Generation, Version)>,
        enough: usize,
    ) -> usize {
        const TYPICAL_DELTA_HEADER_LEN: usize = 24;
        const TYPICAL_INTRODUCTION_LEN: usize = 40;
        let Some((span, _)) = self.delta_span_for(theirs) else { return 0 };
        let after = span.base_version();
        let mut sum = if after == Version(0) {
            TYPICAL_DELTA_HEADER_LEN + TYPICAL_INTRODUCTION_LEN
        } else {
            TYPICAL_DELTA_HEADER_LEN
        };
        for (key, entry) in self.entries.unordered_after_version(after) {
            if sum > enough {
                break;
            }
            sum += size::entry_len(Version(0), key, entry);
        }
        sum
    }

    /// Puts the entries above `after` into `delta`, one whole version after the other, while they fit in `room`.
    fn fill_delta(&self, delta: &mut Delta, after: Version, now: Moment, mut room: usize) {
        let mut before = after;
        let mut entries = self.entries.after_version(after).peekable();
        delta.entries.reserve(entries.size_hint().0);
        while let Some(version) = entries.peek().map(|(_, entry)| entry.version) {
            let start = delta.entries.len();
            let mut cost = 0;
            while let Some((key, entry)) = entries.next_if(|(_, entry)| entry.version == version) {
                if planted!(OmitsTombstones) && entry.value.is_none() {
                    continue;
                }
                cost += size::entry_len(before, key, entry);
                before = version;
                if cost > room && planted!(SplitsVersionAcrossDeltas) && delta.entries.len() > start {
                    delta.through = version;
                    return;
                }
                if cost > room {
                    delta.entries.truncate(start);
                    delta.through = Version(version.0 - 1);
                    return;
                }
                let version = if planted!(RelayRewritesVersions) { self.max_version } else { version };
                let mut told = Entry { version, ..entry.to_relative_time(now) };
                if planted!(OmitsTtl) {
                    told.expires = Moment::NEVER;
                }
                delta.entries.push((key.clone(), told));
            }
            room -= cost;
        }
    }

    /// Takes `delta` of this replica's owner, which came in at `now`, by the rules of PROTOCOL.md. If it isn't taken,
    /// nothing has changed.
    pub fn apply(&mut self, delta: &Delta, now: Moment, limits: StateSize) -> ApplyOutcome {
        self.apply_classified(delta, self.classify_delta(delta), now, limits)
    }

    /// Takes `delta`, if it is known how it fits.
    pub(crate) fn apply_classified(
        &mut self,
        delta: &Delta,
        fit: DeltaFit,
        now: Moment,
        limits: StateSize,
    ) -> ApplyOutcome {
        match fit {
            DeltaFit::Stale => ApplyOutcome::Ignored,
            DeltaFit::VersionGap => ApplyOutcome::Gap,
            DeltaFit::Replaces => self.replace_from_delta(delta, now, limits),
            DeltaFit::Extends => self.extend_from_delta(delta, now, limits),
        }
    }

    /// How `delta` fits this replica.
    pub(crate) fn classify_delta(&self, delta: &Delta) -> DeltaFit {
        let is_new_life = delta.generation > self.generation;
        let is_old = delta.through <= self.max_version && !planted!(AppliesStaleDelta);
        if delta.generation < self.generation || (!is_new_life && is_old) {
            return DeltaFit::Stale;
        }
        match delta.span {
            DeltaSpan::Forgotten(_) => DeltaFit::Stale,
            DeltaSpan::Reset if is_new_life || self.max_version < delta.gc || planted!(AppliesStaleReset) => {
                DeltaFit::Replaces
            }
            // The reset was made for a node that knew less. This one needs only what is above its `max`. The rest may
            // lack keys that are shown here, and were written again since.
            DeltaSpan::Reset => DeltaFit::Extends,
            // A delta of a later life is of use only if it builds upon nothing.
            DeltaSpan::After(Version(0))
                if is_new_life && (delta.gc == Version(0) || planted!(MixesGenerations)) =>
            {
                DeltaFit::Replaces
            }
            DeltaSpan::After(_) if is_new_life => {
                if planted!(MixesGenerations) {
                    DeltaFit::Replaces
                } else {
                    DeltaFit::VersionGap
                }
            }
            DeltaSpan::After(after)
                if after <= self.max_version
                    && (self.max_version >= delta.gc || planted!(SkipsResetBelowGcVersion)) =>
            {
                DeltaFit::Extends
            }
            DeltaSpan::After(_) if planted!(AppliesDeltaAcrossGap) => DeltaFit::Extends,
            DeltaSpan::After(_) => DeltaFit::VersionGap,
        }
    }

    fn replace_from_delta(&mut self, delta: &Delta, now: Moment, limits: StateSize) -> ApplyOutcome {
        let mut fresh = Self { gc_version: delta.gc, ..Self::new(delta.generation) };
        fresh.entries.reserve(delta.entries.len());
        for (key, entry) in &delta.entries {
            fresh.insert_entry(
                key.clone(),
                self.with_earliest_expiry(key, entry.to_local_time(now), delta.generation),
            );
        }
        fresh.max_version = delta.through;
        fresh.drop_collected_tombstones();
        if !fresh.size_after_writes(std::iter::empty()).is_within(limits) {
            return ApplyOutcome::TooLarge;
        }
        let mut changes = Vec::new();
        for (key, old) in self.entries.iter() {
            let stays = fresh.entries.get(key.as_str()).is_some_and(|new| new.value.is_some());
            if old.value.is_some() && !stays {
                let version =
                    fresh.entries.get(key.as_str()).map_or(fresh.max_version, |tombstone| tombstone.version);
                changes.push((key.clone(), None, version));
                if planted!(ResetForgesTombstones) {
                    fresh.insert_entry(key.clone(), Entry::new(None, version));
                }
            }
        }
        for (key, entry) in fresh.entries.after_version(Version(0)) {
            let is_shown = self.entries.get(key.as_str()).is_some_and(|old| {
                (old.version, &old.value) == (entry.version, &entry.value) && !planted!(DuplicatesResetEvents)
            });
            if entry.value.is_some() && !is_shown {
                changes.push((key.clone(), entry.value.clone(), entry.version));
            }
        }
        if planted!(OmitsResetEvents) {
            changes.clear();
        }
        *self = fresh;
        ApplyOutcome::Taken(changes)
    }

    fn extend_from_delta(&mut self, delta: &Delta, now: Moment, limits: StateSize) -> ApplyOutcome {
        let known = self.max_version;
        let news = || delta.entries.iter().filter(move |(_, entry)| entry.version > known);
        let size = self.size_after_writes(news().map(|(key, entry)| (key, entry.value.as_ref())));
        if !size.is_within(limits) {
            return ApplyOutcome::TooLarge;
        }
        self.entries.reserve(size.keys - self.entries.len());
        let mut changes = Vec::with_capacity(delta.entries.len());
        for (key, entry) in news() {
            let was_shown = self.insert_entry(key.clone(), entry.to_local_time(now));
            if was_shown || entry.value.is_some() {
                changes.push((key.clone(), entry.value.clone(), entry.version));
            }
        }
        self.gc_version = self.gc_version.max(delta.gc);
        self.max_version = delta.through;
        self.drop_collected_tombstones();
        ApplyOutcome::Taken(changes)
    }

    /// How many keys and bytes there would be with `news` in place.
    pub(crate) fn size_after_writes<'a>(
        &self,
        news: impl Iterator<Item = (&'a Key, Option<&'a Value>)>,
    ) -> StateSize {
        let size = StateSize { keys: self.entries.len(), bytes: self.bytes };
        size.after_writes(news, |key| self.entries.get(key.as_str()))
    }

    /// The same, if all present tombstones were collected first.
    pub(crate) fn size_after_gc_and_writes<'a>(
        &self,
        news: impl Iterator<Item = (&'a Key, Option<&'a Value>)>,
    ) -> StateSize {
        let collected: usize = self.entries.tombstones().map(|(key, _)| key_value_bytes(key, None)).sum();
        let keys = self.entries.len() - self.entries.tombstone_count();
        let size = StateSize { keys, bytes: self.bytes - collected };
        size.after_writes(news, |key| self.entries.get(key.as_str()).filter(|entry| entry.value.is_some()))
    }

    /// Whether `key` has a value.
    pub(crate) fn has_value(&self, key: &Key) -> bool {
        self.entries.get(key.as_str()).is_some_and(|entry| entry.value.is_some())
    }
}

fn encoded_entries_len<'a>(entries: impl Iterator<Item = (&'a Key, &'a Entry)>) -> usize {
    entries.map(|(key, entry)| size::entry_len(Version(0), key, entry)).sum()
}
