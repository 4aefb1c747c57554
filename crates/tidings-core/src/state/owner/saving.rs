//! What an owner writes, on its way to the disk.
//!
//! A write that has to last shows once it is on disk. What the node says of its present does not wait: it takes a version
//! below those of the writes that do. There is none while these follow the newest version directly. So once the disk
//! fails or is late, the writes that wait leave room beneath them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::changes::{Save, SaveWhat, SavedChanges, lasts};
use super::{PersistMark, Saved, Write};
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::bounds;
use crate::types::entry::{Entry, Key};
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Generation, Version};

/// A change of an owner's own state. Each takes a version.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    /// The owner writes something that has to last.
    Write(Write),
    /// The owner says something of its present, or publishes. That does not wait for the disk.
    Present(Write),
    /// The owner collects its tombstones.
    Collect,
}

/// Steps that take effect, in their order, each with the version that it has.
pub(crate) type Safe = Vec<(Version, Step)>;

/// A step that waits for the disk.
#[derive(Debug)]
struct Waiting {
    /// The mark that says when it is there.
    mark: PersistMark,
    /// The version that it takes.
    version: Version,
    step: Step,
}

/// The [`Save`] under way.
#[derive(Debug)]
struct UnderWay {
    mark: PersistMark,
    /// The new generation in it, if there is one.
    generation: Option<Generation>,
    is_late: bool,
    /// What the disk has once it is done. `None` if the whole state has to follow.
    then: Option<Known>,
}

/// A life of which the disk has all that showed up to a version.
#[derive(Debug, Clone, Copy)]
struct Known {
    life: Generation,
    shown: Version,
}

/// The steps that wait for the disk, and what the disk is asked to save.
#[derive(Debug)]
pub(crate) struct Saving {
    /// Whether there is a disk.
    durable: bool,
    /// The steps that wait, by their versions.
    waiting: VecDeque<Waiting>,
    /// The state that all these steps will lead to. It stays for the next step, since a copy of a large state takes long.
    draft: Option<Replica>,
    /// A generation that is not on disk yet.
    coming: Option<Generation>,
    /// Whether something changed since the last [`Save`].
    dirty: bool,
    /// What the disk has. `None` if it has to be told the whole state.
    known: Option<Known>,
    /// The keys whose values expired since the last [`Save`]: their versions do not tell that they changed.
    expired: BTreeSet<Key>,
    under_way: Option<UnderWay>,
    next_mark: u64,
    /// When to try the disk again after it failed.
    retry_at: Option<Moment>,
    /// Whether the disk failed the last time, or was late.
    is_slow: bool,
}

/// What becomes of the steps that wait once the disk is late.
#[derive(Debug, Default)]
pub(crate) struct Freed {
    /// Those that need not wait any longer, with their versions.
    pub shown: Vec<(Version, Step)>,
    /// The new versions of the others, by those that they had.
    pub moved: BTreeMap<Version, Version>,
}

/// How many versions are left free beneath what waits for a disk that fails or is late. A disk that is late takes a
/// quarter of a second at least for each save, so that this stays below the bound on versions.
const ROOM: u64 = 1_024;

impl Step {
    /// Makes this change to `own`, as `version`.
    pub(crate) fn change(&self, own: &mut Replica, version: Version) {
        match self {
            Self::Write(write) | Self::Present(write) => own.write(version, write.iter().cloned()),
            Self::Collect => own.collect(version),
        }
    }

    fn written(&self) -> &[(Key, Entry)] {
        match self {
            Self::Write(write) | Self::Present(write) => write,
            Self::Collect => &[],
        }
    }
}

impl Saving {
    pub(crate) fn new(durable: bool) -> Self {
        Self {
            durable,
            waiting: VecDeque::new(),
            draft: None,
            coming: None,
            dirty: durable,
            known: None,
            expired: BTreeSet::new(),
            under_way: None,
            next_mark: 0,
            retry_at: None,
            is_slow: false,
        }
    }

