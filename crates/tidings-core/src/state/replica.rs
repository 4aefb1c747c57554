//! A replica is a copy of one owner's state. Here are the rules by which copies grow.
//!
//! A replica is (generation, `max_version`, `gc_version`, entries). An overwritten version leaves no entry. So a
//! replica that was cut is no past state of its owner. What holds is the **replica's promise**: if the newest write of
//! a key is at or below the replica's `max_version`, the replica shows exactly that write. The rules of
//! [`Replica::cut`] and [`Replica::apply`] keep it, for any order, loss and repetition of deltas (PROTOCOL.md,
//! "Deltas").

mod entries;
mod expiry;

use crate::state::replica::entries::Entries;
use crate::types::delta::{Delta, Introduction, Span};
use crate::types::entry::{Entry, Key, Value};
use crate::types::limits::{Limits, weight};
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};
use crate::wire::size;

/// One owner's state as one node knows it.
///
/// Invariants: no entry is above `max`; no tombstone is at or below `gc`; `bytes` is the length of all keys and values.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replica {
    generation: Generation,
    max: Version,
    gc: Version,
    entries: Entries,
    bytes: usize,
}

/// A key whose value changed, and the version. `None` means that the value is gone.
pub(crate) type Change = (Key, Option<Value>, Version);

/// What became of a delta.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Applied {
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
pub(crate) enum Fit {
    /// It has nothing that is not known.
    Old,
    /// It builds upon versions that are missing here.
    Gap,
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
        let mut replica = Self { generation, max, gc, ..Self::default() };
        for (key, entry) in entries {
            replica.max = replica.max.max(entry.version);
            replica.put(key, entry);
        }
        replica.drop_tombstones();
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
        self.max
    }

    /// The version up to which tombstones have been dropped.
    #[must_use]
    pub fn gc_version(&self) -> Version {
        self.gc
    }

    /// All entries, tombstones included.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = (&Key, &Entry)> {
        self.entries.iter()
    }

    /// All entries whose keys begin with `prefix`, tombstones included.
    pub(crate) fn entries_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
        self.entries.under(prefix)
    }

    /// The entries above `version`, by version.
    pub(crate) fn entries_after(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.after(version)
    }

    /// The entries above `version`, in any order.
    pub(crate) fn news_since(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.any_after(version)
    }

    /// What is known of `key`.
    #[must_use]
    pub fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// How many keys of users have a value. It does not look through all of many entries.
    pub(crate) fn user_keys(&self) -> usize {
        let reserved = self.entries_under(Key::RESERVED).filter(|(_, entry)| entry.value.is_some());
        self.entries.len() - self.entries.tombstone_count() - reserved.count()
    }

    /// The length of all keys and values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether this is the same state as `other`, which went through the same changes. That shows in its numbers.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let numbers = |of: &Self| (of.generation, of.max, of.gc, of.entries.len(), of.bytes);
        let is_like = numbers(self) == numbers(other);
        debug_assert!(!is_like || self == other, "{self:?} is not {other:?}");
        is_like
    }

    /// Moves the replica into another life of its owner, with all that it shows. Only the owner itself does this. No
    /// other node has anything of that life yet. So there is nothing for the tombstones to delete, and they go.
    pub(crate) fn begin_life(&mut self, generation: Generation) {
        self.generation = generation;
        self.gc = self.max;
        self.drop_tombstones();
        self.gc = Version(0);
    }

    /// The version after the newest one.
    pub(crate) fn next_version(&self) -> Version {
        Version(self.max.0.checked_add(1).expect("the bound on versions is below their maximum"))
    }

    /// Writes all of `writes` as `version`, whatever versions they have. Only the owner itself does this. Where this is
    /// the state that writes on their way to the disk will lead to, `version` may be below some of them.
    pub(crate) fn write(&mut self, version: Version, writes: impl IntoIterator<Item = (Key, Entry)>) {
        let is_reused = flaw!(VersionReused) && self.max.0 % 4 == 3 && version == self.next_version();
        let version = if is_reused { self.max } else { version };
        for (key, entry) in writes {
            self.put(key, Entry { version, ..entry });
        }
        self.max = self.max.max(version);
    }

    /// The delta for a node that is at `theirs`: (generation, `max_version`), or `None` if it does not know `owner`.
    /// The delta takes at most `room` bytes on the wire. There is none if the node lacks nothing, or if not even one
    /// version fits. A reset is never cut. The time that values have left to live counts from `now`.
    #[must_use]
    pub fn cut(
        &self,
        owner: NodeId,
        introduction: &Introduction,
        theirs: Option<(Generation, Version)>,
        now: Moment,
        room: usize,
    ) -> Option<Delta> {
        let (span, known) = self.span_for(theirs)?;
        let after = span.after();
        let is_reset = span == Span::Reset;
        let introduction = (after == Version(0)).then(|| introduction.clone());
        let mut delta = Delta {
            owner,
            generation: self.generation,
            introduction,
            span,
            through: self.max,
            gc: if flaw!(GcUntold) { Version(0) } else { self.gc },
            max: self.max,
            entries: Vec::new(),
        };
        let room = room.checked_sub(size::delta_without_entries(&delta))?;
        self.fill(&mut delta, after, now, room);
        let progress = delta.through > after || !known;
        let whole = delta.through == self.max;
        (progress && (whole || !is_reset || flaw!(ResetCut))).then_some(delta)
    }

    /// From which version on to tell a node that is at `theirs`, and whether it knows this life. `None` if it knows as
    /// much as this one.
    fn span_for(&self, theirs: Option<(Generation, Version)>) -> Option<(Span, bool)> {
        if let Some((generation, max)) = theirs
            && (flaw!(LivesMixed) && generation < self.generation && max < self.max)
        {
            return Some((Span::After(max), true));
        }
        let known = theirs.filter(|&(generation, _)| generation >= self.generation);
        match known {
            None if self.gc == Version(0) => Some((Span::After(Version(0)), false)),
            None => Some((Span::Reset, false)),
            Some((generation, max)) if generation > self.generation || max >= self.max => None,
            Some((_, max)) if max < self.gc && !flaw!(StaleTaken) => Some((Span::Reset, true)),
            Some((_, max)) => Some((Span::After(max), true)),
        }
    }

    /// The bytes of the next version's entries for a node at `theirs`. If it needs a reset, the bytes of all entries.
    pub(crate) fn next_len(&self, theirs: Option<(Generation, Version)>) -> usize {
        let Some((span, _)) = self.span_for(theirs) else { return 0 };
        if span == Span::Reset {
            return len_of(self.entries.iter());
        }
        let mut later = self.entries.after(span.after()).peekable();
        let next = later.peek().map(|(_, entry)| entry.version);
        len_of(later.take_while(|(_, entry)| Some(entry.version) == next))
    }

    /// About how many bytes are left to tell a node at `theirs`. The count ends a little above `enough`.
    pub(crate) fn left(&self, theirs: Option<(Generation, Version)>, enough: usize) -> usize {
        const DELTA: usize = 24;
        const INTRODUCTION: usize = 40;
        let Some((span, _)) = self.span_for(theirs) else { return 0 };
        let after = span.after();
        let mut sum = if after == Version(0) { DELTA + INTRODUCTION } else { DELTA };
        for (key, entry) in self.entries.any_after(after) {
            if sum > enough {
                break;
            }
            sum += size::entry(Version(0), key, entry);
        }
        sum
    }

    /// Puts the entries above `after` into `delta`, one whole version after the other, while they fit in `room`.
    fn fill(&self, delta: &mut Delta, after: Version, now: Moment, mut room: usize) {
        let mut before = after;
        let mut entries = self.entries.after(after).peekable();
        delta.entries.reserve(entries.size_hint().0);
        while let Some(version) = entries.peek().map(|(_, entry)| entry.version) {
            let start = delta.entries.len();
            let mut cost = 0;
            while let Some((key, entry)) = entries.next_if(|(_, entry)| entry.version == version) {
                if flaw!(DeleteUntold) && entry.value.is_none() {
                    continue;
                }
                cost += size::entry(before, key, entry);
                before = version;
                if cost > room && flaw!(VersionSplit) && delta.entries.len() > start {
                    delta.through = version;
                    return;
                }
                if cost > room {
                    delta.entries.truncate(start);
                    delta.through = Version(version.0 - 1);
                    return;
                }
                let version = if flaw!(Relabelled) { self.max } else { version };
                let mut told = Entry { version, ..entry.told(now) };
                if flaw!(Undying) {
                    told.expires = Moment::NEVER;
                }
                delta.entries.push((key.clone(), told));
            }
            room -= cost;
        }
    }

    /// Takes `delta` of this replica's owner, which came in at `now`, by the rules of PROTOCOL.md. If it isn't taken,
    /// nothing has changed.
    pub fn apply(&mut self, delta: &Delta, now: Moment, limits: Limits) -> Applied {
        self.take(delta, self.fit(delta), now, limits)
    }

    /// Takes `delta`, if it is known how it fits.
    pub(crate) fn take(&mut self, delta: &Delta, fit: Fit, now: Moment, limits: Limits) -> Applied {
        match fit {
            Fit::Old => Applied::Ignored,
            Fit::Gap => Applied::Gap,
            Fit::Replaces => self.replace(delta, now, limits),
            Fit::Extends => self.extend(delta, now, limits),
        }
    }

    /// How `delta` fits this replica.
    pub(crate) fn fit(&self, delta: &Delta) -> Fit {
        let is_new_life = delta.generation > self.generation;
        let is_old = delta.through <= self.max && !flaw!(Backwards);
        if delta.generation < self.generation || (!is_new_life && is_old) {
            return Fit::Old;
        }
        match delta.span {
            Span::Forgotten(_) => Fit::Old,
            Span::Reset if is_new_life || self.max < delta.gc || flaw!(LateReset) => Fit::Replaces,
            // The reset was made for a node that knew less. This one needs only what is above its `max`. The rest may
            // lack keys that are shown here, and were written again since.
            Span::Reset => Fit::Extends,
            // A delta of a later life is of use only if it builds upon nothing.
            Span::After(Version(0)) if is_new_life && (delta.gc == Version(0) || flaw!(LivesMixed)) => {
                Fit::Replaces
            }
            Span::After(_) if is_new_life => {
                if flaw!(LivesMixed) {
                    Fit::Replaces
                } else {
                    Fit::Gap
                }
            }
            Span::After(after) if after <= self.max && (self.max >= delta.gc || flaw!(StaleTaken)) => {
                Fit::Extends
            }
            Span::After(_) if flaw!(GapSkipped) => Fit::Extends,
            Span::After(_) => Fit::Gap,
        }
    }

    fn replace(&mut self, delta: &Delta, now: Moment, limits: Limits) -> Applied {
        let mut fresh = Self { gc: delta.gc, ..Self::new(delta.generation) };
        fresh.entries.reserve(delta.entries.len());
        for (key, entry) in &delta.entries {
            fresh.put(key.clone(), self.sooner(key, entry.heard(now), delta.generation));
        }
        fresh.max = delta.through;
        fresh.drop_tombstones();
        if !fresh.size_with(std::iter::empty()).is_within(limits) {
            return Applied::TooLarge;
        }
        let mut changes = Vec::new();
        for (key, old) in self.entries.iter() {
            let stays = fresh.entries.get(key.as_str()).is_some_and(|new| new.value.is_some());
            if old.value.is_some() && !stays {
                let version =
                    fresh.entries.get(key.as_str()).map_or(fresh.max, |tombstone| tombstone.version);
                changes.push((key.clone(), None, version));
                if flaw!(Forged) {
                    fresh.put(key.clone(), Entry::new(None, version));
                }
            }
        }
        for (key, entry) in fresh.entries.after(Version(0)) {
            let is_shown = self.entries.get(key.as_str()).is_some_and(|old| {
                (old.version, &old.value) == (entry.version, &entry.value) && !flaw!(ToldAgain)
            });
            if entry.value.is_some() && !is_shown {
                changes.push((key.clone(), entry.value.clone(), entry.version));
            }
        }
        if flaw!(ChangeUntold) {
            changes.clear();
        }
        *self = fresh;
        Applied::Taken(changes)
    }

    fn extend(&mut self, delta: &Delta, now: Moment, limits: Limits) -> Applied {
        let known = self.max;
        let news = || delta.entries.iter().filter(move |(_, entry)| entry.version > known);
        let size = self.size_with(news().map(|(key, entry)| (key, entry.value.as_ref())));
        if !size.is_within(limits) {
            return Applied::TooLarge;
        }
        self.entries.reserve(size.keys - self.entries.len());
        let mut changes = Vec::with_capacity(delta.entries.len());
        for (key, entry) in news() {
            let was_shown = self.put(key.clone(), entry.heard(now));
            if was_shown || entry.value.is_some() {
                changes.push((key.clone(), entry.value.clone(), entry.version));
            }
        }
        self.gc = self.gc.max(delta.gc);
        self.max = delta.through;
        self.drop_tombstones();
        Applied::Taken(changes)
    }

    /// How many keys and bytes there would be with `news` in place.
    pub(crate) fn size_with<'a>(&self, news: impl Iterator<Item = (&'a Key, Option<&'a Value>)>) -> Limits {
        let size = Limits { keys: self.entries.len(), bytes: self.bytes };
        size.with(news, |key| self.entries.get(key.as_str()))
    }

    /// The same, if all present tombstones were collected first.
    pub(crate) fn size_collected_with<'a>(
        &self,
        news: impl Iterator<Item = (&'a Key, Option<&'a Value>)>,
    ) -> Limits {
        let collected: usize = self.entries.tombstones().map(|(key, _)| weight(key, None)).sum();
        let keys = self.entries.len() - self.entries.tombstone_count();
        let size = Limits { keys, bytes: self.bytes - collected };
        size.with(news, |key| self.entries.get(key.as_str()).filter(|entry| entry.value.is_some()))
    }

    /// Whether `key` has a value.
    pub(crate) fn shows(&self, key: &Key) -> bool {
        self.entries.get(key.as_str()).is_some_and(|entry| entry.value.is_some())
    }
}

fn len_of<'a>(entries: impl Iterator<Item = (&'a Key, &'a Entry)>) -> usize {
    entries.map(|(key, entry)| size::entry(Version(0), key, entry)).sum()
}
