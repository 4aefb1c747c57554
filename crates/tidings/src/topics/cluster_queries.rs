//! Queries: a node asks all subscribers of a topic, or all nodes, and collects their answers, as with Serf's
//! queries.
//!
//! The core sends the questions and receives the replies. This module has the public result types, and routes
//! each reply from the driver task to the caller that waits for it.
//!
//! Two diagnostics use the same mechanism: asking each node how it sees the cluster, and tracing how a write
//! spreads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidings_core::{
    ArrivalPath, Gossiper, MemberState, NodeName, NodeView, QueryId, QueryReply, Request, Revision, Time,
    Topic, TraceArrival, Value, Version,
};
use tokio::sync::{mpsc, oneshot};

use crate::driver::Command;
use crate::error::Error;

/// Every node's view of the cluster. Returned by [`Node::query_views`](crate::Node::query_views).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ClusterViews {
    /// The view of each node that answered, sorted by node name.
    pub views: Vec<NodeView>,
    /// The live nodes that did not answer in time.
    pub silent: Vec<NodeName>,
    /// Always empty, because every supported release answers queries.
    pub older: Vec<NodeName>,
}

/// How one write spread through the cluster. Returned by [`Node::trace`](crate::Node::trace).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trace {
    /// The revision of the traced write.
    pub revision: Revision,
    /// When and how the write reached each node that answered, earliest first. The first entry is the writer
    /// itself.
    pub arrivals: Vec<TraceArrival>,
    /// The live nodes that did not answer in time.
    pub silent: Vec<NodeName>,
    /// Always empty, because every supported release answers queries.
    pub older: Vec<NodeName>,
}

/// A question from [`Node::query`](crate::Node::query), as delivered to one subscriber. Reply with
/// [`answer`](Self::answer).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Query {
    /// The node that sent the query.
    pub node: NodeName,
    /// An identifier of this query and this subscriber, for
    /// [`Node::answer_query`](crate::Node::answer_query).
    pub id: String,
    /// The topic that the query was sent on.
    pub topic: Topic,
    /// The content of the question.
    pub value: Value,
    /// The deadline after which the querying node no longer waits for answers.
    pub until: Instant,
    commands: mpsc::WeakSender<Command>,
}

/// The answers to a [`Node::query`](crate::Node::query), and who did not answer.
///
/// # Examples
/// ```
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// let result = node.query("version", "which one do you run?", Duration::from_secs(3)).await?;
/// for answer in &result.answers {
///     println!("{} runs {}", answer.node, answer.value);
/// }
/// let is_complete = result.missing.is_empty() && result.silent.is_empty();
/// assert!(is_complete);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// A query that times out still succeeds, with the answers that have arrived. Check
/// [`missing`](Self::missing) and [`silent`](Self::silent) to see whether any are absent.
///
/// # Cancel safety
/// This type is plain data. Cancelling [`Node::query`](crate::Node::query) discards the answers that were
/// collected so far.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Answers {
    /// The answers, in order of arrival.
    pub answers: Vec<Answer>,
    /// The number of subscribers that did not answer, for each node that has such subscribers.
    pub missing: BTreeMap<NodeName, u32>,
    /// The live nodes that did not respond at all, so that their number of subscribers is unknown.
    pub silent: Vec<NodeName>,
    /// Always empty, because every supported release answers queries.
    pub older: Vec<NodeName>,
}

/// One subscriber's answer to a query.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Answer {
    /// The node on which the subscriber runs.
    pub node: NodeName,
    /// The content of the answer.
    pub value: Value,
}

/// The feature level ([`NodeDescription::level`](tidings_services::NodeDescription::level)) that this node advertises.
/// Release 0.2.0 takes a node with a lower one for too old to answer queries.
pub(crate) const MIN_QUERY_FEATURE_LEVEL: u16 = 1;

