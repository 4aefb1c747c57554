//! Asks the subscribers of a topic, and answers such queries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidings_core::{
    ArrivalPath, Gossiper, MemberState, NodeName, NodeView, QueryId, QueryReply, Request, Revision, Time,
    Topic, TraceArrival, Value, Version,
};
use tidings_services::NodeDescription;
use tokio::sync::{mpsc, oneshot};

use crate::driver::Command;
use crate::error::Error;

/// How each node sees the others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ClusterViews {
    /// The views, sorted by the names of their nodes.
    pub views: Vec<NodeView>,
    /// The live nodes that did not answer.
    pub silent: Vec<NodeName>,
    /// The live nodes whose release can't be asked.
    pub older: Vec<NodeName>,
}

/// How one write came to all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trace {
    /// The write.
    pub revision: Revision,
    /// How it came to each node that answered, in the order of time. The first one is this node.
    pub arrivals: Vec<TraceArrival>,
    /// The live nodes that did not answer.
    pub silent: Vec<NodeName>,
    /// The live nodes whose release can't be asked.
    pub older: Vec<NodeName>,
}

/// A question that another node asks the subscribers of a topic. [`answer`](Self::answer) answers it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Query {
    /// The node that asks.
    pub node: NodeName,
    /// Names this query and this subscriber, for [`Node::answer_query`](crate::Node::answer_query).
    pub id: String,
    /// The topic.
    pub topic: Topic,
    /// The question.
    pub value: Value,
    /// Until when the node that asks waits.
    pub until: Instant,
    commands: mpsc::WeakSender<Command>,
}

/// What the subscribers of a topic answered.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Answers {
    /// The answers, in the order in which they came.
    pub answers: Vec<Answer>,
    /// How many subscribers did not answer, at each node where there are some.
    pub missing: BTreeMap<NodeName, u32>,
    /// The live nodes that did not say whether they have subscribers.
    pub silent: Vec<NodeName>,
    /// The live nodes whose release knows no queries.
    pub older: Vec<NodeName>,
}

/// What a subscriber answered.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Answer {
    /// The node at which it subscribes.
    pub node: NodeName,
    /// The answer.
    pub value: Value,
}

/// The release of the questions that nodes answer: see [`NodeDescription::level`].
pub(crate) const QUERY_FEATURE_LEVEL: u16 = 1;

impl Query {
    pub(crate) fn new(asked: &tidings_core::Query, nth: u32, commands: mpsc::WeakSender<Command>) -> Self {
        Self {
            node: asked.node.clone(),
            id: format!("{}-{nth}", asked.id),
            topic: asked.topic.clone(),
            value: asked.value.clone(),
            until: Instant::now() + asked.left,
            commands,
        }
    }

    /// Answers. Each subscriber can do so once. Returns whether the node that asks still waits, as far as is known here.
    ///
    /// # Errors
    /// The answer is too long ([`Error::Publish`]), or the node has stopped.
    pub async fn answer(&self, value: impl Into<Value>) -> Result<bool, Error> {
        let commands = self.commands.upgrade().ok_or(Error::Stopped)?;
        send_answer(&commands, &self.id, value.into()).await
    }
}

/// Answers the query that `id` names. Returns whether its node still waits.
pub(crate) async fn send_answer(
    commands: &mpsc::Sender<Command>,
    id: &str,
    value: Value,
) -> Result<bool, Error> {
    let Some((query, nth)) = parse_query_id(id) else { return Ok(false) };
    let (reply, answer) = oneshot::channel();
    commands.send(Command::AnswerQuery(query, nth, value, reply)).await.map_err(|_| Error::Stopped)?;
    answer.await.map_err(|_| Error::Stopped)?
}

fn parse_query_id(id: &str) -> Option<(QueryId, u32)> {
    let (query, nth) = id.split_once('-')?;
    Some((QueryId(u64::from_str_radix(query, 16).ok()?), nth.parse().ok()?))
}

/// The queries of this node that are under way, and where their answers go.
#[derive(Debug, Default)]
pub(crate) struct PendingQueries(BTreeMap<QueryId, mpsc::UnboundedSender<QueryReply>>);

/// A query under way.
#[derive(Debug)]
pub(crate) struct QueryReplies(mpsc::UnboundedReceiver<QueryReply>);

impl PendingQueries {
    pub(crate) fn start_query(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        topic: &Topic,
        value: Value,
        wait: Duration,
    ) -> Result<QueryReplies, Error> {
        Ok(self.register(core.query(now, topic, value, wait)?))
    }

