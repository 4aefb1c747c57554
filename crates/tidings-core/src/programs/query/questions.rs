//! The questions that this node has heard, its own ones included, and what it answers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::outgoing::{OpenQuestion, Outgoing};
use super::trace::{CopyCount, Report};
use super::views::Opinion;
use super::{Content, Query, Question, Way};
use crate::state::cluster::Cluster;
use crate::types::delta::Delta;
use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::types::version::Version;
use crate::wire::message::QueryId;
use crate::wire::size;

/// How many questions a node answers at a time, and how many bytes of answers wait to be confirmed.
const MOST_ASKED: usize = 1_024;
const MOST_BYTES: usize = 16 << 20;
/// How long a node waits for each known node, at most, before it begins to answer. So not all answer at once.
const APART: Duration = Duration::from_millis(1);
/// How soon a reply is sent again at the earliest, and how soon while no round trip is known.
pub(super) const LEAST_WAIT: Duration = Duration::from_millis(20);
pub(super) const FIRST_WAIT: Duration = Duration::from_millis(100);
/// For how long a node counts the copies of a write that is traced.
const COUNTED: Duration = Duration::from_secs(1);

/// The questions that this node has heard.
#[derive(Debug, Default)]
pub(crate) struct Questions {
    pub(super) asked: BTreeMap<QueryId, OpenQuestion>,
    /// Those of them that the user has not heard of yet.
    new: VecDeque<QueryId>,
    /// Those of them that this node asked in the present call.
    pub(super) own: Vec<QueryId>,
    /// The writes whose copies are counted, by their nodes and the queries that ask for that.
    traced: BTreeMap<(NodeId, QueryId), CopyCount>,
}

/// What became of the answer of a subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acceptance {
    /// Nobody waits for it, or there is no such subscriber.
    Closed,
    /// The subscriber has answered before.
    Again,
    /// Too much waits to be sent.
    Full,
    /// It is to be sent.
    New,
}

