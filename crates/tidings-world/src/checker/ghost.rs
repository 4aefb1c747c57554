//! What each owner wrote in each of its incarnations, and when it ran.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tidings_core::{
    Entry, Generation, Gossiper, Heartbeat, HeartbeatState, Key, Lifetime, Moment, NodeId, NodeName, Replica,
    Value, Version,
};

use super::claims::Claims;
use super::requests::{ANSWERS, Wanted};
use super::{Checker, Promise, View, Write};
use crate::node::{Place, SimNode};

/// All that the checker knows of one name, whichever processes have it.
#[derive(Debug)]
pub(super) struct Ghost {
    pub name: NodeName,
    pub cluster: String,
    pub lives: BTreeMap<Generation, Life>,
    /// All writes that were ever accepted, in any life, even if they were not saved. A disk may hold each of them.
    ever: BTreeSet<(Version, Key, Option<Value>)>,
    /// The changes that other nodes asked it for.
    pub asked: BTreeMap<(Key, Option<Value>), Wanted>,
    /// The machines that run under this name, and the highest number that did so at once.
    pub running: BTreeSet<Place>,
    pub processes: u32,
    /// When it last began to run, and when it was last down, paused or slow.
    pub up_since: Moment,
    pub away_at: Option<Moment>,
}

/// One life of an owner.
#[derive(Debug, Clone, Default)]
pub(super) struct Life {
    /// All writes, including those of earlier lives that it began with.
    pub written: BTreeMap<(Version, Key), Option<Value>>,
    /// The newest write of each key.
    pub newest: BTreeMap<Key, (Version, Option<Value>)>,
    pub max: Version,
    /// Up to which version the checker has looked for writes that it was not told of.
    told: Version,
    /// The highest heartbeat that it reached.
    pub heartbeat: Heartbeat,
    /// The values that end by themselves.
    mortal: BTreeMap<(Version, Key), Mortal>,
    /// Whether it ended with a departure.
    is_over: bool,
    /// Writes that were accepted and do not show yet, by their versions.
    pub(super) staged: VecDeque<Staged>,
    /// The versions of writes that show before they are saved, if they are saved at all.
    announced: BTreeSet<Version>,
}

/// A write that was accepted.
#[derive(Debug, Clone)]
pub(super) struct Staged {
    pub version: Version,
    /// When it was accepted.
    pub at: Moment,
    pub write: Write,
    /// Whether it need not wait for the disk.
    pub is_present: bool,
}

/// A value that ends by itself.
#[derive(Debug, Clone, Copy)]
struct Mortal {
    /// When it expires for its owner. [`Moment::NEVER`] if it does not expire.
    expires: Moment,
    /// How much sooner it may expire for other nodes. Clocks differ by two hundredths at most, and each relay rounds.
    sooner: Duration,
    is_ephemeral: bool,
}

impl Mortal {
    fn new(now: Moment, lifetime: Lifetime) -> Self {
        let Lifetime { ttl, is_ephemeral } = lifetime;
        let expires = ttl.map_or(Moment::NEVER, |ttl| now + ttl);
        Self { expires, sooner: ttl.unwrap_or_default() / 32 + Duration::from_millis(10), is_ephemeral }
    }
}

impl Life {
    /// A life that begins at `now` with the entries of `replica`. The owner's clock shows `shown`.
    fn from(replica: &Replica, now: Moment, shown: Moment) -> Self {
        let max = replica.max_version();
        let mut life = Self { max, told: max, ..Self::default() };
        for (key, Entry { value, version, expires, is_ephemeral }) in replica.entries() {
            let ttl = (*expires != Moment::NEVER).then(|| expires.since(shown));
            life.put(*version, key.clone(), value.clone());
            life.limit(now, *version, key, Lifetime { ttl, is_ephemeral: *is_ephemeral });
        }
        life
    }

    fn put(&mut self, version: Version, key: Key, value: Option<Value>) {
        self.newest.insert(key.clone(), (version, value.clone()));
        self.written.insert((version, key), value);
    }

    /// The value that was written as `version` has a lifetime, which begins at `now`.
    fn limit(&mut self, now: Moment, version: Version, key: &Key, lifetime: Lifetime) {
        if lifetime != Lifetime::default() {
            self.mortal.insert((version, key.clone()), Mortal::new(now, lifetime));
        }
    }

