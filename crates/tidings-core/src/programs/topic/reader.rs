//! Reads a topic out of the nodes' states: each publication once, by the order of its publisher, and what is missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::place::{Mark, Place};
use super::{Lives, Numbers, Publication, PublicationEntry, Topic};
use crate::state::replica::Replica;
use crate::types::entry::Entry;
use crate::types::name::{NodeId, NodeName};
use crate::types::time::{Moment, Time, WallClock, millis};
use crate::types::version::{Generation, Version};
use crate::wire::{Reader, WireError, Writer};

/// What a reader of a topic gets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery {
    /// A publication.
    Message(Publication),
    /// Publications that this reader does not get.
    Gap(Gap),
}

/// Publications of one node that a reader does not get: it was away for longer than they were kept, or their node
/// crashed before any other one had them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The node that published them.
    pub node: NodeName,
    /// How many there are. `None` if nobody knows that, which includes that there may be none.
    pub missed: Option<u64>,
    pub(crate) mark: Mark,
}

/// How far one reader has read a topic.
#[derive(Debug, Clone)]
pub struct TopicReader {
    topic: Topic,
    /// When this reader began. What was published before `from` is not read, of nodes that it has not read yet.
    began: Time,
    from: Moment,
    /// How long this node keeps what is published.
    retention: Duration,
    places: BTreeMap<NodeId, Reached>,
    /// The nodes that were known when this reader began, and had not published on the topic, in rising order.
    silent: Arc<Vec<NodeId>>,
}

/// How far a reader has read one publisher at its present node.
#[derive(Debug, Clone, Copy, Default)]
struct Reached {
    place: Place,
    /// Up to where the publisher's state was looked through, in the life of `place`.
    seen: Version,
    /// Whether nothing was read yet. Then what was published before `from` is passed over.
    is_new: bool,
}

/// How many places a position names at most. As text, they make up a header that every web server takes.
const NAMED: usize = 280;
/// By how much of its age a message may seem too old, since clocks differ.
const DRIFT: u32 = 50;

/// How long it is from `then` to `now`, as far as clocks say. If they went back, nobody knows. Then it counts as longer
/// than messages are kept, so that a reader is told of a gap where there may be one.
fn time_since(then: WallClock, now: WallClock, retention: Duration) -> Duration {
    let went_back = then.since(now) > retention / DRIFT;
    if went_back { retention * 2 } else { now.since(then) }
}

impl TopicReader {
    /// A reader of `topic` that gets what is published after `now`, and what was published in the last `since` before.
    pub(crate) fn new(topic: Topic, since: Duration, retention: Duration, now: Time) -> Self {
        let places = BTreeMap::new();
        let silent = Arc::default();
        Self { topic, began: now, from: now.moment - since, retention, places, silent }
    }

    /// The topic that is read.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// How far this reader has read at `wall`, as bytes with which
    /// [`resumed_reader`](crate::Gossiper::resumed_reader) goes on at any node.
    #[must_use]
    pub fn position(&self, wall: WallClock) -> Vec<u8> {
        let mut places: Vec<_> = self.places.iter().map(|(id, reached)| (reached.place, *id)).collect();
        // Those that were read last are the ones that matter.
        places.sort_by_key(|(place, id)| (std::cmp::Reverse(place.read_at), *id));
        let left_out = places.get(NAMED).map_or(WallClock(0), |(place, _)| place.read_at);
        places.truncate(NAMED);
        let lowest = places.iter().map(|(place, _)| place.last).min().unwrap_or(0);
        let age = time_since(self.began.wall, wall, self.retention);
        let wanted = age + self.began.moment.since(self.from);
        let mut out = Writer::default();
        out.varint(wall.0);
        out.varint(millis(age));
        // What was read of the publishers that are left out must not come again. Otherwise something older does no harm, and
        // the clocks of two nodes may differ.
        let is_whole = left_out == WallClock(0);
        out.varint(millis(if is_whole { wanted + self.retention } else { wall.since(left_out) }));
        out.varint(places.len() as u64);
        out.varint(lowest);
        for (place, id) in places {
            out.word(id.0);
            place.encode(lowest, &mut out);
        }
        out.into_bytes()
    }

    /// Goes on behind `delivery`, which another reader of the topic read.
    pub fn pass(&mut self, delivery: &Delivery) {
        let (node, place) = match delivery {
            Delivery::Message(message) => (&message.node, message.mark.0),
            Delivery::Gap(gap) => (&gap.node, gap.mark.0),
        };
        self.places.insert(node.id(), Reached { place, ..Reached::default() });
    }

