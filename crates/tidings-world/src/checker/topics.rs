//! What is published, and what readers get of it: S12.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::{Delivery, Generation, Gossiper, MemberState, Moment, NodeId, Topic, Value, Version};

use super::{Checker, Promise};
use crate::node::{Place, SimNode};

/// All that was published, and how far readers are.
#[derive(Debug, Default)]
pub(super) struct Topics {
    published: BTreeMap<(Topic, NodeId), Vec<Published>>,
    readers: Vec<Reader>,
    /// How often a publisher began a life after one that had not ended well.
    breaks: BTreeMap<NodeId, u32>,
    /// How often a publisher was started again.
    starts: BTreeMap<NodeId, u32>,
    /// Publishers that got an old copy of their disk. It hides what was published after it was made.
    rewound: BTreeSet<NodeId>,
    /// Nodes whose disks failed.
    failed: BTreeSet<Place>,
    /// Whether the clock of a node was set. A reader that goes on may not know then how long it was away.
    is_clock_set: bool,
}

/// What a node published.
#[derive(Debug)]
struct Published {
    seq: u64,
    value: Value,
    at: Moment,
    life: Life,
}

/// A life of a publisher. Without a disk, and if its clock went back, one that starts again may use a generation again. So the
/// number of starts before it counts, too.
type Life = (Generation, u32);

/// A reader of a topic.
#[derive(Debug)]
struct Reader {
    topic: Topic,
    /// The node that it is at. `None` if that crashed.
    place: Option<Place>,
    began: Moment,
    retention: Duration,
    of: BTreeMap<NodeId, Read>,
}

/// How far a reader has read a publisher.
#[derive(Debug, Clone, Copy, Default)]
struct Read {
    /// How many publications are behind it.
    next: usize,
    /// Whether its node knew that the publisher publishes, when it began or later.
    is_known: bool,
    /// Whether it got a message.
    is_placed: bool,
    /// How many messages it was told to miss since the last one that it got, and when.
    missed: usize,
    missed_at: Moment,
    /// When it was last told of a gap of an unknown number, and how often it was.
    lost_at: Option<Moment>,
    losses: u32,
    /// Whether its node has forgotten the publisher.
    is_forgotten: bool,
}

/// How clocks may differ, as a part of the time.
const DRIFT: u32 = 25;

impl Topics {
    /// The publisher `id` goes on without knowing all that it published.
    fn break_off(&mut self, id: NodeId) {
        *self.breaks.entry(id).or_default() += 1;
    }

    /// The life of `id` in `generation`, since it was last started.
    fn life(&self, id: NodeId, generation: Generation) -> Life {
        (generation, self.starts.get(&id).copied().unwrap_or_default())
    }

    /// The node at `place` forgot `id`.
    pub(super) fn forget(&mut self, place: Place, id: NodeId) {
        for reader in self.readers.iter_mut().filter(|reader| reader.place == Some(place)) {
            reader.of.entry(id).or_default().is_forgotten = true;
        }
    }

    pub(super) fn fail(&mut self, place: Place) {
        self.failed.insert(place);
    }

    /// What is wrong with what a reader misses of `id` between the message that it got last and the one numbered `end`.
    /// That is of `life`, or the publisher is in it now. The reader may be `elsewhere`, and not at the publisher's node.
    /// Elsewhere, an incarnation below the one that was read can look like an old copy. Then it may be passed over.
    fn wrong(
        &self,
        reader: &Reader,
        (id, elsewhere): (NodeId, bool),
        end: usize,
        life: Life,
    ) -> Option<String> {
        let wrong = self.wrong_above(Generation(0), reader, id, end, life)?;
        let read = reader.of.get(&id).copied().unwrap_or_default();
        let all = self.published.get(&(reader.topic.clone(), id))?;
        let highest = all[..read.next].iter().map(|one| one.life.0).max().filter(|_| elsewhere);
        highest.is_none_or(|least| self.wrong_above(least, reader, id, end, life).is_some()).then_some(wrong)
    }