    /// Whether the value that was written as `version` may have ended by itself.
    pub(super) fn may_be_over(&self, now: Moment, version: Version, key: &Key) -> bool {
        self.mortal.get(&(version, key.clone())).is_some_and(|mortal| {
            now + mortal.sooner >= mortal.expires || mortal.is_ephemeral && self.is_over
        })
    }

    /// How long ago the value that was written as `version` expired for its owner.
    pub(super) fn over_for(&self, now: Moment, version: Version, key: &Key) -> Duration {
        self.mortal.get(&(version, key.clone())).map_or(Duration::ZERO, |mortal| now.since(mortal.expires))
    }

    pub(super) fn is_ephemeral(&self, version: Version, key: &Key) -> bool {
        self.mortal.get(&(version, key.clone())).is_some_and(|mortal| mortal.is_ephemeral)
    }

    /// Whether `entry` is the write itself, or the tombstone that is left of a value that ended by itself.
    pub(super) fn is_left(&self, now: Moment, key: &Key, entry: &Entry, written: &Option<Value>) -> bool {
        *written == entry.value || entry.value.is_none() && self.may_be_over(now, entry.version, key)
    }

    /// Whether a replica may lack `key` although it knows the newest write of it, because tombstones were collected up
    /// to `gc`.
    pub(super) fn may_be_collected(&self, now: Moment, key: &Key, gc: Version) -> bool {
        self.newest.get(key).is_none_or(|(version, value)| {
            *version <= gc && (value.is_none() || self.may_be_over(now, *version, key))
        })
    }

    /// Whether all versions after `from`, up to `to`, were publications.
    pub(super) fn published_all(&self, from: Version, to: Version) -> bool {
        let first = Key::new(" ").expect("the least key");
        let after = self.written.range((Version(from.0 + 1), first)..).take_while(|((at, _), _)| *at <= to);
        let mut versions = BTreeSet::new();
        let mut all = after.map(|((at, key), _)| {
            versions.insert(*at);
            ["tidings/msg/", "tidings/topic/", "tidings/ended"].iter().any(|of| key.as_str().starts_with(of))
        });
        all.all(|published| published) && versions.len() as u64 == to.0.saturating_sub(from.0)
    }

    /// Whether the checker was not told yet that `key` was written as `version`.
    pub(super) fn is_untold(&self, version: Version, key: &Key) -> bool {
        version > self.told
            && !self.written.contains_key(&(version, key.clone()))
            && self.staged.iter().all(|staged| staged.version != version)
    }

    /// Whether something was written as `version`. An answer to a request does not count: it has the same version as
    /// the change that was granted, perhaps too often.
    fn is_taken(&self, version: Version) -> bool {
        let is_it = |(v, key): &(Version, Key)| *v == version && !key.as_str().starts_with(ANSWERS);
        version <= self.max && self.written.keys().any(is_it)
    }

    /// The newest write that a user was told of and that has to last. Keys of the protocol do not count: a departure, for
    /// example, is never saved.
    fn acknowledged(&self) -> Option<Version> {
        let by_users = self.newest.iter().filter(|(key, (version, _))| {
            let lasts = !self.is_ephemeral(*version, key) && !self.announced.contains(version);
            lasts && !key.as_str().starts_with(Key::RESERVED)
        });
        by_users.map(|(_, (version, _))| *version).max()
    }

    /// Counts the version that a collection of tombstones takes, if the node made one on its way to `max`. It may have
    /// left after that, which takes another one.
    fn note_collection(&mut self, max: Version, replica: &Replica) {
        if self.max > Version(0) && self.max < max && replica.gc_version() == self.max {
            let departs = replica.entry(DEPARTED).is_some_and(|entry| entry.version == max);
            // A disk in trouble leaves 1,024 versions free beneath a collection that waits for it. What need not wait takes
            // half of them at most.
            let is_far = max.0 - self.max.0 >= 512;
            self.max = Version(if is_far { max.0 - u64::from(departs) } else { self.max.0 + 1 });
        }
    }