    pub(crate) fn start_views_query(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        wait: Duration,
    ) -> Result<QueryReplies, Error> {
        Ok(self.register(core.query_views(now, wait)?))
    }

    /// Writes, and asks all nodes how the write came to them. Returns its version, too.
    pub(crate) fn start_trace(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        request: Request,
        wait: Duration,
    ) -> Result<(QueryReplies, Version), Error> {
        let (id, version) = core.trace_write(now, request, wait)?;
        Ok((self.register(id), version))
    }

    fn register(&mut self, id: QueryId) -> QueryReplies {
        // The core bounds what can come in.
        let (told, replies) = mpsc::unbounded_channel();
        self.0.insert(id, told);
        QueryReplies(replies)
    }

    /// Hands on what came in.
    pub(crate) fn dispatch_replies(&mut self, core: &mut Gossiper, now: Time) {
        while let Some((id, reply)) = core.poll_reply() {
            let Some(told) = self.0.get(&id) else { continue };
            let is_over = reply == QueryReply::Over;
            if told.send(reply).is_err() && !is_over {
                // The caller has gone.
                core.cancel_query(now, id);
            }
            if is_over {
                self.0.remove(&id);
            }
        }
    }
}

impl QueryReplies {
    /// Waits until the query is over.
    pub(crate) async fn collect_answers(mut self) -> (Answers, BTreeSet<NodeName>) {
        let mut all = Answers::default();
        let mut heard = BTreeSet::new();
        while let Some(reply) = self.0.recv().await {
            match reply {
                QueryReply::Subscribers { node, count } => {
                    if count > 0 {
                        all.missing.insert(node.clone(), count);
                    }
                    heard.insert(node);
                }
                QueryReply::Answer { node, value, .. } => {
                    if let Some(missing) = all.missing.get_mut(&node) {
                        *missing -= 1;
                    }
                    all.answers.push(Answer { node, value });
                }
                QueryReply::Over => break,
                // What such a node lacks is missing, or the node counts as silent.
                QueryReply::NotUnderstood { .. }
                | QueryReply::Dropped { .. }
                | QueryReply::View(_)
                | QueryReply::Arrival(_)
                | _ => {}
            }
        }
        all.missing.retain(|_, missing| *missing > 0);
        (all, heard)
    }

    /// Waits until a question about views is over.
    pub(crate) async fn collect_views(mut self) -> Vec<NodeView> {
        let mut views = Vec::new();
        while let Some(reply) = self.0.recv().await {
            match reply {
                QueryReply::View(view) => views.push(view),
                QueryReply::Over => break,
                // Such a node counts as silent.
                QueryReply::Subscribers { .. }
                | QueryReply::Answer { .. }
                | QueryReply::NotUnderstood { .. }
                | QueryReply::Dropped { .. }
                | QueryReply::Arrival(_)
                | _ => {}
            }
        }
        views.sort_by(|a, b| a.node.cmp(&b.node));
        views
    }
}

impl QueryReplies {
    /// Waits until a trace is over. Returns how the write came to the nodes, and which ones don't know traces.
    pub(crate) async fn collect_arrivals(mut self) -> (Vec<TraceArrival>, BTreeSet<NodeName>) {
        let mut arrivals = Vec::new();
        let mut older = BTreeSet::new();
        while let Some(reply) = self.0.recv().await {
            match reply {
                QueryReply::Arrival(arrival) => arrivals.push(arrival),
                QueryReply::NotUnderstood { node } => drop(older.insert(node)),
                QueryReply::Over => break,
                // Such a node counts as silent.
                QueryReply::Subscribers { .. }
                | QueryReply::Answer { .. }
                | QueryReply::Dropped { .. }
                | QueryReply::View(_)
                | _ => {}
            }
        }
        arrivals.sort_by(|a, b| {
            (a.way != ArrivalPath::Own, a.after, &a.node).cmp(&(b.way != ArrivalPath::Own, b.after, &b.node))
        });
        (arrivals, older)
    }
}

/// The live nodes that are not among `heard`: those that know queries, and those whose release does not.
pub(crate) fn classify_non_responders(
    core: &Gossiper,
    now: Time,
    heard: &BTreeSet<NodeName>,
) -> (Vec<NodeName>, Vec<NodeName>) {
    let said = core.descriptions();
    let knows_queries = |name: &NodeName| {
        said.get(name).is_some_and(|about| NodeDescription::from_value(about).level >= QUERY_FEATURE_LEVEL)
    };
    let live = core.members(now.moment).into_iter().filter(|member| member.standing == MemberState::Live);
    live.map(|member| member.name).filter(|name| !heard.contains(name)).partition(knows_queries)
}