    /// The same, if what was published in generations below `least` does not count.
    fn wrong_above(
        &self,
        least: Generation,
        reader: &Reader,
        id: NodeId,
        end: usize,
        life: Life,
    ) -> Option<String> {
        let read = reader.of.get(&id).copied().unwrap_or_default();
        let all = self.published.get(&(reader.topic.clone(), id))?;
        let counts = |one: &&Published| one.life.0 >= least;
        let skipped: Vec<&Published> = all[read.next..end.max(read.next)].iter().filter(counts).collect();
        let is_due = |one: &&Published| {
            // A life of which the node never heard that it published leaves no trace.
            let is_known = read.is_known || read.is_placed || one.life == life;
            // What a forgotten node publishes belongs to the gap that was told then.
            let is_told = read.is_forgotten || read.lost_at.is_some_and(|at| one.at <= at);
            one.at > reader.began && is_known && !is_told
        };
        let due = skipped.iter().copied().filter(is_due).count();
        // What was lost may lie between messages that were read afterwards.
        let is_past = |at| read.next > 0 && all[read.next - 1].at > at;
        let is_exact = read.is_placed && !read.is_forgotten && read.lost_at.is_none_or(is_past);
        let untold = due > read.missed;
        if untold || read.missed > skipped.len() || is_exact && read.missed != skipped.len() {
            let missed = read.missed;
            let lacks = skipped.len();
            return Some(format!("lacks {due} to {lacks} messages, and was told of {missed}"));
        }
        let breaks = self.breaks.get(&id).copied().unwrap_or_default();
        let is_young =
            |one: &Published| read.missed_at.since(one.at) < reader.retention - reader.retention / DRIFT;
        let young = skipped.iter().rev().take(read.missed).find(|one| is_young(one));
        if let Some(young) = young.filter(|_| is_exact && breaks == 0) {
            return Some(format!("misses message {}, which was young", young.seq));
        }
        None
    }
}

impl Checker {
    /// A node published something. No reader can have got it yet.
    pub(crate) fn published(&mut self, now: Moment, place: Place, topic: &Topic, seq: u64, value: Value) {
        let (Some(me), Some(own)) = (self.view(place).me, self.view(place).own) else { return };
        let one = Published { seq, value, at: now, life: self.topics.life(me, own.generation) };
        self.topics.published.entry((topic.clone(), me)).or_default().push(one);
    }

    /// A reader begins at a node.
    pub(crate) fn subscribed(&mut self, now: Moment, place: Place, node: &SimNode, topic: Topic) {
        let key = format!("tidings/topic/{topic}");
        let publishes =
            |core: &Gossiper, id| core.replica(id).is_some_and(|known| known.entry(&key).is_some());
        let known = node
            .core
            .iter()
            .flat_map(|core| core.ids().iter().copied().filter(move |id| publishes(core, *id)));
        let read = Read { is_known: true, ..Read::default() };
        let of = known.map(|id| (id, read)).collect();
        let retention = node.config.retention;
        self.topics.readers.push(Reader { topic, place: Some(place), began: now, retention, of });
    }

    /// A reader goes on at another node, or its node crashed.
    pub(crate) fn resubscribed(&mut self, number: usize, place: Option<Place>) {
        self.topics.readers[number].place = place;
    }

    /// The clock of a node was set.
    pub(crate) fn set_clock(&mut self) {
        self.topics.is_clock_set = true;
    }

    /// The node `id` begins another life, because other nodes know of one that it does not know.
    pub(super) fn breaks_off(&mut self, id: NodeId) {
        self.count("generation changes");
        self.topics.break_off(id);
    }

    /// A node begins to run. If its life before had not left, it does not know all that it published.
    pub(super) fn goes_on(&mut self, place: Place, id: NodeId, is_kept: bool, has_left: bool, is_old: bool) {
        *self.topics.starts.entry(id).or_default() += 1;
        if !(is_kept && has_left) || self.topics.failed.contains(&place) {
            self.topics.break_off(id);
        }
        if is_old {
            self.topics.rewound.insert(id);
        }
    }