    /// A reader that goes on at a [`position`](Self::position).
    pub(crate) fn resume(
        topic: Topic,
        position: &[u8],
        retention: Duration,
        now: Time,
    ) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(position);
        let then = WallClock(bytes.varint()?);
        let age = bytes.varint()?;
        let wanted = Duration::from_millis(bytes.varint()?);
        let count = bytes.count(size_of::<u64>() + Place::LEAST)?;
        let lowest = bytes.varint()?;
        let mut places = BTreeMap::new();
        for _ in 0..count {
            let id = NodeId(bytes.word()?);
            let place = Place::decode(lowest, bytes)?;
            places.insert(id, Reached { place, ..Reached::default() });
        }
        if !bytes.is_empty() {
            return Err(WireError::Malformed("a position with a rest"));
        }
        let age = Duration::from_millis(age);
        let away = time_since(then, now.wall, retention);
        let then = now.moment - away;
        let wall = WallClock(now.wall.0.saturating_sub(millis(away + age)));
        let began = Time { moment: then - age, wall };
        Ok(Self { topic, began, from: then - wanted, retention, places, silent: Arc::default() })
    }

    /// Begins with a node that is known when the reader begins. These come in rising order.
    pub(crate) fn begin(&mut self, id: NodeId, replica: &Replica) {
        let Some(Numbers { first, last }) = self.numbers(replica) else {
            return Arc::make_mut(&mut self.silent).push(id);
        };
        let posts = self.posts(replica, Version(0));
        let wanted = posts.iter().find(|(_, at)| *at >= self.from);
        let (first, last) = wanted.map_or((first, last), |(post, _)| (post.first, post.seq - 1));
        let mut place = Place { first, last, read_at: self.began.wall, ..Place::default() };
        place.begin(&Lives::of(replica), replica.generation());
        self.places.insert(id, Reached { place, ..Reached::default() });
    }

    /// Reads on in the state of `name`, which `is_own` if it is of this reader's node.
    pub(crate) fn read(
        &mut self,
        name: &NodeName,
        replica: &Replica,
        now: Time,
        is_own: bool,
    ) -> Vec<Delivery> {
        let id = name.id();
        let life = replica.generation();
        let known = self.places.get(&id).copied();
        let numbers = self.numbers(replica);
        // This node may know less than the one where the reader was before. Numbers only rise, also if the publisher took
        // back a life that others did not believe.
        let has_read_on = |place: &Place| {
            life < place.life && !is_own && numbers.is_none_or(|given| given.last <= place.last)
        };
        if known.is_some_and(|known| has_read_on(&known.place)) {
            return Vec::new();
        }
        let seen = known.filter(|known| known.place.life == life).map_or(Version(0), |known| known.seen);
        let posts = self.posts(replica, seen);
        if known.is_none() && numbers.is_none() && posts.is_empty() {
            return Vec::new();
        }
        let new = || {
            // All that a node publishes is news, if it had not published when the reader began.
            let is_new = self.silent.binary_search(&id).is_err();
            Reached { place: Place { life, ..Place::default() }, is_new, ..Reached::default() }
        };
        let Reached { place, is_new, .. } = known.unwrap_or_else(new);
        let mut reading = Reading { name, place, is_new, lives: Lives::of(replica), now, all: Vec::new() };
        // After a crash, each topic begins another row. So where the row goes on, the life before ended well, even if the
        // entry that says so is still on its way.
        let goes_on = numbers.is_some_and(|numbers| numbers.first == place.first);
        if goes_on || reading.lives.0.contains(&place.life) {
            reading.place.life = life;
        }
        if let Some(given) = numbers.filter(|given| is_own && given.last < reading.place.last) {
            // This node lost its memory, and its clock went back. So it gives lower numbers than those that were read.
            reading.begin_life(life);
            let before = given.first - 1;
            reading.place.first = before;
            reading.place.last = before;
        }
        let may_be_gone = now.moment.since(self.began.moment) > self.retention;
        for (post, at) in posts {
            // What is left of the row that was read comes first.
            if post.first > reading.place.first {
                reading.begin_life(life);
            }
            let is_wanted = at + now.moment.since(at) / DRIFT >= self.from;
            reading.pass(post, is_wanted, may_be_gone);
        }
        reading.begin_life(life);
        match numbers {
            Some(numbers) => reading.count(numbers, may_be_gone),
            // The publisher had no room for the topic. A life that began a moment ago may just not be known so far.
            None if replica.entry(self.topic.key().as_str()).is_some() => reading.end(),
            None => {}
        }
        let Reading { place, is_new, all, .. } = reading;
        self.places.insert(id, Reached { place, seen: replica.max_version(), is_new });
        all
    }

    /// The node `name` was forgotten, and had not left. So nobody knows whether it published more.
    pub(crate) fn lose(&mut self, name: &NodeName) -> Option<Delivery> {
        let reached = self.places.get_mut(&name.id()).filter(|reached| !reached.place.is_told)?;
        reached.place.is_told = true;
        Some(Delivery::Gap(Gap { node: name.clone(), missed: None, mark: Mark(reached.place) }))
    }

    fn numbers(&self, replica: &Replica) -> Option<Numbers> {
        Numbers::of(replica.entry(self.topic.key().as_str())?)
    }

    /// What is kept of the topic above version `after`, by number. Also when each was published.
    fn posts(&self, replica: &Replica, after: Version) -> Vec<(PublicationEntry, Moment)> {
        let of_topic =
            |entry: &Entry| PublicationEntry::of(entry).filter(|(post, _)| post.topic == self.topic);
        let messages = replica.entries_after(after).filter(|(key, _)| key.is_message());
        let mut posts: Vec<_> = messages.filter_map(|(_, entry)| of_topic(entry)).collect();
        posts.sort_unstable_by_key(|(post, _)| (post.first, post.seq));
        posts
    }
}