    /// `own` as it will be once all that waits for the disk shows.
    pub(crate) fn drafted<'a>(&'a self, own: &'a Replica) -> &'a Replica {
        self.draft.as_ref().filter(|_| self.has_waiting()).unwrap_or(own)
    }

    /// The version of the next write that has to last.
    pub(crate) fn next_version(&self, own: &Replica) -> Version {
        let next = self.drafted(own).next_version();
        if self.is_slow && self.waiting.is_empty() { Version(next.0.saturating_add(ROOM)) } else { next }
    }

    /// Keeps `step` until it is on disk, and returns its version. A step that need not wait is returned as well: it shows
    /// at once.
    pub(crate) fn stage(&mut self, own: &Replica, step: Step) -> (Version, Option<Step>) {
        if !self.durable {
            return (own.next_version(), Some(step));
        }
        if let Step::Present(write) = &step
            && self.may_overtake(own, write)
        {
            let version = own.next_version();
            self.draft.iter_mut().for_each(|draft| step.change(draft, version));
            return (version, Some(step));
        }
        if !self.has_waiting() {
            self.draft.take_if(|draft| !draft.is_like(own));
        }
        let version = self.next_version(own);
        let mark = match (&step, self.waiting.back()) {
            (Step::Present(_), Some(last)) => last.mark,
            _ => {
                self.dirty = true;
                PersistMark(self.next_mark)
            }
        };
        step.change(self.draft.get_or_insert_with(|| own.clone()), version);
        self.waiting.push_back(Waiting { mark, version, step });
        (version, None)
    }

    /// Whether `write` can show before what waits: there is a version for it, and it changes none of the keys that are
    /// about to change.
    fn may_overtake(&self, own: &Replica, write: &Write) -> bool {
        let Some(first) = self.waiting.front().map(|first| first.version) else { return true };
        let waits =
            |key: &Key| self.drafted(own).entry(key.as_str()).is_some_and(|entry| entry.version >= first);
        own.next_version() < first && !write.iter().any(|(key, _)| waits(key))
    }

    /// When the next value expires that is on its way to the disk.
    pub(crate) fn next_expiry(&self) -> Moment {
        let draft = self.draft.as_ref().filter(|_| self.has_waiting());
        draft.map_or(Moment::NEVER, Replica::next_expiry)
    }

