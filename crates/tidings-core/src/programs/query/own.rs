//! The queries of this node: how all nodes are asked, and what they answer.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::incoming::{OpenQuery, Purpose, Statement};
use super::trace::Report;
use super::{Content, Question, Reply, SLOTS, View};
use crate::programs::topic::PublishError;
use crate::state::cluster::Cluster;
use crate::state::owner::Write;
use crate::types::entry::{Entry, Key, Lifetime};
use crate::types::name::{NodeId, NodeName};
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::wire::message::{QueryId, ReplyPart};

/// The queries of this node.
#[derive(Debug, Default)]
pub(crate) struct OwnQueries {
    asking: BTreeMap<QueryId, OpenQuery>,
    replies: VecDeque<(QueryId, Reply)>,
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
        content: &Content,
        purpose: Purpose,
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
            let reply = reply(cluster, node, said, &asking.purpose, heard).unwrap_or_else(|reason| {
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
pub(super) fn reply(
    cluster: &Cluster,
    node: &NodeName,
    said: Statement,
    purpose: &Purpose,
    heard: Moment,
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
