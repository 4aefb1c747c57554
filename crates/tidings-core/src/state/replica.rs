//! A node's copy of one owner's keys, and the Scuttlebutt rules for building and applying deltas.
//!
//! A replica consists of a generation, a `max_version`, a `gc_version` and the entries. Overwritten versions
//! are not kept, so a replica that received a truncated delta need not equal any past state of its owner.
//! Instead it keeps the **replica's promise**: if a key's newest write is at or below `max_version`, the
//! replica has exactly that write. [`Replica::build_delta`] and [`Replica::apply`] preserve this even if
//! deltas are lost, reordered or duplicated (docs/protocol/replication.md, "Deltas").

mod chunks;
mod entry_store;
mod expiry;
pub(crate) mod shadow;
pub(crate) mod tail;

use crate::state::replica::entry_store::EntryStore;
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::key_value::{Entry, Key, Value};
use crate::types::node_name::NodeId;
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};
use crate::wire::size;

/// One node's copy of one owner's key-value state.
///
/// Invariants: no entry is above `max_version`; no tombstone is at or below `gc_version`; `total_bytes` is
/// the total length of all keys and values.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replica {
    generation: Generation,
    max_version: Version,
    gc_version: Version,
    entries: EntryStore,
    total_bytes: usize,
}

/// A change to one key: the key, its new value (`None` if it was deleted or has expired), and the version.
pub(crate) type KeyChange = (Key, Option<Value>, Version);

/// The result of applying a delta to a [`Replica`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// The delta was stale, and the replica is unchanged.
    Ignored,
    /// The delta builds on versions that the replica lacks, and the replica is unchanged. The node has to
    /// request the missing versions.
    Gap,
    /// The delta would make the replica exceed its size limits, and the replica is unchanged.
    TooLarge,
    /// The delta was applied. Holds each changed key with its new value (`None` if deleted) and version. The
    /// keys are in version order, except that deletions come first if the delta replaced the replica's whole
    /// contents.
    Taken(Vec<(Key, Option<Value>, Version)>),
}

/// How a delta relates to a replica, which determines whether and how it is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeltaRelation {
    /// All of the delta's versions are already applied, or belong to an older incarnation.
    Stale,
    /// The delta builds on versions that the replica lacks.
    VersionGap,
    /// The delta replaces the replica's whole contents.
    ReplacesReplica,
    /// The delta continues from the replica's `max_version`.
    ExtendsReplica,
}

impl Replica {
    /// Creates an empty replica of the incarnation `generation`.
    #[must_use]
    pub fn new(generation: Generation) -> Self {
        Self { generation, ..Self::default() }
    }

    /// Creates a replica from the state that its owner saved in an earlier incarnation. The expiry times of
    /// `entries` must already be on the local monotonic clock.
    #[must_use]
    pub fn restored(
        generation: Generation,
        max_version: Version,
        gc_version: Version,
        entries: impl IntoIterator<Item = (Key, Entry)>,
    ) -> Self {
        let mut replica = Self { generation, max_version, gc_version, ..Self::default() };
        for (key, entry) in entries {
            replica.max_version = replica.max_version.max(entry.version);
            replica.insert_entry(key, entry);
        }
        replica.drop_collected_tombstones();
        replica
    }

    /// Returns the generation of the owner's incarnation that this replica belongs to.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the version up to which this replica has the owner's writes.
    #[must_use]
    pub fn max_version(&self) -> Version {
        self.max_version
    }

    /// Returns the version up to which tombstones have been garbage-collected.
    #[must_use]
    pub fn gc_version(&self) -> Version {
        self.gc_version
    }

