//! The queries of this node: how all nodes are asked, and what they answer.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::{
    Baseline, Content, OpenQuery, Purpose, QueryId, Question, Reply, Report, SLOTS, Statement, View,
};
use crate::cluster::Cluster;
use crate::entry::{Entry, Key, Lifetime, Value, WriteError};
use crate::gossiper::{Gossiper, Kernel, Parts, Received};
use crate::message::{Body, Receipt, ReplyPart};
use crate::name::{NodeId, NodeName};
use crate::owner::Write;
use crate::query::Queries;
use crate::request::Request;
use crate::rng::Rng;
use crate::time::{Moment, Time};
use crate::topic::{PublishError, Topic};
use crate::transport::Rejected;
use crate::version::Version;

/// The queries of this node.
#[derive(Debug, Default)]
pub(crate) struct OwnQueries {
    asking: BTreeMap<QueryId, OpenQuery>,
    replies: VecDeque<(QueryId, Reply)>,
}

impl Gossiper {
    /// Asks the subscribers of `topic` at all nodes, this one included, and waits for their answers for `wait`.
    /// [`poll_reply`](Self::poll_reply) returns them.
    ///
    /// # Errors
    /// It is too long, the node may not write now, or too many queries are under way. Nothing was asked.
    pub fn query(
        &mut self,
        now: Time,
        topic: &Topic,
        value: Value,
        wait: Duration,
    ) -> Result<QueryId, PublishError> {
        let len = value.as_bytes().len();
        let most = self.config().max_value.min(Value::MAX_LEN - Question::MORE);
        if len > most {
            return Err(PublishError::TooLong { len, most });
        }
        let content = Content::Topic(topic.clone(), value);
        self.call::<Queries, _>(now, |kernel| kernel.ask_all((&content, Purpose::Topic), wait))
    }

    /// Asks all nodes how they see the others, this one included, and waits for their answers for `wait`.
    /// [`poll_reply`](Self::poll_reply) returns them.
    ///
    /// # Errors
    /// The node may not write now, or too many queries are under way. Nothing was asked.
    pub fn ask_views(&mut self, now: Time, wait: Duration) -> Result<QueryId, PublishError> {
        self.call::<Queries, _>(now, |kernel| {
            let known = Baseline::of(kernel.parts().cluster);
            kernel.ask_all((&Content::Views(known.clone()), Purpose::Views(known)), wait)
        })
    }

    /// Changes a key of this node as [`change`](Self::change) does, and asks all nodes in the same version how it came
    /// to them. [`poll_reply`](Self::poll_reply) returns their answers, for as long as `wait`. Returns the version of
    /// the write, too.
    ///
    /// # Errors
    /// The write would break a bound, or too many queries are under way. Nothing has changed, and nothing was asked.
    pub fn trace(
        &mut self,
        now: Time,
        request: Request,
        wait: Duration,
    ) -> Result<(QueryId, Version), PublishError> {
        let Request { key, value, lifetime, expected } = request;
        lifetime.check()?;
        self.call::<Queries, _>(now, |kernel| {
            kernel.expect(&key, expected)?;
            if key.is_reserved() {
                return Err(WriteError::Reserved { key }.into());
            }
            let (id, question) = kernel.open_query((&Content::Trace, Purpose::Trace(Moment::NEVER)), wait)?;
            let written = kernel.put(vec![(key, Entry::write(value, lifetime, now.moment)), question]);
            if written.is_err() {
                kernel.parts().data.own.withdraw(id);
            }
            Ok((id, written?))
        })
    }

    /// What came next of the queries of this node.
    #[must_use]
    pub fn poll_reply(&mut self) -> Option<(QueryId, Reply)> {
        self.parts::<Queries>().data.own.next()
    }

    /// Ends a query of this node, since its user no longer waits. [`Reply::Over`] is the last that comes of it.
    pub fn cancel_query(&mut self, now: Time, id: QueryId) {
        self.call::<Queries, _>(now, |kernel| kernel.end_query(id));
    }
}