impl Query {
    /// Creates the copy of `query` for one subscriber. `subscriber_index` is that subscriber's position among
    /// this node's subscribers that answer queries.
    pub(crate) fn new(
        query: &tidings_core::Query,
        subscriber_index: u32,
        commands: mpsc::WeakSender<Command>,
    ) -> Self {
        Self {
            node: query.node.clone(),
            id: format!("{}-{subscriber_index}", query.id),
            topic: query.topic.clone(),
            value: query.value.clone(),
            until: Instant::now() + query.left,
            commands,
        }
    }

    /// Sends this subscriber's answer, which it can do only once. Returns whether the querying node is still
    /// waiting, as far as this node knows.
    ///
    /// # Errors
    /// Returns [`Error::Publish`] if the answer is too long, and [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// The answer may still be sent if the future is dropped.
    pub async fn answer(&self, value: impl Into<Value>) -> Result<bool, Error> {
        let commands = self.commands.upgrade().ok_or(Error::Stopped)?;
        send_answer(&commands, &self.id, value.into()).await
    }
}

/// Sends an answer to the query with the [`Query::id`] `id`. Returns whether the querying node is still
/// waiting, and `false` if `id` is malformed.
pub(crate) async fn send_answer(
    commands: &mpsc::Sender<Command>,
    id: &str,
    value: Value,
) -> Result<bool, Error> {
    let Some((query_id, subscriber_index)) = parse_query_id(id) else { return Ok(false) };
    let (reply, response) = oneshot::channel();
    let answer = Command::run(
        move |driver, now| Ok(driver.core.answer_query(now, query_id, subscriber_index, value)?),
        reply,
    );
    commands.send(answer).await.map_err(|_| Error::Stopped)?;
    response.await.map_err(|_| Error::Stopped)?
}

/// Splits a [`Query::id`] into the core's query ID and the subscriber's index.
fn parse_query_id(id: &str) -> Option<(QueryId, u32)> {
    let (query_id, subscriber_index) = id.split_once('-')?;
    Some((QueryId(u64::from_str_radix(query_id, 16).ok()?), subscriber_index.parse().ok()?))
}

/// This node's unfinished queries, each with the channel that carries its replies to the caller.
#[derive(Debug, Default)]
pub(crate) struct PendingQueries(BTreeMap<QueryId, mpsc::UnboundedSender<QueryReply>>);

/// The caller's end of the channel of replies to one query.
#[derive(Debug)]
pub(crate) struct QueryReplyReceiver(mpsc::UnboundedReceiver<QueryReply>);

impl PendingQueries {
    pub(crate) fn start_query(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        topic: &Topic,
        value: Value,
        timeout: Duration,
    ) -> Result<QueryReplyReceiver, Error> {
        // A drain stops waiting for its query once it has receipts. Such queries must not use up the slots.
        for (id, _) in self.0.iter().filter(|(_, sender)| sender.is_closed()) {
            core.cancel_query(now, *id);
        }
        Ok(self.open_reply_channel(core.query(now, topic, value, timeout)?))
    }

    pub(crate) fn start_membership_views_query(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        timeout: Duration,
    ) -> Result<QueryReplyReceiver, Error> {
        Ok(self.open_reply_channel(core.query_views(now, timeout)?))
    }

    /// Sets or deletes one of this node's keys as `request` describes, and asks all nodes how the write
    /// reached them. Returns the reply channel and the version of the write.
    pub(crate) fn start_write_trace(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        request: Request,
        timeout: Duration,
    ) -> Result<(QueryReplyReceiver, Version), Error> {
        let (id, version) = core.trace_write(now, request, timeout)?;
        Ok((self.open_reply_channel(id), version))
    }

    fn open_reply_channel(&mut self, id: QueryId) -> QueryReplyReceiver {
        // The channel can be unbounded because the core limits the replies to a query.
        let (sender, replies) = mpsc::unbounded_channel();
        self.0.insert(id, sender);
        QueryReplyReceiver(replies)
    }