    /// Iterates over all entries in key order, including tombstones.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = (&Key, &Entry)> {
        self.entries.iter()
    }

    /// Iterates over the entries whose keys start with `prefix`, including tombstones.
    pub(crate) fn entries_with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
        self.entries.with_prefix(prefix)
    }

    /// Iterates over the entries with a version above `version`, in version order.
    pub(crate) fn entries_after(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.after_version(version)
    }

    /// Iterates over the entries from the version and key `first` on, ordered by version and then by key.
    pub(crate) fn entries_from(
        &self,
        first: (Version, Key),
    ) -> impl DoubleEndedIterator<Item = (&Key, &Entry)> {
        self.entries.starting_at(first)
    }

    /// Iterates over the entries with a version above `version`, in unspecified order.
    pub(crate) fn unordered_entries_after(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.unordered_after_version(version)
    }

    /// Returns the entry for `key`, which may be a tombstone, or `None` if there is no entry.
    #[must_use]
    pub fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Returns the number of non-reserved keys that have a value. This does not scan all entries of a large
    /// replica.
    pub(crate) fn user_key_count(&self) -> usize {
        self.entries.user_value_count()
    }

    /// Returns the total length of all keys and values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.total_bytes
    }

    pub(crate) fn size(&self) -> StateSize {
        StateSize { keys: self.entries.len(), bytes: self.total_bytes }
    }

    /// Returns whether this replica and `other` have the same generation, versions and size. For two replicas
    /// that were given the same sequence of changes, this is a cheap test for equality.
    pub(crate) fn has_same_versions_and_size(&self, other: &Self) -> bool {
        let counters = |replica: &Self| {
            (
                replica.generation,
                replica.max_version,
                replica.gc_version,
                replica.entries.len(),
                replica.total_bytes,
            )
        };
        let is_same = counters(self) == counters(other);
        debug_assert!(!is_same || self == other, "{self:?} is not {other:?}");
        is_same
    }

    /// Moves the replica and its values into the owner's new incarnation `generation`. Only the owner calls
    /// this.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.generation = generation;
        self.seal_initial_state();
    }

    /// Makes the current entries the state with which the incarnation begins. Only the owner calls this, while
    /// no peer has any state of the incarnation.
    ///
    /// Every peer is then below `gc_version` and needs a reset, which it applies whole or not at all. Unlike a
    /// collection, this needs no version, because no peer has tombstones to drop.
    pub(crate) fn seal_initial_state(&mut self) {
        self.gc_version = self.max_version;
        self.drop_collected_tombstones();
        if planted!(BeginsWithoutReset) {
            self.gc_version = Version(0);
        }
    }

    /// Returns the version that follows `max_version`.
    pub(crate) fn next_version(&self) -> Version {
        Version(self.max_version.0.checked_add(1).expect("the bound on versions is below their maximum"))
    }

    /// Stores all `writes` under `version`, ignoring the versions in their entries. Only the owner calls
    /// this. `version` may be below `max_version` if this is the owner's staged copy, which already includes
    /// the writes that are waiting for the disk.
    pub(crate) fn write(&mut self, version: Version, writes: impl IntoIterator<Item = (Key, Entry)>) {
        let is_reused =
            planted!(ReusesVersion) && self.max_version.0 % 4 == 3 && version == self.next_version();
        let version = if is_reused { self.max_version } else { version };
        for (key, entry) in writes {
            self.insert_entry(key, Entry { version, ..entry });
        }
        self.max_version = self.max_version.max(version);
    }

    /// Builds the delta that a peer needs, using at most `max_bytes` on the wire. `peer_revision` is the
    /// peer's generation and `max_version` of `owner`, or `None` if the peer does not know the owner.
    ///
    /// Returns `None` if the peer lacks nothing, or if not even one version fits. A delta that replaces the
    /// peer's whole copy (a reset) is never truncated: it is returned whole or not at all. Times to live in
    /// the delta are relative to `now`.
    #[must_use]
    pub fn build_delta(
        &self,
        owner: NodeId,
        introduction: &Introduction,
        peer_revision: Option<(Generation, Version)>,
        now: Moment,
        max_bytes: usize,
    ) -> Option<Delta> {
        let (span, peer_knows_incarnation) = self.version_range_for_peer(peer_revision)?;
        let base_version = span.base_version();
        let is_reset = span == DeltaSpan::Reset;
        let introduction = (base_version == Version(0)).then(|| introduction.clone());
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
        let max_entry_bytes = max_bytes.checked_sub(size::delta_header_len(&delta))?;
        self.fill_delta(&mut delta, base_version, now, max_entry_bytes);
        let makes_progress = delta.through > base_version || !peer_knows_incarnation;
        let is_complete = delta.through == self.max_version;
        let is_sendable = makes_progress && (is_complete || !is_reset || planted!(TruncatesReset));
        is_sendable.then_some(delta)
    }

    /// Returns the range of versions to send to a peer at `peer_revision`, and whether that peer already
    /// knows this incarnation. Returns `None` if the peer is not behind this replica.
    fn version_range_for_peer(
        &self,
        peer_revision: Option<(Generation, Version)>,
    ) -> Option<(DeltaSpan, bool)> {
        if let Some((generation, peer_version)) = peer_revision
            && (planted!(MixesGenerations) && generation < self.generation && peer_version < self.max_version)
        {
            return Some((DeltaSpan::After(peer_version), true));
        }
        let current_revision = peer_revision.filter(|&(generation, _)| generation >= self.generation);
        match current_revision {
            None if self.gc_version == Version(0) => Some((DeltaSpan::After(Version(0)), false)),
            None => Some((DeltaSpan::Reset, false)),
            Some((generation, peer_version))
                if generation > self.generation || peer_version >= self.max_version =>
            {
                None
            }
            Some((_, peer_version))
                if peer_version < self.gc_version && !planted!(SkipsResetBelowGcVersion) =>
            {
                Some((DeltaSpan::Reset, true))
            }
            Some((_, peer_version)) => Some((DeltaSpan::After(peer_version), true)),
        }
    }

    /// Returns the encoded size in bytes of the next version that a peer at `peer_revision` lacks. If the
    /// peer's whole copy must be replaced, returns the size of all entries instead. Counting stops once the
    /// total exceeds `stop_after_bytes`.
    pub(crate) fn next_version_len(
        &self,
        peer_revision: Option<(Generation, Version)>,
        stop_after_bytes: usize,
    ) -> usize {
        let Some((span, _)) = self.version_range_for_peer(peer_revision) else { return 0 };
        if span == DeltaSpan::Reset {
            return encoded_entries_len(self.entries.iter(), stop_after_bytes);
        }
        let mut missing_entries = self.entries.after_version(span.base_version()).peekable();
        let next_version = missing_entries.peek().map(|(_, entry)| entry.version);
        encoded_entries_len(
            missing_entries.take_while(|(_, entry)| Some(entry.version) == next_version),
            stop_after_bytes,
        )
    }

    /// Estimates how many bytes a peer at `peer_revision` lacks. Counting stops soon after the total exceeds
    /// `stop_after_bytes`.
    pub(crate) fn estimate_missing_bytes(
        &self,
        peer_revision: Option<(Generation, Version)>,
        stop_after_bytes: usize,
    ) -> usize {
        const TYPICAL_DELTA_HEADER_LEN: usize = 24;
        const TYPICAL_INTRODUCTION_LEN: usize = 40;
        let Some((span, _)) = self.version_range_for_peer(peer_revision) else { return 0 };
        let base_version = span.base_version();
        let mut total_bytes = if base_version == Version(0) {
            TYPICAL_DELTA_HEADER_LEN + TYPICAL_INTRODUCTION_LEN
        } else {
            TYPICAL_DELTA_HEADER_LEN
        };
        for (key, entry) in self.entries.unordered_after_version(base_version) {
            if total_bytes > stop_after_bytes {
                break;
            }
            total_bytes += size::entry_len(Version(0), key, entry);
        }
        total_bytes
    }

    /// Adds the entries above `base_version` to `delta`, one whole version at a time, for as long as they fit
    /// in `remaining_bytes`. Lowers `delta.through` if some do not fit.
    fn fill_delta(&self, delta: &mut Delta, base_version: Version, now: Moment, mut remaining_bytes: usize) {
        let mut previous_version = base_version;
        let mut entries = self.entries.after_version(base_version).peekable();
        delta.entries.reserve(entries.size_hint().0);
        while let Some(version) = entries.peek().map(|(_, entry)| entry.version) {
            let version_start_index = delta.entries.len();
            let mut version_bytes = 0;
            while let Some((key, entry)) = entries.next_if(|(_, entry)| entry.version == version) {
                if planted!(OmitsTombstones) && entry.value.is_none() {
                    continue;
                }
                version_bytes += size::entry_len(previous_version, key, entry);
                previous_version = version;
                if version_bytes > remaining_bytes
                    && planted!(SplitsVersionAcrossDeltas)
                    && delta.entries.len() > version_start_index
                {
                    delta.through = version;
                    return;
                }
                if version_bytes > remaining_bytes {
                    delta.entries.truncate(version_start_index);
                    delta.through = Version(version.0 - 1);
                    return;
                }
                let version = if planted!(RelayRewritesVersions) { self.max_version } else { version };
                let mut sent_entry = Entry { version, ..entry.to_relative_time(now) };
                if planted!(OmitsTtl) {
                    sent_entry.expires = Moment::NEVER;
                }
                delta.entries.push((key.clone(), sent_entry));
            }
            remaining_bytes -= version_bytes;
        }
    }

    /// Applies a `delta` of this replica's owner that was received at `now`. The replica is unchanged unless
    /// the result is [`ApplyOutcome::Taken`].
    pub fn apply(&mut self, delta: &Delta, now: Moment, limits: StateSize) -> ApplyOutcome {
        self.apply_classified_delta(delta, self.classify_delta(delta), now, limits)
    }

    /// Applies `delta` like [`apply`](Self::apply), given the `fit` that `classify_delta` returned for it.
    pub(crate) fn apply_classified_delta(
        &mut self,
        delta: &Delta,
        fit: DeltaRelation,
        now: Moment,
        limits: StateSize,
    ) -> ApplyOutcome {
        match fit {
            DeltaRelation::Stale => ApplyOutcome::Ignored,
            DeltaRelation::VersionGap => ApplyOutcome::Gap,
            DeltaRelation::ReplacesReplica => self.replace_from_delta(delta, now, limits),
            DeltaRelation::ExtendsReplica => self.extend_from_delta(delta, now, limits),
        }
    }

    /// Determines whether `delta` is stale, leaves a gap, replaces this replica or extends it.
    pub(crate) fn classify_delta(&self, delta: &Delta) -> DeltaRelation {
        let is_new_incarnation = delta.generation > self.generation;
        let is_already_applied = delta.through <= self.max_version && !planted!(AppliesStaleDelta);
        if delta.generation < self.generation || (!is_new_incarnation && is_already_applied) {
            return DeltaRelation::Stale;
        }
        match delta.span {
            DeltaSpan::Forgotten(_) => DeltaRelation::Stale,
            DeltaSpan::Reset
                if is_new_incarnation || self.max_version < delta.gc || planted!(AppliesStaleReset) =>
            {
                DeltaRelation::ReplacesReplica
            }
            // The reset was built for a peer that was further behind, so only its versions above
            // `max_version` are needed. Replacing the replica could drop keys that it has and that were
            // overwritten since.
            DeltaSpan::Reset => DeltaRelation::ExtendsReplica,
            // A delta of a later incarnation is usable only if it starts from version zero.
            DeltaSpan::After(Version(0))
                if is_new_incarnation && (delta.gc == Version(0) || planted!(MixesGenerations)) =>
            {
                DeltaRelation::ReplacesReplica
            }
            DeltaSpan::After(_) if is_new_incarnation => {
                if planted!(MixesGenerations) {
                    DeltaRelation::ReplacesReplica
                } else {
                    DeltaRelation::VersionGap
                }
            }
            DeltaSpan::After(base_version)
                if base_version <= self.max_version
                    && (self.max_version >= delta.gc || planted!(SkipsResetBelowGcVersion)) =>
            {
                DeltaRelation::ExtendsReplica
            }
            DeltaSpan::After(_) if planted!(AppliesDeltaAcrossGap) => DeltaRelation::ExtendsReplica,
            DeltaSpan::After(_) => DeltaRelation::VersionGap,
        }
    }

    fn replace_from_delta(&mut self, delta: &Delta, now: Moment, limits: StateSize) -> ApplyOutcome {
        let mut replacement = Self { gc_version: delta.gc, ..Self::new(delta.generation) };
        replacement.entries.reserve(delta.entries.len());
        for (key, entry) in &delta.entries {
            replacement.insert_entry(
                key.clone(),
                self.with_earliest_expiry(key, entry.to_local_time(now), delta.generation),
            );
        }
        replacement.max_version = delta.through;
        replacement.drop_collected_tombstones();
        if !replacement.size_after_writes(std::iter::empty()).is_within(limits) {
            return ApplyOutcome::TooLarge;
        }
        let mut changes = Vec::new();
        for (key, old_entry) in self.entries.iter() {
            let still_has_value =
                replacement.entries.get(key.as_str()).is_some_and(|new_entry| new_entry.value.is_some());
            if old_entry.value.is_some() && !still_has_value {
                let version = replacement
                    .entries
                    .get(key.as_str())
                    .map_or(replacement.max_version, |tombstone| tombstone.version);
                changes.push((key.clone(), None, version));
                if planted!(ResetForgesTombstones) {
                    replacement.insert_entry(key.clone(), Entry::new(None, version));
                }
            }
        }
        for (key, entry) in replacement.entries.after_version(Version(0)) {
            let is_unchanged = self.entries.get(key.as_str()).is_some_and(|old_entry| {
                (old_entry.version, &old_entry.value) == (entry.version, &entry.value)
                    && !planted!(DuplicatesResetEvents)
            });
            if entry.value.is_some() && !is_unchanged {
                changes.push((key.clone(), entry.value.clone(), entry.version));
            }
        }
        if planted!(OmitsResetEvents) {
            changes.clear();
        }
        *self = replacement;
        ApplyOutcome::Taken(changes)
    }

    fn extend_from_delta(&mut self, delta: &Delta, now: Moment, limits: StateSize) -> ApplyOutcome {
        let old_max_version = self.max_version;
        let new_entries = || delta.entries.iter().filter(move |(_, entry)| entry.version > old_max_version);
        let size = self.size_after_writes(new_entries().map(|(key, entry)| (key, entry.value.as_ref())));
        if !size.is_within(limits) {
            return ApplyOutcome::TooLarge;
        }
        self.entries.reserve(size.keys - self.entries.len());
        let mut changes = Vec::with_capacity(delta.entries.len());
        for (key, entry) in new_entries() {
            let had_value = self.insert_entry(key.clone(), entry.to_local_time(now));
            if had_value || entry.value.is_some() {
                changes.push((key.clone(), entry.value.clone(), entry.version));
            }
        }
        self.gc_version = self.gc_version.max(delta.gc);
        self.max_version = delta.through;
        self.drop_collected_tombstones();
        ApplyOutcome::Taken(changes)
    }

    /// Returns the number of keys and bytes that the replica would have after `writes`.
    pub(crate) fn size_after_writes<'a>(
        &self,
        writes: impl Iterator<Item = (&'a Key, Option<&'a Value>)>,
    ) -> StateSize {
        self.size().after_writes(writes, |key| self.entries.get(key.as_str()))
    }

    /// Returns the number of keys and bytes that the replica would have after collecting all tombstones and
    /// then applying `writes`.
    pub(crate) fn size_after_gc_and_writes<'a>(
        &self,
        writes: impl Iterator<Item = (&'a Key, Option<&'a Value>)>,
    ) -> StateSize {
        let tombstone_bytes: usize =
            self.entries.tombstones().map(|(key, _)| key_value_bytes(key, None)).sum();
        let keys = self.entries.len() - self.entries.tombstone_count();
        let size = StateSize { keys, bytes: self.total_bytes - tombstone_bytes };
        size.after_writes(writes, |key| self.entries.get(key.as_str()).filter(|entry| entry.value.is_some()))
    }

    /// Returns whether `key` has a value, as opposed to a tombstone or no entry.
    pub(crate) fn has_value(&self, key: &Key) -> bool {
        self.entries.get(key.as_str()).is_some_and(|entry| entry.value.is_some())
    }
}

fn encoded_entries_len<'a>(
    mut entries: impl Iterator<Item = (&'a Key, &'a Entry)>,
    stop_after_bytes: usize,
) -> usize {
    let mut total_bytes = 0;
    while total_bytes <= stop_after_bytes
        && let Some((key, entry)) = entries.next()
    {
        total_bytes += size::entry_len(Version(0), key, entry);
    }
    total_bytes
}