impl Kernel<'_, Queries> {
    fn ask_all(&mut self, what: (&Content, Purpose), wait: Duration) -> Result<QueryId, PublishError> {
        let (id, question) = self.open_query(what, wait)?;
        let len = question.1.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let write = vec![question];
        if let Err(refused) = self.make_room(&write).and_then(|()| self.admit(len)) {
            self.parts().data.own.withdraw(id);
            return Err(refused.into());
        }
        self.show(write);
        Ok(id)
    }

    /// Begins a query of this node. Returns the entry with the question, which has to be written next.
    fn open_query(
        &mut self,
        what: (&Content, Purpose),
        wait: Duration,
    ) -> Result<(QueryId, (Key, Entry)), PublishError> {
        self.may_write()?;
        let now = self.now.moment;
        let Parts { cluster, rng, data: queries, .. } = self.parts();
        queries.own.open(cluster.me(), what, wait, rng, now)
    }

    /// A node answers a query of this one.
    pub(crate) fn receive_reply(&mut self, received: &Received, part: &ReplyPart) -> Result<(), Rejected> {
        if !self.parts().data.own.awaits(part.query) {
            return Err(Rejected::Unsolicited);
        }
        self.hear(received);
        // A newcomer may not be known here yet. It goes on until it is.
        if let Some(through) = self.take_reply(received.sender.id, part) {
            let receipt = Receipt { query: part.query, start: part.start, through };
            self.answer(received, Body::Receipt(receipt));
        }
        Ok(())
    }

    /// Takes a part of what the node `id` answers, and returns how much of all is confirmed by that.
    pub(super) fn take_reply(&mut self, id: NodeId, part: &ReplyPart) -> Option<u32> {
        let now = self.now.moment;
        let Parts { cluster, data: queries, .. } = self.parts();
        let (through, dropped) = queries.own.take(cluster, id, part, now)?;
        let is_answered = queries.own.answered(cluster).contains(&part.query);
        dropped.into_iter().for_each(|reason| self.drop_for(reason));
        if is_answered {
            self.end_query(part.query);
        }
        Some(through)
    }

    /// Ends the queries to which all nodes have answered. A node that did not answer may have been declared unreachable.
    pub(super) fn end_answered_queries(&mut self) {
        let Parts { cluster, data: queries, .. } = self.parts();
        queries.own.answered(cluster).into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends the queries whose time is over.
    pub(super) fn end_late_queries(&mut self) {
        let now = self.now.moment;
        self.parts().data.own.expired(now).into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends all queries of this node, since it leaves.
    pub(crate) fn end_queries(&mut self) {
        self.parts().data.own.all().into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends a query of this node, and takes the question out of its state.
    fn end_query(&mut self, id: QueryId) {
        if let Some(write) = self.parts().data.own.end(id) {
            self.clear(write);
        }
    }
}

impl OwnQueries {
    /// How many are under way.
    pub(crate) fn len(&self) -> usize {
        self.asking.len()
    }

    /// How many replies wait to be polled.
    pub(crate) fn unpolled(&self) -> usize {
        self.replies.len()
    }

    /// When the next one is over.
    pub(crate) fn next_end(&self) -> Moment {
        self.asking.values().map(|asking| asking.until).min().unwrap_or(Moment::NEVER)
    }

    /// Begins a query of the node `me`. Returns the entry with the question, which has to be written next.
    ///
    /// # Errors
    /// Too many are under way.
    pub(crate) fn open(
        &mut self,
        me: NodeId,
        (content, purpose): (&Content, Purpose),
        wait: Duration,
        rng: &mut Rng,
        now: Moment,
    ) -> Result<(QueryId, (Key, Entry)), PublishError> {
        let is_free = |slot: &u8| self.asking.values().all(|asking| asking.slot != *slot);
        let Some(slot) = (0..SLOTS).find(is_free) else {
            let wait = self.next_end().since(now).max(Duration::from_millis(1));
            return Err(PublishError::Full { wait });
        };
        let ttl = Some(wait.clamp(Lifetime::SHORTEST, Lifetime::LONGEST));
        let word = rng.word();
        let question = Question::encode(word, content);
        let entry = Entry::write(Some(question), Lifetime { ttl, is_ephemeral: true }, now);
        let id = Question { word, content: None }.id(me);
        self.asking.insert(id, OpenQuery::new(slot, purpose, entry.expires));
        Ok((id, (Question::key(slot), entry)))
    }

    /// A question was not written.
    pub(crate) fn withdraw(&mut self, id: QueryId) {
        self.asking.remove(&id);
    }

    /// The write that a query traces shows since `shown`.
    pub(crate) fn note_traced(&mut self, id: QueryId, shown: Moment) {
        if let Some(asking) = self.asking.get_mut(&id) {
            asking.purpose = Purpose::Trace(shown);
        }
    }

    /// What came next of the queries.
    pub(crate) fn next(&mut self) -> Option<(QueryId, Reply)> {
        self.replies.pop_front()
    }

    /// Whether answers to this query are awaited.
    pub(crate) fn awaits(&self, id: QueryId) -> bool {
        self.asking.contains_key(&id)
    }

    /// Takes a part of what the node `id` answers. Returns how much of all is confirmed by that, and the reasons why some
    /// of it was dropped.
    pub(crate) fn take(
        &mut self,
        cluster: &Cluster,
        id: NodeId,
        part: &ReplyPart,
        now: Moment,
    ) -> Option<(u32, Vec<&'static str>)> {
        let node = cluster.endpoint(id)?.name();
        let asking = self.asking.get_mut(&part.query)?;
        let (through, said) = asking.take(now, id, part)?;
        let heard = asking.heard(id).unwrap_or(now);
        let mut dropped = Vec::new();
        for said in said {
            let reply = reply(cluster, node, said, (&asking.purpose, heard)).unwrap_or_else(|reason| {
                dropped.push(reason);
                Some(Reply::Dropped { node: node.clone() })
            });
            self.replies.extend(reply.map(|reply| (part.query, reply)));
        }
        Some((through, dropped))
    }

    /// The queries whose time is over.
    pub(crate) fn expired(&self, now: Moment) -> Vec<QueryId> {
        let over = self.asking.iter().filter(|(_, asking)| asking.until <= now);
        over.map(|(id, _)| *id).collect()
    }

    /// The queries to which all nodes have answered that are live for `cluster`.
    pub(crate) fn answered(&self, cluster: &Cluster) -> Vec<QueryId> {
        let is_answered = |asking: &OpenQuery| asking.is_answered(cluster.me(), cluster.live());
        self.asking.iter().filter(|(_, asking)| is_answered(asking)).map(|(id, _)| *id).collect()
    }

    /// All queries under way.
    pub(crate) fn all(&self) -> Vec<QueryId> {
        self.asking.keys().copied().collect()
    }

    /// Ends a query. Returns what takes its question out of this node's state.
    pub(crate) fn end(&mut self, id: QueryId) -> Option<Write> {
        let asking = self.asking.remove(&id)?;
        self.replies.push_back((id, Reply::Over));
        Some(vec![(Question::key(asking.slot), Entry::delete())])
    }
}

/// What the user hears of this, if anything. The first word of `node` came at `heard`.
fn reply(
    cluster: &Cluster,
    node: &NodeName,
    said: Statement,
    (purpose, heard): (&Purpose, Moment),
) -> Result<Option<Reply>, &'static str> {
    let node = node.clone();
    let reply = match (said, purpose) {
        (Statement::Count(count), Purpose::Topic) => Reply::Subscribers { node, count },
        (Statement::Count(_), Purpose::Views(_) | Purpose::Trace(_)) => return Ok(None),
        (Statement::NotUnderstood, _) => Reply::NotUnderstood { node },
        (Statement::Answer(nth, value), Purpose::Topic) => Reply::Answer { node, nth, value },
        (Statement::Answer(_, value), Purpose::Views(known)) => {
            Reply::View(View::read(node, &value, known, cluster).map_err(|error| error.reason())?)
        }
        (Statement::Answer(_, value), Purpose::Trace(shown)) => {
            let report = Report::decode(&value).map_err(|error| error.reason())?;
            Reply::Arrival(report.arrival(node, heard.since(*shown)))
        }
        (Statement::Dropped(reason), _) => return Err(reason),
    };
    Ok(Some(reply))
}