    /// Goes on as another life, with what `replica` has of it. No node holds anything of the new life yet, so it needs
    /// no tombstones.
    fn begin_anew(&mut self, now: Moment, replica: &Replica) {
        self.heartbeat = Heartbeat(0);
        // The node may have collected its tombstones just before, which takes a version.
        let max = replica.max_version();
        let has_written = replica.entries().any(|(_, entry)| entry.version == max);
        if self.max > Version(0) && self.max.0 + 1 == max.0 && !has_written {
            self.max = max;
        }
        let mut newest = std::mem::take(&mut self.newest);
        newest.retain(|key, (version, value)| {
            let may_be_gone = value.is_none() || self.may_be_over(now, *version, key);
            !may_be_gone || replica.entry(key.as_str()).is_some()
        });
        self.newest = newest;
    }

    /// Lets all writes up to `version` show.
    fn show(&mut self, version: Version) {
        while self.staged.front().is_some_and(|staged| staged.version <= version) {
            let Some(Staged { version, at, write: (write, lifetime), .. }) = self.staged.pop_front() else {
                return;
            };
            for (key, value) in write {
                self.limit(at, version, &key, lifetime);
                self.put(version, key, value);
            }
            self.max = version;
        }
    }
}

impl Ghost {
    /// A process is no longer in the life that it was in at `last`. Returns that life. The process may have begun one more round
    /// in the same call, and told of it.
    fn end_life(&mut self, last: HeartbeatState) -> Life {
        let Some(life) = self.lives.get_mut(&last.generation) else { return Life::default() };
        life.heartbeat = life.heartbeat.max(Heartbeat(last.heartbeat.0 + 1));
        life.clone()
    }

    fn new(name: NodeName, cluster: String, now: Moment) -> Self {
        Self {
            name,
            cluster,
            lives: BTreeMap::new(),
            ever: BTreeSet::new(),
            asked: BTreeMap::new(),
            running: BTreeSet::new(),
            processes: 1,
            up_since: now,
            away_at: None,
        }
    }

    /// Adds writes to the life of `generation` that its `replica` shows, if the checker was not told of them and can
    /// explain them. The owner's clock shows `shown` at `now`.
    fn look_at_untold(&mut self, generation: Generation, replica: &Replica, now: Moment, shown: Moment) {
        let Some(mut life) = self.lives.remove(&generation) else { return };
        let is_new = |(_, entry): &(&Key, &Entry)| entry.version > life.told;
        // A departure also ends the life, so it is not added here. An earlier life may have ended by the same write.
        let is_untold = |(key, entry): &(&Key, &Entry)| {
            key.as_str() != DEPARTED && !life.written.contains_key(&(entry.version, (*key).clone()))
        };
        let untold: Vec<_> = replica.entries().filter(is_new).filter(is_untold).collect();
        for (key, Entry { value, version, expires, is_ephemeral }) in untold {
            if self.explain(replica, *version, key, value.as_ref()) {
                life.put(*version, key.clone(), value.clone());
                let ttl = (*expires != Moment::NEVER).then(|| expires.since(shown));
                life.limit(now, *version, key, Lifetime { ttl, is_ephemeral: *is_ephemeral });
                if ttl.is_some() {
                    self.ever.insert((*version, key.clone(), None));
                }
                life.max = life.max.max(*version);
            }
        }
        life.told = life.max;
        self.lives.insert(generation, life);
    }

    /// Whether it ever deleted `key`.
    pub(super) fn has_deleted(&self, key: &str) -> bool {
        let is_it = |((_, k), value): (&(Version, Key), &Option<Value>)| k.as_str() == key && value.is_none();
        self.lives.values().any(|life| life.written.iter().any(is_it))
    }

    /// Whether its last life ended with a departure.
    pub(super) fn has_left(&self) -> bool {
        self.lives.last_key_value().is_some_and(|(_, life)| life.is_over)
    }

    /// `replica` holds a write that the checker was not told of. Returns whether it can be explained: it was written
    /// before, other nodes asked for it, or it is the protocol's own.
    fn explain(&mut self, replica: &Replica, version: Version, key: &Key, value: Option<&Value>) -> bool {
        let write = (version, key.clone(), value.cloned());
        if self.ever.contains(&write) {
            return true;
        }
        let is_known = PROTOCOL.iter().any(|prefix| key.as_str().starts_with(prefix));
        (is_known || self.may_grant(replica, version, key, value)) && self.ever.insert(write)
    }
}