    /// Forwards the replies that the core has received to their callers, and cancels a query whose caller
    /// turns out to be gone.
    pub(crate) fn dispatch_replies(&mut self, core: &mut Gossiper, now: Time) {
        while let Some((id, reply)) = core.poll_reply() {
            let Some(sender) = self.0.get(&id) else { continue };
            let is_over = reply == QueryReply::Over;
            if sender.send(reply).is_err() && !is_over {
                // The caller was cancelled.
                core.cancel_query(now, id);
            }
            if is_over {
                self.0.remove(&id);
            }
        }
    }
}

impl QueryReplyReceiver {
    /// Returns the next node that has received the query, or `None` once the query is over.
    pub(crate) async fn next_responder(&mut self) -> Option<NodeName> {
        loop {
            if let QueryReply::Subscribers { node, .. } = self.0.recv().await? {
                return Some(node);
            }
        }
    }

    /// Collects replies until the query ends. Returns the subscribers' answers, and the names of the nodes
    /// that responded. A node counts as having responded once it reports how many subscribers it has.
    pub(crate) async fn collect_answers(mut self) -> (Answers, BTreeSet<NodeName>) {
        let mut answers = Answers::default();
        let mut responders = BTreeSet::new();
        while let Some(reply) = self.0.recv().await {
            match reply {
                QueryReply::Subscribers { node, count } => {
                    if count > 0 {
                        answers.missing.insert(node.clone(), count);
                    }
                    responders.insert(node);
                }
                QueryReply::Answer { node, value, .. } => {
                    if let Some(missing) = answers.missing.get_mut(&node) {
                        *missing -= 1;
                    }
                    answers.answers.push(Answer { node, value });
                }
                QueryReply::Over => break,
                // These show up in the result as missing answers or as a silent node.
                QueryReply::NotUnderstood { .. }
                | QueryReply::Dropped { .. }
                | QueryReply::View(_)
                | QueryReply::Arrival(_)
                | _ => {}
            }
        }
        answers.missing.retain(|_, missing| *missing > 0);
        (answers, responders)
    }

    /// Collects each node's report of how it sees the cluster, until the query ends. Returns the reports
    /// sorted by node name.
    pub(crate) async fn collect_membership_views(mut self) -> Vec<NodeView> {
        let mut views = Vec::new();
        while let Some(reply) = self.0.recv().await {
            match reply {
                QueryReply::View(view) => views.push(view),
                QueryReply::Over => break,
                // A node that sends no view counts as silent.
                QueryReply::Subscribers { .. }
                | QueryReply::Answer { .. }
                | QueryReply::NotUnderstood { .. }
                | QueryReply::Dropped { .. }
                | QueryReply::Arrival(_)
                | _ => {}
            }
        }
        views.sort_by(|left, right| left.node.cmp(&right.node));
        views
    }

    /// Collects each node's report of when a traced write reached it, until the query ends. Returns the
    /// reports in order of arrival time.
    pub(crate) async fn collect_trace_arrivals(mut self) -> Vec<TraceArrival> {
        let mut arrivals = Vec::new();
        while let Some(reply) = self.0.recv().await {
            match reply {
                QueryReply::Arrival(arrival) => arrivals.push(arrival),
                QueryReply::Over => break,
                // A node that reports no arrival counts as silent.
                QueryReply::Subscribers { .. }
                | QueryReply::Answer { .. }
                | QueryReply::NotUnderstood { .. }
                | QueryReply::Dropped { .. }
                | QueryReply::View(_)
                | _ => {}
            }
        }
        arrivals.sort_by(|left, right| {
            (left.way != ArrivalPath::Own, left.after, &left.node).cmp(&(
                right.way != ArrivalPath::Own,
                right.after,
                &right.node,
            ))
        });
        arrivals
    }
}

/// Returns the live nodes that are missing from `responders`.
pub(crate) fn silent_nodes(core: &Gossiper, now: Time, responders: &BTreeSet<NodeName>) -> Vec<NodeName> {
    let live_members =
        core.members(now.moment).into_iter().filter(|member| member.standing == MemberState::Live);
    live_members.map(|member| member.name).filter(|name| !responders.contains(name)).collect()
}