    /// Turns values that have expired by `now` into tombstones, so that they are not saved. The owner's state lost those
    /// of the keys `gone`.
    pub(crate) fn expire<'a>(&mut self, now: Moment, gone: impl Iterator<Item = &'a Key>) {
        if self.durable {
            self.expired.extend(gone.cloned());
        }
        if let Some(draft) = &mut self.draft {
            self.expired.extend(draft.expire(now).into_iter().map(|(key, ..)| key));
        }
    }

    /// Has the present state saved as soon as the disk takes it.
    pub(crate) fn save(&mut self) {
        self.dirty = self.durable;
    }

    /// Saves `generation`. Without a disk it is returned, since it can begin at once.
    pub(crate) fn take_generation(&mut self, generation: Generation) -> Option<Generation> {
        if self.durable {
            self.coming = Some(generation);
            self.dirty = true;
            return None;
        }
        Some(generation)
    }

    /// A generation that is on its way to the disk.
    pub(crate) fn coming(&self) -> Option<Generation> {
        self.coming
    }

    /// The life of `generation` has just begun. What waits for the disk will show in it.
    pub(crate) fn begin_life(&mut self, generation: Generation) {
        if let Some(draft) = &mut self.draft {
            draft.begin_life(generation);
        }
    }

    /// What to save, if something changed and nothing is being saved: changes, if the disk has the state before and they
    /// take at most `room` bytes, or the whole state. `accepted` is the highest generation that a peer is known to have
    /// accepted.
    pub(crate) fn poll(
        &mut self,
        cluster: &Cluster,
        accepted: Generation,
        now: Time,
        room: usize,
    ) -> Option<Save> {
        if !self.dirty || self.under_way.is_some() || self.retry_at.is_some_and(|at| now.moment < at) {
            return None;
        }
        let own = cluster.own().replica();
        let drafted = self.drafted(own);
        let generation = self.coming.unwrap_or(own.generation());
        let max = drafted.max_version();
        let gc = drafted.gc_version();
        let state = Saved { generation, accepted, max, gc, entries: Vec::new(), wall: now.wall };
        let known = self.known.filter(|known| known.life == generation && room > 0);
        let changes = known.map(|known| self.changes(drafted, known.shown, state.clone(), now.moment));
        let what = match changes.filter(|changes| changes.len() <= room) {
            Some(changes) => SaveWhat::Changes(changes),
            None => {
                let lasting = drafted.entries().filter(|(key, entry)| lasts(key, entry));
                let entries = lasting.map(|(key, entry)| (key.clone(), entry.told(now.moment))).collect();
                SaveWhat::Whole(Saved { entries, ..state })
            }
        };
        let mark = PersistMark(self.next_mark);
        self.next_mark += 1;
        // A new life is saved before it begins. How the one before it ended is saved with the next state.
        let then = self.coming.is_none().then_some(Known { life: generation, shown: own.max_version() });
        self.under_way = Some(UnderWay { mark, generation: self.coming, is_late: false, then });
        self.dirty = false;
        self.retry_at = None;
        self.expired.clear();
        Some(Save { mark, what })
    }

    /// What changed since the disk had all up to the version `shown`. The new state is `state`, without its entries.
    fn changes(&self, drafted: &Replica, shown: Version, state: Saved, now: Moment) -> SavedChanges {
        let mut changes = SavedChanges { state, dropped: Vec::new() };
        let expired = self.expired.iter().map(|key| (key, drafted.entry(key.as_str())));
        // What is above that version comes anyway.
        let expired = expired.filter(|(_, entry)| entry.is_none_or(|entry| entry.version <= shown));
        for (key, entry) in drafted.entries_after(shown).map(|(key, entry)| (key, Some(entry))).chain(expired)
        {
            match entry.filter(|entry| lasts(key, entry)) {
                Some(entry) => changes.state.entries.push((key.clone(), entry.told(now))),
                None => changes.dropped.push(key.clone()),
            }
        }
        changes
    }

    /// The [`Save`] named `mark` is on disk. Returns what takes effect: a generation, and steps in their order. `None`
    /// if it is not under way.
    pub(crate) fn done(&mut self, mark: PersistMark) -> Option<(Option<Generation>, Safe)> {
        let UnderWay { generation, is_late, then, .. } = self.under_way.take_if(|one| one.mark == mark)?;
        self.is_slow = is_late;
        self.known = then;
        let safe = self.waiting.iter().take_while(|one| one.mark <= mark).count();
        let steps = self.waiting.drain(..safe).map(|one| (one.version, one.step)).collect();
        self.coming.take_if(|coming| Some(*coming) == generation);
        Some((generation, steps))
    }

    /// The disk failed. All that has to last and waits is dropped, and the rest is saved again at `again`. Returns the
    /// steps that need no disk.
    pub(crate) fn fail(&mut self, mark: PersistMark, again: Moment) -> Safe {
        if self.under_way.take_if(|one| one.mark == mark).is_none() {
            return Vec::new();
        }
        self.draft = None;
        self.known = None;
        self.dirty = true;
        self.retry_at = Some(again);
        self.is_slow = true;
        let steps = self.waiting.drain(..).map(|one| (one.version, one.step));
        steps.filter(|(_, step)| matches!(step, Step::Present(_))).collect()
    }

    /// The disk is late with the [`Save`] named `mark`. What need not last waits no longer, and the rest gets later
    /// versions if there is little room beneath it. It is saved again under these, so that the disk never has a write
    /// under another version than other nodes. `correct` puts them into what the steps tell of each other.
    pub(crate) fn be_late(
        &mut self,
        own: &Replica,
        mark: PersistMark,
        wall: WallClock,
        correct: impl Fn(&mut Write, Generation, &BTreeMap<Version, Version>),
    ) -> Freed {
        let Some(under_way) = self.under_way.as_mut().filter(|one| one.mark == mark) else {
            return Freed::default();
        };
        under_way.is_late = true;
        self.is_slow = true;
        let Some(first) = self.waiting.front().map(|first| first.version) else { return Freed::default() };
        let last = self.drafted(own).max_version();
        let highest = Version(last.0.saturating_add(ROOM + self.waiting.len() as u64));
        let has_room = first.0.saturating_sub(own.next_version().0) >= ROOM / 2;
        let (free, mut kept) = self.without_those_that_may_show();
        if has_room && free.is_empty() || highest > bounds::highest_version(wall) {
            self.waiting = merged(free, kept);
            return Freed::default();
        }
        let moved: BTreeMap<_, _> =
            kept.iter().zip(last.0 + ROOM + 1..).map(|(one, to)| (one.version, Version(to))).collect();
        for one in &mut kept {
            one.version = moved[&one.version];
            one.mark = PersistMark(self.next_mark);
            if let Step::Write(write) = &mut one.step {
                correct(write, own.generation(), &moved);
            }
        }
        let shown: Vec<_> = free.into_iter().map(|one| (one.version, one.step)).collect();
        self.draft = (!kept.is_empty()).then(|| {
            let mut draft = own.clone();
            shown.iter().for_each(|(version, step)| step.change(&mut draft, *version));
            kept.iter().for_each(|one| one.step.change(&mut draft, one.version));
            draft
        });
        self.dirty |= !kept.is_empty();
        self.waiting = kept;
        Freed { shown, moved }
    }

    /// Takes all steps that wait. Returns those that can show before the others, and the others.
    fn without_those_that_may_show(&mut self) -> (VecDeque<Waiting>, VecDeque<Waiting>) {
        let mut keys = BTreeSet::new();
        std::mem::take(&mut self.waiting).into_iter().partition(|one| {
            let written = one.step.written().iter().map(|(key, _)| key);
            let is_free =
                matches!(one.step, Step::Present(_)) && !written.clone().any(|key| keys.contains(key));
            if !is_free {
                keys.extend(written.cloned());
            }
            is_free
        })
    }

    /// Whether steps wait for the disk.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether a collection of tombstones waits for the disk.
    pub(crate) fn collects(&self) -> bool {
        self.waiting.iter().any(|one| matches!(one.step, Step::Collect))
    }

    /// Whether the disk failed the last time, or was late.
    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Drops all steps that wait for the disk. It may have them already, or get them with what is being saved.
    pub(crate) fn give_up(&mut self) {
        self.waiting.clear();
        self.draft = None;
        self.known = None;
        if let Some(under_way) = &mut self.under_way {
            under_way.then = None;
        }
    }

    /// The mark of the [`Save`] with which all is saved that shows now. `None` if it is saved.
    pub(crate) fn unsaved(&self) -> Option<PersistMark> {
        let next = self.dirty.then_some(PersistMark(self.next_mark));
        next.or(self.under_way.as_ref().map(|one| one.mark))
    }

    /// When the disk is to be tried again.
    pub(crate) fn retry_at(&self) -> Option<Moment> {
        self.retry_at
    }
}

/// Steps in the order of their versions.
fn merged(some: VecDeque<Waiting>, others: VecDeque<Waiting>) -> VecDeque<Waiting> {
    let mut all: Vec<_> = some.into_iter().chain(others).collect();
    all.sort_by_key(|one| one.version);
    all.into()
}