/// The key under which an owner says that it departed.
const DEPARTED: &str = "tidings/departed";
/// The prefixes of keys that an owner writes by itself: its requests, its answers to requests, its queries, and what it
/// publishes. The last two are not saved at once.
const PROTOCOL: [&str; 6] =
    ["tidings/req/", ANSWERS, "tidings/query/", "tidings/msg/", "tidings/topic/", "tidings/ended"];

impl Checker {
    /// A node began to run.
    pub(crate) fn booted(&mut self, now: Moment, place: Place, node: &SimNode) {
        let Some(core) = &node.core else { return };
        let id = node.id;
        let generation = core.generation();
        self.ids.insert(node.name.clone(), id);
        let Some(replica) = core.replica(id) else { return };
        let old = std::mem::take(self.view(place));
        let told = old.told;
        let before = old.own;
        let is_kept = node.config.durable && node.disk.is_some() && !old.lost_disk && before.is_some();
        let claims = Claims::begin(now);
        *self.view(place) = View { me: Some(id), interval: node.config.interval, claims, ..View::default() };
        // What a disk has lost no longer binds the node.
        let told = if is_kept { told } else { Generation(0) };
        self.view(place).told = told;
        if is_kept && generation <= told {
            let what = format_args!("boots in generation {}, and told {} before", generation.0, told.0);
            self.break_promise(Promise::S9, now, place, what);
        }
        let has_run = self.ghosts.contains_key(&id);
        let has_left = self.ghost(id).is_some_and(Ghost::has_left);
        if has_run {
            self.goes_on(place, id, is_kept, has_left, node.disk.is_some() && old.lost_disk);
        }
        let new = || Ghost::new(core.name().clone(), node.config.cluster.clone(), now);
        let ghost = self.ghosts.entry(id).or_insert_with(new);
        if !is_kept {
            ghost.asked.values_mut().for_each(Wanted::begin_anew);
        }
        let acknowledged = before.and_then(|head| ghost.lives.get(&head.generation)?.acknowledged());
        let unknown = replica
            .entries()
            .find(|(key, entry)| !ghost.explain(replica, entry.version, key, entry.value.as_ref()));
        let unknown = unknown.map(|(key, _)| key.clone());
        ghost.up_since = now;
        ghost.away_at = Some(now);
        ghost.running.insert(place);
        ghost.processes = ghost.processes.max(u32::try_from(ghost.running.len()).unwrap_or(u32::MAX));
        ghost.lives.insert(generation, Life::from(replica, now, node.moment(now)));
        let max = replica.max_version();
        if let Some(key) = unknown {
            self.break_promise(
                Promise::S9,
                now,
                place,
                format_args!("boots with {key}, which it never wrote"),
            );
        }
        if let Some(least) = acknowledged.filter(|least| is_kept && max < *least) {
            let what = format_args!("boots with version {}, and {} was acknowledged", max.0, least.0);
            self.break_promise(Promise::S9, now, place, what);
        }
        self.view(place).own_touched = true;
        self.knows_itself(place, replica);
    }

    pub(crate) fn crashed(&mut self, now: Moment, place: Place) {
        self.expect_no_more_of(place);
        let me = self.view(place).me;
        if let Some(ghost) = me.and_then(|me| self.ghosts.get_mut(&me)) {
            ghost.running.remove(&place);
            ghost.away_at = Some(now);
        }
    }

    /// A node's disk has lost something, or holds an older state than before.
    pub(crate) fn lost_disk(&mut self, place: Place) {
        self.view(place).lost_disk = true;
    }

    pub(crate) fn paused(&mut self, now: Moment, place: Place) {
        self.view(place).paused_at.get_or_insert(now);
        self.is_away(now, place);
    }