impl Questions {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.asked.len()
    }

    /// How many wait to be polled.
    pub(crate) fn unpolled(&self) -> usize {
        self.new.len()
    }

    /// When the next part of an answer is to be sent.
    pub(crate) fn next_part(&self) -> Moment {
        let parts = self.asked.values().map(|asked| asked.reply.due().min(asked.until));
        let is_heard = |id: &QueryId| self.asked.get(id).is_some_and(|asked| asked.reply.heard().is_some());
        let reports = self.traced.iter().filter(|((_, id), _)| is_heard(id)).map(|(_, traced)| traced.until);
        parts.chain(reports).min().unwrap_or(Moment::NEVER)
    }

    /// The questions of which a part of the answer is due.
    pub(crate) fn due(&self, now: Moment) -> Vec<QueryId> {
        let due = self.asked.iter().filter(|(_, asked)| asked.reply.due() <= now);
        due.map(|(id, _)| *id).collect()
    }

    /// The next question to the subscribers of a topic, each once.
    pub(crate) fn next(&mut self, cluster: &Cluster, now: Moment) -> Option<Query> {
        loop {
            let id = self.new.pop_front()?;
            let Some(asked) = self.asked.get(&id) else { continue };
            let Some(endpoint) = cluster.endpoint(asked.asker) else { continue };
            let entry = endpoint.replica().entry(Question::key(asked.slot).as_str());
            let question = entry.and_then(|entry| Question::decode(entry.value.as_ref()?).ok());
            if let Some(Question { content: Some(Content::Topic(topic, value)), .. }) = question {
                let node = endpoint.name().clone();
                let left = asked.until.since(now);
                return Some(Query { node, id, topic, value, left });
            }
        }
    }

    /// `count` subscribers of this node may answer. Returns whether that is news.
    pub(crate) fn count(&mut self, id: QueryId, count: u32, now: Moment) -> bool {
        let open = self.asked.get_mut(&id).filter(|asked| asked.until > now && asked.count.is_none());
        let Some(asked) = open else { return false };
        asked.count = Some(count);
        if count == 0 {
            asked.reply.begin_sooner(now);
        }
        asked.reply.count(Some(count), now);
        true
    }

    /// The `nth` subscriber of this node answers.
    pub(crate) fn answer(&mut self, id: QueryId, nth: u32, value: &Value, now: Moment) -> Acceptance {
        let waiting: usize = self.asked.values().map(|asked| asked.reply.len()).sum();
        let may_answer =
            |asked: &&mut OpenQuestion| asked.until > now && asked.count.is_some_and(|count| nth < count);
        let Some(asked) = self.asked.get_mut(&id).filter(may_answer) else { return Acceptance::Closed };
        if asked.answered.contains(&nth) {
            return Acceptance::Again;
        }
        if waiting + value.as_bytes().len() > MOST_BYTES {
            return Acceptance::Full;
        }
        asked.answered.insert(nth);
        asked.reply.answer(nth, value, now);
        Acceptance::New
    }

    /// What `asker` asks in `slot` has changed. Returns the question if it is new, and how often something was dropped
    /// for which reason.
    pub(crate) fn hear(
        &mut self,
        cluster: &Cluster,
        asker: NodeId,
        slot: u8,
        rng: &mut Rng,
        now: Moment,
    ) -> (Option<NewQuestion>, Option<&'static str>) {
        let Some(endpoint) = cluster.endpoint(asker) else { return (None, None) };
        let entry = endpoint.replica().entry(Question::key(slot).as_str());
        let entry = entry.filter(|entry| entry.expires != Moment::NEVER && entry.expires > now);
        let question = entry.and_then(|entry| Some((Question::decode(entry.value.as_ref()?), entry)));
        let (question, dropped) = match question {
            Some((Ok(question), entry)) => (Some((question.id(asker), question, entry)), None),
            Some((Err(_), _)) => (None, Some("malformed")),
            None => (None, None),
        };
        let id = question.as_ref().map(|(id, ..)| *id);
        self.asked.retain(|other, asked| (asked.asker, asked.slot) != (asker, slot) || Some(*other) == id);
        let Some((id, question, entry)) = question else { return (None, dropped) };
        if self.asked.contains_key(&id) {
            return (None, None);
        }
        let until = entry.expires;
        let (has_room, dropped) = self.make_room(until);
        if !has_room {
            return (None, dropped);
        }
        let is_own = asker == cluster.me();
        let nodes = u32::try_from(cluster.endpoints().len()).unwrap_or(u32::MAX);
        let most = (APART * nodes).min(until.since(now) / 4);
        let wait = if is_own { Duration::ZERO } else { rng.part_of(most) };
        #[allow(clippy::cast_possible_truncation)] // The low half of a random word is as random.
        let start = rng.word() as u32;
        let reply = self.begin_reply(cluster, id, &question, Outgoing::new(start, now + wait), now);
        let asked = OpenQuestion { asker, slot, until, count: None, answered: BTreeSet::new(), reply };
        self.asked.insert(id, asked);
        let is_trace = question.content == Some(Content::Trace);
        if is_trace && !is_own {
            let until = now + COUNTED.min(until.since(now) / 2);
            let traced =
                CopyCount { version: entry.version, since: now, until, way: None, copies: 0, bytes: 0 };
            self.traced.insert((asker, id), traced);
        }
        (Some(NewQuestion { id, is_own, is_trace }), dropped)
    }

    /// What can be said at once.
    fn begin_reply(
        &mut self,
        cluster: &Cluster,
        id: QueryId,
        question: &Question,
        mut reply: Outgoing,
        now: Moment,
    ) -> Outgoing {
        match &question.content {
            Some(Content::Views(known)) => {
                reply.count(Some(1), now);
                reply.answer(0, &Opinion::of(cluster, known).encode(), now);
            }
            Some(Content::Trace) => reply.count(Some(1), now),
            Some(Content::Topic(..)) => {
                // A user who never asks for them must not make them pile up.
                self.new.retain(|id| self.asked.contains_key(id));
                self.new.push_back(id);
            }
            None => reply.count(None, now),
        }
        reply
    }

    /// Makes room for a question that ends at `until`, if there are too many. The one that ends last goes, and that may be
    /// the new one.
    fn make_room(&mut self, until: Moment) -> (bool, Option<&'static str>) {
        if self.asked.len() < MOST_ASKED {
            return (true, None);
        }
        let last = self.asked.iter().max_by_key(|(_, asked)| asked.until);
        let last = last.filter(|(_, asked)| asked.until > until).map(|(id, _)| *id);
        (last.is_some_and(|id| self.asked.remove(&id).is_some()), Some("query_full"))
    }

    /// Drops the questions whose time is over.
    pub(crate) fn expire(&mut self, now: Moment) {
        self.asked.retain(|_, asked| asked.until > now);
        self.traced.retain(|(_, id), _| self.asked.contains_key(id));
    }

    /// Counts `delta` as a copy of each write in it that is traced.
    pub(crate) fn count_copy(&mut self, delta: &Delta, way: Way) {
        if self.traced.is_empty() {
            return; // As nearly always.
        }
        let of_owner = (delta.owner, QueryId(0))..=(delta.owner, QueryId(u64::MAX));
        for traced in self.traced.range_mut(of_owner).map(|(_, traced)| traced) {
            let of_version = delta.entries.iter().filter(|(_, entry)| entry.version == traced.version);
            let before = Version(traced.version.0.saturating_sub(1));
            let lens = of_version.map(|(key, entry)| (Question::slot(key), size::entry(before, key, entry)));
            let mut is_copy = false;
            let mut len = 0;
            for (slot, more) in lens {
                is_copy = true;
                len += if slot.is_none() { more } else { 0 };
            }
            if is_copy {
                traced.count(way, len);
            }
        }
    }

    /// Answers the writers whose time to count copies is over, if they are known to have heard from this node. Returns
    /// their questions.
    pub(crate) fn report(&mut self, now: Moment) -> Vec<QueryId> {
        let due = self.traced.iter().filter(|(_, traced)| traced.until <= now);
        let due: Vec<_> = due.map(|(key, _)| *key).collect();
        let mut reported = Vec::new();
        for (asker, id) in due {
            let heard = self.asked.get(&id).map(|asked| asked.reply.heard());
            if matches!(heard, Some(None)) {
                continue;
            }
            let traced = self.traced.remove(&(asker, id));
            if let Some(report) = heard.flatten().and_then(|heard| traced?.report(heard)) {
                self.say(id, report, now);
                reported.push(id);
            }
        }
        reported
    }

    /// Answers how a write came here.
    pub(crate) fn say(&mut self, id: QueryId, report: Report, now: Moment) {
        if let Some(asked) = self.asked.get_mut(&id) {
            asked.reply.answer(0, &report.encode(), now);
        }
    }
}

/// A question that is new to this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewQuestion {
    pub id: QueryId,
    /// Whether this node asks.
    pub is_own: bool,
    /// Whether it asks how a write came here.
    pub is_trace: bool,
}