/// What one call of [`TopicReader::read`] finds.
struct Reading<'a> {
    name: &'a NodeName,
    place: Place,
    is_new: bool,
    /// The lives of the publisher before this one that ended well.
    lives: Lives,
    now: Time,
    all: Vec<Delivery>,
}

impl Reading<'_> {
    /// Goes on to another life of the publisher, after one that did not end well. So messages may be lost.
    fn begin_life(&mut self, life: Generation) {
        if self.place.life != life {
            self.place.life = life;
            self.lose();
        }
    }

    /// Reads a message that is kept, unless it was read.
    fn pass(&mut self, post: PublicationEntry, is_wanted: bool, may_be_gone: bool) {
        if (post.first, post.seq) <= (self.place.first, self.place.last) {
            return;
        }
        if self.is_new && !is_wanted {
            self.place.first = post.first;
            self.place.last = post.seq;
            return;
        }
        if self.is_new {
            self.meet(post.first, post.seq - 1, may_be_gone);
        }
        self.enter(post.first);
        self.miss(post.seq - self.place.last - 1);
        self.place.last = post.seq;
        self.place.is_told = false;
        self.place.read_at = self.now.wall;
        let PublicationEntry { seq, at, value, .. } = post;
        let node = self.name.clone();
        let mark = Mark(self.place);
        self.all.push(Delivery::Message(Publication { node, seq, at, value, mark }));
    }

    /// The publisher gave these numbers. Those of messages that are not kept are missing.
    fn count(&mut self, Numbers { first, last }: Numbers, may_be_gone: bool) {
        if self.is_new {
            self.meet(first, last, may_be_gone);
        }
        if first >= self.place.first {
            self.enter(first);
            self.miss(last.saturating_sub(self.place.last));
        }
    }

    /// Begins to read behind the number `last`. If nothing older is kept, there may have been more since this reader
    /// began.
    fn meet(&mut self, first: u64, last: u64, may_be_gone: bool) {
        if self.place.last == 0 && last >= first && may_be_gone {
            self.lose();
        }
        self.place.first = first;
        self.place.last = last;
        self.is_new = false;
        self.place.begin(&self.lives, self.place.life);
    }

    /// Goes on to the row of numbers that begins with `first`, if it is later than that of the place.
    ///
    /// A row ends with a crash, or because there was no room for the topic. Either way its last messages may be lost, so
    /// the reader gets a gap here unless it has had one since the last message.
    fn enter(&mut self, first: u64) {
        if first <= self.place.first {
            return;
        }
        let has_begun = self.place.first > 0;
        if has_begun {
            self.end();
        }
        self.place.first = first;
        self.place.last = first - 1;
        self.place.is_told = false;
        if !has_begun {
            self.place.begin(&self.lives, self.place.life);
        }
    }

    /// The publisher no longer has the numbers of the topic.
    fn end(&mut self) {
        if !self.place.is_told && !self.is_new {
            self.lose();
        }
    }

    fn lose(&mut self) {
        self.place.is_told = true;
        self.tell(None);
    }

    fn miss(&mut self, missed: u64) {
        if missed > 0 {
            self.place.last += missed;
            self.place.is_told = false;
            self.tell(Some(missed));
        }
    }

    fn tell(&mut self, missed: Option<u64>) {
        if !flaw!(GapUntold) {
            self.all.push(Delivery::Gap(Gap { node: self.name.clone(), missed, mark: Mark(self.place) }));
        }
    }
}