    pub(crate) fn resumed(&mut self, now: Moment, place: Place) {
        let view = self.view(place);
        let slept = view.paused_at.take().map_or(Duration::ZERO, |at| now.since(at));
        self.longest_sleep = self.longest_sleep.max(slept);
        let view = self.view(place);
        // A node need not notice a shorter sleep: of less than two intervals, or of up to 100 ms beyond the next round.
        if slept >= (2 * view.interval).max(view.interval + Duration::from_millis(100)) {
            // Its clock may be a hundredth too fast.
            view.holds_until = Some(now + 2 * view.interval * 98 / 100);
        }
        self.is_away(now, place);
    }

    /// A node is paused or slow, so its silence says nothing.
    pub(crate) fn is_away(&mut self, now: Moment, place: Place) {
        let view = self.view(place);
        view.slept_at = Some(now);
        let me = view.me;
        if let Some(ghost) = me.and_then(|me| self.ghosts.get_mut(&me)) {
            ghost.away_at = Some(now);
        }
    }

    /// A node accepted a write, as `version`. No other node can have seen it yet. `is_announced` says that it need not wait
    /// for the disk, although it has to last.
    pub(crate) fn wrote(
        &mut self,
        now: Moment,
        place: Place,
        version: Version,
        write: Write,
        is_announced: bool,
    ) {
        let (Some(me), Some(own)) = (self.view(place).me, self.view(place).own) else { return };
        self.view(place).own_touched = true;
        self.expect_soon(now, me, version);
        let Some(ghost) = self.ghosts.get_mut(&me) else { return };
        let (writes, Lifetime { ttl, is_ephemeral }) = &write;
        // An ephemeral value is never on disk. A value that has ended by itself is there as a tombstone.
        let saved = |(key, value): &(Key, Option<Value>)| (version, key.clone(), value.clone());
        ghost.ever.extend(writes.iter().filter(|_| !is_ephemeral).map(saved));
        let ends = ttl.is_some() || *is_ephemeral;
        ghost.ever.extend(writes.iter().filter(|_| ends).map(|(key, _)| (version, key.clone(), None)));
        if let Some(life) = ghost.lives.get_mut(&own.generation) {
            let is_present = life.is_of_the_present(&write, is_announced);
            life.announced.extend((is_announced || is_present).then_some(version));
            let place = life.staged.partition_point(|staged| staged.version < version);
            life.staged.insert(place, Staged { version, at: now, write, is_present });
        }
    }

    /// Writes that wait for a late disk have other versions now: these, by those that they had.
    pub(crate) fn moved(&mut self, place: Place, moved: &BTreeMap<Version, Version>) {
        let view = self.view(place);
        let (Some(me), Some(own)) = (view.me, view.own) else { return };
        let Some(ghost) = self.ghosts.get_mut(&me) else { return };
        let Some(life) = ghost.lives.get_mut(&own.generation) else { return };
        for staged in &mut life.staged {
            let Some(version) = moved.get(&staged.version) else { continue };
            staged.version = *version;
            let (writes, lifetime) = &staged.write;
            let saved = |(key, value): &(Key, Option<Value>)| (*version, key.clone(), value.clone());
            ghost.ever.extend(writes.iter().filter(|_| !lifetime.is_ephemeral).map(saved));
            ghost.ever.extend(writes.iter().map(|(key, _)| (*version, key.clone(), None)));
        }
        life.staged.make_contiguous().sort_by_key(|staged| staged.version);
        if !moved.is_empty() {
            self.count("writes that made room");
        }
    }

    /// The disk failed. Writes that have to last and were not saved yet are given up.
    pub(crate) fn save_failed(&mut self, place: Place) {
        self.topics.fail(place);
        let view = self.view(place);
        let (Some(me), Some(own)) = (view.me, view.own) else { return };
        if let Some(life) = self.ghosts.get_mut(&me).and_then(|ghost| ghost.lives.get_mut(&own.generation)) {
            life.staged.retain(|staged| staged.is_present);
        }
    }

    pub(crate) fn leaves(&mut self, place: Place) {
        self.view(place).is_leaving = true;
    }

    /// Whether another process of the name runs in the same life. Two processes that began in the same millisecond have
    /// the same generation. Other nodes take them for one until one of them gives way.
    fn shares_its_life(&self, place: Place, id: NodeId, generation: Generation) -> bool {
        let own = |other: &Place| self.views.get(other.0).and_then(|view| view.own);
        let is_same =
            |other: &Place| *other != place && own(other).is_some_and(|own| own.generation == generation);
        self.ghosts.get(&id).is_some_and(|ghost| ghost.running.iter().any(is_same))
    }