    /// A reader gets something of `publisher`.
    pub(crate) fn delivered(&mut self, now: Moment, number: usize, publisher: NodeId, delivery: &Delivery) {
        let reader = &self.topics.readers[number];
        let place = reader.place;
        let mut read = reader.of.get(&publisher).copied().unwrap_or_default();
        let wrong = match delivery {
            Delivery::Message(message) => {
                self.count("messages read");
                let reader = &self.topics.readers[number];
                let all = self.topics.published.get(&(reader.topic.clone(), publisher));
                let is_it = |one: &Published| (one.seq, &one.value) == (message.seq, &message.value);
                // If a disk is lost and a clock goes back, numbers may come again.
                let found = all.and_then(|all| all.iter().rposition(is_it));
                let wrong = match found {
                    None => Some("gets what was never published".to_owned()),
                    Some(found) if found < read.next => Some("gets it again, or too late".to_owned()),
                    Some(found) => {
                        let life = all.map_or((Generation(0), 0), |all| all[found].life);
                        self.topics.wrong(
                            reader,
                            (publisher, self.is_elsewhere(place, publisher)),
                            found,
                            life,
                        )
                    }
                };
                let next = found.map_or(read.next, |found| found + 1);
                read = Read { next, is_placed: true, missed: 0, is_forgotten: false, ..read };
                wrong.map(|wrong| format!("{wrong}: message {}", message.seq))
            }
            Delivery::Gap(gap) => match gap.missed {
                Some(missed) => {
                    self.count("gaps of a known number");
                    read.missed += usize::try_from(missed).unwrap_or(usize::MAX / 2);
                    read.missed_at = now;
                    None
                }
                None => {
                    self.count("gaps of an unknown number");
                    let is_blank = self.is_blank(place, publisher);
                    read.lost_at = Some(now);
                    read.losses += u32::from(!is_blank);
                    let wrong = !is_blank && !self.may_be_lost(now, number, publisher, read);
                    wrong.then(|| "is told of a gap, and nothing was lost".to_owned())
                }
            },
            _ => None,
        };
        self.topics.readers[number].of.insert(publisher, read);
        if let Some(wrong) = wrong.filter(|_| self.is_one(publisher)) {
            let what = format!("reader {number} of {} {wrong}", self.name(publisher));
            self.break_promise(Promise::S12, now, place, format_args!("{what}"));
        }
    }

    /// Whether `place` is not where `publisher` runs.
    fn is_elsewhere(&self, place: Option<Place>, publisher: NodeId) -> bool {
        place.is_none_or(|place| self.views[place.0].me != Some(publisher))
    }

    /// Whether a name has one process at a time, whose disk was never put back to an earlier state.
    fn is_one(&self, id: NodeId) -> bool {
        !self.topics.rewound.contains(&id) && self.ghost(id).is_some_and(|ghost| ghost.processes == 1)
    }

    /// Whether the node at `place` has heard of a life of `publisher`, and has no state of it. After twelve rounds, that
    /// counts as a crash.
    fn is_blank(&self, place: Option<Place>, publisher: NodeId) -> bool {
        let seen = place.and_then(|place| self.views[place.0].seen.get(&publisher));
        seen.is_some_and(|seen| seen.at.1 == Version(0))
    }

    /// Whether nobody may know what a reader misses of `publisher`.
    fn may_be_lost(&self, now: Moment, number: usize, publisher: NodeId, read: Read) -> bool {
        let reader = &self.topics.readers[number];
        let breaks = self.topics.breaks.get(&publisher).copied().unwrap_or_default();
        let is_unknown =
            !read.is_placed && (now.since(reader.began) > reader.retention || self.topics.is_clock_set);
        let key = format!("tidings/topic/{}", reader.topic);
        let is_dropped = self.ghost(publisher).is_some_and(|ghost| ghost.has_deleted(&key));
        read.losses <= 2 * breaks || read.is_forgotten || is_unknown || is_dropped
    }

    /// S12: at the end of the calm, no reader lacks anything of which it was not told. `running` are the nodes that run.
    /// What a node published just before it crashed, or left unheard, may have reached nobody, and nobody knows that while
    /// the node is down.
    pub(super) fn look_at_readers(&mut self, now: Moment, running: &[Place]) {
        let mut wrong = None;
        for (number, reader) in self.topics.readers.iter().enumerate() {
            let Some(place) = reader.place.filter(|place| running.contains(place)) else { continue };
            for ((_, id), all) in
                self.topics.published.iter().filter(|((topic, _), _)| *topic == reader.topic)
            {
                let ghost = self.ghost(*id);
                let life = ghost.and_then(|ghost| ghost.lives.last_key_value());
                let life = life.map_or(Generation(0), |(life, _)| *life);
                let is_running = ghost.is_some_and(|ghost| !ghost.running.is_empty());
                // A departure is its node's last write. Where it never came, the node is as one that crashed.
                let has_left = self.views[place.0].seen.get(id).is_some_and(|seen| {
                    (seen.picture.life, seen.picture.standing) == (Some(life), Some(MemberState::Departed))
                });
                let is_whole = is_running || has_left;
                let whose = (*id, self.is_elsewhere(Some(place), *id));
                let lacks = self.topics.wrong(reader, whose, all.len(), self.topics.life(*id, life));
                if let Some(lacks) = lacks.filter(|_| is_whole && self.is_one(*id)) {
                    wrong = Some((place, format!("reader {number} {lacks}, of {}", self.name(*id))));
                }
            }
        }
        if let Some((place, what)) = wrong {
            self.break_promise(Promise::S12, now, place, format_args!("{what} at the end of the calm"));
        }
    }
}