    /// S6: what a node holds of itself is what it wrote. S3: each write has a version of its own.
    pub(super) fn look_at_own(&mut self, now: Moment, shown: Moment, place: Place, core: &Gossiper) {
        let head = HeartbeatState { generation: core.generation(), heartbeat: core.heartbeat() };
        let max = core.own_version();
        let view = self.view(place);
        // Most of what a node is told changes nothing in its own state.
        let is_same = view.own == Some(head) && view.own_max == max && !view.own_touched;
        let Some(id) = view.me.filter(|_| !is_same) else { return };
        let before = view.own.replace(head);
        let touched = view.own_touched;
        let leaving = view.is_leaving;
        view.own_touched = false;
        view.own_max = max;
        let before = before.unwrap_or(head);
        self.look_at_life(now, place, before, head);
        let Some(ghost) = self.ghosts.get_mut(&id) else { return };
        let is_new_life = before.generation != head.generation;
        if is_new_life {
            let mut life = ghost.end_life(before);
            life.show(max);
            if let Some(replica) = core.replica(id) {
                life.begin_anew(now, replica);
            }
            // A node that kept nothing may take a generation that it had before, in a life that not all nodes had heard
            // of.
            let taken = ghost.lives.get(&head.generation).map_or(Heartbeat(0), |life| life.heartbeat);
            life.heartbeat = life.heartbeat.max(taken);
            ghost.lives.insert(head.generation, life);
            self.breaks_off(id);
            if head.generation < before.generation {
                // It fell back, since no node believed the other generation (G3).
                self.view(place).told = head.generation;
                self.count("generations given up");
            } else {
                self.count("refutations");
            }
            self.view(place).own_touched = true;
            return self.look_at_own(now, shown, place, core);
        }
        if self.shares_its_life(place, id, head.generation) {
            return;
        }
        let Some(ghost) = self.ghosts.get_mut(&id) else { return };
        let Some(life) = ghost.lives.get_mut(&head.generation) else { return };
        life.heartbeat = life.heartbeat.max(head.heartbeat);
        if max == life.max && !touched {
            return;
        }
        let Some(replica) = core.replica(id) else { return };
        life.show(max);
        ghost.look_at_untold(head.generation, replica, now, shown);
        let Some(life) = ghost.lives.get_mut(&head.generation) else { return };
        life.note_collection(max, replica);
        if leaving && life.max.0 + 1 == max.0 {
            let key = Key::new(DEPARTED).expect("the protocol's own key is one");
            ghost.ever.insert((max, key.clone(), Some(Value::from(b""))));
            life.put(max, key, Some(Value::from(b"")));
            life.max = max;
            life.is_over = true;
        }
        let wrong = replica.entries().find(|(key, entry)| {
            let is_left = |written| life.is_left(now, key, entry, written);
            !life.newest.get(*key).is_some_and(|(v, written)| *v == entry.version && is_left(written))
        });
        let wrong = wrong.map(|(key, entry)| (key.clone(), entry.version));
        let gc = replica.gc_version();
        let is_there = |key: &Key| replica.entry(key.as_str()).is_some();
        let missing = life.newest.keys().any(|key| !is_there(key) && !life.may_be_collected(now, key, gc));
        let is_reused = wrong.as_ref().is_some_and(|(_, version)| life.is_taken(*version));
        let expected = life.max;
        if is_reused && let Some((key, version)) = wrong {
            let what = format_args!("shows {key} as version {}, which is another write", version.0);
            self.break_promise(Promise::S3, now, place, what);
        } else if let Some((key, version)) = wrong {
            let what = format_args!("holds {key} of its own as version {}, which it never wrote", version.0);
            self.break_promise(Promise::S6, now, place, what);
        } else if missing || max != expected {
            let what = format_args!("is at version {} of its own, and wrote up to {}", max.0, expected.0);
            self.break_promise(Promise::S6, now, place, what);
        }
    }

    pub(super) fn ghost(&self, id: NodeId) -> Option<&Ghost> {
        self.ghosts.get(&id)
    }
}
